//! Instances with volumes. The tests of `providers-local` have the conformance suite of disks.

use cluster_tests::process::with_environment;
use cluster_tests::until;
use container::Cgroup;
use reqwest::Method;
use serde_json::json;

use super::support::{Host, WAIT_MAX, command};

/// Writes more than its `limits.diskMb` to the volume.
const WORKER: &str = r#"dd if=/dev/zero of=/data/large bs=1M count=24
    echo start >>/data/events; echo events: $(cat /data/events).
    trap 'sleep 1; cat /run/secrets/word >>/data/events; exit' USR1
    while :; do cat /data/message 2>/dev/null; sleep 0.2; done"#;

pub(crate) async fn instance_outlives_restarts_and_stops_at_ctrl_c(host: &Host) {
    let node = &host.node;
    let secret = json!({"value": "stop "});
    node.config(
        Method::PUT,
        "/v1/spaces/default/secrets/word",
        Some(&secret),
    )
    .await;
    let provider = json!({
        "image": host.image(&["STOPSIGNAL SIGUSR1"]).await,
        "command": ["sh", "-c", WORKER],
        "env": {"MARK": host.sandbox.id()},
        "secrets": [{"name": "word", "file": "word"}],
    });
    let record = json!({
        "provider": provider,
        "worker": true,
        "limits": {"diskMb": 16, "stopTimeoutSeconds": 20},
        "volumes": {"data": {"path": "/data", "sizeMb": 32}},
    });
    host.register("db", record).await;
    let wait_for_instance = || {
        until("it has an instance", WAIT_MAX, || async {
            node.instance_ids().await.is_ok_and(|ids| ids.len() == 1)
        })
    };
    wait_for_instance().await;
    let processes = || with_environment(&format!("MARK={}\0", host.sandbox.id()));
    let shell = |line: &String| line.split_once(" sh -c")?.0.parse::<u32>().ok();
    let pid = processes().iter().find_map(shell).expect("it runs");
    let is_native = node.data_dir().join("containers").exists();
    for signal in ["TERM", "KILL"] {
        command("kill", &["-s", signal, &node.process_id().to_string()]);
        node.exited(WAIT_MAX).await;
        std::fs::write(
            format!("/proc/{pid}/root/data/message"),
            format!("after {signal}\n"),
        )
        .expect("it still runs");
        let unattended = format!("written once, between {signal} and the next start");
        std::fs::write(format!("/proc/{pid}/fd/1"), format!("{unattended}\n"))
            .expect("its output is open");
        // As a snapshot that was killed with all its processes leaves it.
        Cgroup::of_process(pid)
            .and_then(|cgroup| cgroup.freeze())
            .expect("freeze it");
        node.restart();
        node.wait_ready(WAIT_MAX).await;
        wait_for_instance().await;
        host.wait_for("db", "logs", &format!("after {signal}"))
            .await;
        if is_native {
            host.wait_for("db", "logs", &unattended).await;
        }
    }
    command("kill", &["-s", "INT", &node.process_id().to_string()]);
    node.exited(WAIT_MAX).await;
    assert_eq!(processes(), [""; 0]);
    node.restart();
    node.wait_ready(WAIT_MAX).await;
    host.wait_for("db", "logs", "events: start stop start.")
        .await;
}

pub(crate) async fn image_volume_does_not_hide_a_volume(host: &Host) {
    let script = "echo devices: $(stat -c %d /srv /srv/data | uniq | wc -l); sleep 600";
    let record = json!({
        "provider": {"image": host.image(&["VOLUME /srv/data"]).await, "command": ["sh", "-c", format!("mkdir -p /srv/data; {script}")]},
        "worker": true,
        "sandbox": {"readOnlyRoot": true},
        "volumes": {"data": {"path": "/srv", "sizeMb": 16}},
    });
    host.register("db", record).await;
    let is_native = host.node.data_dir().join("containers").exists();
    host.wait_for(
        "db",
        "logs",
        if is_native {
            "devices: 1"
        } else {
            "the image has a VOLUME there"
        },
    )
    .await;
}
