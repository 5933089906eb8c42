//! Warm calls with a bearer token, with a rate limit, or with many records, compared with the same calls without.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::NodeOptions;
use cluster_tests::ports::Ports;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::eventually;
use reqwest::Method;
use serde_json::json;

use super::cell::{COMPARISONS, CallPath, Comparison, Load};
use super::cores::Cores;
use super::function::Upstream;
use super::load::{self, Shape, Subject};
use super::nodes::{self, Nodes};
use super::payload::Payload;
use super::report::Report;
use super::selection::Selection;
use super::turns::{Rounds, Side, start_pair};
use super::{progress, records, users, warm};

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
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
        .flat_map(|case| COMPARED.map(|(_, label)| case.name(label)))
        .collect()
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    for (variant, label) in COMPARED {
        let cases: Vec<_> = Case::all()
            .filter(|case| selection.wants(&case.name(label)))
            .collect();
        if cases.is_empty() {
            continue;
        }
        progress(&format!("warm calls with the variant {label}, and without"));
        Cores::pin(cores.servers)?;
        let measured = Box::pin(variant.measure(&cases, selection, cores))
            .await
            .context(label)?;
        for (case, rounds) in cases.iter().zip(measured) {
            report.row(warm::row(
                &case.name(label),
                Load::Callers(case.callers),
                &rounds,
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

    fn name(&self, variant: &str) -> String {
        let prefix = self.comparison.prefix;
        let callers = self.callers;
        let figure = if callers == 1 { "added" } else { "rps" };
        format!("{prefix}_{variant}_c{callers}_{figure}")
    }
}

impl Variant {
    /// The rounds of each case, with this variant and with the plain one.
    async fn measure(
        self,
        cases: &[Case],
        selection: &Selection,
        cores: &Cores,
    ) -> anyhow::Result<Vec<Rounds>> {
        let dir = tempfile::tempdir()?;
        let ports = Ports::reserve();
        let function = Upstream::start(dir.path(), &ports).await?;
        let direct = Side::new(
            Subject::new(function.address(), "/", Payload::Small.bytes()),
            &[],
        );
        let ways: Vec<_> = cases.iter().map(|case| case.comparison.ours).collect();
        let has_many = self == Self::ManyRecords;
        let start = async |side: usize| {
            // The records are copied in etcd.
            let builder = if has_many {
                Sandbox::builder()
            } else {
                nodes::builder(&ways)
            };
            Box::pin([self, Self::Plain][side].start(builder, &ways, function.address())).await
        };
        let mut measured = vec![Rounds::default(); cases.len()];
        let mut pair = start_pair(0, &start).await?;
        for round in 0..selection.short_rounds {
            // Creating the records takes too long for each round.
            if round > 0 && !has_many {
                drop(pair);
                pair = start_pair(round, &start).await?;
            }
            for (case, rounds) in cases.iter().zip(&mut measured) {
                let mut sides: Vec<_> = pair
                    .iter()
                    .map(|nodes| nodes.side(case.comparison.ours, Payload::Small))
                    .collect();
                sides.extend((case.callers == 1).then(|| direct.clone()));
                rounds
                    .measure(
                        cores,
                        &sides,
                        Shape::Closed(case.callers),
                        selection.short_length,
                    )
                    .await?;
            }
        }
        Ok(measured)
    }

    async fn start(
        self,
        builder: Builder,
        ways: &[CallPath],
        webhook: SocketAddr,
    ) -> anyhow::Result<Box<Nodes>> {
        let builder = match self {
            Self::Token => builder
                .auth_required()
                .env("HEARTH_AUTH__TOKEN_TTL", "12h")
                .env("HEARTH_OUTBOUND__ALLOW", &webhook.ip().to_string()),
            _ => builder,
        };
        let mut nodes = Nodes::start_cold(builder, ways, webhook, &NodeOptions::default()).await;
        match self {
            Self::Token => log_in(&mut nodes).await?,
            Self::ManyRecords => records::create(&nodes.sandbox, webhook).await?,
            Self::Plain | Self::RateLimit => {}
        }
        nodes.warm_up().await?;
        if self == Self::RateLimit {
            limit_rate(&nodes).await?;
        }
        Ok(Box::new(nodes))
    }
}

/// Checks that every route needs a credential, and gives the calls the token of a member of the space.
async fn log_in(nodes: &mut Nodes) -> anyhow::Result<()> {
    for &way in &nodes.ways {
        let (head, _) = load::once(&nodes.subject(way, Payload::Small)).await?;
        ensure!(
            head.status == 401,
            "{} needs no token: {head:?}",
            way.label()
        );
    }
    nodes.authorization = Some(users::create_member(&nodes.sandbox, None).await?);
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
    for &way in &nodes.ways {
        eventually("the rate limit applies", SPREAD, || async {
            let headers = nodes.check(way).await?;
            ensure!(headers.contains_key("ratelimit-limit"), "{headers:?}");
            Ok(())
        })
        .await;
    }
    Ok(())
}
