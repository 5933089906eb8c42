//! Which runtime a node takes, and what it says on a machine that lacks something.

use std::path::Path;
use std::process::Command;

use cluster_tests::disk::Disk;
use cluster_tests::node::hearth;
use cluster_tests::process::Process;
use cluster_tests::{NodeOptions, Record, eventually, native, until};
use serde_json::json;

use super::support::{Host, WAIT_MAX, assert_fails_with, builder};

const WITHOUT_RIGHTS: &str = "exec setpriv --bounding-set -sys_admin";
const ON_OVERLAY: &str =
    "mkdir l u w data; mount -t overlay -o lowerdir=l,upperdir=u,workdir=w none data; exec";

#[tokio::test(flavor = "multi_thread")]
async fn auto_logs_its_choice_and_the_reason() {
    for (prefix, runtime, reason) in [
        ("exec", "the native runtime", "has the rights"),
        (
            "exec env HEARTH_DOCKER__HOST=unix:///missing",
            "an engine",
            "docker.host is set",
        ),
        (
            "exec env HEARTH_DOCKER__NETWORK=own",
            "an engine",
            "docker.network is set",
        ),
        (
            "echo nameserver 127.0.0.1 >/etc/resolv.conf; exec",
            "an engine",
            "cannot resolve names",
        ),
        (WITHOUT_RIGHTS, "an engine", "lacks CAP_SYS_ADMIN"),
        (ON_OVERLAY, "an engine", "overlayfs cannot be mounted"),
    ] {
        let dir = tempfile::tempdir().expect("make a directory");
        let node = start_node(dir.path(), prefix, "auto");
        let line = eventually("the node has chosen", WAIT_MAX, || async {
            let log = node.log();
            let line = log
                .lines()
                .find(|line| line.contains("containers run in"))
                .map(str::to_owned);
            line.ok_or(log)
        })
        .await;
        assert!(
            line.contains(runtime) && line.contains(reason),
            "{prefix}: {line}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn required_native_runtime_fails_the_start_with_the_cause() {
    for (prefix, cause) in [
        (WITHOUT_RIGHTS, "no right to create the namespaces"),
        (ON_OVERLAY, "such as ext4"),
        (
            "ip route add 10.0.0.0/8 dev lo; exec",
            "containers.address_pool is 10.213.0.0/16",
        ),
        (
            "mount --bind /dev/null $(command -v iptables); exec",
            "the iptables package",
        ),
    ] {
        let dir = tempfile::tempdir().expect("make a directory");
        let node = start_node(dir.path(), prefix, "native");
        assert_eq!(
            node.exited(WAIT_MAX).await.code(),
            Some(69),
            "{}",
            node.log()
        );
        assert!(node.log().contains(cause), "{}", node.log());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_fails_starts_until_there_is_room() {
    let disk = Disk::mount(64);
    let options = NodeOptions {
        data_dir: Some(disk.dir().join("data, with: separators")),
        ..NodeOptions::default()
    };
    let builder = builder("native")
        .node(options)
        .env("HEARTH_CONTAINERS__SPARE_SANDBOXES", "0")
        .env("HEARTH_CONTAINERS__SPARE_CONTAINERS_MAX", "0");
    let host = Host::start_with(builder).await;
    host.sandbox
        .register(&Record::shell("cat", &host.image(&[]).await, "cat"))
        .await;
    let call = || host.node.invoke("cat", json!(1));
    assert_eq!(call().await.result(), "1");
    until("the container is removed", WAIT_MAX, || async {
        native::containers(&host.node.data_dir()).is_empty()
    })
    .await;
    disk.fill();
    let refused = call().await;
    assert_fails_with(&refused, "free some space in node.data_dir");
    assert_eq!(refused.error.as_deref(), Some("engine_unavailable"));
    disk.free();
    until("it starts again", WAIT_MAX, || async {
        call().await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_runtime_removes_containers_of_the_other() {
    let host = Host::start("engine").await;
    let mut node = host.node.clone();
    host.sandbox
        .register_warm(&Record::container("hello", "hello"), json!({}))
        .await;
    for runtime in ["native", "engine"] {
        node.kill9();
        node = host.sandbox.add_node(NodeOptions {
            env: vec![("HEARTH_CONTAINERS__RUNTIME".into(), runtime.into())],
            data_dir: Some(node.data_dir()),
            ..NodeOptions::default()
        });
        node.wait_ready(WAIT_MAX).await;
        until("the function runs", WAIT_MAX, || async {
            node.invoke("hello", json!({})).await.is_ok()
        })
        .await;
        until("only one runtime has containers", WAIT_MAX, || async {
            match runtime {
                "native" => host.sandbox.containers_now().await.is_empty(),
                _ => native::containers(&node.data_dir()).is_empty(),
            }
        })
        .await;
    }
}

/// Starts a node after a shell command, in namespaces without the machine's network, engine and name servers.
fn start_node(dir: &Path, prefix: &str, runtime: &str) -> Process {
    let script = format!(
        "mount -t tmpfs none /run; mkdir etc work; mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=work none /etc
         rm -f /etc/resolv.conf; echo nameserver 192.0.2.1 >/etc/resolv.conf; ip link set lo up
         {prefix} \"$0\" node --data-dir data --set containers.runtime={runtime}"
    );
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "--net", "sh", "-ec", &script])
        .arg(hearth().get_program());
    command
        .current_dir(dir)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    Process::spawn("node", command, &dir.join("log"))
}
