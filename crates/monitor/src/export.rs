//! Exports the samples as metrics with the labels `space` and `function`.

use std::collections::{BTreeMap, HashMap};

use actors::calls::{FUNCTIONS_MAX, FunctionKey, Sample, buckets};
use background::backlog::GroupBacklog;
use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use queue::backend::Backlog;

use self::versions::VersionExporter;
use crate::api::Placement;

mod versions;

/// The bounds of the exported buckets, as powers of two of microseconds: 256 µs to 67 s.
const BOUND_POWERS: [u32; 16] = [8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 22, 24, 26];

/// The bounds that the recorder must give the histogram of calls, in seconds. Each of the sampled buckets lies within one of these.
pub fn call_duration_bounds() -> [f64; 16] {
    BOUND_POWERS.map(|power| f64::from(power).exp2() / 1e6)
}

/// The series of the first [`FUNCTIONS_MAX`] functions. A series is never removed, so later functions share one with empty labels.
#[derive(Default)]
pub(crate) struct Exporter {
    functions: HashMap<Option<FunctionKey>, Series>,
    versions: VersionExporter,
}

struct Series {
    calls: Counter,
    errors: Counter,
    cold_starts: Counter,
    forwards: Counter,
    /// The duration buckets, each with its upper bound in microseconds.
    durations: Vec<(f64, Counter)>,
    histogram: Histogram,
    warm: Gauge,
    frozen: Gauge,
    queued: Gauge,
    in_groups: Gauge,
    oldest: Gauge,
}

/// The values of the gauges of a series.
#[derive(Default)]
struct GaugeValues {
    warm: u32,
    frozen: u32,
    queued: usize,
    in_groups: usize,
    oldest: std::time::Duration,
}

impl Exporter {
    pub(crate) fn count_calls(&mut self, samples: &[(Option<FunctionKey>, Sample)]) {
        for (key, sample) in samples {
            self.versions.count(key.as_ref(), &sample.details.versions);
            let key = self.register(key.clone());
            let series = &self.functions[&key];
            series.errors.increment(sample.details.errors);
            series.cold_starts.increment(sample.cold_starts);
            series
                .forwards
                .increment(sample.details.forwards.values().sum());
            for (bucket, count) in &sample.durations {
                series.calls.increment(*count);
                let (start, end) = buckets::bounds(*bucket);
                // Calls are sampled by bucket, so each counts with the middle of its bucket: at most 12.5% off.
                let times = usize::try_from(*count).unwrap_or_default();
                series
                    .histogram
                    .record_many(f64::midpoint(start, end) / 1e6, times);
                let covering = series.durations.iter().filter(|(bound, _)| end <= *bound);
                covering.for_each(|(_, counter)| counter.increment(*count));
            }
        }
    }

    pub(crate) fn set_gauges(
        &mut self,
        placements: &BTreeMap<FunctionKey, Placement>,
        backlogs: &[Backlog],
        grouped: &[GroupBacklog],
    ) {
        let mut all = HashMap::<_, GaugeValues>::new();
        for (key, placement) in placements {
            let levels = all.entry(self.register(Some(key.clone()))).or_default();
            levels.warm += placement.warm;
            levels.frozen += placement.frozen;
        }
        for backlog in backlogs {
            let key = (backlog.space.clone(), backlog.function_id.clone());
            let levels = all.entry(self.register(Some(key))).or_default();
            levels.queued += backlog.waiting + backlog.leased;
            levels.oldest = levels.oldest.max(
                support::clock::now()
                    .duration_since(backlog.oldest)
                    .unwrap_or_default(),
            );
        }
        for backlog in grouped {
            let key = (backlog.space.clone(), backlog.function_id.clone());
            let levels = all.entry(self.register(Some(key))).or_default();
            let age = backlog.age(support::clock::now_ms());
            levels.queued += backlog.waiting;
            levels.in_groups += backlog.waiting;
            levels.oldest = levels.oldest.max(age);
        }
        for (key, series) in &self.functions {
            let levels = all.remove(key).unwrap_or_default();
            series.warm.set(levels.warm);
            series.frozen.set(levels.frozen);
            series.queued.set(levels.queued as f64);
            series.in_groups.set(levels.in_groups as f64);
            series.oldest.set(levels.oldest);
        }
    }

    /// Returns the key of the series that a function is counted in.
    fn register(&mut self, key: Option<FunctionKey>) -> Option<FunctionKey> {
        let has_room = self.functions.len() < FUNCTIONS_MAX || self.functions.contains_key(&key);
        let key = key.filter(|_| has_room);
        self.functions
            .entry(key.clone())
            .or_insert_with(|| Series::new(key.as_ref()));
        key
    }
}

impl Series {
    fn new(key: Option<&FunctionKey>) -> Self {
        let (space, function) = key
            .map(|(space, id)| (space.to_string(), id.to_string()))
            .unwrap_or_default();
        let labels = [("space", space), ("function", function)];
        let with = |name, value: &str| [&labels[..], &[(name, value.to_owned())]].concat();
        let bucket = |bound: &str| {
            counter!(
                "hearth_function_duration_seconds_bucket",
                &with("le", bound)
            )
        };
        let bounds = BOUND_POWERS
            .into_iter()
            .map(|power| f64::from(power).exp2());
        let finite = bounds.map(|micros| (micros, bucket(&(micros / 1e6).to_string())));
        Self {
            calls: counter!("hearth_function_calls_total", &labels),
            errors: counter!("hearth_function_errors_total", &labels),
            cold_starts: counter!("hearth_function_cold_starts_total", &labels),
            forwards: counter!("hearth_function_forwards_total", &labels),
            durations: finite.chain([(f64::INFINITY, bucket("+Inf"))]).collect(),
            histogram: histogram!("hearth_function_call_duration_seconds", &labels),
            warm: gauge!("hearth_function_instances", &with("state", "warm")),
            frozen: gauge!("hearth_function_instances", &with("state", "frozen")),
            queued: gauge!("hearth_function_queued", &labels),
            in_groups: gauge!("hearth_function_queued_in_groups", &labels),
            oldest: gauge!("hearth_function_queued_oldest_seconds", &labels),
        }
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    #[test]
    fn work_in_groups_is_queued_until_it_has_drained() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let mut exporter = Exporter::default();
        let mut export = |grouped: &[GroupBacklog]| {
            metrics::with_local_recorder(&recorder, || {
                exporter.set_gauges(&BTreeMap::new(), &[], grouped);
            });
            let text = recorder.handle().render();
            ["", "_in_groups", "_oldest_seconds"].map(|suffix| {
                let start = format!("hearth_function_queued{suffix}{{");
                let line = text.lines().find(|line| line.starts_with(&start)).unwrap();
                line.rsplit(' ').next().unwrap().to_owned()
            })
        };
        let [queued, in_groups, age] = export(&[GroupBacklog {
            space: "shop".parse().unwrap(),
            function_id: "mail".parse().unwrap(),
            waiting: 136,
            oldest_at_ms: support::clock::now_ms() - 901_000,
            oldest_group: None,
        }]);
        assert_eq!([queued, in_groups], ["136", "136"]);
        assert!(age.parse::<f64>().unwrap() > 900.0, "{age}");
        assert_eq!(export(&[]), ["0", "0", "0"]);
    }

    #[test]
    fn durations_are_a_histogram_that_agrees_with_the_counters() {
        let builder = PrometheusBuilder::new().set_buckets(&call_duration_bounds());
        let recorder = builder.unwrap().build_recorder();
        let sample = Sample {
            durations: vec![(buckets::of(1_000), 3), (buckets::of(1_100), 1)],
            ..Sample::default()
        };
        metrics::with_local_recorder(&recorder, || {
            Exporter::default().count_calls(&[(None, sample)]);
        });
        let text = recorder.handle().render();
        let value = |name: &str, label: &str| {
            let start = format!("hearth_function_{name}{{");
            let mut lines = text.lines().filter(|line| line.starts_with(&start));
            let line = lines.find(|line| line.contains(label)).unwrap();
            line.rsplit(' ').next().unwrap().to_owned()
        };
        assert!(text.contains("# TYPE hearth_function_call_duration_seconds histogram"));
        for (bound, count) in [("0.000512", "0"), ("0.001024", "3"), ("+Inf", "4")] {
            assert_eq!(value("call_duration_seconds_bucket", bound), count);
            assert_eq!(value("duration_seconds_bucket", bound), count);
        }
        let sum: f64 = value("call_duration_seconds_sum", "").parse().unwrap();
        assert!((sum / 0.0041 - 1.0).abs() < 0.125, "{sum}");
    }
}
