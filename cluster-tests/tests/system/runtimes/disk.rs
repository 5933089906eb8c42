//! The limits on the files that containers write.

use cluster_tests::disk::Disk;
use cluster_tests::{NodeOptions, until};
use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};

use super::support::{Host, WAIT_MAX, assert_fails_with, builder};

/// Accepts one call, runs the rest of the script, and never answers.
const SERVE: &str = "nc -ll -p 8080 -e sh -c 'read LINE && eval \"$WRITE\" && sleep 60'";

fn record(image: &str, contract: &str, write: &str) -> Value {
    let script = match contract {
        "stdio" => "eval \"$WRITE\"; sleep 60",
        _ => SERVE,
    };
    let provider = json!({"image": image, "contract": contract, "command": ["sh", "-c", script], "env": {"WRITE": write}});
    json!({"provider": provider, "limits": {"timeoutMs": 60_000}})
}

pub(crate) async fn container_over_its_limit_is_stopped(host: &Host) {
    let image = host.image(&["VOLUME /data"]).await;
    let cause = "out of disk space: over limits.diskMb of 2 MiB";
    let cases = [
        ("file", "http", "head -c 4000000 /dev/urandom >/tmp/a"),
        (
            "volume",
            "stdio",
            "mkdir -p /data; head -c 4000000 /dev/urandom >/data/a",
        ),
        (
            "deleted",
            "stdio",
            "exec 3>/tmp/a; rm /tmp/a; head -c 4000000 /dev/urandom >&3",
        ),
    ];
    let checks = cases.map(async |(id, contract, write)| {
        let mut record = record(&image, contract, write);
        record["limits"]["diskMb"] = 2.into();
        assert_fails_with(&host.call(id, record).await, cause);
        host.wait_for(id, "logs", cause).await;
    });
    futures_util::future::join_all(checks).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_container_that_fills_the_disk_is_stopped() {
    let disk = Disk::mount(64);
    let options = NodeOptions {
        data_dir: Some(disk.dir().join("data")),
        ..NodeOptions::default()
    };
    let host = Host::start_with(builder("native").node(options)).await;
    let image = host.image(&[]).await;
    let filler = record(&image, "http", "cat /dev/zero >/tmp/a; true");
    let cause = "(containers.disk_reserve), and this instance wrote the most data";
    assert_fails_with(&host.call("filler", filler).await, cause);
    host.wait_for("filler", "logs", cause).await;
    until("its files are removed", WAIT_MAX, || async {
        let space = statvfs(disk.dir()).expect("the disk is mounted");
        space.blocks_available() > space.blocks() / 2
    })
    .await;
    let record = json!({"provider": {"image": image}});
    let write = "head -c 4000000 /dev/zero >/tmp/a && echo written";
    host.check("other", record, &[(write, "written")]).await;
}
