//! Shared disks, nested mounts and host names in both runtimes.

use std::time::Duration;

use providers::{Error, LaunchSpec, VolumeMount};
use serde_json::Value;

use super::fixture::{Fixture, Kind, in_archive, with_volumes};
use crate::program::{eventually, function, within};

pub(super) async fn conform(kind: Kind) {
    let node = Fixture::start(kind).await;
    Box::pin(functions_share_a_disk_and_pause_together(&node)).await;
    Box::pin(inner_volume_is_mounted_last(&node)).await;
    Box::pin(random_hostname_survives_the_upgrade(&node)).await;
    node.finish().await;
}

fn spec_of(node: &Fixture, id: &str, mount: &VolumeMount, script: &str) -> LaunchSpec {
    let mut record = node.record(script);
    record["functionId"] = id.into();
    with_volumes(&function(record), &[mount])
}

async fn try_briefly(node: &Fixture, id: &str, mount: &VolumeMount) -> Result<String, Error> {
    let mut spec = spec_of(node, id, mount, "true");
    spec.deadline = within(Duration::from_millis(500));
    node.run_spec(spec).await
}

async fn functions_share_a_disk_and_pause_together(node: &Fixture) {
    let mut media = node.create("/data").await;
    let users = ["web", "tasks", "idle"].map(|id| id.parse().unwrap());
    media.volume.set_users(users.into());
    let mut resized = media.clone();
    resized.volume.size_mb = 32;
    resized.volume.shared_resizes = Some(1);
    // Each waits for the other, so the two counters differ by at most one at any instant.
    let web = "cd /data; i=10000000; while :; do i=$((i+1)); echo $i 1<>web; until grep -qs $i tasks; do :; done; done";
    let tasks = "cd /data; while :; do cat web 1<>tasks 2>/dev/null; done";
    let checks = async {
        let mut last = 0;
        for _ in 0..2 {
            let counters = async || {
                let archive = node.snapshot(&[&media]).await.remove(0);
                let read =
                    |name| in_archive(&archive, &format!("cat {name} || true")).parse::<u64>();
                read("web").ok().zip(read("tasks").ok())
            };
            eventually("both functions have the disk", || async {
                let status = node.status(&media.volume).await;
                status.filter(|status| status.users.len() == 2)
            })
            .await;
            let (first, second) = eventually("both functions go on", || async {
                counters().await.filter(|(first, _)| *first > last)
            })
            .await;
            assert!(
                first == second || first == second + 1,
                "{first} and {second}"
            );
            last = first;
        }
        for (id, mount, why) in [
            ("web", &media, "a function has one instance"),
            ("idle", &resized, "a resize waits for all functions"),
        ] {
            try_briefly(node, id, mount).await.expect_err(why);
        }
        let mut unshared = media.clone();
        unshared.volume.set_users(["idle".parse().unwrap()].into());
        let outcome = try_briefly(node, "idle", &unshared).await;
        outcome.expect_err("a new owner waits for the former ones");
    };
    tokio::select! {
        outcome = node.run_spec(spec_of(node, "web", &media, web)) => panic!("{outcome:?}"),
        outcome = node.run_spec(spec_of(node, "tasks", &media, tasks)) => panic!("{outcome:?}"),
        () = checks => {}
    }
    let hostname = node.run_spec(spec_of(node, "idle", &resized, "hostname"));
    assert_eq!(hostname.await.unwrap(), "idle");
    assert_eq!(node.status(&media.volume).await.unwrap().volume.size_mb, 32);
}

async fn inner_volume_is_mounted_last(node: &Fixture) {
    let inner = node.create("/data/site/uploads").await;
    let outer = node.create("/data").await;
    let script = "cd /data; echo inner >site/uploads/file; cat seed";
    assert_eq!(node.run(&[&inner, &outer], script).await.unwrap(), "seed");
    node.wait_until_unused(&outer.volume).await;
    let archives = node.snapshot(&[&inner, &outer]).await;
    assert_eq!(in_archive(&archives[0], "cat file"), "inner");
    assert_eq!(in_archive(&archives[1], "find . -type f"), "./seed");
    if node.kind == Kind::Native {
        assert_eq!(in_archive(&archives[1], "stat -c %u site"), "1000");
    }
}

async fn random_hostname_survives_the_upgrade(node: &Fixture) {
    let mut data = node.create("/data").await;
    let id: protocol::FunctionId = "broker".parse().unwrap();
    data.volume.function_id = Some(id.clone());
    let mut earlier = data.clone();
    earlier.volume.hostnames = [(id.clone(), "0123456789ab".to_owned())].into();
    let upgrade = async {
        eventually("a container has the disk", || async {
            let status = node.status(&data.volume).await;
            status.filter(|status| status.is_in_use)
        })
        .await;
        let path = node.dir(data.volume.disk.as_str()).join("disk.json");
        let mut state: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        let fields = state.as_object_mut().unwrap();
        fields.retain(|name, _| !["hasStableHostname", "holders"].contains(&name.as_str()));
        state["volume"] = serde_json::json!(data.volume);
        std::fs::write(path, state.to_string()).unwrap();
        let mut status = node.status(&data.volume).await.unwrap();
        assert_eq!(status.users, std::slice::from_ref(&id));
        status.volume.hostnames.remove(&id).unwrap()
    };
    let kept = tokio::select! {
        outcome = node.run_spec(spec_of(node, "broker", &earlier, "sleep 60")) => panic!("{outcome:?}"),
        kept = upgrade => kept,
    };
    // The native runtime derives the name from the container's ID, as it did then. An engine knows it.
    assert_eq!(kept.len(), 12);
    assert_eq!(kept == "0123456789ab", node.kind != Kind::Native);
    let script = "hostname; echo $HOSTNAME; cat /etc/hostname";
    let names = node.run_spec(spec_of(node, "broker", &data, script)).await;
    assert_eq!(names.unwrap(), [kept.as_str(); 3].join("\n"));
}
