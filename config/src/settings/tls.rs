//! `[tls]`: TLS certificates of the client listeners.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Error;
use super::error::{NOT_SET, above_zero};
use super::field::section;

section! {
    /// TLS certificates of the client listeners. A listener without a certificate uses plain HTTP.
    pub struct TlsSettings {
        /// Certificate of all client listeners, in PEM format, followed by its intermediate certificates.
        pub cert_file: Option<PathBuf> = None,
        /// Private key of the certificate, in PEM format.
        pub key_file: Option<PathBuf> = None,
        /// Overrides the certificate for the functions API.
        pub functions: CertificateSettings = CertificateSettings::default(),
        /// Overrides the certificate for the events API.
        pub events: CertificateSettings = CertificateSettings::default(),
        /// Overrides the certificate for the config API.
        pub config: CertificateSettings = CertificateSettings::default(),
        /// Time limit for the TLS handshake.
        #[serde(with = "super::duration_text")]
        pub handshake_timeout: Duration = Duration::from_secs(10),
        /// Interval at which the node checks the files for changes. New connections use the changed certificate.
        #[serde(with = "super::duration_text")]
        pub reload_interval: Duration = Duration::from_secs(10),
        /// Time for which browsers must use only TLS (`Strict-Transport-Security`). The node sends this header only if all three listeners have a
        /// certificate, because it applies to all ports of a host. 0 disables it.
        #[serde(with = "super::duration_text")]
        pub hsts_max_age: Duration = Duration::from_hours(365 * 24),
    }
}

section! {
    /// A certificate for one listener.
    pub struct CertificateSettings {
        /// Certificate, in PEM format, followed by its intermediate certificates.
        pub cert_file: Option<PathBuf> = None,
        /// Private key of the certificate, in PEM format.
        pub key_file: Option<PathBuf> = None,
        }
}

/// The files of a listener's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateFiles<'a> {
    /// The setting that names the certificate.
    pub certificate_setting: &'static str,
    /// The certificate and its intermediate certificates.
    pub certificate: &'a Path,
    /// The setting that names the key.
    pub key_setting: &'static str,
    /// The private key.
    pub key: &'a Path,
}

impl TlsSettings {
    /// The `max-age` of `Strict-Transport-Security`. `None` while a listener uses plain HTTP, because browsers could no longer reach it.
    pub fn hsts(&self) -> Option<Duration> {
        let is_everywhere = self.schemes().iter().all(|scheme| *scheme == "https");
        (is_everywhere && !self.hsts_max_age.is_zero()).then_some(self.hsts_max_age)
    }

    /// The certificate files of the functions API, if it has a certificate.
    pub fn functions(&self) -> Option<CertificateFiles<'_>> {
        let keys = ("tls.functions.cert_file", "tls.functions.key_file");
        self.functions.files(keys).or_else(|| self.common_files())
    }

    /// The certificate files of the events API, if it has a certificate.
    pub fn events(&self) -> Option<CertificateFiles<'_>> {
        let keys = ("tls.events.cert_file", "tls.events.key_file");
        self.events.files(keys).or_else(|| self.common_files())
    }

    /// The certificate files of the config API, if it has a certificate.
    pub fn config(&self) -> Option<CertificateFiles<'_>> {
        let keys = ("tls.config.cert_file", "tls.config.key_file");
        self.config.files(keys).or_else(|| self.common_files())
    }

    /// The URL schemes of the functions, events and config APIs.
    pub fn schemes(&self) -> [&'static str; 3] {
        let all = [self.functions(), self.events(), self.config()];
        all.map(|files| if files.is_some() { "https" } else { "http" })
    }

    fn common_files(&self) -> Option<CertificateFiles<'_>> {
        let keys = ("tls.cert_file", "tls.key_file");
        files(keys, self.cert_file.as_deref(), self.key_file.as_deref())
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("tls", self: handshake_timeout, reload_interval);
        let pairs = [
            ("tls", &self.cert_file, &self.key_file),
            (
                "tls.functions",
                &self.functions.cert_file,
                &self.functions.key_file,
            ),
            ("tls.events", &self.events.cert_file, &self.events.key_file),
            ("tls.config", &self.config.cert_file, &self.config.key_file),
        ];
        for (section, certificate, key) in pairs {
            let (missing, expected) = match (certificate, key) {
                (Some(_), None) => ("key_file", "the private key of the certificate"),
                (None, Some(_)) => ("cert_file", "the certificate of the private key"),
                _ => continue,
            };
            let expected = format!("{expected}, because both are required together");
            return Err(Error::new(
                format!("{section}.{missing}"),
                NOT_SET,
                expected,
            ));
        }
        Ok(())
    }
}

impl CertificateSettings {
    fn files(&self, keys: (&'static str, &'static str)) -> Option<CertificateFiles<'_>> {
        files(keys, self.cert_file.as_deref(), self.key_file.as_deref())
    }
}

fn files<'a>(
    (certificate_setting, key_setting): (&'static str, &'static str),
    certificate: Option<&'a Path>,
    key: Option<&'a Path>,
) -> Option<CertificateFiles<'a>> {
    Some(CertificateFiles {
        certificate_setting,
        certificate: certificate?,
        key_setting,
        key: key?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_certificate_falls_back_to_common_one() {
        let pair = |name: &str| CertificateSettings {
            cert_file: Some(format!("{name}.pem").into()),
            key_file: Some(format!("{name}.key").into()),
        };
        let all = TlsSettings {
            cert_file: Some("all.pem".into()),
            key_file: Some("all.key".into()),
            events: pair("events"),
            ..TlsSettings::default()
        };
        let path =
            |files: Option<CertificateFiles<'_>>| files.map(|files| files.certificate.to_owned());
        assert_eq!(path(all.functions()), Some("all.pem".into()));
        assert_eq!(path(all.events()), Some("events.pem".into()));
        assert_eq!(path(all.config()), Some("all.pem".into()));
        let config_only = TlsSettings {
            config: pair("config"),
            ..TlsSettings::default()
        };
        assert_eq!(path(config_only.functions()), None);
        assert_eq!(path(config_only.config()), Some("config.pem".into()));
    }

    #[test]
    fn certificate_and_key_require_each_other() {
        let check = |section: &str, is_key: bool, missing: &str| {
            let mut settings = TlsSettings::default();
            let file = Some(PathBuf::from("file"));
            let (certificate, key) = match section {
                "tls" => (&mut settings.cert_file, &mut settings.key_file),
                "tls.functions" => settings.functions.both(),
                "tls.events" => settings.events.both(),
                _ => settings.config.both(),
            };
            *if is_key { key } else { certificate } = file;
            assert_eq!(
                settings.check().unwrap_err().key,
                format!("{section}.{missing}")
            );
        };
        for section in ["tls", "tls.functions", "tls.events", "tls.config"] {
            check(section, false, "key_file");
            check(section, true, "cert_file");
        }
        assert_eq!(TlsSettings::default().check(), Ok(()));
    }

    impl CertificateSettings {
        fn both(&mut self) -> (&mut Option<PathBuf>, &mut Option<PathBuf>) {
            (&mut self.cert_file, &mut self.key_file)
        }
    }
}
