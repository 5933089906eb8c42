//! What a function is told about the job that it runs.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// The ASCII characters that are escaped in a group name. HTTP would trim spaces, and form decoders read `+` as one.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%').add(b'+');

/// One attempt to run a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAttempt {
    /// The attempt's number, from 1. It counts the same attempts as `delivery.attempts`.
    pub number: u32,
    /// The name of the job's group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The last progress that an earlier attempt reported, as JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
}

impl JobAttempt {
    /// The headers for the function. Each value is visible ASCII. The progress is in base64, because percent-encoding could
    /// make it longer than the 8 KiB that common servers allow for a header.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let group = self.group.as_deref();
        let group = group.map(|name| utf8_percent_encode(name, ESCAPED).to_string());
        let progress = self.progress.as_deref();
        let progress = progress.map(|json| STANDARD.encode(json));
        std::iter::once(("x-hearth-attempt", self.number.to_string()))
            .chain(group.map(|value| ("x-hearth-group", value)))
            .chain(progress.map(|value| ("x-hearth-progress", value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_percent_encoded() {
        for (name, expected) in [
            ("order/A-2", "order/A-2"),
            (" é+100% ", "%20%C3%A9%2B100%25%20"),
            ("a\r\nb: c", "a%0D%0Ab:%20c"),
        ] {
            let job = JobAttempt {
                number: 2,
                group: Some(name.to_owned()),
                progress: None,
            };
            let expected = [("x-hearth-attempt", "2"), ("x-hearth-group", expected)];
            let expected = expected.map(|(name, value)| (name, value.to_owned()));
            assert_eq!(job.headers().collect::<Vec<_>>(), expected);
        }
    }
}
