//! Routes and domains that require a JWT, compared with those that do not. Both get the same request, with a token of usual size.

use std::net::Ipv4Addr;

use anyhow::ensure;
use cluster_tests::issuer::{AUDIENCE, Issuer};
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::cell::Payload;
use super::cores::Cores;
use super::domain::check;
use super::load::{self, Shape, Subject};
use super::nodes::{self, FUNCTION, READY_WITHIN};
use super::report::{Report, Row, Target};
use super::selection::Selection;
use super::{median, progress};

/// The rows of this part.
pub(super) const NAMES: [&str; 2] = ["jwt_route_c64_rps", "jwt_domain_c64_rps"];

const HOST: &str = "bench.example.com";
/// The difference is small, so each round is split into short turns.
const TURNS: u32 = 4;

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    if !selection.wants_any(&NAMES) {
        return Ok(());
    }
    Cores::pin(cores.servers)?;
    let issuer = Issuer::start(Ipv4Addr::LOCALHOST).await?;
    // Two nodes, since a guarded route could also slow down the open ones of its node.
    let sandboxes = [start(&issuer, true).await?, start(&issuer, false).await?];
    for (name, host) in NAMES
        .into_iter()
        .zip(["localhost", HOST])
        .filter(|(name, _)| selection.wants(name))
    {
        progress(name);
        let mut rates = [Vec::new(), Vec::new()];
        let turns = selection.rounds * TURNS as usize;
        for side in (0..turns).flat_map(|turn| [turn % 2, 1 - turn % 2]) {
            let token =
                issuer.token(json!({"sub": "ada", "scope": "orders", "profile": "p".repeat(400)}));
            let authorization = Some(format!("Bearer {token}").parse()?);
            let subject = Subject {
                host,
                authorization,
                ..Subject::new(
                    sandboxes[side].node(0).events_address(),
                    "/orders",
                    Payload::Small.bytes(),
                )
            };
            eventually("the route is served", READY_WITHIN, || check(&subject)).await;
            rates[side].push(
                load::run(cores, &subject, Shape::Closed(64), selection.length / TURNS)
                    .await?
                    .rps,
            );
        }
        let [guarded, open] = rates.map(median);
        report.row(Row::compared(
            name,
            guarded,
            open,
            "requests/s",
            Some(Target::RatioAtLeast(0.9)),
            turns,
        ));
    }
    cores.release()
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
