use tempfile::TempDir;

use super::*;

const V2: &str = "1 0 0:1 / /sys/c rw - cgroup2 cgroup2 rw";
const HYBRID: &str = "1 0 0:1 / /sys/cpu rw - cgroup cgroup rw,cpu
2 0 0:2 / /sys/cpuacct rw - cgroup cgroup rw,cpuacct
3 0 0:3 / /sys/unified rw - cgroup2 cgroup2 rw";

/// Fake `/proc` and `/sys` files for a machine with three cores, two of which the node may use.
struct Machine(TempDir);

impl Machine {
    fn new(mountinfo: &str, membership: &str) -> Self {
        let machine = Self(tempfile::tempdir().unwrap());
        machine.write("proc/self/mountinfo", mountinfo);
        machine.write("proc/self/cgroup", membership);
        machine.write("proc/self/status", "Cpus_allowed_list:\t0-1\n");
        machine.set_ticks(0, 0);
        machine
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn set_ticks(&self, busy: u32, idle: u32) {
        let own = format!("{busy} 0 0 {idle}");
        let stat = format!("cpu  0\ncpu0 {own}\ncpu1 {own}\ncpu2 {idle} 0 0 0\n");
        self.write("proc/stat", &stat);
    }

    fn set_stat(&self, dir: &str, first_line: &str, periods: u32, throttled: u32) {
        let stat = format!("{first_line}\nnr_periods {periods}\nnr_throttled {throttled}\n");
        self.write(&format!("{dir}/cpu.stat"), &stat);
    }

    fn meter(&self, configured: Option<f64>) -> KernelMeter {
        KernelMeter::with_root(self.0.path(), configured)
    }
}

/// Advances the clock by a second, and returns the CPU count and utilization.
async fn next(meter: &KernelMeter) -> (f64, f64) {
    tokio::time::advance(Duration::from_secs(1)).await;
    let sample = meter.sample();
    (sample.processors, sample.utilization)
}

#[tokio::test(start_paused = true)]
async fn configured_processors_share_the_cores_in_use() {
    let machine = Machine::new(V2, "0::/");
    let [detected, more, fewer] = [None, Some(64.0), Some(1.0)].map(|count| machine.meter(count));
    machine.set_ticks(75, 25);
    assert_eq!(next(&detected).await, (2.0, 0.75));
    assert_eq!(detected.sample().utilization, 0.75);
    assert_eq!(next(&more).await, (64.0, 1.5 / 64.0));
    assert_eq!(next(&fewer).await, (1.0, 1.0));
}

#[tokio::test(start_paused = true)]
async fn tightest_quota_of_the_ancestors_counts_and_is_read_again() {
    let machine = Machine::new(V2, "0::/a/b/c");
    machine.write("sys/c/a/cpu.max", "50000 100000\n");
    machine.write("sys/c/a/b/cpu.max", "100000 100000\n");
    machine.write("sys/c/a/b/c/cpu.max", "max 100000\n");
    machine.set_stat("sys/c/a", "usage_usec 0", 0, 0);
    let meter = machine.meter(None);
    machine.set_stat("sys/c/a", "usage_usec 250000", 10, 0);
    machine.set_ticks(25, 75);
    assert_eq!(next(&meter).await, (0.5, 0.5));
    // Other programs use the cores.
    machine.set_ticks(100, 100);
    assert_eq!(next(&meter).await, (0.5, 0.75));
    machine.write("sys/c/a/cpu.max", "max 100000\n");
    assert_eq!(next(&meter).await, (1.0, 0.0));
}

#[tokio::test(start_paused = true)]
async fn version_1_uses_throttling_and_the_usage_of_a_matching_group() {
    for (accounted, throttled, expected) in
        [("/a", 0, 0.5), ("/", 0, 0.0), ("/", 2, 0.2), ("/", 6, 1.0)]
    {
        let machine = Machine::new(HYBRID, &format!("2:cpuacct:{accounted}\n1:cpu:/a\n0::/"));
        machine.write("sys/cpu/a/cpu.cfs_quota_us", "50000\n");
        machine.write("sys/cpu/a/cpu.cfs_period_us", "100000\n");
        machine.write("sys/cpuacct/a/cpuacct.usage", "0\n");
        machine.set_stat("sys/cpu/a", "nr_bursts 0", 0, 0);
        let meter = machine.meter(None);
        machine.write("sys/cpuacct/a/cpuacct.usage", "250000000\n");
        machine.set_stat("sys/cpu/a", "nr_bursts 0", throttled, throttled);
        assert_eq!(
            next(&meter).await,
            (0.5, expected),
            "{accounted} {throttled}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn machine_without_proc_has_idle_processors() {
    let root = tempfile::tempdir().unwrap();
    let meter = KernelMeter::with_root(root.path(), None);
    let parallelism = std::thread::available_parallelism().unwrap().get();
    assert_eq!(next(&meter).await, (parallelism as f64, 0.0));
}

#[cfg(target_os = "linux")]
#[test]
fn files_of_this_kernel_are_understood() {
    let meter = KernelMeter::new(None);
    assert_ne!(meter.state.lock().limits.affinity, Affinity::parse(""));
    assert!(meter.state.lock().counters.times.cores > 0);
}
