//! Gets an access token from a registry's token service. `oci-client` could, but reports a busy service as a refused login.

use oci_client::Reference;
use oci_client::errors::OciDistributionError;
use reqwest::Response;
use reqwest::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use serde::Deserialize;

use super::client::Clients;
use super::{Credentials, is_temporary};

const ANSWER_BYTES_MAX: usize = 1024 * 1024;

/// Services send either field, or both.
#[derive(Deserialize)]
struct Answer {
    token: Option<String>,
    access_token: Option<String>,
}

/// `None` if the registry names no token service.
pub(super) async fn request(
    clients: &Clients,
    reference: &Reference,
    credentials: &Credentials,
) -> Result<Option<String>, OciDistributionError> {
    let http = &clients.http;
    let response = http.get(format!("{}/v2/", clients.origin)).send().await?;
    check_available(&response)?;
    let challenge = response.headers().get(WWW_AUTHENTICATE);
    let challenge = challenge
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let is_bearer = challenge.to_ascii_lowercase().starts_with("bearer ");
    let Some(realm) = parameter(challenge, "realm").filter(|_| is_bearer) else {
        return Ok(None);
    };
    let scope = format!("repository:{}:pull", reference.repository());
    let mut fields = vec![("scope", scope.as_str())];
    if let Some(service) = parameter(challenge, "service") {
        fields.push(("service", service));
    }
    let request = match credentials {
        Credentials::Anonymous => http.get(realm).query(&fields),
        Credentials::Password(user, password) => http
            .get(realm)
            .query(&fields)
            .basic_auth(user, Some(password)),
        Credentials::IdentityToken(token) => {
            let form = url::form_urlencoded::Serializer::new(String::new())
                .append_pair("grant_type", "refresh_token")
                .append_pair("refresh_token", token)
                .append_pair("client_id", "hearth")
                .extend_pairs(&fields)
                .finish();
            http.post(realm)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form)
        }
    };
    let response = request.send().await?;
    read_token(response).await.map(Some)
}

async fn read_token(mut response: Response) -> Result<String, OciDistributionError> {
    check_available(&response)?;
    if !response.status().is_success() {
        let why = "the token service refused the login".into();
        return Err(OciDistributionError::AuthenticationFailure(why));
    }
    let malformed = OciDistributionError::RegistryTokenDecodeError;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        if body.len() > ANSWER_BYTES_MAX {
            return Err(malformed("too large".into()));
        }
    }
    let answer: Answer =
        serde_json::from_slice(&body).map_err(|error| malformed(error.to_string()))?;
    // `oci-client` panics on a token that cannot be a header's value.
    let is_usable = |token: &String| !token.is_empty() && !token.contains(char::is_control);
    let mut tokens = answer.token.into_iter().chain(answer.access_token);
    tokens
        .find(is_usable)
        .ok_or_else(|| malformed("no usable token".into()))
}

fn check_available(response: &Response) -> Result<(), OciDistributionError> {
    let code = response.status().as_u16();
    if is_temporary(code) {
        return Err(OciDistributionError::ServerError {
            code,
            url: String::new(),
            message: String::new(),
        });
    }
    Ok(())
}

/// A value in `Bearer realm="…",service="…"`.
fn parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = challenge.split_once(&format!("{name}=\""))?;
    Some(rest.split_once('"')?.0)
}
