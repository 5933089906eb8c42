//! Gathers the facts of the checks that judge the results of work, which need the reports of all nodes together. See
//! docs/adr/0091.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::calls::FunctionKey;
use actors::results::{ResultLog, ResultSeries};
use background::run_times::ScheduleKey;
use catalog::Registry;
use monitor::requests::NodeResponses;
use protocol::ScheduleRecord;
use protocol::api::Findings;
use protocol::time::unix_ms;
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use crate::doctor::Doctor;
use crate::facts::{GrowingBacklog, ResultFacts};
use crate::requests::{ReadResults, ReadSuspects};
use crate::rules;
use crate::schedules::RunDurations;

/// The maximum number of functions that a node lists, and the same for schedules.
const SUSPECTS_MAX: usize = 200;
/// A backlog is watched once its oldest delivery has waited this long, as by the alert `HearthQueueBehind`.
const BACKLOG_AGE_MIN_MS: u64 = 15 * 60_000;

/// One node's response to [`ReadSuspects`]. It is empty while nothing fails.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Suspects {
    /// The functions with recent failures.
    functions: Vec<FunctionKey>,
    backlogs: Vec<(FunctionKey, GrowingBacklog)>,
    /// The schedules with a long run in progress, and how long it has run.
    long_runs: Vec<(ScheduleKey, Duration)>,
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

/// The length of each old backlog on this node when it was first seen to be old.
#[derive(Debug, Default)]
pub(crate) struct BacklogBaselines(BTreeMap<FunctionKey, usize>);

impl Doctor {
    /// Runs the checks `calls`, `background_work` and, if the store responds, `schedules`.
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
        Suspects {
            functions: functions.take(SUSPECTS_MAX).collect(),
            backlogs: self
                .backlog_baselines
                .lock()
                .find_growing(backlogs, now_ms()),
            long_runs,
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

impl BacklogBaselines {
    /// Returns the backlogs that are old, and have grown since they became so.
    fn find_growing(
        &mut self,
        backlogs: Vec<queue::backend::Backlog>,
        now_ms: u64,
    ) -> Vec<(FunctionKey, GrowingBacklog)> {
        let earlier = std::mem::take(&mut self.0);
        let mut growing = Vec::new();
        for backlog in backlogs {
            let oldest_at_ms = unix_ms(backlog.oldest);
            if now_ms.saturating_sub(oldest_at_ms) < BACKLOG_AGE_MIN_MS {
                continue;
            }
            let function = (backlog.space, backlog.function_id);
            let waiting = backlog.waiting;
            let baseline = earlier.get(&function).copied().unwrap_or(waiting);
            self.0.insert(function.clone(), baseline);
            if waiting > baseline + baseline / 10 + 1 && growing.len() < SUSPECTS_MAX {
                growing.push((
                    function,
                    GrowingBacklog {
                        waiting,
                        oldest_at_ms,
                    },
                ));
            }
        }
        growing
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
    facts.alerting = registry
        .in_service(space, id)?
        .function
        .alerting
        .unwrap_or_default();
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

    #[test]
    fn backlog_is_reported_only_while_it_is_old_and_growing() {
        let mut baselines = BacklogBaselines::default();
        for (minutes, waiting, expected) in [
            (1, 10, 0),
            (14, 100, 0),
            (15, 100, 0),
            (16, 50, 0),
            (17, 105, 0),
            (18, 120, 1),
            (1, 500, 0),
            (15, 500, 0),
        ] {
            let backlog = queue::backend::Backlog {
                space: "shop".parse().unwrap(),
                function_id: "mail".parse().unwrap(),
                waiting,
                leased: 1,
                oldest: UNIX_EPOCH,
                is_failing: false,
            };
            let growing = baselines.find_growing(vec![backlog], minutes * 60_000);
            assert_eq!(growing.len(), expected, "{waiting} after {minutes} minutes");
        }
    }
}
