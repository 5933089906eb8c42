//! The CA certificates of `--ca-file`, for nodes whose certificate the system does not trust.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use reqwest::Certificate;

use crate::failure::Failure;

/// More than twice the size of all CA certificates that a system trusts.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads certificates from a file.
///
/// # Errors
/// When the file cannot be read, or has no certificate.
pub(super) fn read(path: &Path) -> Result<Vec<Certificate>, Failure> {
    let shown = path.display();
    let mut text = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut text))
        .map_err(|error| Failure::usage(format!("cannot read --ca-file {shown}: {error}")))?;
    match Certificate::from_pem_bundle(&text) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(Failure::usage(format!(
            "--ca-file {shown} has no certificate, expected PEM (-----BEGIN CERTIFICATE-----)"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn file_without_certificate_is_refused() {
        for content in [
            "",
            "secret",
            "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n",
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), content).unwrap();
            let failure = read(file.path()).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage);
            assert!(
                failure.message.contains("has no certificate"),
                "{failure:?}"
            );
        }
        let failure = read(Path::new("/nonexistent/ca.pem")).unwrap_err();
        assert!(failure.message.contains("cannot read"), "{failure:?}");
    }
}
