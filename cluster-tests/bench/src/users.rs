//! Users whose tokens authenticate the measured calls.

use anyhow::{Context, ensure};
use cluster_tests::sandbox::Sandbox;
use http::{HeaderValue, Method};
use serde_json::{Value, json};

use super::load::{self, Subject};
use super::stream::Tls;

/// Creates a user and logs in. Returns the user's id, and the token as a header. `tls` is for a functions API with HTTPS.
pub(super) async fn create(
    sandbox: &Sandbox,
    tls: Option<&Tls>,
) -> anyhow::Result<(String, HeaderValue)> {
    let address = sandbox.node(0).functions_address();
    let user = json!({ "email": "bench@example.com", "password": "password123" });
    let post = |path| Subject {
        tls: tls.cloned(),
        ..Subject::new(address, path, user.to_string().into())
    };
    call(&post("/api/v1/users")).await?;
    let login = call(&post("/api/v1/users/login")).await?;
    let token = login["token"].as_str().context("a login gives a token")?;
    let mut header = HeaderValue::from_str(&format!("Bearer {token}"))?;
    header.set_sensitive(true);
    let me = Subject {
        method: Method::GET,
        body: bytes::Bytes::new(),
        authorization: Some(header.clone()),
        ..post("/api/v1/users/me")
    };
    let me = call(&me).await?;
    let id = me["userId"].as_str().context("a user has an id")?;
    Ok((id.to_owned(), header))
}

/// Like [`create`], for a member of the space `default`. Returns only the token.
pub(super) async fn create_member(
    sandbox: &Sandbox,
    tls: Option<&Tls>,
) -> anyhow::Result<HeaderValue> {
    let (user, token) = create(sandbox, tls).await?;
    let path = format!("/v1/spaces/default/members/{user}");
    let node = sandbox.node(0);
    let answer = node.config(Method::PUT, &path, Some(&json!({}))).await;
    ensure!(answer.is_ok(), "{path}: {answer:?}");
    Ok(token)
}

async fn call(subject: &Subject) -> anyhow::Result<Value> {
    let (head, body) = load::once(subject).await?;
    let path = subject.path;
    ensure!(head.status.is_success(), "{path}: {head:?} {body:?}");
    serde_json::from_slice(&body).context(path)
}
