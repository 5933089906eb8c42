//! Exchanges the identity token that `docker login` stores for some registries for an access token (OAuth 2).

use oci_client::Reference;
use oci_client::errors::OciDistributionError;
use reqwest::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use serde::Deserialize;

use super::client::Clients;

const ANSWER_BYTES_MAX: usize = 1024 * 1024;

#[derive(Deserialize)]
struct Answer {
    access_token: String,
}

pub(super) async fn exchange(
    clients: &Clients,
    reference: &Reference,
    token: &str,
) -> Result<String, OciDistributionError> {
    let denied = |why: &str| OciDistributionError::AuthenticationFailure(why.into());
    let malformed = OciDistributionError::RegistryTokenDecodeError;
    let response = clients
        .http
        .get(format!("{}/v2/", clients.origin))
        .send()
        .await?;
    let challenge = response.headers().get(WWW_AUTHENTICATE);
    let challenge = challenge
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let realm = parameter(challenge, "realm").ok_or_else(|| denied("no token service"))?;
    let form = url::form_urlencoded::Serializer::new(String::new())
        .append_pair("grant_type", "refresh_token")
        .append_pair("refresh_token", token)
        .append_pair("client_id", "hearth")
        .append_pair(
            "service",
            parameter(challenge, "service").unwrap_or_default(),
        )
        .append_pair(
            "scope",
            &format!("repository:{}:pull", reference.repository()),
        )
        .finish();
    let request = clients.http.post(realm).body(form);
    let response = request
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
        .send()
        .await?;
    if matches!(response.status().as_u16(), 400..=403) {
        return Err(denied("the identity token was refused"));
    }
    let (mut response, mut body) = (response.error_for_status()?, Vec::new());
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > ANSWER_BYTES_MAX {
            return Err(malformed("too large".into()));
        }
    }
    let answer: Answer =
        serde_json::from_slice(&body).map_err(|error| malformed(error.to_string()))?;
    Ok(answer.access_token)
}

/// A value in `Bearer realm="…",service="…"`.
fn parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = challenge.split_once(&format!("{name}=\""))?;
    Some(rest.split_once('"')?.0)
}
