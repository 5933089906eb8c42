//! Gathers the facts of the check `schedules`: the progress and the last run of each schedule, and how long its runs take.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use background::run_times::ScheduleKey;
use background::scheduler::{LastRun, last_run};
use catalog::Registry;
use catalog::progress::{PROGRESS_PREFIX, Progress, RUNS_PREFIX};
use futures_util::{StreamExt, stream};
use protocol::ScheduleRecord;
use protocol::schedule::Plan;
use protocol::time::duration_ms;
use store::Entry;
use support::clock::now_ms;
use tokio::time::timeout;

use crate::doctor::{Doctor, PROBE_TIMEOUT};
use crate::facts::ScheduleFacts;
use crate::rules::LONG_RUN_MIN;

/// How many workflows of scheduled runs are read at once.
const READS_MAX: usize = 16;
/// Added to the time in which the nodes may fire a slot, to allow for differences between their clocks.
const MISSED_MARGIN: Duration = Duration::from_secs(10);

/// The durations that the nodes report for scheduled runs.
#[derive(Debug, Default)]
pub(crate) struct RunDurations {
    running: BTreeMap<ScheduleKey, Duration>,
    usual: BTreeMap<ScheduleKey, Duration>,
}

impl Doctor {
    /// Describes the enabled schedules; `None` if the store does not respond.
    pub(crate) async fn read_schedules(&self, registry: &Registry) -> Option<Vec<ScheduleFacts>> {
        let schedules = registry.table::<ScheduleRecord>().iter();
        let enabled = Vec::from_iter(schedules.filter(|registered| registered.schedule.enabled));
        if enabled.is_empty() {
            return Some(Vec::new());
        }
        let settings = &self.args.settings.schedules;
        let now_ms = now_ms();
        let due_ms = now_ms.saturating_sub(duration_ms(
            settings.late_max + settings.takeover_after + MISSED_MARGIN,
        ));
        let read = async {
            let store = &self.args.store;
            let (progress, runs) = tokio::join!(store.list(PROGRESS_PREFIX), self.read_last_runs());
            Some((progress.ok()?.entries, runs?))
        };
        let (progress, mut runs) = timeout(PROBE_TIMEOUT, read).await.ok()??;
        let progress: HashMap<&str, &Entry> = progress
            .iter()
            .filter_map(|entry| Some((entry.key.strip_prefix(PROGRESS_PREFIX)?, entry)))
            .collect();
        let all = enabled.into_iter().map(|registered| {
            let schedule = &registered.schedule;
            let key = format!("{}/{}", schedule.space, schedule.schedule_id);
            let progress = progress
                .get(key.as_str())
                .and_then(|entry| entry.decode::<Progress>().ok());
            let run = runs.remove(&key).unwrap_or_default();
            let is_paused = (schedule.function_id.as_ref())
                .is_some_and(|id| registry.is_paused(&schedule.space, id));
            let running_since_ms = run.running_since_ms.filter(|_| !is_paused);
            ScheduleFacts {
                schedule: Arc::clone(schedule),
                plan: registered.plan.clone(),
                now_ms,
                missed_slot_ms: progress
                    .and_then(|progress| missed_slot(&registered.plan, &progress, due_ms)),
                failed: run.failed,
                running_for: running_since_ms
                    .map(|at_ms| Duration::from_millis(now_ms.saturating_sub(at_ms))),
                usual_duration: None,
            }
        });
        Some(all.collect())
    }

    /// Returns the recorded runs by `SPACE/ID`.
    async fn read_last_runs(&self) -> Option<HashMap<String, LastRun>> {
        let entries = self.args.store.list(RUNS_PREFIX).await.ok()?.entries;
        let reads = entries.into_iter().map(|entry| async move {
            let key = entry.key.strip_prefix(RUNS_PREFIX)?;
            let space = key.split_once('/')?.0.parse().ok()?;
            let run = last_run(self.args.emitter.jobs(), &space, &entry)
                .await
                .ok()?;
            Some((key.to_owned(), run))
        });
        let runs: Vec<_> = stream::iter(reads)
            .buffer_unordered(READS_MAX)
            .collect()
            .await;
        Some(runs.into_iter().flatten().collect())
    }
}

impl RunDurations {
    pub(crate) fn add_running(&mut self, runs: Vec<(ScheduleKey, Duration)>) {
        keep_longest(&mut self.running, runs);
    }

    pub(crate) fn add_usual(&mut self, runs: Vec<(ScheduleKey, Duration)>) {
        keep_longest(&mut self.usual, runs);
    }

    pub(crate) fn usual(&self, schedule: &ScheduleKey) -> Option<Duration> {
        self.usual.get(schedule).copied()
    }

    /// Adds the runs that only the nodes know of, and keeps the schedules that may have a problem.
    pub(crate) fn select_suspects(&self, mut schedules: Vec<ScheduleFacts>) -> Vec<ScheduleFacts> {
        schedules.retain_mut(|facts| {
            let on_nodes = self.running.get(&facts.key()).copied();
            facts.running_for = facts
                .running_for
                .max(on_nodes)
                .filter(|duration| *duration >= LONG_RUN_MIN);
            facts.running_for.is_some()
                || facts.failed.is_some()
                || facts.missed_slot_ms.is_some()
                || facts.schedule.quartz_expression().is_some()
        });
        schedules
    }
}

fn keep_longest(longest: &mut BTreeMap<ScheduleKey, Duration>, runs: Vec<(ScheduleKey, Duration)>) {
    for (schedule, duration) in runs {
        let known = longest.entry(schedule).or_default();
        *known = duration.max(*known);
    }
}

/// The last slot up to `due_ms`, unless a node has fired or skipped it.
fn missed_slot(plan: &Plan, progress: &Progress, due_ms: u64) -> Option<u64> {
    let slot_ms = plan.last_until(due_ms)?;
    let is_claimed_only = progress.claim.is_some() && slot_ms == progress.until_ms;
    (slot_ms > progress.until_ms || is_claimed_only).then_some(slot_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_is_missed_until_a_later_one_fires() {
        const HOUR_MS: u64 = 3_600_000;
        let body = br#"{"cron": "0 3 * * *", "functionId": "mail"}"#;
        let plan = ScheduleRecord::parse("shop", Some("nightly"), body)
            .unwrap()
            .plan()
            .unwrap();
        // The schedule began or last fired at the first hour, and is checked at the second.
        for (until, due, expected) in [
            (27, 50, None),
            (27, 51, Some(51)),
            (27, 74, Some(51)),
            (75, 74, None),
            (60, 74, None),
        ] {
            let progress = Progress {
                until_ms: until * HOUR_MS,
                claim: None,
                fired: None,
            };
            let missed = missed_slot(&plan, &progress, due * HOUR_MS);
            assert_eq!(
                missed,
                expected.map(|hour| hour * HOUR_MS),
                "{until}, {due}"
            );
        }
    }
}
