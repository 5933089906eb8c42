//! Errors in the settings.

use std::fmt;
use std::path::PathBuf;

/// Shown in place of the value of an unset setting.
pub(super) const NOT_SET: &str = "not set";

/// An invalid setting or settings file. The process exits with 64.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The key with its sections, such as `listen.functions`; empty if the settings file itself cannot be read.
    pub key: String,
    /// The value as given, `<redacted>` for a secret, or the path of a file that cannot be read.
    pub value: String,
    /// A description of valid values.
    pub expected: String,
    /// The source of the value.
    pub origin: Origin,
}

/// The source of a setting's value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Origin {
    /// The setting has its default value.
    #[default]
    Default,
    /// The settings file at this path.
    File(PathBuf),
    /// The environment variable of this name.
    Environment(String),
    /// A flag on the command line.
    Flag,
    /// The error was found after the sources were merged, for example in a file that the setting names.
    Unknown,
}

impl Error {
    pub(crate) fn new(
        key: impl Into<String>,
        value: impl fmt::Display,
        expected: impl Into<String>,
    ) -> Self {
        Self {
            key: key.into(),
            value: value.to_string(),
            expected: expected.into(),
            origin: Origin::Unknown,
        }
    }

    pub(super) fn file(path: &std::path::Path, expected: impl Into<String>) -> Self {
        Self::new("", path.display(), expected).given_by(Origin::File(path.to_owned()))
    }

    pub(super) fn given_by(self, origin: Origin) -> Self {
        Self { origin, ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            key,
            value,
            expected,
            origin,
        } = self;
        if key.is_empty() && matches!(origin, Origin::File(_)) {
            return write!(f, "cannot use settings file {value}, expected {expected}");
        }
        write!(f, "setting {key} is {value}")?;
        match origin {
            Origin::Default if value != NOT_SET => write!(f, " (by default)")?,
            Origin::Default | Origin::Unknown => {}
            Origin::File(path) => write!(f, " (file {})", path.display())?,
            Origin::Environment(name) => write!(f, " (environment variable {name})")?,
            Origin::Flag => write!(f, " (flag)")?,
        }
        write!(f, ", expected {expected}")
    }
}

impl std::error::Error for Error {}

/// Returns an error for a value unless the condition holds.
pub(super) fn require(
    holds: bool,
    key: &str,
    value: impl fmt::Display,
    expected: &str,
) -> Result<(), Error> {
    if holds {
        Ok(())
    } else {
        Err(Error::new(key, value, expected))
    }
}

/// Returns an error if one of these fields of the section is zero.
macro_rules! above_zero {
    ($section:literal, $settings:ident: $($field:ident),+) => {
        $($crate::settings::error::CheckAboveZero::check(&$settings.$field, concat!($section, ".", stringify!($field)))?;)+
    };
}

pub(super) use above_zero;

/// A value that must not be zero. An empty pool or queue would stop all work, and an interval of zero would cause a busy loop.
pub(super) trait CheckAboveZero {
    fn check(&self, key: &str) -> Result<(), Error>;
}

macro_rules! integers_above_zero {
    ($($type:ty),+) => {
        $(impl CheckAboveZero for $type {
            fn check(&self, key: &str) -> Result<(), Error> {
                require(*self > 0, key, self, "a whole number above zero")
            }
        })+
    };
}

integers_above_zero!(usize, u32, i64);

impl CheckAboveZero for std::time::Duration {
    fn check(&self, key: &str) -> Result<(), Error> {
        require(
            !self.is_zero(),
            key,
            protocol::time::format_duration(*self),
            "a duration above zero, such as 250ms",
        )
    }
}

impl CheckAboveZero for bytesize::ByteSize {
    fn check(&self, key: &str) -> Result<(), Error> {
        require(
            self.0 > 0,
            key,
            super::field::size::text(*self),
            "a size above zero, such as 6MiB",
        )
    }
}

impl<T: CheckAboveZero> CheckAboveZero for Option<T> {
    fn check(&self, key: &str) -> Result<(), Error> {
        self.as_ref().map_or(Ok(()), |value| value.check(key))
    }
}

/// Whether the text is a valid name for headers, logs, labels and store keys.
pub(super) fn is_name(text: &str, len_max: usize) -> bool {
    text.len() <= len_max
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// Whether the text is `HOST:PORT` with a port above zero.
pub(super) fn is_host_and_port(text: &str) -> bool {
    text.rsplit_once(':')
        .is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0))
}

/// Whether the text is a valid host: a name, an IPv4 address, or an IPv6 address with or without brackets.
pub(super) fn is_host(text: &str) -> bool {
    let bare = text
        .strip_prefix('[')
        .and_then(|text| text.strip_suffix(']'))
        .unwrap_or(text);
    bare.parse::<std::net::IpAddr>().is_ok()
        || (!text.is_empty()
            && text.len() <= 253
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_')))
}
