//! One conformance suite for the disks of both runtimes.

mod fixture;
mod live_copy;
mod sharing;

use std::time::Duration;

use bollard::query_parameters::RemoveVolumeOptions;
use futures_util::{StreamExt, stream};
use providers::{DiskDamage, Launch};
use providers_local::docker::Docker;

use self::fixture::{
    Fixture, Kind, assert_refused, in_archive, on_machine, stream_of, with_volumes,
};
use crate::program::{eventually, function, within};

const WRITE_FILES: &str = r#"set -e; cd /data; long=$(printf '%0120d' 7); mkdir -m 2710 "$long"
    echo text >"$long/$long"; ln "$long/$long" hard; chmod 4604 hard; mkfifo pipe; touch empty
    ln -s /etc/passwd absolute; ln -s "..//./$long" relative
    for at in $(seq 30); do echo $at | dd of=sparse bs=65536 seek=$at conv=notrunc; done; truncate -s 8M sparse
    touch -t 202001020304 hard "$long" ."#;
const DESCRIBE_FILES: &str = "for path in $(busybox find . | busybox sort); do
    busybox stat -c '%N %F %a %u:%g %h %Y' $path; done; busybox md5sum hard sparse seed";

#[tokio::test(flavor = "multi_thread")]
async fn native_disks_conform() {
    Box::pin(conform(Kind::Native)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_disks_conform() {
    Box::pin(conform(Kind::Engine)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_engine_disks_conform() {
    Box::pin(conform(Kind::RemoteEngine)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_disk_reports_damage_while_it_is_in_use() {
    let node = Fixture::start(Kind::Native).await;
    let data = node.create("/data").await;
    let dir = node.dir(data.volume.disk.as_str());
    let damage = async || node.status(&data.volume).await.unwrap().damage;
    let checks = async {
        eventually("a container has the disk", || async {
            let status = node.status(&data.volume).await;
            status.filter(|status| status.is_in_use)
        })
        .await;
        assert_eq!(damage().await, None);
        let remount = "device=$(losetup --noheadings --output NAME --associated image)
            unshare --mount sh -ec \"mount $device /mnt; mount -o remount,ro /mnt\"";
        on_machine(&dir, remount);
        assert_eq!(damage().await, Some(DiskDamage::ReadOnly));
        std::fs::remove_file(dir.join("image")).unwrap();
        assert_eq!(damage().await, Some(DiskDamage::ImageDeleted));
    };
    let mounts = [&data];
    tokio::select! {
        outcome = node.run(&mounts, "sleep 60") => panic!("{outcome:?}"),
        () = checks => {}
    }
    eventually("the disk is no longer listed", || async {
        node.status(&data.volume).await.is_none().then_some(())
    })
    .await;
    node.disks.delete(&data.volume.disk).await.unwrap();
    node.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn native_disks_are_shared_and_named() {
    Box::pin(sharing::conform(Kind::Native)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_disks_are_shared_and_named() {
    Box::pin(sharing::conform(Kind::Engine)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_remote_engine_disks_are_shared_and_named() {
    Box::pin(sharing::conform(Kind::RemoteEngine)).await;
}

async fn conform(kind: Kind) {
    let node = Fixture::start(kind).await;
    files_keep_their_attributes(&node).await;
    bad_archives_leave_no_disk(&node).await;
    one_writer_is_copied_at_one_instant(&node).await;
    size_holds_and_follows_the_record(&node).await;
    missing_or_replaced_disk_is_refused(&node).await;
    disk_survives_an_empty_state_file(&node).await;
    native_disk_counts_its_inodes(&node).await;
    node.finish().await;
}

async fn files_keep_their_attributes(node: &Fixture) {
    let data = node.create("/data").await;
    let new = node.create("/srv/new").await;
    let found = node
        .run(
            &[&data, &new],
            "stat -c '%a %u:%g' /data /srv/new; ls -A /data",
        )
        .await;
    assert_eq!(found.unwrap(), "750 1000:100\n755 1000:100\nseed");
    let written = node
        .run(&[&data], &format!("{WRITE_FILES}; {DESCRIBE_FILES}"))
        .await
        .unwrap();
    node.wait_until_unused(&data.volume).await;
    node.disks
        .create(&data, &function(node.record("true")))
        .await
        .unwrap();
    let archive = node.snapshot(&[&data]).await.remove(0);
    assert_eq!(in_archive(&archive, DESCRIBE_FILES), written);
    assert_eq!(
        archive.len() < 1 << 20,
        node.kind != Kind::RemoteEngine,
        "holes are left out"
    );
    assert_refused(
        node.disks.import(&data.volume, stream_of(&archive)).await,
        "exists",
    );

    let other = Fixture::start(if node.kind == Kind::Native {
        Kind::RemoteEngine
    } else {
        Kind::Native
    })
    .await;
    for target in [node, &other] {
        let copy = target.mount("/data");
        target
            .disks
            .import(&copy.volume, stream_of(&archive))
            .await
            .unwrap();
        let mut record = target.record(&format!("cd /data; {DESCRIBE_FILES}"));
        record["sandbox"]["userNamespace"] = (target.kind != node.kind).into();
        record["sandbox"]["readOnlyRoot"] = true.into();
        let found = target
            .run_spec(with_volumes(&function(record), &[&copy]))
            .await;
        assert_eq!(found.unwrap(), written, "{:?}", target.kind);
    }
    other.finish().await;
}

async fn bad_archives_leave_no_disk(node: &Fixture) {
    let dir = tempfile::tempdir().unwrap();
    let volume = node.mount("/data").volume;
    on_machine(
        dir.path(),
        "mkdir outside; echo x >file; ln -s $PWD/outside link; truncate -s 17M large",
    );
    for (script, why) in [
        ("tar -c file | head -c 1024", "truncated"),
        ("seq 1000", "cannot be imported"),
        ("tar -c large", "less than its content"),
        ("tar -cP --transform s,^,../, file", "without \"..\""),
        (
            "tar -c --transform s,^file,link/file, link file",
            "link/file",
        ),
    ] {
        assert_refused(
            node.disks
                .import(&volume, stream_of(&on_machine(dir.path(), script)))
                .await,
            why,
        );
        assert!(!node.dir(volume.disk.as_str()).exists(), "{script}");
    }
    assert!(!dir.path().join("outside/file").exists());
    let exists = async |wanted| (node.dir(volume.disk.as_str()).exists() == wanted).then_some(());
    tokio::select! {
        outcome = node.disks.import(&volume, stream::pending().boxed()) => panic!("{outcome:?}"),
        () = eventually("the import has begun", || exists(true)) => {}
    }
    eventually("the dropped import is removed", || exists(false)).await;
}

async fn one_writer_is_copied_at_one_instant(node: &Fixture) {
    let first = node.create("/a").await;
    let second = node.create("/b").await;
    let both = [&first, &second];
    // The files keep their sizes and inodes.
    let script = "i=10000000; while :; do i=$((i+1)); echo $i 1<>/a/n; echo $i 1<>/b/n; done";
    let counters = async || {
        let archives = node.snapshot(&both).await;
        let [a, b] = [0, 1].map(|at| {
            in_archive(&archives[at], "cat n || true")
                .parse::<u64>()
                .ok()
        });
        a.zip(b)
    };
    let checks = async {
        let mut last = 0;
        for _ in 0..3 {
            let (a, b) = eventually("the writer goes on", || async {
                counters().await.filter(|(a, _)| *a > last)
            })
            .await;
            assert!(a == b || a == b + 1, "{a} and {b}");
            last = a;
        }
        assert!(node.status(&first.volume).await.unwrap().is_in_use);
        assert_refused(
            node.disks.delete(&first.volume.disk).await,
            "still using it",
        );
        let mut spec = with_volumes(&function(node.record("true")), &[&second]);
        spec.deadline = within(Duration::from_secs(1));
        node.run_spec(spec)
            .await
            .expect_err("a second writer does not start");
    };
    tokio::select! {
        outcome = node.run(&both, script) => panic!("{outcome:?}"),
        () = checks => {}
    }
    // It waits for the end of the first.
    node.run(&[&second], r#"[ "$(cat /b/n)" = "$(cat /b/n)" ]"#)
        .await
        .unwrap();
}

async fn size_holds_and_follows_the_record(node: &Fixture) {
    let mut data = node.create("/data").await;
    let write = |mebibytes: u32| format!("dd if=/dev/zero of=/data/large bs=1M count={mebibytes}");
    let overfill = async |data, mebibytes| {
        let error = node
            .run(&[&data], &format!("{} && sleep 60", write(mebibytes)))
            .await
            .unwrap_err();
        let why = if node.kind == Kind::Native {
            "No space left"
        } else {
            "is over its sizeMb"
        };
        assert!(error.to_string().contains(why), "{error}");
    };
    overfill(data.clone(), 17).await;
    assert!(node.status(&data.volume).await.unwrap().used_bytes > 15 << 20);
    node.run(&[&data], &format!("rm /data/large; {}", write(15)))
        .await
        .unwrap();
    // The last is less than its content, so it keeps its size.
    for size_mb in [256, 20, 16] {
        data.volume.size_mb = size_mb;
        node.run(&[&data], &format!("cat /data/seed && {}", write(19)))
            .await
            .unwrap();
    }
    assert_eq!(node.status(&data.volume).await.unwrap().volume.size_mb, 20);
    if node.kind == Kind::Native {
        overfill(data.clone(), 21).await;
        for size_mb in [256, 400] {
            data.volume.size_mb = size_mb;
            let free = node
                .run(&[&data], "rm -f /data/large; sync /data; stat -fc %a /data")
                .await;
            assert_eq!(free.unwrap().parse::<u32>().unwrap().div_ceil(256), size_mb);
        }
    }
    let mut huge = node.mount("/data");
    huge.volume.size_mb = u32::MAX;
    assert_refused(
        node.disks
            .create(&huge, &function(node.record("true")))
            .await,
        "has room for",
    );
}

async fn missing_or_replaced_disk_is_refused(node: &Fixture) {
    assert_refused(
        node.run(&[&node.mount("/data")], "true").await,
        "is missing",
    );
    let old = node.create("/data").await;
    let mut data = old.clone();
    data.volume.generation += 1;
    node.disks.relabel(&data.volume).await.unwrap();
    assert_eq!(node.status(&old.volume).await.unwrap().volume, data.volume);
    assert_refused(node.run(&[&old], "true").await, "has replaced this disk");
    if node.kind == Kind::Native {
        let spec = with_volumes(&function(node.record("true")), &[&data]);
        assert_refused(
            Docker::connect(node.setup.clone()).start(spec).await,
            "containers.runtime",
        );
        std::fs::remove_file(node.dir(data.volume.disk.as_str()).join("image")).unwrap();
    } else {
        let name = format!("hearth-disk-{}", data.volume.disk);
        eventually("the volume is removed", || async {
            node.cluster
                .client
                .remove_volume(&name, None::<RemoveVolumeOptions>)
                .await
                .ok()
        })
        .await;
    }
    assert_refused(node.run(&[&data], "true").await, "is missing");
    eventually("the disk is no longer listed", || async {
        node.status(&data.volume).await.is_none().then_some(())
    })
    .await;
    node.disks.delete(&data.volume.disk).await.unwrap();
}

async fn disk_survives_an_empty_state_file(node: &Fixture) {
    let data = node.create("/data").await;
    let file = node.dir(data.volume.disk.as_str()).join("disk.json");
    std::fs::write(&file, "").unwrap();
    assert!(node.status(&data.volume).await.is_some());
    assert_eq!(node.run(&[&data], "cat /data/seed").await.unwrap(), "seed");
    assert_ne!(file.metadata().unwrap().len(), 0);
}

async fn native_disk_counts_its_inodes(node: &Fixture) {
    let data = node.create("/data").await;
    let before = node.status(&data.volume).await.unwrap().inodes;
    assert_eq!(before.is_some(), node.kind == Kind::Native);
    if let Some(before) = before {
        node.run(&[&data], "cd /data; touch a b c").await.unwrap();
        let after = node.status(&data.volume).await.unwrap().inodes.unwrap();
        assert_eq!((after.used, after.total), (before.used + 3, before.total));
    }
}
