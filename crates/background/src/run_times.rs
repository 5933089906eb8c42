//! Times the scheduled runs on this node, so that `hearth doctor` can tell a run that hangs from one that is always slow.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::Space;
use tokio::time::Instant;

/// How many successful runs of each schedule are remembered.
const RUNS_KEPT: usize = 20;

/// The space and the ID of a schedule.
pub type ScheduleKey = (Space, String);

/// The runs of each schedule on this node. [`RunTimes::sweep`] limits it to the schedules that exist.
#[derive(Debug, Default)]
pub struct RunTimes(Mutex<HashMap<ScheduleKey, Runs>>);

#[derive(Debug, Default)]
struct Runs {
    /// When each run in progress began.
    running: Vec<Instant>,
    /// The durations of the last successful runs.
    durations: VecDeque<Duration>,
}

/// A run in progress.
#[derive(Debug)]
pub(crate) struct RunTimer<'a> {
    times: &'a RunTimes,
    schedule: ScheduleKey,
    began_at: Instant,
}

impl RunTimes {
    /// Lists the schedules with a run in progress, and for how long the oldest one has run.
    pub fn running(&self) -> Vec<(ScheduleKey, Duration)> {
        let all = self.0.lock();
        let oldest = all.iter().filter_map(|(schedule, runs)| {
            Some((schedule.clone(), runs.running.iter().min()?.elapsed()))
        });
        oldest.collect()
    }

    /// The longest of the schedule's recent successful runs.
    pub fn longest(&self, schedule: &ScheduleKey) -> Option<Duration> {
        self.0.lock().get(schedule)?.durations.iter().max().copied()
    }

    /// Forgets the schedules that no longer exist.
    pub fn sweep(&self, exists: impl Fn(&ScheduleKey) -> bool) {
        self.0.lock().retain(|schedule, _| exists(schedule));
    }

    pub(crate) fn begin(&self, schedule: ScheduleKey) -> RunTimer<'_> {
        let began_at = Instant::now();
        self.0
            .lock()
            .entry(schedule.clone())
            .or_default()
            .running
            .push(began_at);
        RunTimer {
            times: self,
            schedule,
            began_at,
        }
    }

    pub(crate) fn add_success(&self, schedule: ScheduleKey, duration: Duration) {
        let mut all = self.0.lock();
        let durations = &mut all.entry(schedule).or_default().durations;
        if durations.len() == RUNS_KEPT {
            durations.pop_front();
        }
        durations.push_back(duration);
    }
}

impl RunTimer<'_> {
    pub(crate) fn succeed(self) {
        self.times
            .add_success(self.schedule.clone(), self.began_at.elapsed());
    }
}

impl Drop for RunTimer<'_> {
    fn drop(&mut self) {
        if let Some(runs) = self.times.0.lock().get_mut(&self.schedule)
            && let Some(index) = runs.running.iter().position(|at| *at == self.began_at)
        {
            runs.running.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_run_is_not_hidden_by_later_ones_and_does_not_become_usual() {
        let times = RunTimes::default();
        let schedule: ScheduleKey = ("shop".parse().unwrap(), "digest".to_owned());
        let hung = times.begin(schedule.clone());
        for seconds in [3, 1] {
            let timer = times.begin(schedule.clone());
            advance(Duration::from_secs(seconds)).await;
            timer.succeed();
        }
        assert_eq!(
            times.running(),
            [(schedule.clone(), Duration::from_secs(4))]
        );
        drop(hung);
        assert_eq!(times.running(), []);
        assert_eq!(times.longest(&schedule), Some(Duration::from_secs(3)));
    }
}
