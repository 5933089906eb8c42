//! Gets an access token from a registry's token service.

use oci_spec::distribution::Reference;
use reqwest::Response;
use reqwest::header::{CONTENT_TYPE, WWW_AUTHENTICATE};
use serde::Deserialize;
use url::{Origin, Url};

use super::Credentials;
use super::client::Client;
use super::response::{DENIED, RequestError, failure, is_temporary, read};
use crate::Error;

/// How a host asks its clients to authenticate.
#[derive(Debug, Clone)]
pub(super) struct Challenge {
    /// The URL that responded, after any redirects.
    url: Url,
    /// The values of all `WWW-Authenticate` headers.
    text: String,
}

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

impl Challenge {
    pub(super) fn of(response: &Response) -> Self {
        let values = response.headers().get_all(WWW_AUTHENTICATE).iter();
        let values: Vec<_> = values.filter_map(|value| value.to_str().ok()).collect();
        Self {
            url: response.url().clone(),
            text: values.join(", "),
        }
    }

    /// Asks a registry for its challenge, before any request for the image.
    pub(super) async fn request(client: &Client) -> Result<Self, RequestError> {
        let response = client.http.get(client.url("")).send().await?;
        if is_temporary(&response) {
            return Err(failure(response).await);
        }
        Ok(Self::of(&response))
    }

    pub(super) fn origin(&self) -> Origin {
        self.url.origin()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Gets a token, or uses basic authentication if there is no token service. Only the registry itself can ask for its
    /// credentials: the login to a host that it redirects to is anonymous.
    pub(super) async fn respond(
        &self,
        client: &Client,
        reference: &Reference,
        credentials: &Credentials,
    ) -> Result<Authorization, RequestError> {
        let may_use_credentials = !self.is_empty() && self.origin() == client.origin.origin();
        let credentials = if may_use_credentials {
            credentials.clone()
        } else {
            Credentials::Anonymous
        };
        let bearer = after(&self.text, "bearer ").unwrap_or_default();
        let Some(realm) = parameter(bearer, "realm") else {
            return Ok(match credentials {
                Credentials::Password(user, password) => Authorization::Basic(user, password),
                Credentials::Anonymous | Credentials::IdentityToken(_) => Authorization::None,
            });
        };
        if let (Some(guard), Ok(url)) = (&client.guard, realm.parse()) {
            guard.check(&url)?;
        }
        // A redirect can lead to a repository with another name. The scope of `/v2/` is only a placeholder, as at ghcr.io.
        let stated = parameter(bearer, "scope").filter(|_| !self.url.path().ends_with("/v2/"));
        let scope = format!("repository:{}:pull", reference.repository());
        let mut fields = vec![("scope", stated.unwrap_or(&scope))];
        fields.extend(parameter(bearer, "service").map(|service| ("service", service)));
        let http = &client.http;
        let request = match credentials {
            Credentials::Anonymous => http.get(realm).query(&fields),
            Credentials::Password(user, password) => http
                .get(realm)
                .query(&fields)
                .basic_auth(user, Some(password)),
            Credentials::IdentityToken(token) => {
                let form = url::form_urlencoded::Serializer::new(String::new())
                    .append_pair("grant_type", "refresh_token")
                    .append_pair("refresh_token", &token)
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
}

async fn read_token(response: Response) -> Result<String, RequestError> {
    if !response.status().is_success() {
        return Err(match failure(response).await {
            RequestError::Other(Error::NotFound(why)) => {
                Error::NotFound(format!("{DENIED}; {why}")).into()
            }
            error => error,
        });
    }
    let malformed = || Error::Unavailable("the registry's token is malformed".into());
    let body = read("the registry's token", response).await?;
    let answer: Answer = serde_json::from_slice(&body).map_err(|_| malformed())?;
    let is_usable = |token: &String| !token.is_empty() && !token.contains(char::is_control);
    let mut tokens = answer.token.into_iter().chain(answer.access_token);
    Ok(tokens.find(is_usable).ok_or_else(malformed)?)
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
