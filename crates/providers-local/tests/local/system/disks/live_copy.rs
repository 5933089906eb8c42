//! Copies of disks that are made while a container writes to them.

use protocol::DiskId;
use providers::VolumeMount;
use tokio::sync::oneshot;

use super::WRITE_FILES;
use super::fixture::{Fixture, Kind};
use crate::program::eventually;

/// Appends, overwrites, renames and deletes without a pause.
const KEEP_WRITING: &str = "cd /data; for n in $(seq 1000000); do
    echo $n >>log; echo $n | dd of=sparse bs=4096 seek=$((n % 500)) conv=notrunc 2>/dev/null
    echo $n >new; mv new file$((n % 7)); rm -f file$(((n + 3) % 7)); done";
const DESCRIBE: &str = "cd /data; for path in $(busybox find . | busybox sort); do
    busybox stat -c '%N %F %a %u:%g %h %Y' $path; [ -L $path ] || [ ! -f $path ] || busybox md5sum $path; done";

#[tokio::test(flavor = "multi_thread")]
async fn native_copy_is_identical_after_writes_during_the_move() {
    Box::pin(copy_under_writes(Kind::Native)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_copy_is_identical_after_writes_during_the_move() {
    Box::pin(copy_under_writes(Kind::Engine)).await;
}

async fn copy_under_writes(kind: Kind) {
    let node = Fixture::start(kind).await;
    let data = node.create("/data").await;
    node.run(&[&data], WRITE_FILES).await.unwrap();
    let mut copy: VolumeMount = data.clone();
    copy.volume.disk = DiskId::random();
    let (ask_to_stop, asked) = oneshot::channel();
    let (report_stop, stopped) = oneshot::channel();
    let writing = async {
        let mounts = [&data];
        tokio::select! {
            outcome = node.run(&mounts, KEEP_WRITING) => panic!("{outcome:?}"),
            _ = asked => {}
        }
        node.wait_until_unused(&data.volume).await;
        report_stop.send(()).unwrap();
    };
    let copying = async {
        eventually("a container has the disk", || async {
            node.status(&data.volume)
                .await
                .filter(|status| status.is_in_use)
        })
        .await;
        let stop = Box::pin(async move {
            ask_to_stop.send(()).unwrap();
            stopped.await.map_err(std::io::Error::other)
        });
        assert!(node.disks.imports_live_copies());
        let stream = node.disks.copy_live(&data.volume.disk, stop).await.unwrap();
        node.disks
            .import(&copy.volume, stream.unwrap())
            .await
            .unwrap();
    };
    tokio::join!(writing, copying);
    let original = node.run(&[&data], DESCRIBE).await.unwrap();
    assert!(original.contains("./sparse"), "{original}");
    assert_eq!(node.run(&[&copy], DESCRIBE).await.unwrap(), original);
    for mount in [data, copy] {
        node.wait_until_unused(&mount.volume).await;
        node.disks.delete(&mount.volume.disk).await.unwrap();
    }
    node.finish().await;
}
