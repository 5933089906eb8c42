//! Checks every kind of workload against every operation that can start or stop its instances.
//!
//! Two complete nodes run in this process on a paused clock, and the test drives them over HTTP. Only the container runtime
//! is fake. Besides the [`Outcome`] in the table, every cell checks that:
//!
//! - the remaining instances run the expected build with the expected secret;
//! - no request fails during the operation, unless the workload is expected to stop;
//! - no instance starts while another one still serves from its disk, or on a node without that disk.

mod application;
mod builds;
mod cluster;
mod commands;
mod link;
mod load;
mod migrations;
mod overload;
mod peer_requests;
mod program;
mod runtime;
mod slow_calls;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use self::Operation::{
    Deploy, Drain, FailedDeploy, MemoryPressure, Restart, Rollback, SecretChange, SmallerSpace,
};
use self::Outcome::{Kept, Overlap, Replaced, StopFirst, Stopped};
use self::application::Application;
use self::cluster::{Cluster, NODE_MEMORY_MB};
use self::runtime::{BROKEN_BUILD, Instance, Lifetimes};

/// More than a fair share of a node.
const LARGE_MB: u32 = 768;

/// Defines one test for each row of the table.
macro_rules! table {
    ($operations:tt $($test:ident: $kind:ident $outcomes:tt)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $test() {
            check_row(Kind::$kind, $operations, $outcomes).await;
        }
    )*};
}

table! {
                                          [Deploy,    FailedDeploy, Rollback,  SecretChange, Drain,     Restart,   MemoryPressure, SmallerSpace]
    function_lifecycle:      Function     [Overlap,   Kept,         Overlap,   Replaced,     Overlap,   Overlap,   Stopped,        Stopped]
    server_lifecycle:        Server       [Overlap,   Kept,         Overlap,   Overlap,      Overlap,   Overlap,   Kept,           Kept]
    worker_lifecycle:        Worker       [Overlap,   Kept,         Overlap,   Overlap,      Overlap,   Overlap,   Kept,           Kept]
    single_worker_lifecycle: SingleWorker [StopFirst, StopFirst,    StopFirst, StopFirst,    StopFirst, StopFirst, Kept,           Kept]
    volume_server_lifecycle: VolumeServer [StopFirst, StopFirst,    StopFirst, StopFirst,    Stopped,   Kept,      Kept,           Kept]
    database_lifecycle:      Database     [StopFirst, StopFirst,    StopFirst, StopFirst,    Stopped,   Kept,      Kept,           Kept]
    lambda_rest_lifecycle:   LambdaRest   [Overlap,   Kept,         Overlap,   Overlap,      Overlap,   Overlap,   Stopped,        Stopped]
    lambda_alb_lifecycle:    LambdaAlb    [Overlap,   Kept,         Overlap,   Overlap,      Overlap,   Overlap,   Stopped,        Stopped]
}

#[tokio::test(start_paused = true)]
async fn deploy_that_does_not_fit_beside_a_database_fails_and_says_what_is_missing() {
    let mut cluster = Cluster::start().await;
    let application = |name: &str, kind: Kind, memory_mb: u32| {
        let mut spec = kind.spec(name);
        spec["function"]["placement"] = json!({"name": "n0"});
        Application::new(name, spec, memory_mb, cluster.client(1))
    };
    let production = application("production", Kind::Database, LARGE_MB);
    let staging = application("staging", Kind::Database, 512);
    cluster.instances.track("production");
    production.set_secret("old").await.unwrap();
    staging.set_secret("old").await.unwrap();
    production.deploy("v1", "live").await.unwrap();
    let error = staging.deploy("v1", "live").await.unwrap_err().to_string();
    assert!(error.contains("256 MiB of memory is missing"), "{error}");
    assert_eq!(cluster.instances.running().len(), 1);
    cluster.stop().await;
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Function,
    Server,
    Worker,
    SingleWorker,
    VolumeServer,
    Database,
    LambdaRest,
    LambdaAlb,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Operation {
    Deploy,
    /// Deploys a build that crashes.
    FailedDeploy,
    Rollback,
    SecretChange,
    /// Drains the node that runs the instance.
    Drain,
    /// Restarts the node that runs the instance, as `systemctl restart` does.
    Restart,
    /// Calls another function that needs all the memory of the node, while the workload is idle.
    MemoryPressure,
    /// Calls a function of another space that needs half of the node, while the workload has more than that.
    SmallerSpace,
}

/// What happens to the instance that was running before the operation.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    /// The instance keeps running.
    Kept,
    /// The instance serves until its replacement is ready.
    Overlap,
    /// The instance exits before another one starts.
    StopFirst,
    /// The instance is replaced, in either order.
    Replaced,
    /// The instance stops without a replacement. The workload must come back once the cause is gone.
    Stopped,
}

impl Kind {
    /// Returns the parts of the function's release spec that distinguish this kind.
    fn spec(self, name: &str) -> Value {
        let domains = [format!("{name}.localhost")];
        let volumes = json!({name: {"path": "/data", "sizeMb": 64}});
        let lambda = |format: &str| {
            let function = json!({"provider": {"contract": "lambda"}, "eventFormat": format});
            json!({"function": function, "domains": domains, "check": {"responds": "/"}})
        };
        match self {
            Self::Function => json!({"check": {"invoke": {}}}),
            Self::Server => json!({
                "function": {"eventFormat": "raw", "scaling": {"min": 1}},
                "domains": domains,
                "check": {"responds": "/"},
            }),
            Self::Worker => json!({"function": {"worker": true}}),
            Self::SingleWorker => json!({"function": {"worker": true, "scaling": {"max": 1}}}),
            Self::VolumeServer => json!({
                "function": {"eventFormat": "raw", "volumes": volumes, "health": "/up"},
                "domains": domains,
                "check": {"health": "/up"},
            }),
            Self::Database => json!({
                "function": {"worker": true, "volumes": volumes, "provider": {"port": 5432}},
            }),
            Self::LambdaRest => lambda("apigateway-v1"),
            Self::LambdaAlb => lambda("alb"),
        }
    }
}

impl Outcome {
    fn observe(before: &[Instance], running: &[Instance], lifetimes: Lifetimes) -> Self {
        let is_old = |instance: &Instance| before.iter().any(|old| old.id == instance.id);
        if running.is_empty() {
            Stopped
        } else if running.iter().any(is_old) {
            Kept
        } else if !lifetimes.had_gap {
            Overlap
        } else if !lifetimes.had_overlap {
            StopFirst
        } else {
            Replaced
        }
    }

    fn allows(self, actual: Self) -> bool {
        self == actual || (self == Replaced && matches!(actual, Overlap | StopFirst))
    }
}

/// Runs every cell of a row, and prints the error and the timeline of each one that fails.
async fn check_row<const N: usize>(kind: Kind, operations: [Operation; N], outcomes: [Outcome; N]) {
    // Starting nodes is expensive, so cells share a cluster until one fails.
    let mut cluster = Cluster::start().await;
    let mut failures = Vec::new();
    for (operation, expected) in operations.into_iter().zip(outcomes) {
        if let Err(error) = Box::pin(check_cell(&mut cluster, kind, operation, expected)).await {
            let timeline = cluster.instances.timeline();
            eprintln!("{kind:?}/{operation:?}: {error:#}\n{timeline}\n");
            failures.push(operation);
            cluster.stop().await;
            cluster = Cluster::start().await;
        }
    }
    cluster.stop().await;
    assert!(failures.is_empty(), "{kind:?} failed in {failures:?}");
}

async fn check_cell(
    cluster: &mut Cluster,
    kind: Kind,
    operation: Operation,
    expected: Outcome,
) -> Result<()> {
    let instances = cluster.instances.clone();
    let name = format!("{kind:?}-{operation:?}").to_lowercase();
    let memory_mb = if operation == SmallerSpace {
        LARGE_MB
    } else {
        128
    };
    let mut app = Application::new(&name, kind.spec(&name), memory_mb, cluster.client(0));
    instances.track(&name);
    app.set_secret("old").await?;
    app.deploy("v1", "live").await.context("first deploy")?;
    if operation == Rollback {
        app.deploy("v2", "live").await?;
    }
    instances.settle().await?;
    let before = instances.running();
    let old = before.first().context("no instance is running")?;

    // Use the other node from here on, because it stays up.
    app.client = cluster.client(1 - old.node);
    app.call().await.context("request before the operation")?;
    instances.take_lifetimes();
    let perform = Box::pin(async {
        match operation {
            Deploy => app.deploy("v2", "live").await?,
            FailedDeploy => app.deploy(BROKEN_BUILD, "failed").await?,
            Rollback => app.roll_back().await?,
            SecretChange => app.set_secret("new").await?,
            Drain => app.client.set_drained(old.node, true).await?,
            Restart => cluster.restart(old.node).await?,
            MemoryPressure | SmallerSpace => {
                let (space, memory_mb) = if operation == SmallerSpace {
                    ("other", NODE_MEMORY_MB / 2)
                } else {
                    ("default", NODE_MEMORY_MB)
                };
                let fits = app
                    .client
                    .try_take_memory(old.node, space, memory_mb)
                    .await?;
                ensure!(fits == (expected == Stopped), "large function ran: {fits}");
            }
        }
        instances.settle().await
    });
    if expected == Stopped || matches!(operation, MemoryPressure | SmallerSpace) {
        perform.await?;
    } else {
        app.call_during(perform).await?;
    }

    let running = instances.running();
    let actual = Outcome::observe(&before, &running, instances.take_lifetimes());
    ensure!(
        expected.allows(actual),
        "expected {expected:?}, got {actual:?}"
    );
    if operation == Drain {
        let is_empty = running.iter().all(|instance| instance.node != old.node);
        ensure!(is_empty, "the drained node still runs an instance");
        app.client.set_drained(old.node, false).await?;
        instances.settle().await?;
    }

    let build = if operation == Deploy { "v2" } else { "v1" };
    let secret = if operation == SecretChange {
        "new"
    } else {
        "old"
    };
    app.call().await.context("request after the operation")?;
    let running = instances.running();
    let is_current = |instance: &Instance| instance.build == build && instance.secret == secret;
    ensure!(
        !running.is_empty() && running.iter().all(is_current),
        "expected {build} with the {secret} secret: {running:?}"
    );
    instances.check_disks()?;
    app.delete().await?;
    instances.wait_until_empty().await?;
    // Let gossip spread the freed memory, which affects placement in the next cell.
    tokio::time::sleep(Duration::from_secs(2)).await;
    Ok(())
}
