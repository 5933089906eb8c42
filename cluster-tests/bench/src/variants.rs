//! Warm calls with a bearer token, with a rate limit, or with many records, compared with the same calls without.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::ports::Ports;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::cell::{COMPARISONS, Comparison, Payload, Way};
use super::cores::Cores;
use super::function::Upstream;
use super::load::{self, Shape, Subject};
use super::nodes::Nodes;
use super::report::{Report, Row, Target};
use super::selection::Selection;
use super::{checks, median, progress, records};

/// How long a change may take to reach both nodes.
const SPREAD: Duration = Duration::from_secs(10);

/// The numbers of callers.
const CALLERS: [usize; 2] = [1, 64];

/// The variants that have rows, with their part of the rows' names.
const COMPARED: [(Variant, &str); 3] = [
    (Variant::Token, "token"),
    (Variant::RateLimit, "ratelimit"),
    (Variant::ManyRecords, "many"),
];

/// The configuration of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Variant {
    Plain,
    Token,
    RateLimit,
    ManyRecords,
}

/// One route with one number of callers.
struct Case {
    comparison: Comparison,
    callers: usize,
}

/// The rows of this part.
pub(super) fn names() -> Vec<String> {
    Case::all()
        .flat_map(|case| case.rows())
        .map(|(_, name)| name)
        .collect()
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    if !names().iter().any(|name| selection.wants(name)) {
        return Ok(());
    }
    Cores::pin(cores.servers)?;
    let (dir, ports) = (tempfile::tempdir()?, Ports::reserve());
    let function = Upstream::start(dir.path(), &ports).await?;
    let direct = Subject::new(function.address(), "/", Payload::Small.bytes());
    let plain = Variant::Plain.start(function.address()).await?;
    let mut clusters = HashMap::new();
    for (variant, name) in Case::all().flat_map(|case| case.rows()) {
        if selection.wants(&name) && !clusters.contains_key(&variant) {
            progress(&format!("starting the nodes for {name}"));
            clusters.insert(
                variant,
                variant.start(function.address()).await.context(name)?,
            );
        }
    }
    for case in Case::all() {
        let mut rows = case.rows().to_vec();
        rows.retain(|(_, name)| selection.wants(name));
        if rows.is_empty() {
            continue;
        }
        let compared = rows.iter().map(|(variant, _)| &clusters[variant]);
        let all: Vec<_> = [&plain].into_iter().chain(compared).collect();
        let figures = case.measure(&all, &direct, selection, cores).await?;
        let (unit, target) = match case.callers {
            1 => ("us", Target::RatioAtMost(1.05)),
            _ => ("requests/s", Target::RatioAtLeast(0.95)),
        };
        for ((_, name), ours) in rows.iter().zip(&figures[1..]) {
            report.row(Row::compared(
                name,
                *ours,
                figures[0],
                unit,
                Some(target),
                selection.rounds,
            ));
        }
    }
    cores.release()
}

impl Case {
    fn all() -> impl Iterator<Item = Self> {
        COMPARISONS.into_iter().flat_map(|comparison| {
            CALLERS.map(|callers| Self {
                comparison,
                callers,
            })
        })
    }

    fn rows(&self) -> [(Variant, String); 3] {
        let (prefix, callers) = (self.comparison.prefix, self.callers);
        let figure = if callers == 1 { "added" } else { "rps" };
        COMPARED.map(|(variant, name)| (variant, format!("{prefix}_{name}_c{callers}_{figure}")))
    }

    /// The figure of each cluster: the added latency for one caller, otherwise the rate.
    async fn measure(
        &self,
        clusters: &[&Nodes],
        direct: &Subject,
        selection: &Selection,
        cores: &Cores,
    ) -> anyhow::Result<Vec<f64>> {
        let way = self.comparison.ours;
        progress(&format!(
            "variants of {}, {} at once",
            way.label(),
            self.callers
        ));
        let shape = Shape::Closed(self.callers);
        let mut figures = vec![Vec::new(); clusters.len()];
        for round in 0..selection.rounds {
            let direct = match self.callers {
                // All clusters share this figure, so a short run is enough.
                1 => Some(load::run(cores, direct, shape, selection.length.div_f64(2.0)).await?),
                _ => None,
            };
            for step in 0..clusters.len() {
                let at = (round + step) % clusters.len();
                let subject = clusters[at].subject(way, Payload::Small);
                let sample = load::run(cores, &subject, shape, selection.length).await?;
                figures[at].push(direct.map_or(sample.rps, |direct| sample.p50_us - direct.p50_us));
            }
        }
        Ok(figures.into_iter().map(median).collect())
    }
}

impl Variant {
    async fn start(self, webhook: SocketAddr) -> anyhow::Result<Nodes> {
        let builder = match self {
            Self::Token => Sandbox::builder()
                .auth_required()
                .env("HEARTH_AUTH__TOKEN_TTL", "12h")
                .env("HEARTH_OUTBOUND__ALLOW", &webhook.ip().to_string()),
            _ => Sandbox::builder(),
        };
        let mut nodes = Nodes::start_cold(builder, webhook, &[]).await;
        match self {
            Self::Token => log_in(&mut nodes).await?,
            Self::ManyRecords => records::create(&nodes.sandbox, webhook).await?,
            Self::Plain | Self::RateLimit => {}
        }
        nodes.warm_up().await?;
        if self == Self::RateLimit {
            limit_rate(&nodes).await?;
        }
        Ok(nodes)
    }
}

/// Checks that every route needs a credential, and gives the calls the token of a member of the space.
async fn log_in(nodes: &mut Nodes) -> anyhow::Result<()> {
    for way in Way::HEARTH {
        let (head, _) = load::once(&nodes.subject(way, Payload::Small)).await?;
        ensure!(
            head.status == 401,
            "{} needs no token: {head:?}",
            way.label()
        );
    }
    let (user, token) = checks::create_user(&nodes.sandbox).await?;
    let (node, path) = (
        nodes.sandbox.node(0),
        format!("/v1/spaces/default/members/{user}"),
    );
    let answer = node.config(Method::PUT, &path, Some(&json!({}))).await;
    ensure!(answer.is_ok(), "the user is no member: {answer:?}");
    nodes.authorization = Some(token);
    Ok(())
}

/// Gives the space a rate limit that no load reaches, and waits until every route reports it.
async fn limit_rate(nodes: &Nodes) -> anyhow::Result<()> {
    let change = json!({ "limits": { "rate": { "perSecond": 1_000_000 } } });
    let node = nodes.sandbox.node(0);
    let answer = node
        .config(Method::PATCH, "/v1/spaces/default", Some(&change))
        .await;
    ensure!(answer.is_ok(), "the limit is not set: {answer:?}");
    for way in Way::HEARTH {
        eventually("the rate limit applies", SPREAD, || async {
            let headers = nodes.check(way).await?;
            ensure!(headers.contains_key("ratelimit-limit"), "{headers:?}");
            Ok(())
        })
        .await;
    }
    Ok(())
}
