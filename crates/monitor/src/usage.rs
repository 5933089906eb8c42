//! The CPU and memory that each function uses on this node. Instances are measured more often while someone reads the
//! results, and readers never wait for a measurement.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use actors::calls::FunctionKey;
use actors::usage::Measurement;
use protocol::InstanceId;
use tokio::time::{Instant, sleep};

use crate::Monitor;
use crate::api::ResourceUsage;
use crate::history::round;

/// The interval between measurements while each one is read, as by an open console.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
/// The interval between measurements that only `hearth doctor` uses.
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The period of a container's CPU quota, in both runtimes.
const CPU_PERIOD: Duration = Duration::from_millis(100);

type UsageByFunction = BTreeMap<FunctionKey, ResourceUsage>;

/// The latest measurements.
#[derive(Debug, Default)]
pub(crate) struct UsageTable {
    read_at: Option<Instant>,
    instances: HashMap<InstanceId, Measurement>,
    functions: UsageByFunction,
}

impl Monitor {
    /// Renders the usage in Prometheus' text format. It bypasses the recorder, which cannot remove a deleted function's series.
    pub fn render_usage_metrics(&self) -> String {
        let mut functions = self.usage.lock().read();
        let registry = self.control.registry.get();
        functions.retain(|key, _| registry.function(&key.0, &key.1).is_some());
        render(&functions)
    }

    /// The latest usage of each function on this node. Calling this does not make measurements more frequent.
    pub fn resource_usage(&self) -> BTreeMap<FunctionKey, ResourceUsage> {
        self.usage.lock().functions.clone()
    }

    pub(crate) async fn sample_usage(&self) {
        let mut measured_at = Instant::now();
        loop {
            sleep(INTERVAL_MIN).await;
            let read_at = self.usage.lock().read_at;
            if read_at >= Some(measured_at) || measured_at.elapsed() >= INTERVAL_MAX {
                measured_at = Instant::now();
                let measurements = self.control.view.measure_instances().await;
                self.usage.lock().update(measurements);
            }
        }
    }
}

impl UsageTable {
    /// Returns the latest usage, and requests a new measurement.
    pub(crate) fn read(&mut self) -> UsageByFunction {
        self.read_at = Some(Instant::now());
        self.functions.clone()
    }

    fn update(&mut self, measurements: Vec<Measurement>) {
        let previous = std::mem::take(&mut self.instances);
        self.functions.clear();
        for current in measurements {
            // Rates are computed per instance, because a function's total CPU time drops when an instance stops.
            let earlier = previous.get(&current.instance);
            let usage = ResourceUsage {
                instances: 1,
                cpu_cores: earlier.and_then(|earlier| cpu_cores(earlier, &current)),
                memory_bytes: current.memory_bytes,
                instance_memory_bytes_max: current.memory_bytes,
                throttled_share: earlier.and_then(|earlier| throttled_share(earlier, &current)),
                memory_share: Some(round(current.memory_share)),
            };
            let total = self.functions.entry(current.function.clone()).or_default();
            *total = total.merge(usage);
            self.instances.insert(current.instance.clone(), current);
        }
    }
}

impl ResourceUsage {
    pub(crate) fn merge(self, other: Self) -> Self {
        let cores = self.cpu_cores.into_iter().chain(other.cpu_cores);
        let max =
            |left: Option<f64>, right: Option<f64>| left.into_iter().chain(right).reduce(f64::max);
        Self {
            instances: self.instances + other.instances,
            cpu_cores: cores.reduce(|left, right| left + right),
            memory_bytes: self.memory_bytes + other.memory_bytes,
            instance_memory_bytes_max: self
                .instance_memory_bytes_max
                .max(other.instance_memory_bytes_max),
            throttled_share: max(self.throttled_share, other.throttled_share),
            memory_share: max(self.memory_share, other.memory_share),
        }
    }
}

fn cpu_cores(earlier: &Measurement, current: &Measurement) -> Option<f64> {
    let used = current.cpu_time?.checked_sub(earlier.cpu_time?)?;
    let elapsed = current.at.duration_since(earlier.at);
    (!elapsed.is_zero()).then(|| used.div_duration_f64(elapsed))
}

/// Divides by the elapsed time. The kernel's own count of periods omits idle ones, so by that measure a function with
/// one short burst a minute would always be throttled.
fn throttled_share(earlier: &Measurement, current: &Measurement) -> Option<f64> {
    let periods = (current.throttled_periods?).checked_sub(earlier.throttled_periods?)?;
    let elapsed = current.at.duration_since(earlier.at);
    let share = periods as f64 * CPU_PERIOD.div_duration_f64(elapsed);
    (!elapsed.is_zero()).then_some(round(share.min(1.0)))
}

fn render(functions: &UsageByFunction) -> String {
    let cpu = render_gauge(
        "hearth_function_cpu_cores",
        "CPU cores that the function's instances use on this node",
        functions,
        |usage| usage.cpu_cores,
    );
    let memory = render_gauge(
        "hearth_function_memory_bytes",
        "memory that the function's instances use on this node, excluding inactive page cache",
        functions,
        |usage| Some(usage.memory_bytes as f64),
    );
    [cpu, memory].concat()
}

fn render_gauge(
    name: &str,
    help: &str,
    functions: &UsageByFunction,
    value_of: fn(&ResourceUsage) -> Option<f64>,
) -> String {
    // Valid names contain no character that a label must escape.
    let lines = functions.iter().filter_map(|((space, id), usage)| {
        let value = value_of(usage)?;
        Some(format!(
            "{name}{{space=\"{space}\",function=\"{id}\"}} {value}\n"
        ))
    });
    let series: String = lines.collect();
    if series.is_empty() {
        return series;
    }
    format!("# HELP {name} {help}\n# TYPE {name} gauge\n{series}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measurement(instance: &str, at: Instant, cpu_seconds: u64) -> Measurement {
        Measurement {
            function: ("shop".parse().unwrap(), "web".parse().unwrap()),
            instance: instance.parse().unwrap(),
            at,
            cpu_time: Some(Duration::from_secs(cpu_seconds)),
            throttled_periods: None,
            memory_bytes: 100,
            memory_share: 0.5,
        }
    }

    #[test]
    fn cpu_rate_survives_restarts_and_counter_resets() {
        let start = Instant::now();
        for (case, instance, elapsed_seconds, cpu_seconds, expected) in [
            ("other instance stopped", "a", 10, 25, Some(0.5)),
            ("several cores", "a", 10, 40, Some(2.0)),
            ("frozen", "a", 10, 20, Some(0.0)),
            ("counter reset", "a", 10, 1, None),
            ("replaced", "c", 10, 25, None),
            ("no time elapsed", "a", 0, 25, None),
        ] {
            let mut table = UsageTable::default();
            table.update(vec![
                measurement("a", start, 20),
                measurement("b", start, 90),
            ]);
            let at = start + Duration::from_secs(elapsed_seconds);
            table.update(vec![measurement(instance, at, cpu_seconds)]);
            let usage = table.read().into_values().next().unwrap();
            assert_eq!(usage.cpu_cores, expected, "{case}");
        }
    }

    #[test]
    fn throttling_is_the_share_of_time_of_the_worst_instance() {
        let start = Instant::now();
        let throttled = |instance: &str, seconds: u64, periods: u64| Measurement {
            throttled_periods: Some(periods),
            ..measurement(instance, start + Duration::from_secs(seconds), 1)
        };
        let mut table = UsageTable::default();
        table.update(vec![throttled("a", 0, 500), throttled("b", 0, 0)]);
        table.update(vec![
            throttled("a", 10, 502),
            throttled("b", 10, 40),
            throttled("c", 10, 90),
        ]);
        let usage = table.read().into_values().next().unwrap();
        assert_eq!(usage.throttled_share, Some(0.4));
    }

    #[test]
    fn series_disappear_with_the_last_instance() {
        let now = Instant::now();
        let mut table = UsageTable::default();
        table.update(vec![measurement("a", now, 1), measurement("b", now, 1)]);
        let text = render(&table.read());
        assert!(
            text.contains(r#"_bytes{space="shop",function="web"} 200"#),
            "{text}"
        );
        table.update(Vec::new());
        assert_eq!(render(&table.read()), "");
    }
}
