//! The functions of the workloads, deployed in the way that an event needs, and the planned changes to them.

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use reqwest::Method;
use serde_json::{Map, Value, json};

use super::{Event, Workload};
use crate::node::tests::application::release;
use crate::node::tests::cluster::Client;
use crate::node::tests::program::CHILD;
use crate::node::tests::runtime::START_MS;

/// The small function beside a backlog.
pub(super) const NEIGHBOUR: &str = "neighbour";

const APPLICATION: &str = "load";

pub(super) struct Deployment {
    event: Event,
    workloads: Vec<Workload>,
}

impl Workload {
    pub(super) fn function(self) -> &'static str {
        match self {
            Self::LongCall => "long-call",
            Self::SlowStart => "slow-start",
            Self::Burst => "burst",
            Self::Download => "download",
            Self::WebSocket => "websocket",
            Self::Backlog => "backlog",
            Self::FanOut => "fan-out",
            Self::Crashes => "crashes",
            Self::Overload => "overload",
        }
    }

    pub(super) fn record(self, build: &str) -> Value {
        let (start_ms, memory_mb, concurrency) = match self {
            Self::LongCall | Self::Burst | Self::Download | Self::WebSocket => (20_000, 64, 128),
            Self::SlowStart => (20_000, 1024, 1),
            Self::Backlog | Self::FanOut => (1_000, 1024, 1),
            Self::Crashes => (1_000, 64, 16),
            Self::Overload => (1_000, 64, 1),
        };
        let mut record = record(start_ms, memory_mb, concurrency);
        record["provider"]["env"]["BUILD"] = json!(build);
        record["provider"]["secrets"] = json!([{"name": "key", "env": "KEY"}]);
        record["delivery"] = json!({"idempotent": self == Self::Crashes});
        if self == Self::Overload {
            record["scaling"]["max"] = json!(1);
        }
        record
    }
}

impl Deployment {
    /// Deploys build v1 with the old secret value, or v2 if it is to be rolled back, and starts an instance of each function.
    pub(super) async fn create(
        client: &Client,
        event: Event,
        workloads: &[Workload],
    ) -> Result<Self> {
        let deployment = Self {
            event,
            workloads: workloads.to_vec(),
        };
        set_secret(client, "old").await?;
        let mut neighbour = record(300, 128, 16);
        neighbour["scaling"]["idleSeconds"] = json!(1);
        register(client, NEIGHBOUR, neighbour).await?;
        add_domain(client, NEIGHBOUR, None).await?;
        register(client, CHILD, record(300, 512, 16)).await?;
        if matches!(event, Event::Update | Event::AliasSwitch) {
            for workload in workloads {
                deployment.create_single(client, *workload).await?;
            }
        } else {
            deployment.release(client, "v1").await?;
        }
        if event == Event::Rollback {
            deployment.release(client, "v2").await?;
        }
        let first_calls = workloads.iter().map(|workload| {
            let path = if *workload == Workload::FanOut {
                "/fan-out/1"
            } else {
                "/sleep/1"
            };
            get(client, workload.function(), path)
        });
        try_join_all(first_calls).await?;
        Ok(deployment)
    }

    /// The name by which a job reaches the version in service.
    pub(super) fn job_target(&self, workload: Workload) -> String {
        let alias = if self.event == Event::Update {
            ""
        } else {
            ":live"
        };
        format!("{}{alias}", workload.function())
    }

    /// Makes the event's planned change to all functions.
    pub(super) async fn change(&self, client: &Client) -> Result<()> {
        let for_each = |route: &'static str, body: fn(Workload) -> Value| {
            try_join_all(self.workloads.iter().map(move |workload| async move {
                let path = format!(
                    "spaces/default/functions/{}{route}?graceful=true",
                    workload.function()
                );
                client
                    .admin(Method::PUT, &path, Some(body(*workload)))
                    .await
            }))
        };
        match self.event {
            Event::Deploy => self.release(client, "v2").await,
            Event::Rollback => release(client, APPLICATION, "/rollback", json!({}), "live").await,
            Event::Update => for_each("", |workload| workload.record("v2"))
                .await
                .map(drop),
            Event::AliasSwitch => for_each("/aliases/live", |_| json!({"version": 2}))
                .await
                .map(drop),
            _ => set_secret(client, "new").await,
        }
    }

    /// Checks that calls run the changed code as soon as a change has returned.
    pub(super) async fn check_effect(&self, client: &Client) -> Result<()> {
        let expected = match self.event {
            Event::Deploy | Event::Update | Event::AliasSwitch => "v2 old",
            Event::Rollback => "v1 old",
            Event::SecretChange => "v1 new",
            _ => return Ok(()),
        };
        // An overloaded function may reject any call.
        let workloads = self.workloads.iter();
        for workload in workloads.filter(|workload| **workload != Workload::Overload) {
            let fills_memory = matches!(workload, Workload::Backlog | Workload::FanOut);
            if self.event == Event::SecretChange && fills_memory {
                // A full node has no room for replacements, so its instances serve for their start timeout of a minute.
                tokio::time::sleep(std::time::Duration::from_secs(75)).await;
            }
            let running = get(client, workload.function(), "/sleep/1").await?;
            ensure!(
                running == expected,
                "{workload:?} runs {running}, expected {expected}"
            );
        }
        Ok(())
    }

    /// Releases the functions without checks, so that nothing but the replacement starts their instances.
    async fn release(&self, client: &Client, build: &str) -> Result<()> {
        let functions = self.workloads.iter().map(|workload| {
            let id = workload.function();
            let spec = json!({"function": workload.record(build), "domains": [host(id)]});
            (id.to_owned(), spec)
        });
        let body = json!({"functions": functions.collect::<Map<_, _>>()});
        release(client, APPLICATION, "/releases", body, "live").await
    }

    async fn create_single(&self, client: &Client, workload: Workload) -> Result<()> {
        let id = workload.function();
        let path = format!("spaces/default/functions/{id}");
        register(client, id, workload.record("v1")).await?;
        if self.event == Event::Update {
            return add_domain(client, id, None).await;
        }
        for build in ["v1", "v2"] {
            client
                .admin(Method::PUT, &path, Some(workload.record(build)))
                .await?;
            client
                .admin(Method::POST, &format!("{path}/versions"), Some(json!({})))
                .await?;
        }
        client
            .admin(
                Method::PUT,
                &format!("{path}/aliases/live"),
                Some(json!({"version": 1})),
            )
            .await?;
        add_domain(client, id, Some("live")).await
    }
}

pub(super) fn host(function: &str) -> String {
    format!("{function}.localhost")
}

/// Returns the body of a successful response.
pub(super) async fn get(client: &Client, function: &str, path: &str) -> Result<String> {
    let response = client.visit(&host(function), path).send().await?;
    let status = response.status();
    let body = response.text().await?;
    ensure!(status == 200, "{function} returned {status}: {body}");
    Ok(body)
}

fn record(start_ms: u32, memory_mb: u32, concurrency: u32) -> Value {
    json!({
        "type": "container",
        "provider": {"image": "app", "env": {START_MS: start_ms.to_string()}},
        "eventFormat": "raw",
        // The start timeout also covers the wait for other starts, of which a node runs four at once.
        "limits": {"memoryMb": memory_mb, "concurrency": concurrency, "timeoutMs": 180_000, "startTimeoutSeconds": 60},
        "scaling": {"idleSeconds": 3600},
    })
}

async fn register(client: &Client, id: &str, mut record: Value) -> Result<()> {
    record["functionId"] = json!(id);
    client
        .admin(Method::POST, "spaces/default/functions", Some(record))
        .await
        .map(drop)
}

async fn add_domain(client: &Client, id: &str, alias: Option<&str>) -> Result<()> {
    let domain = json!({"name": host(id), "functionId": id, "alias": alias});
    client
        .admin(Method::POST, "spaces/default/domains", Some(domain))
        .await
        .map(drop)
}

async fn set_secret(client: &Client, value: &str) -> Result<()> {
    let body = json!({"value": value});
    client
        .admin(Method::PUT, "spaces/default/secrets/key", Some(body))
        .await
        .map(drop)
}
