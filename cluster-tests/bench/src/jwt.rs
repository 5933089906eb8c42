//! Routes and domains that require a JWT, compared with those that do not. Both get the same request, with a token of usual size.

use std::net::Ipv4Addr;

use anyhow::ensure;
use cluster_tests::issuer::{AUDIENCE, Issuer};
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::cell::Load;
use super::cores::Cores;
use super::function::ANSWER;
use super::load::{self, Shape, Subject};
use super::nodes::{self, FUNCTION, READY_WITHIN};
use super::payload::Payload;
use super::report::Report;
use super::selection::Selection;
use super::site::HOST;
use super::turns::{Rounds, Side, start_pair};
use super::{progress, warm};

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = ["jwt_route_c64_rps", "jwt_domain_c64_rps"];

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    Cores::pin(cores.servers)?;
    let issuer = Issuer::start(Ipv4Addr::LOCALHOST).await?;
    for (name, host) in NAMES
        .into_iter()
        .zip(["localhost", HOST])
        .filter(|(name, _)| selection.wants(name))
    {
        progress(name);
        let mut rounds = Rounds::default();
        for round in 0..selection.short_rounds {
            // Two nodes, since a guarded route could also slow down the open ones of its node.
            let sandboxes = start_pair(round, async |side| start(&issuer, side == 0).await).await?;
            let token =
                issuer.token(json!({"sub": "ada", "scope": "orders", "profile": "p".repeat(400)}));
            let mut sides = Vec::new();
            for sandbox in &sandboxes {
                let subject = Subject {
                    host,
                    authorization: Some(format!("Bearer {token}").parse()?),
                    ..Subject::new(
                        sandbox.node(0).events_address(),
                        "/orders",
                        Payload::Small.bytes(),
                    )
                };
                eventually("the route is served", READY_WITHIN, || check(&subject)).await;
                sides.push(Side::of_nodes(subject, &sandbox.nodes()));
            }
            rounds
                .measure(cores, &sides, Shape::Closed(64), selection.short_length)
                .await?;
        }
        report.row(warm::row(name, Load::Callers(64), &rounds));
    }
    cores.release()
}

/// Checks that the function answers a request.
async fn check(subject: &Subject) -> anyhow::Result<()> {
    let (head, body) = load::once(subject).await?;
    ensure!(head.status == 200 && body == ANSWER, "{head:?} {body:?}");
    Ok(())
}

async fn start(issuer: &Issuer, is_guarded: bool) -> anyhow::Result<Sandbox> {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("SSL_CERT_FILE", &issuer.certificate_file())
        .start()
        .await;
    sandbox
        .register(&nodes::record()?.event_format("raw").concurrency(1_000))
        .await;
    let jwt = is_guarded
        .then(|| json!({"issuer": issuer.url, "audience": AUDIENCE, "scopes": ["orders"]}));
    let domain = json!({"name": HOST, "functionId": FUNCTION, "jwt": jwt});
    let added = sandbox
        .node(0)
        .config(Method::POST, "/v1/spaces/default/domains", Some(&domain))
        .await;
    ensure!(added.status == 201, "{added:?}");
    sandbox.subscribe(&json!({"event": "http", "method": "POST", "path": "/orders", "functionId": FUNCTION, "jwt": jwt})).await;
    Ok(sandbox)
}
