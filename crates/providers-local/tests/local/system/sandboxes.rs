//! Containers that join a network sandbox, which was prepared ahead.

use std::sync::Arc;

use bollard::query_parameters::KillContainerOptions;
use protocol::Function;
use providers::{Launch, LaunchedInstance, ProviderEvent};
use providers_local::Setup;
use providers_local::docker::Docker;
use serde_json::json;

use super::callers::node_environment;
use super::engine::{Cluster, proxy};
use super::starts::invoke;
use super::{container, http, next_event, text};
use crate::program::{eventually, invocation, spec};

fn setup(cluster: &Cluster) -> Setup {
    let mut setup = cluster.setup(1);
    setup.containers.spare_sandboxes = 2;
    setup.stop = setup.stop.child_token();
    setup
}

/// Spares start one after the other, so all but the last are ready then.
async fn wait_for_sandboxes(cluster: &Cluster, count: usize) -> Vec<String> {
    eventually(&format!("there are {count} sandboxes"), || async {
        Some(cluster.sandboxes().await).filter(|ids| ids.len() == count)
    })
    .await
}

/// Returns the instance and the id of its sandbox.
async fn start_in_sandbox(
    cluster: &Cluster,
    docker: &Docker,
    function: &Arc<Function>,
) -> (LaunchedInstance, String) {
    let launched = docker.start(spec(function)).await.unwrap();
    let inspect = |id| cluster.client.inspect_container(id, None);
    let config = inspect(launched.id.as_str()).await.unwrap().host_config;
    let mode = config.unwrap().network_mode.unwrap();
    let sandbox = inspect(mode.strip_prefix("container:").expect("it has a sandbox")).await;
    (launched, sandbox.unwrap().id.unwrap())
}

async fn kill(cluster: &Cluster, id: &str) {
    let killed = cluster
        .client
        .kill_container(id, None::<KillContainerOptions>);
    killed.await.unwrap();
}

#[tokio::test]
async fn instance_in_sandbox_has_the_usual_network() {
    let cluster = Cluster::new().await;
    let setup = setup(&cluster);
    let docker = Docker::connect(setup.clone());
    let function = http(json!({}));
    let plain = docker.start(spec(&function)).await.unwrap();
    wait_for_sandboxes(&cluster, 2).await;
    let (joined, sandbox) = start_in_sandbox(&cluster, &docker, &function).await;
    let ask = async |launched, payload: &str| invoke(launched, &function, payload).await;
    for payload in [
        "read /etc/resolv.conf",
        "read /proc/sys/net/ipv4/ip_unprivileged_port_start",
        "read /proc/sys/net/ipv4/ping_group_range",
        "write 0 /etc/hostname",
    ] {
        assert_eq!(ask(&joined, payload).await, ask(&plain, payload).await);
    }
    let host = ask(&joined, "read /proc/sys/kernel/hostname").await;
    assert_eq!(host.trim(), &sandbox[..12]);
    assert!(
        ask(&joined, "env")
            .await
            .contains(&format!("HOSTNAME={host}"))
    );
    let hosts = ask(&joined, "read /etc/hosts").await;
    let address = hosts
        .lines()
        .find_map(|line| line.strip_suffix(host.trim()));
    let address = address.unwrap().trim();
    let (node, token) = node_environment(&joined, &function).await.unwrap();
    let caller = cluster.callers.find(token.as_bytes()).unwrap();
    assert!(caller.has_address(address.parse().unwrap()).await);
    assert_eq!(ask(&joined, &format!("connect {node}")).await, "connected");
    let connect = format!("connect {address}:8080");
    assert_eq!(ask(&joined, &connect).await, "connected");
    assert!(ask(&plain, &connect).await.starts_with("refused"));

    wait_for_sandboxes(&cluster, 3).await;
    let stdio = container("stdio", "stdio", json!({}));
    let (_, reply) = docker.run(spec(&stdio), &invocation(&stdio, "hello")).await;
    assert_eq!(text(&reply.unwrap()), "HELLO");

    docker.stop(&joined.id).await.unwrap();
    setup.stop.cancel();
    setup.tasks.close();
    setup.tasks.wait().await;
    assert_eq!(cluster.sandboxes().await, [""; 0]);
    cluster.finish().await;
}

#[tokio::test]
async fn only_sandboxes_of_instances_outlive_their_node() {
    let cluster = Cluster::new().await;
    let (url, mut connections) = proxy().await;
    let mut setup = setup(&cluster);
    setup.settings.host = Some(url);
    let docker = Docker::connect(setup.clone());
    let function = http(json!({}));
    docker.start(spec(&function)).await.unwrap();
    wait_for_sandboxes(&cluster, 2).await;
    let (kept, sandbox) = start_in_sandbox(&cluster, &docker, &function).await;
    wait_for_sandboxes(&cluster, 3).await;
    let (stopped, other) = start_in_sandbox(&cluster, &docker, &function).await;
    assert_ne!(sandbox, other);
    for id in wait_for_sandboxes(&cluster, 4).await {
        eventually("the sandbox runs", || async {
            let inspected = cluster.client.inspect_container(&id, None).await;
            inspected.ok()?.state?.running?.then_some(())
        })
        .await;
    }
    connections.shutdown().await;
    setup.stop.cancel();
    wait_for_sandboxes(&cluster, 2).await;

    let restarted = cluster.provider(2).await;
    let mut events = restarted.watch();
    restarted.stop(&stopped.id).await.unwrap();
    assert_eq!(wait_for_sandboxes(&cluster, 1).await, [sandbox.as_str()]);
    let listed = restarted.list().await.unwrap();
    let found = listed
        .iter()
        .find(|instance| instance.id == kept.id)
        .unwrap();
    let adopted = restarted.adopt(found, Arc::clone(&function)).await.unwrap();
    let reply = adopted
        .invoke(&function, &invocation(&function, "hello"))
        .await;
    assert_eq!(text(&reply.unwrap()), "hello");

    kill(&cluster, &sandbox).await;
    assert_eq!(
        next_event(&mut events).await,
        Some(ProviderEvent::Gone(kept.id))
    );
    cluster.finish().await;
}

#[tokio::test]
async fn start_succeeds_if_its_spare_has_died() {
    let cluster = Cluster::new().await;
    let docker = Docker::connect(setup(&cluster));
    let function = http(json!({}));
    docker.start(spec(&function)).await.unwrap();
    // The engine lists the oldest last.
    kill(&cluster, &wait_for_sandboxes(&cluster, 2).await[1]).await;
    let launched = docker.start(spec(&function)).await.unwrap();
    assert_eq!(invoke(&launched, &function, "hello").await, "hello");
    cluster.finish().await;
}
