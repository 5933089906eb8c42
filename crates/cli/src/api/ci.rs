//! Authenticates CI jobs by exchanging their OIDC token for a space token, which is renewed as needed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::BoxFuture;
use http_client::UrlSource;
use protocol::{Reason, Space};
use reqwest::header::HeaderValue;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::types::ExchangedToken;
use super::{Api, Endpoint, discover, paths, token};
use crate::failure::{Exit, Failure};
use crate::options::Options;

const GITHUB_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a failed exchange is cached before it is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const RULES_HINT: &str =
    "`hearth trust list` shows the rules of a space, and an admin adds one with `hearth trust add`";
const EXPIRED_HINT: &str = "the CI service sets the token's lifetime, which on GitLab is the job's `timeout`, or 5 \
    minutes without one; raise it, or run hearth earlier in the job";

/// A CI job that can obtain an OIDC token.
pub(crate) struct CiJob {
    source: Source,
    last: Mutex<Option<Exchange>>,
}

enum Source {
    /// `HEARTH_ID_TOKEN`, as GitLab's `id_tokens` sets it.
    Variable(String),
    GitHub {
        url: String,
        credential: String,
    },
}

struct Exchange {
    /// The space that the command asked for.
    space: Space,
    /// The space of the rule that accepted the job.
    granted_space: Option<Space>,
    authorization: Result<HeaderValue, Failure>,
    renew_at: Instant,
}

#[derive(Deserialize)]
struct GitHubToken {
    value: String,
}

/// Returns the OIDC audience for the cluster. The node must not choose it, or it could obtain a token for another
/// service.
pub(crate) fn default_audience(options: &Options) -> String {
    variable("HEARTH_OIDC_AUDIENCE").unwrap_or_else(|| options.api.origin().ascii_serialization())
}

/// The hint for a job that has no OIDC token.
pub(super) fn set_up_hint() -> Option<String> {
    let services = [
        ("GITHUB_ACTIONS", "the permission `id-token: write`"),
        ("GITLAB_CI", "HEARTH_ID_TOKEN in `id_tokens`"),
    ];
    let (_, needed) = services
        .into_iter()
        .find(|(name, _)| variable(name).is_some())?;
    Some(format!("to use a trust rule, this job needs {needed}"))
}

impl CiJob {
    pub(crate) fn from_environment() -> Option<Arc<Self>> {
        let source = match variable("HEARTH_ID_TOKEN") {
            Some(token) => Source::Variable(token),
            None => Source::GitHub {
                url: variable("ACTIONS_ID_TOKEN_REQUEST_URL")?,
                credential: variable("ACTIONS_ID_TOKEN_REQUEST_TOKEN")?,
            },
        };
        Some(Arc::new(Self {
            source,
            last: Mutex::default(),
        }))
    }

    #[cfg(feature = "test-util")]
    pub(crate) fn with_token(token: String) -> Arc<Self> {
        Arc::new(Self {
            source: Source::Variable(token),
            last: Mutex::default(),
        })
    }

    /// Returns the `Authorization` header. The future is boxed because the exchange recursively sends a request.
    pub(super) fn authorization<'a>(
        &'a self,
        options: &'a Options,
    ) -> BoxFuture<'a, Result<HeaderValue, Failure>> {
        Box::pin(async move {
            let mut last = self.last.lock().await;
            if let Some(last) = last
                .as_ref()
                .filter(|last| last.space == options.space && Instant::now() < last.renew_at)
            {
                return last.authorization.clone();
            }
            let exchanged = self.exchange(options).await;
            let pause = exchanged.as_ref().map_or(RETRY_INTERVAL, |issued| {
                Duration::from_secs(issued.expires_in_seconds.into()) / 2
            });
            let granted_space = exchanged
                .as_ref()
                .ok()
                .and_then(|issued| issued.space.clone());
            let authorization = exchanged.and_then(|issued| token::of_login(&issued.token));
            *last = Some(Exchange {
                space: options.space.clone(),
                granted_space,
                authorization: authorization.clone(),
                renew_at: Instant::now() + pause,
            });
            authorization
        })
    }

    /// Returns a hint if the job's token is for another space than the command used.
    pub(crate) fn space_hint(&self) -> Option<String> {
        let last = self.last.try_lock().ok()?;
        let last = last.as_ref()?;
        let granted = last.granted_space.as_ref()?;
        (*granted != last.space).then(|| {
            format!("the job's trust rule is for space {granted}; add --space {granted}, or set HEARTH_SPACE")
        })
    }

    async fn exchange(&self, options: &Options) -> Result<ExchangedToken, Failure> {
        let audience = default_audience(options);
        let (token, hint) = match &self.source {
            Source::Variable(token) => (token.clone(), audience_hint(token)),
            Source::GitHub { url, credential } => {
                let token = request_from_github(url, credential, &audience)
                    .await
                    .map_err(|error| {
                        Failure::new(
                            Exit::Unauthorised,
                            format!(
                                "cannot get an OIDC token from GitHub: {}",
                                support::root_cause(&error.without_url())
                            ),
                        )
                    })?;
                (
                    token,
                    format!(
                        "the token has the audience {audience}; set HEARTH_OIDC_AUDIENCE to the trust rule's audience"
                    ),
                )
            }
        };
        // A command may send requests before it has read its space from `hearth.toml`.
        let space = Some(&options.space).filter(|space| **space != Space::default_space());
        let body = json!({"token": token, "space": space});
        let call = paths::oidc_exchange().post().json(&body);
        let mut options = options.clone();
        if options.assumed.contains(&Endpoint::Functions) {
            discover(&mut options).await?;
        }
        let response = Api::functions(&options)?
            .call(call)
            .await?
            .accept()
            .map_err(|failure| {
                let mut refusal = Failure::new(
                    failure.exit,
                    format!("the job's OIDC token was rejected: {}", failure.message),
                );
                if failure.has_reason(Reason::TokenExpired) {
                    return refusal.hint(EXPIRED_HINT);
                }
                refusal
                    .hints
                    .extend(failure.has_reason(Reason::WrongAudience).then_some(hint));
                refusal.hint(RULES_HINT)
            })?;
        response.json()
    }
}

/// Says which audience the token in `HEARTH_ID_TOKEN` has, and where to change it.
fn audience_hint(token: &str) -> String {
    let audience = token.split('.').nth(1).and_then(|claims| {
        let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
        claims.get("aud").map(|aud| format!("the audience {aud}"))
    });
    format!(
        "the token in HEARTH_ID_TOKEN has {}; request it for the trust rule's audience, on GitLab with `aud` in `id_tokens`",
        audience.as_deref().unwrap_or("no audience")
    )
}

async fn request_from_github(
    url: &str,
    credential: &str,
    audience: &str,
) -> reqwest::Result<String> {
    let client = http_client::build(&UrlSource::Operator, |builder| {
        builder.timeout(GITHUB_TIMEOUT).build()
    })?;
    let request = client
        .get(url)
        .query(&[("audience", audience)])
        .bearer_auth(credential);
    let token: GitHubToken = request.send().await?.error_for_status()?.json().await?;
    Ok(token.value)
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

impl fmt::Debug for CiJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CiJob").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Server, parse};

    /// Exchanges a token whose audience is `sts`. Returns the job, and the hints if the exchange fails.
    async fn exchange(
        flags: &str,
        status: &str,
        headers: &[&str],
        body: &str,
    ) -> (CiJob, Vec<String>) {
        support::tls::install_provider();
        let server = Server::new(&[(status, headers, body)]);
        let line = format!(
            "--api {0} --functions-api {0} {flags} secret list",
            server.url
        );
        let mut options = parse(&line).unwrap().options.with_context(None);
        options.space = options
            .selected_space
            .clone()
            .unwrap_or_else(Space::default_space);
        let claims = URL_SAFE_NO_PAD.encode(r#"{"aud":"sts"}"#);
        let job = CiJob {
            source: Source::Variable(format!("header.{claims}.signature")),
            last: Mutex::default(),
        };
        let failure = job.authorization(&options).await.err();
        (
            job,
            failure.map(|failure| failure.hints).unwrap_or_default(),
        )
    }

    #[tokio::test]
    async fn job_without_a_space_learns_the_space_of_its_rule() {
        let issued = r#"{"token":"t","expiresInSeconds":900,"space":"shop"}"#;
        let (job, _) = exchange("", "201 Created", &[], issued).await;
        assert!(job.space_hint().unwrap().contains("add --space shop"));
        let (job, _) = exchange("--space shop", "201 Created", &[], issued).await;
        assert_eq!(job.space_hint(), None);
    }

    #[tokio::test]
    async fn job_with_a_wrong_audience_learns_where_to_change_it() {
        let rejected = r#"{"error":"the token is for another audience"}"#;
        let reason = ["x-hearth-reason: wrong_audience"];
        let (_, hints) = exchange("", "401 Unauthorized", &reason, rejected).await;
        assert!(
            hints[0].contains(r#"the audience "sts"; request it"#),
            "{hints:?}"
        );
    }
}
