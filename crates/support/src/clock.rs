//! Cluster time, used to write and compare timestamps in records. Use `Instant` for durations.
//!
//! Cluster time is the time since boot plus an offset that `store::clock` sets, so changing the system clock does not
//! move it. A process without a node uses the system clock.

use std::cell::Cell;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nix::time::{ClockId, clock_gettime};
use protocol::time::unix_ms;
use tokio::time::Instant;

const UNSET: i64 = i64::MIN;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

static OFFSET_US: AtomicI64 = AtomicI64::new(UNSET);
/// The offset of the time by which old records are deleted.
static RETENTION_OFFSET_US: AtomicI64 = AtomicI64::new(UNSET);
/// The offset at the moment when the time became known.
static FIRST_OFFSET_US: AtomicI64 = AtomicI64::new(UNSET);

thread_local! {
    /// The cluster time at an instant of tokio's clock, if [`simulate`] was called on this thread.
    static SIMULATED: Cell<Option<(SystemTime, Instant)>> = const { Cell::new(None) };
}

/// Clock offsets, each expressed as the Unix time of the machine's boot in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offsets {
    /// The cluster time.
    pub time_us: i64,
    /// The time by which old records are deleted. It is earlier after a jump that too few clocks confirm.
    pub retention_us: i64,
}

/// The cluster time.
pub fn now() -> SystemTime {
    time_at(OFFSET_US.load(Relaxed)).unwrap_or_else(|| match SIMULATED.get() {
        Some((start, started)) => start + started.elapsed(),
        None => SystemTime::now(),
    })
}

/// Makes the cluster time on this thread follow tokio's clock, beginning at `start`. This lets a test with a paused
/// clock reach stored timers. It has no effect in a process that runs a node.
pub fn simulate(start: SystemTime) {
    SIMULATED.set(Some((start, Instant::now())));
}

/// The cluster time, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    unix_ms(now())
}

/// The machine's own clock, in milliseconds since 1970, for comparisons with other programs of the machine.
pub fn local_ms() -> u64 {
    unix_ms(SystemTime::now())
}

/// The cluster time at which the machine's own clock showed this time. Both are milliseconds since 1970.
pub fn from_local_ms(at_ms: u64) -> u64 {
    let cluster_ms = now_ms();
    let own_ms = local_ms();
    // The two readings are a moment apart.
    if cluster_ms.abs_diff(own_ms) < 1000 {
        return at_ms;
    }
    at_ms.saturating_add(cluster_ms).saturating_sub(own_ms)
}

/// The time by which old records are deleted, in milliseconds since 1970. It is 0 while the cluster time is unknown.
pub fn retention_ms() -> u64 {
    match time_at(RETENTION_OFFSET_US.load(Relaxed)) {
        Some(time) => unix_ms(time),
        None if is_known() => now_ms(),
        None => 0,
    }
}

/// By how many milliseconds `retention_ms` is behind the cluster time; usually 0.
pub fn retention_lag_ms() -> u64 {
    match (OFFSET_US.load(Relaxed), RETENTION_OFFSET_US.load(Relaxed)) {
        (UNSET, _) => 0,
        (_, UNSET) => now_ms(),
        (time_us, retention_us) => u64::try_from((time_us - retention_us) / 1000).unwrap_or(0),
    }
}

/// Whether the node has compared its clock with those of the others, or has none to compare with.
pub fn is_known() -> bool {
    OFFSET_US.load(Relaxed) == UNSET || FIRST_OFFSET_US.load(Relaxed) != UNSET
}

/// Waits until `is_known`. After startup, this blocks for as long as the store is unreachable.
pub async fn wait_until_known() {
    while !is_known() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the offset as of when cluster time first became known. A clock based on it never jumps afterwards.
pub fn steady_offset_us() -> i64 {
    let offsets = [FIRST_OFFSET_US.load(Relaxed), OFFSET_US.load(Relaxed)];
    offsets
        .into_iter()
        .find(|offset| *offset != UNSET)
        .unwrap_or(0)
}

/// By how many microseconds the cluster time has jumped ahead since it became known.
pub fn steps_us() -> i64 {
    match FIRST_OFFSET_US.load(Relaxed) {
        UNSET => 0,
        first_us => OFFSET_US.load(Relaxed) - first_us,
    }
}

/// Uses this offset until `set` is called. The time counts as unknown meanwhile.
pub fn assume(offset_us: i64) {
    OFFSET_US.store(offset_us, Relaxed);
}

/// Sets the cluster time, which is known from now on.
pub fn set(offsets: Offsets) {
    RETENTION_OFFSET_US.store(offsets.retention_us, Relaxed);
    OFFSET_US.store(offsets.time_us, Relaxed);
    // Only the first call changes it.
    let _ = FIRST_OFFSET_US.compare_exchange(UNSET, offsets.time_us, Relaxed, Relaxed);
}

/// Microseconds since the machine's boot, including the time in which it was suspended.
pub fn boot_us() -> i64 {
    #[cfg(target_os = "linux")]
    let clock = ClockId::CLOCK_BOOTTIME;
    // The client also builds for macOS, where this clock counts the time of suspension.
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::CLOCK_MONOTONIC;
    let time = clock_gettime(clock).expect("the system has this clock");
    micros(time.into())
}

/// The offset of the machine's own clock.
pub fn local_offset_us() -> i64 {
    // A delay between the two clock reads lowers the result, so use the largest of three.
    let read = || {
        micros(
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default(),
        ) - boot_us()
    };
    read().max(read()).max(read())
}

fn time_at(offset_us: i64) -> Option<SystemTime> {
    (offset_us != UNSET).then(|| {
        let since_1970 = u64::try_from(offset_us.saturating_add(boot_us())).unwrap_or(0);
        UNIX_EPOCH + Duration::from_micros(since_1970)
    })
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
