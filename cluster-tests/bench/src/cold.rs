//! A cold invocation compared with the engine's own time for the same container: create, start, first response.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use cluster_tests::engine::Engine;
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use http::Method;
use serde_json::{Value, json};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::Instant;

use super::http::Client;
use super::load::{self, Subject};
use super::progress;
use super::report::{Report, Row};
use super::selection::Selection;

const COLD: &str = "cold_start";
const PLAIN: &str = "cold_start_beside_plain_container";
const NO_SPARES: &str = "cold_start_no_spares";

/// The rows of this part.
pub(super) const NAMES: [&str; 3] = [COLD, PLAIN, NO_SPARES];

pub(super) const RUNS: usize = 11;

/// The pause before each timed call, in which the machine finishes the work of the one before.
pub(super) const QUIET_TIME: Duration = Duration::from_millis(300);

const FUNCTION: &str = "cold";

/// The port of the image's function.
const PORT: u16 = 8080;

/// How long a container may take to respond, and the interval of attempts.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
const TRY_EVERY: Duration = Duration::from_millis(1);

/// How long the node may take to remove its instance after the idle time of one second.
const GONE_WITHIN: Duration = Duration::from_mins(1);

/// A client of the engine's API with a persistent connection.
#[derive(Debug)]
struct Api(Client<UnixStream>);

/// The containers that the engine starts directly: one identical to the node's, and one that only has the same image and network.
#[derive(Debug)]
struct Bodies {
    same: Value,
    plain: Value,
}

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("cold starts");
    ensure!(
        std::env::var_os("HEARTH_TEST_DOCKER").is_some(),
        "HEARTH_TEST_DOCKER names no engine: scripts/bench.sh starts one and sets it"
    );
    let mut rows = Vec::new();
    if selection.wants_any(&[COLD, PLAIN]) {
        let [ours, same, plain] = measure_starts(1).await?;
        rows.push(Row::paired(COLD, &ours, &same, "ms"));
        rows.push(Row::paired(PLAIN, &ours, &plain, "ms"));
    }
    if selection.wants(NO_SPARES) {
        let [ours, same, _] = measure_starts(0).await?;
        rows.push(Row::paired(NO_SPARES, &ours, &same, "ms"));
    }
    rows.into_iter()
        .filter(|row| selection.wants(&row.name))
        .for_each(|row| report.row(row));
    Ok(())
}

/// The milliseconds of each start of a node with so many spare sandboxes, and of the engine with each of [`Bodies`].
async fn measure_starts(spares: usize) -> anyhow::Result<[Vec<f64>; 3]> {
    let engine = Engine::suite();
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .engine(engine.clone())
        .env("HEARTH_CONTAINERS__RUNTIME", "engine")
        .env("HEARTH_CONTAINERS__SPARE_SANDBOXES", &spares.to_string())
        .start()
        .await;
    let node = sandbox.node(0);
    // Its instance is removed one second after the call, so that the next call is cold.
    let record = Record::container(FUNCTION, "hello").idle_seconds(1);
    sandbox.register(&record).await;
    let mut api = Api::open(&engine).await?;
    // The first container has no sandbox, so copies of it are connected to the bridge.
    invoke(&node, FUNCTION, "cold").await?;
    let bodies = api.bodies(sandbox.id()).await?;
    let mut ours = Vec::new();
    let mut same = Vec::new();
    let mut plain = Vec::new();
    for run in 0..RUNS {
        // The first start warms the engine's caches for the next, so the order rotates.
        for step in 0..3 {
            api.wait_idle(sandbox.id(), spares).await?;
            tokio::time::sleep(QUIET_TIME).await;
            match (run + step) % 3 {
                0 => ours.push(invoke(&node, FUNCTION, "cold").await?),
                1 => same.push(api.start(&bodies.same).await?),
                _ => plain.push(api.start(&bodies.plain).await?),
            }
        }
    }
    Ok([ours, same, plain])
}

/// Measures one invocation in milliseconds, without the time to connect. `expected` is `cold` or `warm`.
pub(super) async fn invoke(node: &Node, function: &str, expected: &str) -> anyhow::Result<f64> {
    let body = format!(r#"{{"function_name":"{function}","payload":{{"name":"bench"}}}}"#);
    let subject = Subject::new(node.functions_address(), "/invoke", body.into());
    let mut client = Client::connect(subject.address, None).await?;
    let begun = Instant::now();
    let (head, body) = client.call(subject.request()).await?;
    let took = begun.elapsed();
    let start = head.headers.get("x-hearth-start");
    ensure!(
        head.status.is_success() && start.is_some_and(|start| start == expected),
        "a {expected} invocation was answered {} {start:?}: {}",
        head.status,
        String::from_utf8_lossy(&body)
    );
    Ok(took.as_secs_f64() * 1e3)
}

impl Api {
    async fn open(engine: &Engine) -> anyhow::Result<Self> {
        let path = engine
            .host()
            .strip_prefix("unix://")
            .context("the engine's URL is no unix:// one")?;
        Ok(Self(Client::unix(Path::new(path)).await?))
    }

    async fn call(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<Value> {
        let (status, answer) = self.0.json(method.clone(), path, body).await?;
        ensure!(
            status.is_success(),
            "{method} {path}: the engine answered {status}: {answer}"
        );
        Ok(answer)
    }

    /// Builds the engine requests from a running instance of the node.
    async fn bodies(&mut self, cluster: &str) -> anyhow::Result<Bodies> {
        let instances = self.list("hearth.cluster", cluster).await?;
        let id = instances
            .first()
            .and_then(|instance| instance["Id"].as_str());
        let id = id.context("the node has no instance")?;
        let path = format!("/containers/{id}/json");
        let inspected = self.call(Method::GET, &path, None).await?;
        let config = &inspected["Config"];
        let host = &inspected["HostConfig"];
        // Without labels: the node would remove a container with its labels as a stray one.
        let same = json!({ "Image": config["Image"], "Env": config["Env"], "Cmd": config["Cmd"], "HostConfig": host });
        let network = json!({ "NetworkMode": host["NetworkMode"] });
        let plain =
            json!({ "Image": config["Image"], "Env": config["Env"], "HostConfig": network });
        Ok(Bodies { same, plain })
    }

    /// Creates and starts a container, calls the function in it, and removes it. Returns the milliseconds until the response.
    async fn start(&mut self, body: &Value) -> anyhow::Result<f64> {
        let begun = Instant::now();
        let created = self
            .call(Method::POST, "/containers/create", Some(body))
            .await?;
        let id = created["Id"]
            .as_str()
            .context("the engine named no container")?;
        let container = format!("/containers/{id}");
        let answered = self.answer(&container).await;
        let took = begun.elapsed();
        let removal = format!("{container}?force=true");
        self.call(Method::DELETE, &removal, None).await?;
        answered?;
        Ok(took.as_secs_f64() * 1e3)
    }

    async fn answer(&mut self, container: &str) -> anyhow::Result<()> {
        self.call(Method::POST, &format!("{container}/start"), None)
            .await?;
        let inspected = self
            .call(Method::GET, &format!("{container}/json"), None)
            .await?;
        let networks = inspected["NetworkSettings"]["Networks"].as_object();
        let address = networks
            .and_then(|networks| networks.values().next())
            .and_then(|network| network["IPAddress"].as_str()?.parse::<IpAddr>().ok())
            .context("the container has no address")?;
        let body = Bytes::from_static(br#"{"name":"bench"}"#);
        let subject = Subject::new(SocketAddr::new(address, PORT), "/", body);
        let give_up = Instant::now() + ANSWERS_WITHIN;
        while TcpStream::connect(subject.address).await.is_err() {
            ensure!(Instant::now() < give_up, "the container does not listen");
            tokio::time::sleep(TRY_EVERY).await;
        }
        let (head, _) = load::once(&subject).await?;
        ensure!(
            head.status.is_success(),
            "the container answered {}",
            head.status
        );
        Ok(())
    }

    /// Waits until the node has only its spares, so that no removal or preparation overlaps with a measurement.
    async fn wait_idle(&mut self, cluster: &str, spares: usize) -> anyhow::Result<()> {
        let give_up = Instant::now() + GONE_WITHIN;
        loop {
            let instances = self.list("hearth.cluster", cluster).await?.len();
            let sandboxes = self.list("hearth.sandbox.cluster", cluster).await?;
            let states: Vec<_> = sandboxes.iter().map(|sandbox| &sandbox["State"]).collect();
            if instances == 0 && states == vec!["running"; spares] {
                return Ok(());
            }
            ensure!(
                Instant::now() < give_up,
                "the node has {instances} instances and the sandboxes {states:?}, expected only {spares} spares"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn list(&mut self, label: &str, value: &str) -> anyhow::Result<Vec<Value>> {
        // {"label":["LABEL=VALUE"]}, encoded for a URL.
        let filters = format!("%7B%22label%22%3A%5B%22{label}%3D{value}%22%5D%7D");
        let path = format!("/containers/json?all=true&filters={filters}");
        let listed = self.call(Method::GET, &path, None).await?;
        serde_json::from_value(listed).context("the engine listed nothing")
    }
}
