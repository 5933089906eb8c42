//! Gets an access token from a registry's token service.

use oci_spec::distribution::Reference;
use reqwest::Response;
use reqwest::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use serde::Deserialize;

use super::Credentials;
use super::client::Client;
use super::response::{RequestError, is_temporary, read};
use crate::Error;

/// How requests to a registry are authenticated.
pub(super) enum Authorization {
    None,
    Basic(String, String),
    Bearer(String),
}

/// Services send either field, or both.
#[derive(Deserialize)]
struct Answer {
    token: Option<String>,
    access_token: Option<String>,
}

/// Responds to the registry's authentication challenge. Uses basic authentication if there is no token service.
pub(super) async fn request(
    client: &Client,
    reference: &Reference,
    credentials: &Credentials,
) -> Result<Authorization, RequestError> {
    let http = &client.http;
    let response = http.get(format!("{}/v2/", client.origin)).send().await?;
    check_available(&response)?;
    let Some(challenges) = response.headers().get(WWW_AUTHENTICATE) else {
        return Ok(Authorization::None);
    };
    let challenge = after(challenges.to_str().unwrap_or_default(), "bearer ").unwrap_or_default();
    let Some(realm) = parameter(challenge, "realm") else {
        return Ok(match credentials.clone() {
            Credentials::Password(user, password) => Authorization::Basic(user, password),
            Credentials::Anonymous | Credentials::IdentityToken(_) => Authorization::None,
        });
    };
    if let (Some(guard), Ok(url)) = (&client.guard, realm.parse()) {
        guard.check(&url)?;
    }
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
    read_token(response).await.map(Authorization::Bearer)
}

async fn read_token(response: Response) -> Result<String, RequestError> {
    check_available(&response)?;
    if !response.status().is_success() {
        return Err(RequestError::Unauthorized);
    }
    let malformed = || Error::Unavailable("the registry's token is malformed".into());
    let body = read("the registry's token", response).await?;
    let answer: Answer = serde_json::from_slice(&body).map_err(|_| malformed())?;
    let is_usable = |token: &String| !token.is_empty() && !token.contains(char::is_control);
    let mut tokens = answer.token.into_iter().chain(answer.access_token);
    Ok(tokens.find(is_usable).ok_or_else(malformed)?)
}

fn check_available(response: &Response) -> Result<(), Error> {
    if is_temporary(response) {
        let status = response.status().as_u16();
        let why = format!("the registry responded with status {status}");
        return Err(Error::Unavailable(why));
    }
    Ok(())
}

/// A value in `realm="…",service=…`.
fn parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let rest = after(challenge, &format!("{name}="))?;
    match rest.strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => rest.split([',', ' ']).next(),
    }
}

/// The text after the first word that begins with `prefix`, in any case.
fn after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let words = format!(" {text}").to_ascii_lowercase().replace(',', " ");
    text.get(words.find(&format!(" {prefix}"))? + prefix.len()..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_challenge_is_found_in_any_spelling() {
        for (header, expected) in [
            (r#"Bearer realm="r?service=x",service="a b""#, Some("a b")),
            (r#"Basic service="x", bearer Service=s, a=b"#, Some("s")),
            (r#"Basic service="x""#, None),
        ] {
            let found =
                after(header, "bearer ").and_then(|challenge| parameter(challenge, "service"));
            assert_eq!(found, expected, "{header}");
        }
    }
}
