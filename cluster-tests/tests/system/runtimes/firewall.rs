//! What a container reaches from a machine with a firewall and a small MTU, whose store, queue and peer are on other machines.

use std::path::Path;
use std::process::Command;

use cluster_tests::engine::PrivateEngine;
use cluster_tests::namespace::Network;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::record::image;
use cluster_tests::{NodeOptions, eventually, until};
use serde_json::json;
use tokio::net::TcpStream;

use super::support::{Host, WAIT_MAX, builder_with_etcd, command};

/// Addresses that the test gives to the second machine, where all routes of the first one end.
const LINK_LOCAL: &str = "169.254.213.1";
const OPENED_LINK_LOCAL: &str = "169.254.213.2";
const SEED: [&str; 2] = ["192.0.2.1", "192.0.2.2"];

#[tokio::test(flavor = "multi_thread")]
async fn native_containers_reach_their_node_but_not_the_cluster() {
    Box::pin(check("native")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_engine_containers_reach_their_node_but_not_the_cluster() {
    Box::pin(check("engine")).await;
}

async fn check(runtime: &str) {
    let ports = Ports::reserve();
    let network = Network::create(ports.number(), 2);
    let here = network.place(0);
    let there = network.place(1);
    let shell = |script: &str| run_in(&here.namespace, script);
    let other = there.peer_address;
    // ufw and others end these chains in this way.
    let drop_input = "iptables -A INPUT -i hth+ -j DROP";
    shell(&format!(
        "ip link set peers mtu 1400; ip route add default via {other}; {drop_input}; iptables -A FORWARD -j DROP"
    ));
    let mut script = "ip link set peers mtu 1400".to_owned();
    for address in [LINK_LOCAL, OPENED_LINK_LOCAL, SEED[0], SEED[1]] {
        script.push_str(&format!("; ip address add {address} dev peers"));
    }
    run_in(&there.namespace, &script);
    let work = tempfile::tempdir().expect("make a directory");
    let _servers = ["53", "80"].map(|port| {
        let mut httpd = Command::new("ip");
        httpd.args(["netns", "exec", &there.namespace]);
        httpd.args(["busybox", "httpd", "-f", "-p", port, "-h"]);
        httpd.arg(work.path());
        Process::spawn("httpd", httpd, &work.path().join(port))
    });
    let mut engine = None;
    let mut builder = builder_with_etcd(runtime)
        .auth_required()
        .etcd_on(&network.root_address().to_string(), ports)
        .nats_trio()
        .env("HEARTH_DOCKER__FIREWALL_INTERVAL", "300ms")
        .env("HEARTH_DOCKER__FIREWALL_ALLOW", OPENED_LINK_LOCAL);
    if runtime == "engine" {
        let dir = work.path().join("engine");
        let namespace = here.namespace.clone();
        let started = PrivateEngine::start_in(&dir, &[&image("hello")], Some(namespace), "").await;
        builder = builder.engine(engine.insert(started).engine());
    }
    let mut sandbox = builder.start().await;
    let nats = sandbox.trio_mut().urls();
    let node = sandbox.add_node(NodeOptions {
        place: Some(here.clone()),
        wrapper: with_seed_name(work.path()),
        env: vec![
            ("HEARTH_CLUSTER__SEEDS".into(), "seed.test:80".into()),
            (
                "HEARTH_QUEUE__JETSTREAM__SERVERS".into(),
                nats.split(',').take(1).collect(),
            ),
        ],
        ..NodeOptions::default()
    });
    sandbox.wait_settled().await;
    let host = Host { sandbox, node };
    let record = json!({"provider": {"image": host.image(&[]).await}});

    // The settings name only etcd's port for clients, and one server of NATS.
    let members = host.sandbox.etcd().etcdctl(&["member", "list"]).await;
    let urls = format!("{members},{nats}");
    let endpoints = urls.split(',').filter_map(|url| url.split_once("://"));
    let mut closed: Vec<_> = endpoints
        .map(|(_, address)| address.trim().to_owned())
        .collect();
    assert_eq!(closed.len(), 5, "{urls}");
    for endpoint in closed.iter().cloned().chain([format!("{other}:53")]) {
        until("the server listens", WAIT_MAX, || async {
            TcpStream::connect(&endpoint).await.is_ok()
        })
        .await;
    }
    closed.extend([LINK_LOCAL, SEED[0], SEED[1]].map(|address| format!("{address}:80")));
    let open = [
        "${HEARTH_URL#http://}".to_owned(),
        format!("{other}:80"),
        format!("{LINK_LOCAL}:53"),
        format!("{OPENED_LINK_LOCAL}:80"),
    ];
    let check_ports = async |id: &str, closed: &[String]| {
        let open = connect(&open);
        let closed = connect(closed);
        let cases = [
            (&*open, "open"),
            (&*closed, "closed"),
            ("cat /sys/class/net/eth0/mtu", "1400"),
        ];
        host.check(id, record.clone(), &cases).await;
    };
    check_ports("first", &closed).await;

    // A peer joins. It runs no containers.
    let peer = host.sandbox.add_node(NodeOptions {
        place: Some(there),
        docker_host: Some("unix:///missing".into()),
        env: vec![("HEARTH_CONTAINERS__RUNTIME".into(), "engine".into())],
        ..NodeOptions::default()
    });
    peer.wait_ready(WAIT_MAX).await;
    closed.push(peer.peer_address());
    let rules = || shell("for T in filter mangle nat; do iptables -t $T -S; done | sort -u");
    let complete = eventually("the peer is blocked", WAIT_MAX, || async {
        let rules = rules();
        let is_blocked = rules.contains(&format!("-d {other}/32"));
        is_blocked.then(|| rules.clone()).ok_or(rules)
    })
    .await;

    // Another program removes rules. An engine does not restore its own.
    let mut flush = "iptables -t mangle -F; iptables -F INPUT".to_owned();
    if runtime == "native" {
        flush.push_str("; iptables -t nat -F; iptables -F; iptables -A FORWARD -j DROP");
    }
    // The node is stopped meanwhile, so that it finds all of them gone.
    host.node.stop();
    shell(&format!("{flush}; {drop_input}"));
    host.node.cont();
    eventually("the rules are back", WAIT_MAX, || async {
        let rules = rules();
        (rules == complete).ok_or(rules)
    })
    .await;
    check_ports("second", &closed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_containers_have_the_same_rules_on_a_machine_with_only_ipv6() {
    const MACHINE: &str = "2001:db8::1";
    const SERVER: &str = "2001:db8::2";
    const METADATA: &str = "fd00:ec2::213";
    let ports = Ports::reserve();
    let network = Network::create(ports.number(), 2);
    let here = network.place(0);
    let there = network.place(1);
    let add = |address: &str| format!("ip address add {address}/64 dev peers nodad");
    run_in(
        &here.namespace,
        &format!("{}; ip -6 route add default via {SERVER}", add(MACHINE)),
    );
    run_in(
        &there.namespace,
        &format!("{}; {}", add(SERVER), add(METADATA)),
    );
    let work = tempfile::tempdir().expect("make a directory");
    let _servers = [(&there, "80"), (&there, "81"), (&here, "82")].map(|(place, port)| {
        let mut httpd = Command::new("ip");
        httpd.args(["netns", "exec", &place.namespace]);
        httpd.args(["busybox", "httpd", "-f", "-p", port, "-h"]);
        httpd.arg(work.path());
        Process::spawn("httpd", httpd, &work.path().join(port))
    });
    let sandbox = builder_with_etcd("native")
        .auth_required()
        .etcd_on(&network.root_address().to_string(), ports)
        .start()
        .await;
    let node = sandbox.add_node(NodeOptions {
        place: Some(here.clone()),
        wrapper: with_seed_name(work.path()),
        env: vec![(
            "HEARTH_CLUSTER__SEEDS".into(),
            format!(r#"["[{SERVER}]:81"]"#),
        )],
        ..NodeOptions::default()
    });
    sandbox.wait_settled().await;
    let host = Host { sandbox, node };
    let record = json!({"provider": {"image": host.image(&[]).await}});

    let closed = [
        format!("{SERVER}:81"),
        format!("{MACHINE}:82"),
        format!("{METADATA}:80"),
    ];
    until("the machine reaches all servers", WAIT_MAX, || async {
        run_in(
            &here.namespace,
            &connect(&closed).replace("nc -w", "busybox nc -w"),
        )
        .trim()
            == "open"
    })
    .await;
    let open = connect(&[
        "${HEARTH_URL#http://}".to_owned(),
        format!("{SERVER}:80"),
        format!("{}:80", there.peer_address),
    ]);
    host.check(
        "six",
        record,
        &[(&*open, "open"), (&*connect(&closed), "closed")],
    )
    .await;
}

/// A command that runs a node for which `seed.test` has two addresses. It also brings back the mounts of cgroups, which
/// `ip netns exec` hides.
fn with_seed_name(dir: &Path) -> Vec<String> {
    let hosts = dir.join("hosts");
    let lines = SEED.map(|address| format!("{address} seed.test\n"));
    std::fs::write(&hosts, lines.concat()).expect("write a file");
    let mounts = format!("--mount=/proc/{}/ns/mnt", std::process::id());
    let script = format!(
        r#"mount --bind {} /etc/hosts; exec "$0" "$@""#,
        hosts.display()
    );
    [
        "nsenter", &mounts, "unshare", "--mount", "sh", "-ec", &script,
    ]
    .map(String::from)
    .into()
}

/// A command that connects to each `HOST:PORT`. It prints `open` or `closed`, once if all are alike.
fn connect(endpoints: &[String]) -> String {
    format!(
        "for E in {}; do (nc -w 2 ${{E%:*}} ${{E##*:}} -e true 2>/dev/null && echo open || echo closed) & done | sort -u",
        endpoints.join(" ")
    )
}

fn run_in(namespace: &str, script: &str) -> String {
    command("ip", &["netns", "exec", namespace, "sh", "-ec", script])
}
