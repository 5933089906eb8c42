//! Gathers the facts of the checks that judge the results of work, which need the reports of all nodes together. See
//! docs/adr/0091.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::calls::FunctionKey;
use actors::results::{ResultLog, ResultSeries};
use background::run_times::ScheduleKey;
use catalog::Registry;
use monitor::api::FunctionLimits;
use monitor::requests::NodeResponses;
use protocol::ScheduleRecord;
use protocol::api::Findings;
use protocol::time::unix_ms;
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use crate::doctor::Doctor;
use crate::facts::{GrowingBacklog, ResultFacts};
use crate::load::Shortages;
use crate::requests::{ReadResults, ReadSuspects};
use crate::rules;
use crate::schedules::RunDurations;

/// The maximum number of functions that a node lists, and the same for schedules.
const SUSPECTS_MAX: usize = 200;
/// A backlog is watched once its oldest delivery has waited this long.
const BACKLOG_AGE_MIN_MS: u64 = 60_000;
/// A rise is growth by a tenth, and by at least this many deliveries.
const BACKLOG_GROWTH_MIN: usize = 3;
/// Rises are at least this far apart, so that the submission of one batch does not count several times.
const BACKLOG_RISE_INTERVAL_MS: u64 = 60_000;
/// A backlog is reported after this many rises.
const BACKLOG_RISES_MIN: u32 = 3;

/// One node's response to [`ReadSuspects`]. It is empty while nothing fails.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Suspects {
    /// The functions with recent failures.
    functions: Vec<FunctionKey>,
    backlogs: Vec<(FunctionKey, GrowingBacklog)>,
    /// The schedules with a long run in progress, and how long it has run.
    long_runs: Vec<(ScheduleKey, Duration)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shortages: Vec<(FunctionKey, Shortages)>,
}

/// What [`ReadResults`] asks about.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Selection {
    functions: BTreeSet<FunctionKey>,
    schedules: BTreeSet<ScheduleKey>,
}

/// One node's response to [`ReadResults`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Results {
    series: Vec<ResultSeries>,
    /// The longest recent successful run of each schedule.
    usual_runs: Vec<(ScheduleKey, Duration)>,
}

/// How the old backlogs on this node have developed.
#[derive(Debug, Default)]
pub(crate) struct BacklogTrends(BTreeMap<FunctionKey, BacklogTrend>);

#[derive(Debug)]
struct BacklogTrend {
    /// The length at the last rise, or when the backlog was first seen.
    len: usize,
    at_ms: u64,
    rises: u32,
}

impl Doctor {
    /// Runs the checks `calls`, `background_work`, `resources` and, if the store responds, `schedules`.
    pub(crate) async fn result_findings(&self) -> Findings {
        let control = &self.args.control;
        let registry = control.registry.get();
        let own = async { self.suspects() };
        let (suspects, schedules) = tokio::join!(
            self.args.monitor.gather(ReadSuspects, own),
            Box::pin(self.read_schedules(&registry)),
        );
        let mut selection = Selection::default();
        let mut functions = BTreeMap::<FunctionKey, ResultFacts>::new();
        let mut runs = RunDurations::default();
        for (_, suspects) in suspects.answers {
            selection.functions.extend(suspects.functions);
            for (function, backlog) in suspects.backlogs {
                functions
                    .entry(function)
                    .or_default()
                    .backlogs
                    .push(backlog);
            }
            for (function, shortages) in suspects.shortages {
                functions
                    .entry(function)
                    .or_default()
                    .shortages
                    .push(shortages);
            }
            runs.add_running(suspects.long_runs);
        }
        let mut schedules = schedules.map(|all| runs.select_suspects(all));
        let running = schedules
            .iter()
            .flatten()
            .filter(|facts| facts.running_for.is_some());
        selection.schedules.extend(
            running
                .map(crate::facts::ScheduleFacts::key)
                .take(SUSPECTS_MAX),
        );

        let results = self.ask_for_results(selection).await;
        for (_, results) in results.answers {
            for series in results.series {
                functions
                    .entry(series.function.clone())
                    .or_default()
                    .series
                    .push(series);
            }
            runs.add_usual(results.usual_runs);
        }
        for facts in schedules.iter_mut().flatten() {
            facts.usual_duration = runs.usual(&facts.key());
        }
        functions.retain(|function, facts| describe_function(&registry, function, facts).is_some());
        let mut report = rules::apply_to_results(&functions, schedules.as_deref());
        if !suspects.unheard.is_empty() || !results.unheard.is_empty() {
            omit_passed_checks(&mut report);
        }
        report
    }

    /// Asks all nodes, because those without failures have the successes that put them in proportion.
    async fn ask_for_results(&self, selection: Selection) -> NodeResponses<Results> {
        if selection.functions.is_empty() && selection.schedules.is_empty() {
            return Vec::new().into();
        }
        let own = self.results(&selection);
        self.args
            .monitor
            .gather(ReadResults(selection), async { own })
            .await
    }

    pub(crate) fn suspects(&self) -> Suspects {
        let registry = self.args.control.registry.get();
        let mut failures = Vec::from_iter(self.result_logs().flat_map(ResultLog::failures));
        failures.retain(|((space, id), _)| {
            let record = registry.in_service(space, id);
            record.is_some_and(|record| record.function.alerting.unwrap_or_default().is_enabled())
        });
        failures.sort_by_key(|(_, count)| Reverse(*count));
        let functions = failures.into_iter().map(|(function, _)| function);

        let run_times = self.args.emitter.jobs().run_times();
        run_times.sweep(|(space, id)| {
            registry
                .table::<ScheduleRecord>()
                .get(space.as_str(), id)
                .is_some()
        });
        let mut long_runs = run_times.running();
        long_runs.retain(|(_, duration)| *duration >= rules::LONG_RUN_MIN);
        long_runs.sort_by_key(|(_, duration)| Reverse(*duration));
        long_runs.truncate(SUSPECTS_MAX);

        let mut backlogs = self.args.monitor.backlogs();
        // The check of paused functions reports their backlog.
        backlogs.retain(|backlog| !registry.is_paused(&backlog.space, &backlog.function_id));
        let mut shortages = self.load.lock().shortages();
        shortages.truncate(SUSPECTS_MAX);
        Suspects {
            functions: functions.take(SUSPECTS_MAX).collect(),
            backlogs: self.backlog_trends.lock().find_growing(backlogs, now_ms()),
            long_runs,
            shortages,
        }
    }

    pub(crate) fn results(&self, selection: &Selection) -> Results {
        let is_selected = |function: &FunctionKey| selection.functions.contains(function);
        let run_times = self.args.emitter.jobs().run_times();
        let usual_runs = selection
            .schedules
            .iter()
            .filter_map(|schedule| Some((schedule.clone(), run_times.longest(schedule)?)));
        Results {
            series: self
                .result_logs()
                .flat_map(|log| log.series(is_selected))
                .collect(),
            usual_runs: usual_runs.collect(),
        }
    }

    fn result_logs(&self) -> impl Iterator<Item = &ResultLog> {
        let workflows = self.args.emitter.workflows().ok();
        let of_workflows = workflows.map(|workflows| workflows.results());
        of_workflows
            .into_iter()
            .chain([self.args.control.calls.results()])
    }
}

impl BacklogTrends {
    /// Returns the backlogs that have grown repeatedly while their work was waiting, and have not halved since.
    fn find_growing(
        &mut self,
        backlogs: Vec<queue::backend::Backlog>,
        now_ms: u64,
    ) -> Vec<(FunctionKey, GrowingBacklog)> {
        let mut earlier = std::mem::take(&mut self.0);
        let mut growing = Vec::new();
        for backlog in backlogs {
            let function = (backlog.space, backlog.function_id);
            let waiting = backlog.waiting;
            let oldest_at_ms = unix_ms(backlog.oldest);
            let known = earlier.remove(&function);
            let mut trend = match known.filter(|trend| waiting > trend.len / 2) {
                Some(trend) => trend,
                None if now_ms.saturating_sub(oldest_at_ms) >= BACKLOG_AGE_MIN_MS => BacklogTrend {
                    len: waiting,
                    at_ms: now_ms,
                    rises: 0,
                },
                None => continue,
            };
            trend.update(waiting, now_ms);
            if trend.rises >= BACKLOG_RISES_MIN && growing.len() < SUSPECTS_MAX {
                let backlog = GrowingBacklog {
                    waiting,
                    oldest_at_ms,
                };
                growing.push((function.clone(), backlog));
            }
            self.0.insert(function, trend);
        }
        growing
    }
}

impl BacklogTrend {
    fn update(&mut self, len: usize, now_ms: u64) {
        let has_grown = len >= self.len + (self.len / 10).max(BACKLOG_GROWTH_MIN);
        if has_grown && now_ms.abs_diff(self.at_ms) >= BACKLOG_RISE_INTERVAL_MS {
            self.len = len;
            self.at_ms = now_ms;
            self.rises += 1;
        }
    }
}

/// A check has not passed while a live node, which may have failures, is unheard.
fn omit_passed_checks(report: &mut Findings) {
    let Findings { checks, findings } = report;
    checks.retain(|check| findings.iter().any(|finding| finding.check == *check));
}

/// Adds what the registry knows about a function. Returns `None` if it no longer exists.
fn describe_function(
    registry: &Registry,
    (space, id): &FunctionKey,
    facts: &mut ResultFacts,
) -> Option<()> {
    let function = &registry.in_service(space, id)?.function;
    facts.alerting = function.alerting.unwrap_or_default();
    facts.limits = FunctionLimits::of(function);
    let application = registry.application_of(space, id);
    facts.application = application.map(|application| application.name.to_string());
    Some(())
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn incomplete_report_keeps_its_findings_but_passes_no_check() {
        let unheard = monitor::api::MissingNode {
            node: "n2".to_owned(),
            error: String::new(),
        };
        let finding = rules::unreported(&unheard);
        let mut report = Findings {
            checks: vec!["calls".to_owned(), finding.check.clone()],
            findings: vec![finding.clone()],
        };
        omit_passed_checks(&mut report);
        assert_eq!(report.checks, [finding.check.as_str()]);
        assert_eq!(report.findings, [finding]);
    }

    /// Checks a backlog once a minute, and marks the minutes in which it is reported with `x`.
    fn reported_minutes(lengths: &[usize], age_ms: fn(u64) -> u64) -> String {
        let mut trends = BacklogTrends::default();
        let marks = (0..).zip(lengths).map(|(minute, &waiting): (u64, _)| {
            let now_ms = minute * 60_000;
            let backlog = queue::backend::Backlog {
                space: "shop".parse().unwrap(),
                function_id: "mail".parse().unwrap(),
                waiting,
                leased: 1,
                oldest: UNIX_EPOCH + Duration::from_millis(now_ms - age_ms(now_ms)),
                is_failing: false,
            };
            let growing = trends.find_growing(vec![backlog], now_ms);
            if growing.is_empty() { '.' } else { 'x' }
        });
        marks.collect()
    }

    #[test]
    #[rustfmt::skip]
    fn backlog_is_reported_once_it_keeps_growing_and_until_it_has_halved() {
        let check = |case: &str, lengths: &[usize], expected: &str| {
            assert_eq!(reported_minutes(lengths, |now_ms| now_ms), expected, "{case}");
        };
        check("overload, then repair", &[0, 60, 120, 180, 240, 230, 250, 150, 110, 115], "....xxxx..");
        check("one large batch", &[5000, 9000, 8000, 7000, 6000, 5000], "......");
        check("a second batch", &[900, 800, 700, 1600, 1500, 1400], "......");
        check("batches that pile up", &[90, 80, 170, 160, 250, 240, 330, 320], "......xx");
        check("a few jobs behind a slow retry", &[1, 1, 2, 3, 4, 5, 6], ".......");
        assert_eq!(reported_minutes(&[10, 20, 40, 80, 160, 320], |_| 0), "......", "work that does not wait");
    }
}
