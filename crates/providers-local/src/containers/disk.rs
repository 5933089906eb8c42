//! Stops containers that exceed `limits.diskMb`, and the largest writers when free disk space falls below the reserve.

use std::path::Path;
use std::time::Duration;

use boxed_async::boxed_async;
use bytesize::ByteSize;
use contracts::exit::out_of_disk;
use futures_util::future::join_all;
use support::Disk;
use tokio::time::{Instant, sleep, timeout};

/// A container that may write files.
#[boxed_async]
pub(crate) trait DiskUser: Send + Sync {
    /// The container ID, for the node's log.
    fn id(&self) -> &str;

    /// The function's `limits.diskMb`.
    fn limit_mb(&self) -> Option<u32>;

    /// Whether it runs a build step. Those are stopped before any instance if the disk runs low.
    fn is_build(&self) -> bool {
        false
    }

    /// Measures its files; `None` if that fails.
    async fn written_bytes(&self) -> Option<u64>;

    /// Kills it, with this cause for its calls and its function's log.
    async fn kill(&self, why: &str);

    /// Whether its files are gone.
    async fn is_removed(&self) -> bool;
}

/// Images that have been idle for `IMAGE_IDLE_TIME` are evicted while less than this multiple of the reserve is free.
/// This is above the level at which `hearth doctor` warns.
pub(crate) const IDLE_IMAGES_FACTOR: u64 = 3;
/// The wait keeps a node from fetching the same image at every start if something else fills the disk.
pub(crate) const IMAGE_IDLE_TIME: Duration = Duration::from_hours(1);

/// Part of the cause if a container was stopped for its own limit.
pub(crate) const OVER_LIMIT: &str = "over limits.diskMb";

/// How often the free space is read, which is one system call.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum interval between container measurements. `QUIET_INTERVAL` applies while free space is unchanged.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
const QUIET_INTERVAL: Duration = Duration::from_secs(10);
const CHANGE_BYTES_MIN: u64 = 1 << 20;
/// The pause after a measurement, as a multiple of its duration, capped at `PAUSE_MAX`. `SHORT_PAUSE_FACTOR` applies
/// while disk space is low.
const PAUSE_FACTOR: u32 = 20;
const SHORT_PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// How long to wait for the space of killed containers before others are killed too.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Containers that wrote less than this are never stopped for low disk space.
const CULPRIT_BYTES_MIN: u64 = 4 << 20;
/// Below this much free space, a container may be unable to create its own directories.
const FULL_BYTES: u64 = 1 << 20;
/// A free inode counts as this much space, the usual ratio of ext4.
const INODE_BYTES: u64 = 16 << 10;

/// Measures the disk that has this directory. A lack of inodes counts as a lack of space.
pub(crate) fn measure(dir: &Path) -> Option<Disk> {
    let mut disk = Disk::of(dir).ok()?;
    if let Some(inodes) = disk.free_inodes {
        disk.free_bytes = disk.free_bytes.min(inodes.saturating_mul(INODE_BYTES));
    }
    Some(disk)
}

/// Returns how many bytes the disk of this directory lacks to have a multiple of its reserve free, if any.
pub(crate) fn shortage(dir: &Path, reserve: Option<ByteSize>, factor: u64) -> Option<u64> {
    let disk = measure(dir).filter(|disk| disk.size_bytes > 0)?;
    let reserve = disk.reserve_bytes(reserve.map(|size| size.as_u64()));
    let lacking = reserve
        .saturating_mul(factor)
        .saturating_sub(disk.free_bytes);
    (lacking > 0).then_some(lacking)
}

/// Returns how many bytes can be written in this directory without using the reserve.
pub(crate) fn spare_bytes(dir: &Path, reserve: Option<ByteSize>) -> u64 {
    let disk = measure(dir).filter(|disk| disk.size_bytes > 0);
    disk.map_or(u64::MAX, |disk| {
        let reserve = disk.reserve_bytes(reserve.map(|size| size.as_u64()));
        disk.free_bytes.saturating_sub(reserve)
    })
}

/// Whether the disk of this directory has too little space or too few inodes for another container.
pub(crate) fn is_full(dir: &Path) -> bool {
    measure(dir).is_some_and(|disk| disk.size_bytes > 0 && disk.free_bytes < FULL_BYTES)
}

/// Enforces the limits and the reserve for ever. `disk` gives `None` if the node cannot see the disk; then only the limits hold.
pub(crate) async fn enforce<C: DiskUser>(
    reserve: Option<ByteSize>,
    disk: impl Fn() -> Option<Disk>,
    containers: impl Fn() -> Vec<C>,
) {
    let reserve = reserve.map(|size| size.as_u64());
    let mut measured_at = Instant::now();
    let mut free_before = None;
    let mut last_durations = [Duration::ZERO; 2];
    loop {
        sleep(CHECK_INTERVAL).await;
        let current = disk();
        let is_short = current.is_some_and(|disk| disk.free_bytes < disk.reserve_bytes(reserve));
        let free = current.map(|disk| disk.free_bytes);
        let is_quiet = (free.zip(free_before))
            .is_some_and(|(free, before): (u64, u64)| free.abs_diff(before) < CHANGE_BYTES_MIN);
        // One slow measurement, as of an engine that starts containers, does not delay the next.
        let duration = last_durations[0].min(last_durations[1]);
        let pause = match (is_quiet, is_short) {
            (true, _) => QUIET_INTERVAL.max(duration * PAUSE_FACTOR),
            (false, false) => MEASURE_INTERVAL.max(duration * PAUSE_FACTOR),
            (false, true) => duration * SHORT_PAUSE_FACTOR,
        };
        if measured_at.elapsed() < pause.min(PAUSE_MAX) {
            continue;
        }
        let began = Instant::now();
        let mut measured = Vec::new();
        for container in containers() {
            if (is_short || container.limit_mb().is_some())
                && let Some(bytes) = container.written_bytes().await
            {
                measured.push((container, bytes));
            }
        }
        (measured_at, free_before) = (Instant::now(), free);
        last_durations = [last_durations[1], began.elapsed()];
        let short = disk().filter(|_| is_short);
        let room = short.map(|disk| (disk.free_bytes, disk.reserve_bytes(reserve)));
        let containers_to_stop = containers_to_stop(measured, room);
        // The next instance may fill the disk to the same level.
        free_before = free_before.filter(|_| containers_to_stop.is_empty());
        join_all(containers_to_stop.into_iter().map(stop)).await;
    }
}

/// Selects the containers to stop, each with a reason. `room` holds the free space and the reserve if the disk is
/// running low. If something else filled the disk, the containers together may keep as much as is still free.
fn containers_to_stop<C: DiskUser>(
    mut measured: Vec<(C, u64)>,
    room: Option<(u64, u64)>,
) -> Vec<(C, String)> {
    // The node's own files in a container take less than the MiB that is rounded off.
    let exceeded = |container: &C, bytes: u64| {
        (container.limit_mb()).filter(|limit_mb| bytes >> 20 > u64::from(*limit_mb))
    };
    measured.sort_by_key(|(container, bytes)| {
        let is_large_build = container.is_build() && *bytes >= CULPRIT_BYTES_MIN;
        std::cmp::Reverse((
            exceeded(container, *bytes).is_some(),
            is_large_build,
            *bytes,
        ))
    });
    let (mut free, reserve) = room.unwrap_or_default();
    let mut written = (measured.iter()).fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
    let mut containers_to_stop = Vec::new();
    for (container, bytes) in measured {
        let cause = match exceeded(&container, bytes) {
            Some(limit_mb) => format!("{OVER_LIMIT} of {limit_mb} MiB"),
            None if free < reserve.min(written) && bytes >= CULPRIT_BYTES_MIN => format!(
                "the node has less than {} MiB free (containers.disk_reserve), and this instance wrote the most data",
                reserve >> 20
            ),
            None => break,
        };
        (free, written) = (free.saturating_add(bytes), written.saturating_sub(bytes));
        containers_to_stop.push((container, out_of_disk(&cause)));
    }
    containers_to_stop
}

async fn stop<C: DiskUser>((container, why): (C, String)) {
    tracing::warn!(
        instance = container.id(),
        why,
        "instance stopped for its disk use"
    );
    let removal = async {
        container.kill(&why).await;
        while !container.is_removed().await {
            sleep(CHECK_INTERVAL).await;
        }
    };
    // A container that survives is measured and killed again.
    let _ = timeout(REMOVE_TIMEOUT, removal).await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    /// The limit that marks a [`Fake`] as a build step.
    const BUILD: Option<u32> = Some(10_000);

    /// A container with its limit, its MiB, and why it was killed.
    #[derive(Clone, Default)]
    struct Fake(Option<u32>, u64, Arc<Mutex<Option<String>>>);

    #[boxed_async]
    impl DiskUser for Fake {
        fn id(&self) -> &str {
            "fake"
        }

        fn limit_mb(&self) -> Option<u32> {
            self.0
        }

        fn is_build(&self) -> bool {
            self.0 == BUILD
        }

        async fn written_bytes(&self) -> Option<u64> {
            Some(self.1 << 20)
        }

        async fn kill(&self, why: &str) {
            *self.2.lock() = Some(why.to_owned());
        }

        async fn is_removed(&self) -> bool {
            true
        }
    }

    /// Runs on a disk of 1000 MiB, of which others use `other_mb`. Expects a part of each container's cause, or `""` for none.
    async fn check(other_mb: u64, cases: &[(Option<u32>, u64, &str)]) {
        let all: Vec<_> = (cases.iter())
            .map(|(limit, mb, _)| Fake(*limit, *mb, Arc::default()))
            .collect();
        let running = || -> Vec<Fake> {
            let running = all.iter().filter(|container| container.2.lock().is_none());
            running.cloned().collect()
        };
        let disk = || {
            let used_mb = other_mb + running().iter().map(|container| container.1).sum::<u64>();
            Some(Disk {
                size_bytes: 1000 << 20,
                free_bytes: (1000 - used_mb) << 20,
                free_inodes: None,
            })
        };
        let enforced = timeout(PAUSE_MAX, enforce(None, disk, running)).await;
        assert!(enforced.is_err());
        for (container, (.., expected)) in all.iter().zip(cases) {
            let why = container.2.lock().clone().unwrap_or_default();
            assert!(
                why.contains(expected) && why.is_empty() == expected.is_empty(),
                "{cases:?}: {why}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_containers_over_their_limit_or_the_reserve_are_stopped() {
        let over = "over limits.diskMb of 10 MiB";
        let most = "less than 100 MiB free";
        check(
            0,
            &[(Some(10), 11, over), (Some(10), 10, ""), (None, 800, "")],
        )
        .await;
        check(0, &[(None, 300, ""), (Some(700), 650, most)]).await;
        check(0, &[(None, 800, ""), (Some(10), 150, over)]).await;
        check(
            860,
            &[
                (None, 40, most),
                (None, 35, most),
                (None, 30, ""),
                (None, 25, ""),
            ],
        )
        .await;
        // A build is stopped before an instance that wrote more, unless that frees almost nothing.
        check(0, &[(None, 800, ""), (BUILD, 150, most)]).await;
        check(0, &[(None, 950, most), (BUILD, 1, "")]).await;
        // Something else has filled the disk.
        check(950, &[(None, 20, "")]).await;
        check(997, &[(None, 3, "")]).await;
    }
}
