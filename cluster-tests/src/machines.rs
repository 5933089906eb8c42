//! Machines that `hearth cluster init` and `join` set up. Each is a `--dir`, on loopback or in a network namespace.
//!
//! The commands write all their files. [`Site`] owns the machines, and prints their logs when a test fails.

use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use protocol::api::{EtcdRole, MachineState};
use reqwest::Method;
use serde_json::json;
use tempfile::TempDir;

use crate::namespace::Network;
use crate::ports::Ports;
use crate::sandbox::NO_ENGINE;
use crate::wait::{eventually, until};

mod cluster;
mod command;
mod machine;
mod workload;

pub use cluster::Cluster;
pub use command::Outcome;
pub use machine::Machine;
pub use workload::{PRINT_SECRET, Report, Traffic, assert_answers, deploy};

/// The timeout for every wait and command, long enough for a busy machine.
pub const WAIT_MAX: Duration = Duration::from_secs(90);

/// Owns the machines of one cluster, and removes them on drop.
#[derive(Debug)]
pub struct Site {
    machines: Mutex<Vec<Machine>>,
    network: Option<Arc<Network>>,
    /// The `--set` of every machine.
    settings: Vec<String>,
    ports: Ports,
    dir: TempDir,
}

impl Site {
    /// Machines on loopback with ports of their own, which need no root and run no containers.
    pub fn loopback() -> Self {
        Self::new(Ports::reserve(), None)
    }

    /// Up to `count` machines in network namespaces, with the default ports and the native runtime.
    ///
    /// # Panics
    /// Without root.
    pub fn namespaces(count: u8) -> Self {
        let ports = Ports::reserve();
        let network = Network::create(ports.number(), count);
        Self::new(ports, Some(Arc::new(network))).set("containers.runtime=native")
    }

    fn new(ports: Ports, network: Option<Arc<Network>>) -> Self {
        let dir = tempfile::Builder::new().prefix("hearth-").tempdir();
        Self {
            machines: Mutex::default(),
            network,
            // As in a sandbox, the machine's own engine stays unused, and the load of other tests does not count.
            settings: vec![
                format!("docker.host={NO_ENGINE}"),
                "node.processors=64".to_owned(),
            ],
            ports,
            dir: dir.expect("make a directory"),
        }
    }

    /// Applies a `KEY=VALUE` setting to all machines added from now on.
    #[must_use]
    pub fn set(mut self, setting: &str) -> Self {
        self.settings.push(setting.to_owned());
        self
    }

    /// Adds empty machines, named n1, n2, …
    pub fn machines<const N: usize>(&self) -> [Machine; N] {
        let mut machines = self.machines.lock();
        std::array::from_fn(|_| {
            let index = u8::try_from(machines.len()).expect("a site has few machines");
            let machine = Machine::new(self, index);
            machines.push(machine.clone());
            machine
        })
    }

    /// The directory, which tests can use for files. It is the `TMPDIR` of the nodes.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Keeps the directory when this is dropped, and returns it.
    pub fn preserve(&mut self) -> PathBuf {
        self.dir.disable_cleanup(true);
        self.dir.path().to_owned()
    }

    /// The network.
    ///
    /// # Panics
    /// On loopback.
    pub fn network(&self) -> &Network {
        self.network.as_deref().expect("this site has namespaces")
    }

    /// The address at which the machines reach the test.
    pub fn test_address(&self) -> Ipv4Addr {
        let network = self.network.as_deref();
        network.map_or(Ipv4Addr::LOCALHOST, Network::test_address)
    }

    /// Unique on this machine.
    fn cluster_id(&self) -> String {
        format!("t{}-{}", std::process::id(), self.ports.number())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let machines = self.machines.get_mut();
        machines.iter().for_each(Machine::kill9);
        machines.iter().for_each(Machine::remove_containers);
        if !std::thread::panicking() {
            return;
        }
        let mut errors = std::io::stderr().lock();
        for node in machines.iter().filter_map(Machine::last_node) {
            let name = node.name();
            let log = node.log_tail(60);
            let _ = writeln!(errors, "--- log of {name}, its end:\n{log}");
        }
        self.dir.disable_cleanup(true);
        let dir = self.dir.path().display();
        let _ = writeln!(errors, "--- all logs and data are kept in {dir}");
    }
}

/// Waits until each machine lists exactly `machines` as healthy, up to three are voters in the managed etcd, and no
/// credential rotation is in progress.
///
/// # Panics
/// If the wait times out.
pub async fn wait_healthy(machines: &[&Machine]) {
    let names = sorted_names(machines);
    for machine in machines {
        let what = format!("{} lists {names:?} as healthy", machine.name());
        eventually(&what, WAIT_MAX, || async {
            let list = machine.list().await?;
            let mut listed: Vec<_> = list
                .machines
                .iter()
                .map(|member| member.name.as_str())
                .collect();
            listed.sort_unstable();
            let is_voter = |member: &&MachineState| member.role == EtcdRole::Voter;
            let voters = list.machines.iter().filter(is_voter).count();
            let has_voters = list.is_etcd_shared || voters == names.len().min(3);
            let are_healthy = list.machines.iter().all(|member| member.is_healthy);
            if listed == names && has_voters && are_healthy && !list.is_rotating {
                Ok(())
            } else {
                Err(format!("{list:?}"))
            }
        })
        .await;
    }
    wait_survived(machines).await;
}

/// Waits until the nodes of these machines consider exactly each other alive, and each can write to etcd.
///
/// # Panics
/// When that takes too long.
pub async fn wait_survived(machines: &[&Machine]) {
    let names = &sorted_names(machines);
    let waits = machines.iter().map(|machine| async move {
        let node = machine.node();
        let what = format!("{} sees {names:?} alive", node.name());
        until(&what, WAIT_MAX, || async { node.alive().await == *names }).await;
        let path = format!("/v1/spaces/default/secrets/probe-{}", node.name());
        let body = json!({"value": "written"});
        eventually(&format!("{} writes", node.name()), WAIT_MAX, || async {
            match node.try_config(Method::PUT, &path, Some(&body)).await {
                Ok(answer) if answer.status < 300 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    });
    join_all(waits).await;
}

fn sorted_names(machines: &[&Machine]) -> Vec<String> {
    let mut names: Vec<_> = machines
        .iter()
        .map(|machine| machine.name().to_owned())
        .collect();
    names.sort();
    names
}
