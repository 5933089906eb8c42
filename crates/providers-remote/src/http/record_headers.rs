//! Builds the headers configured in a webhook's `provider.headers`.

use protocol::Function;
use protocol::function::{HeaderSource, SecretHeader};
use providers::HeaderSecrets;
use reqwest::header::HeaderName;

use super::client::Credential;
use crate::Error;

/// The headers of a function's record. Each is treated as a credential: it is hidden, and stays with the function's origin.
///
/// # Errors
/// When a secret is missing, or cannot be the value of a header.
pub(super) fn record_headers(
    function: &Function,
    secrets: Option<&HeaderSecrets>,
) -> Result<Vec<Credential>, Error> {
    let Some(webhook) = function.webhook() else {
        return Ok(Vec::new());
    };
    let headers = webhook.headers.iter();
    headers
        .map(|(name, source)| header(name, source, secrets))
        .collect()
}

fn header(
    name: &str,
    source: &HeaderSource,
    secrets: Option<&HeaderSecrets>,
) -> Result<Credential, Error> {
    let refused = |why: String| Error::Refused {
        why: format!("provider.headers.{name} {why}"),
        answered: None,
    };
    let parsed = HeaderName::from_bytes(name.as_bytes());
    let parsed = parsed.map_err(|_| refused("is not the name of a header".to_owned()))?;
    match source {
        HeaderSource::Text(text) => Credential::new(parsed, text),
        HeaderSource::Secret(SecretHeader { secret, prefix }) => {
            let value = secrets.and_then(|secrets| secrets.value(secret));
            let value = value.and_then(|value| std::str::from_utf8(value).ok());
            let value =
                value.ok_or_else(|| refused(format!("needs the secret {secret} as a text")))?;
            // A secret that was read from a file often ends with a line break.
            let prefix = prefix.as_deref().unwrap_or_default();
            let value = value.trim();
            Credential::new(parsed, &format!("{prefix}{value}"))
        }
    }
}
