//! The CPU time that `hearth proxy` and its node spend on each MiB, compared with nginx in front of the same container.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, ensure};
use cluster_tests::node::{Node, hearth};
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::proxy::wait_listening;
use cluster_tests::record::Record;
use serde_json::{Value, json};

use super::cores::Cores;
use super::function::ADDRESS_REQUEST;
use super::load::{self, Subject};
use super::nodes::{self, FUNCTION};
use super::report::{Report, Row};
use super::selection::Selection;
use super::transfers::{Kind, MIB, transfer};
use super::{nginx, processor_time, progress, site};

/// The row of this part.
pub(super) const NAME: &str = "proxy_cpu_us";

const PRIVATE_PORT: u16 = 8080;

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    progress(NAME);
    site::import_image().await?;
    Cores::pin(cores.servers)?;
    let builder = site::with_containers(nodes::builder(&[])).nodes(1);
    let sandbox = Box::pin(builder.start()).await;
    let mut provider = site::container_record(cores)?.json()["provider"].clone();
    provider["port"] = json!(PRIVATE_PORT);
    provider["ports"] = json!([PRIVATE_PORT]);
    let record = Record::remote(FUNCTION, "container", &provider);
    sandbox.register(&record.min(1).max(1)).await;
    let node = sandbox.node(0);
    let container = find_container(&node).await?;

    let dir = tempfile::tempdir()?;
    let ports = Ports::reserve();
    let [ours, theirs] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take())));
    let mut command = hearth();
    command.args(["--api", &node.config_url(""), "proxy", FUNCTION]);
    command.arg(PRIVATE_PORT.to_string());
    command.args(["--local-port", &ours.port().to_string()]);
    let client = Process::spawn("hearth proxy", command, &dir.path().join("proxy.log"));
    let nginx = nginx::spawn_buffering(dir.path(), theirs, container)?;
    wait_listening(&client, ours).await;
    wait_listening(&nginx, theirs).await;

    let hearth_processes = [client.id(), node.process_id()];
    let mut our_costs = Vec::new();
    let mut their_costs = Vec::new();
    for _ in 0..selection.rounds {
        our_costs.push(cost(ours, &hearth_processes, cores).await?);
        their_costs.push(cost(theirs, &[nginx.id()], cores).await?);
    }
    report.row(Row::paired(NAME, &our_costs, &their_costs, "µs/MiB"));
    cores.release()
}

async fn find_container(node: &Node) -> anyhow::Result<SocketAddr> {
    let body = format!(r#"{{"function_name":"{FUNCTION}","payload":{ADDRESS_REQUEST}}}"#);
    let subject = Subject::new(node.functions_address(), "/invoke", body.into());
    let (head, body) = load::once(&subject).await?;
    ensure!(head.status == 200, "{head:?} {body:?}");
    let response: Value = serde_json::from_slice(&body)?;
    let address = response["result"].as_str().context("read the address")?;
    Ok(address.parse()?)
}

/// The microseconds that these processes use for each MiB, half of which goes in each direction.
async fn cost(address: SocketAddr, processes: &[i32], cores: &Cores) -> anyhow::Result<f64> {
    let used = || -> anyhow::Result<std::time::Duration> {
        let ids = processes.iter().copied();
        ids.map(processor_time::with_ended_threads).sum()
    };
    let before = used()?;
    let mut bytes = 0;
    for is_up in [true, false] {
        let transferring = transfer(address, Kind::WebSocket { is_up });
        bytes += cores.on_generator(transferring).await?;
    }
    Ok(used()?.saturating_sub(before).as_secs_f64() * 1e6 / (bytes / MIB) as f64)
}
