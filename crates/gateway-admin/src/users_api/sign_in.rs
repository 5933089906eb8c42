//! `/api/v1/oidc`: single sign-on through the identity provider. Each step may be served by a different node. See
//! docs/adr/0084.

use std::sync::Arc;

use accounts::audit::{ActorKind, AuditActor};
use axum::Json;
use axum::extract::{RawQuery, Request, State};
use axum::response::{Redirect, Response};
use config::settings::Secret;
use gateway_core::{AuditNote, Error, GatewayState, routes};
use http::StatusCode;
use oidc::{Attempt, SignIn};
use protocol::jwt::is_loopback;
use serde::{Deserialize, Serialize};
use url::{Url, form_urlencoded};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::users::{TokenResponse, tokens_response};
use crate::config_api::read_json;

/// The length of a SHA-256 in base64url.
const CHALLENGE_LEN: usize = 43;

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(methods))
        .routes(routes!(start))
        .routes(routes!(callback))
        .routes(routes!(finish))
}

/// The available sign-in methods.
#[derive(Serialize, ToSchema)]
struct SignInMethods {
    /// Whether password login is enabled.
    passwords: bool,
    /// The identity provider, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    issuer: Option<String>,
}

/// A request to start signing in.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SignInStart {
    /// The SHA-256 of the client's PKCE verifier, in base64url.
    code_challenge: String,
    /// Where to redirect the browser with `code` and `state`: this cluster's console, or
    /// `http://127.0.0.1:PORT/callback`.
    return_to: String,
}

/// A sign-in that has started.
#[derive(Serialize, ToSchema)]
struct SignInStarted {
    /// The provider's page, to open in a browser.
    url: String,
    /// The `state` that the browser brings back. It is valid for 10 minutes.
    state: String,
}

/// A request to finish signing in.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SignInCode {
    /// The provider's code.
    #[schema(value_type = String)]
    code: Secret,
    /// The `state` returned when the sign-in started.
    state: String,
    /// The PKCE verifier.
    #[schema(value_type = String)]
    code_verifier: Secret,
}

/// The sealed content of `state`.
#[derive(Serialize, Deserialize)]
struct PendingSignIn {
    attempt: Attempt,
    return_to: String,
}

/// Show the available sign-in methods.
#[utoipa::path(
    get,
    path = "/api/v1/oidc",
    operation_id = "show_sign_in_methods",
    tag = "users",
    security(()),
    responses((status = 200, description = "The methods", body = SignInMethods)),
)]
async fn methods(State(shared): State<Arc<GatewayState>>) -> Result<Json<SignInMethods>, Error> {
    Ok(Json(SignInMethods {
        passwords: shared.accounts()?.settings().passwords,
        issuer: shared
            .sign_in
            .as_ref()
            .and_then(|provider| provider.settings().issuer.clone()),
    }))
}

/// Start a sign-in through the identity provider.
#[utoipa::path(
    post,
    path = "/api/v1/oidc/start",
    operation_id = "start_sign_in",
    tag = "users",
    security(()),
    request_body = SignInStart,
    responses((status = 200, description = "The page to open", body = SignInStarted)),
)]
async fn start(
    State(shared): State<Arc<GatewayState>>,
    request: Request,
) -> Result<Json<SignInStarted>, Error> {
    let sent: SignInStart = read_json(&shared, request, r#"{"codeChallenge","returnTo"}"#).await?;
    let provider = provider(&shared)?;
    let length = sent.code_challenge.len();
    if length != CHALLENGE_LEN {
        return Err(Error::invalid(format!(
            "codeChallenge has {length} bytes, expected the {CHALLENGE_LEN} of a SHA-256 in base64url"
        )));
    }
    check_return(&shared, provider, &sent.return_to)?;
    let pending = PendingSignIn {
        attempt: Attempt::new(sent.code_challenge),
        return_to: sent.return_to,
    };
    let state = shared.accounts()?.seal_state(&pending).await?;
    let url = provider
        .authorization_url(&pending.attempt, state.clone())
        .await?
        .into();
    Ok(Json(SignInStarted { url, state }))
}

/// Forward the provider's response to the client that started the sign-in.
#[utoipa::path(
    get,
    path = "/api/v1/oidc/callback",
    operation_id = "continue_sign_in",
    tag = "users",
    security(()),
    params(
        ("state" = String, Query, description = "The `state` returned when the sign-in started"),
        ("code" = Option<String>, Query, description = "The provider's code"),
    ),
    responses((status = 303, description = "A redirect to `returnTo` with the same parameters")),
)]
async fn callback(
    State(shared): State<Arc<GatewayState>>,
    RawQuery(query): RawQuery,
) -> Result<Redirect, Error> {
    let pairs = form_urlencoded::parse(query.as_deref().unwrap_or_default().as_bytes());
    let state = pairs
        .into_owned()
        .find(|(name, _)| name == "state")
        .unwrap_or_default()
        .1;
    let pending: PendingSignIn = shared.accounts()?.open_state(&state).await?;
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish();
    Ok(Redirect::to(&format!("{}?{query}", pending.return_to)))
}

/// Finish a sign-in through the identity provider.
#[utoipa::path(
    post,
    path = "/api/v1/oidc/token",
    operation_id = "finish_sign_in",
    tag = "users",
    security(()),
    request_body = SignInCode,
    responses((status = 201, description = "The tokens of a new session", body = TokenResponse)),
)]
async fn finish(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    request: Request,
) -> Result<Response, Error> {
    let sent: SignInCode =
        read_json(&shared, request, r#"{"code","state","codeVerifier"}"#).await?;
    let provider = provider(&shared)?;
    let accounts = shared.accounts()?;
    let pending: PendingSignIn = accounts.open_state(&sent.state).await?;
    let person = provider
        .finish(&pending.attempt, &sent.code, &sent.code_verifier)
        .await?;
    let actor = AuditActor {
        kind: ActorKind::Session,
        email: person.email.as_deref().map(accounts::audit::shortened),
        label: person.label.clone(),
        ..AuditActor::default()
    };
    note.actor(actor.clone());
    note.detail("subject", &person.subject);
    note.detail("label", &person.label);
    let (user, tokens) = accounts.sign_in(&person, provider.settings()).await?;
    note.detail("role", user.role);
    note.detail("spaces", &user.spaces);
    note.detail("viewerSpaces", &user.viewer_spaces);
    note.actor(AuditActor {
        user_id: Some(user.id),
        email: Some(user.email),
        ..actor
    });
    Ok(tokens_response(
        StatusCode::CREATED,
        "User logged successfully.",
        &tokens,
    ))
}

fn provider(shared: &GatewayState) -> Result<&SignIn, Error> {
    shared
        .sign_in
        .as_ref()
        .ok_or_else(|| Error::invalid("this node has no identity provider (oidc.issuer)"))
}

/// Whoever starts a sign-in can redeem its code, and may send the link to somebody else. So the code goes only to the cluster's
/// console, or to the machine of the browser. The request's `Host` proves nothing, and ports that serve functions are excluded.
fn check_return(shared: &GatewayState, provider: &SignIn, return_to: &str) -> Result<(), Error> {
    let redirect = provider
        .settings()
        .redirect_url
        .as_deref()
        .and_then(|url| Url::parse(url).ok());
    let redirect = redirect.ok_or_else(Error::plain_not_found)?;
    let own = redirect.origin().ascii_serialization();
    let host = redirect.host_str().unwrap_or_default();
    let [functions, (_, events_port), config] = shared.places;
    let mut consoles = shared.accounts()?.settings().origins.clone();
    consoles.push(own.clone());
    consoles.extend([functions, config].map(|(scheme, port)| format!("{scheme}://{host}:{port}")));
    let nodes = shared
        .node
        .cluster()
        .nodes
        .into_iter()
        .filter_map(|node| node.addresses);
    consoles.extend(nodes.flat_map(|node| [node.api, node.functions_api]));
    let is_allowed = |url: Url| {
        let serves_functions = [Some(events_port), shared.http_port, shared.https_port]
            .contains(&url.port_or_known_default());
        let is_local = is_loopback(&url) && !serves_functions;
        match return_to.strip_prefix(&url.origin().ascii_serialization()) {
            Some("/callback") => is_local,
            Some("/console/") => {
                is_local
                    || consoles.iter().any(|console| {
                        Url::parse(console).is_ok_and(|console| console.origin() == url.origin())
                    })
            }
            _ => false,
        }
    };
    if Url::parse(return_to).is_ok_and(is_allowed) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "returnTo is \"{return_to:.200}\", expected {own}/console/, the console at an origin in auth.origins, or http://127.0.0.1:PORT/callback"
    )))
}
