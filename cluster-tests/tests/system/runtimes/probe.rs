//! What a node reports and repairs when the network of its machine changes under its containers.

use std::fs;
use std::process::Command;

use cluster_tests::engine::PrivateEngine;
use cluster_tests::namespace::Network;
use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::record::image;
use cluster_tests::{NodeOptions, eventually, until};
use protocol::api::Findings;
use reqwest::Method;
use serde_json::json;

use super::support::{Host, WAIT_MAX, builder, command};

/// A rule in a table that the node does not look at, so its own rules stay intact.
const BLOCK: &str = "PREROUTING -t raw -i hth+ -j DROP";
const WORKER: &str =
    "while sleep 0.5; do grep nameserver /etc/resolv.conf; done & exec httpd -f -p 7000";

#[tokio::test(flavor = "multi_thread")]
async fn light_native_node_finds_blocked_paths_and_follows_the_machine() {
    Box::pin(check("native")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_light_engine_node_finds_blocked_paths_and_follows_the_machine() {
    Box::pin(check("engine")).await;
}

async fn check(runtime: &str) {
    let ports = Ports::reserve();
    let network = Network::create(ports.number(), 1);
    let place = network.place(0);
    let shell = |script: &str| {
        command(
            "ip",
            &["netns", "exec", &place.namespace, "sh", "-ec", script],
        )
    };
    let work = tempfile::tempdir().expect("make a directory");
    let mut engine = None;
    let mut builder = builder(runtime).auth_required();
    if runtime == "engine" {
        let dir = work.path().join("engine");
        let namespace = Some(place.namespace.clone());
        let started = PrivateEngine::start_in(&dir, &[&image("hello")], namespace, "").await;
        builder = builder.engine(engine.insert(started).engine());
    }
    shell(&format!("iptables -A {BLOCK}"));
    let resolv_conf = work.path().join("resolv.conf");
    fs::write(&resolv_conf, "nameserver 192.0.2.1\n").expect("write a file");
    // `nsenter` brings back the mounts of cgroups, which `ip netns exec` hides.
    let mounts = format!("--mount=/proc/{}/ns/mnt", std::process::id());
    let script = format!(
        r#"mount --bind {} /etc/resolv.conf; exec "$0" "$@""#,
        resolv_conf.display()
    );
    let wrapper = [
        "nsenter", &mounts, "unshare", "--mount", "sh", "-ec", &script,
    ];
    let options = NodeOptions {
        place: Some(place.clone()),
        wrapper: wrapper.map(String::from).into(),
        ..NodeOptions::default()
    };
    let host = Host::start_with(builder.node(options)).await;
    let provider =
        json!({"image": host.image(&[]).await, "port": 7000, "command": ["sh", "-c", WORKER]});
    host.register("worker", json!({"worker": true, "provider": provider}))
        .await;
    host.wait_for("worker", "logs", "nameserver").await;
    expect_subjects(&host, &["node"]).await;

    fs::write(&resolv_conf, "nameserver 192.0.2.2\n").expect("write a file");
    shell(&format!(
        "iptables -A {BLOCK} -d 240.0.0.0/4; iptables -D {BLOCK}"
    ));
    expect_subjects(&host, &["private-names"]).await;
    host.wait_for("worker", "logs", "nameserver 192.0.2.2")
        .await;

    shell("echo 0 >/proc/sys/net/ipv4/ip_forward; iptables -t raw -F");
    if runtime == "engine" {
        expect_subjects(&host, &["forwarding"]).await;
        shell("echo 1 >/proc/sys/net/ipv4/ip_forward");
    }
    expect_subjects(&host, &[]).await;
    assert_eq!(shell("cat /proc/sys/net/ipv4/ip_forward"), "1\n");
    until("the probes are removed", WAIT_MAX, || async {
        match &engine {
            Some(engine) => engine.container_ids().len() <= 2,
            None => !cluster_tests::native::containers(&host.node.data_dir())
                .iter()
                .any(|id| {
                    host.node
                        .data_dir()
                        .join(format!("containers/{id}/layer"))
                        .exists()
                }),
        }
    })
    .await;
}

/// Waits until the check `containers` has run, and its findings have these subjects.
async fn expect_subjects(host: &Host, expected: &[&str]) {
    eventually("the probe has the result", WAIT_MAX, || async {
        let answer = host
            .node
            .config(Method::GET, "/v1/cluster/findings", None)
            .await;
        let report: Findings = serde_json::from_str(&answer.body).expect("findings");
        let found = report
            .findings
            .iter()
            .filter(|finding| finding.check == "containers");
        let subjects: Vec<_> = found
            .filter_map(|finding| finding.subject.as_deref())
            .collect();
        let has_run = report.checks.iter().any(|check| check == "containers");
        (has_run && subjects == expected).ok_or(answer.body)
    })
    .await;
}

#[test]
fn init_warns_only_if_the_node_could_run_nothing() {
    const WITHOUT_IPTABLES: &str = "mount --bind /dev/null $(command -v iptables);";
    for (prefix, setting, has_warning) in [
        ("", "process.allow=false", false),
        (WITHOUT_IPTABLES, "process.allow=false", true),
        (WITHOUT_IPTABLES, "process.allow=true", false),
    ] {
        let dir = tempfile::tempdir().expect("make a directory");
        let script = format!(
            "ip link set lo up; {prefix} exec \"$0\" cluster init --dir . --advertise 127.0.0.1 \
             --set containers.runtime=native --set {setting}"
        );
        let mut init = Command::new("unshare");
        init.args(["--mount", "--net", "sh", "-ec", &script])
            .arg(hearth().get_program());
        init.env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        let output = init.current_dir(dir.path()).output().expect("run init");
        assert!(output.status.success(), "{output:?}");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            errors.contains("the iptables package"),
            has_warning,
            "{errors}"
        );
        assert_eq!(errors.contains("container"), has_warning, "{errors}");
    }
}
