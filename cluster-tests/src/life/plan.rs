//! The actions of a run, generated from a seed or parsed from the output of a failed run.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::chaos::Rng;

/// What a user, an operator or a fault does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Deploy,
    DeployBroken,
    /// Deploys a release that adds or removes a function.
    DeployReshaped,
    Rollback,
    Secret,
    SecretBroken,
    Cancel,
    Backlog,
    /// Pauses the functions for jobs and workflows, and resumes them.
    PauseFunctions,
    /// Lets a workflow fail, and resumes it.
    Resume,
    /// Like `Resume`, with `--latest`.
    ResumeLatest,
    Drain,
    /// Removes a machine, joins it again, and waits until it votes.
    Replace,
    Rotate,
    RotateKeys,
    Backup,
    Restore,
    Kill,
    Pause,
    Cut,
    ClockAhead,
    ClockBehind,
    /// Kills a node with its containers.
    Crash,
    /// A release that changes both databases.
    DatabasesChanged,
    /// A release of the databases' application that changes neither database.
    DatabasesUnchanged,
    DatabasesBroken,
    VolumeBackup,
    VolumeMove,
}

/// Each action with its name and its weight. Those of weight 0 are only for databases.
const ACTIONS: [(Action, &str, usize); 28] = [
    (Action::Deploy, "deploy", 3),
    (Action::DeployBroken, "deploy-broken", 1),
    (Action::DeployReshaped, "deploy-reshaped", 2),
    (Action::Rollback, "rollback", 2),
    (Action::Secret, "secret", 2),
    (Action::SecretBroken, "secret-broken", 1),
    (Action::Cancel, "cancel", 2),
    (Action::Backlog, "backlog", 2),
    (Action::PauseFunctions, "pause-functions", 2),
    (Action::Resume, "resume", 2),
    (Action::ResumeLatest, "resume-latest", 1),
    (Action::Drain, "drain", 2),
    (Action::Replace, "replace", 1),
    (Action::Rotate, "rotate", 1),
    (Action::RotateKeys, "rotate-keys", 1),
    (Action::Backup, "backup", 1),
    (Action::Restore, "restore", 1),
    (Action::Kill, "kill", 2),
    (Action::Pause, "pause", 4),
    (Action::Cut, "cut", 1),
    (Action::ClockAhead, "clock-ahead", 2),
    (Action::ClockBehind, "clock-behind", 1),
    (Action::Crash, "crash", 0),
    (Action::DatabasesChanged, "databases-changed", 0),
    (Action::DatabasesUnchanged, "databases-unchanged", 0),
    (Action::DatabasesBroken, "databases-broken", 0),
    (Action::VolumeBackup, "volume-backup", 0),
    (Action::VolumeMove, "volume-move", 0),
];

/// The clients keep the authority that they began with, which accepts only a few successors.
const NEW_AUTHORITIES_MAX: usize = 3;
const GAPS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(9));
const LENGTHS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

/// One action. It begins later if another one of its kind is not over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) at: Duration,
    pub(super) action: Action,
    /// The index of the machine that it hits, or whose command line it uses.
    pub(super) machine: usize,
    /// How long a fault or a pause lasts.
    pub(super) length: Duration,
}

/// The actions of a run. As text, each is a line such as `12.5 kill n2 4.0`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan(Vec<Step>);

impl Plan {
    /// Generates random actions for a run of the given length.
    pub fn draw(seed: u64, length: Duration) -> Self {
        let weighted = ACTIONS
            .iter()
            .flat_map(|&(action, _, weight)| vec![action; weight]);
        let weighted: Vec<_> = weighted.collect();
        let mut rng = Rng::new(seed);
        let mut steps = Vec::<Step>::new();
        let mut at = GAPS.0;
        while at < length {
            let action = weighted[rng.below(weighted.len())];
            let earlier = steps.iter().filter(|step| step.action.replaces_authority());
            if action.replaces_authority() && earlier.count() >= NEW_AUTHORITIES_MAX {
                continue;
            }
            steps.push(Step {
                at,
                action,
                machine: rng.below(3),
                length: rng.between(LENGTHS.0, LENGTHS.1),
            });
            at += rng.between(GAPS.0, GAPS.1);
        }
        Self(steps)
    }

    /// Like [`Plan::draw`], with a drain and each action for databases once in two minutes, and at least once.
    pub fn draw_with_databases(seed: u64, length: Duration) -> Self {
        let Self(mut steps) = Self::draw(seed, length);
        let mut rng = Rng::new(!seed);
        for _ in 0..length.as_secs().div_ceil(120) {
            let actions = ACTIONS
                .iter()
                .filter(|entry| entry.2 == 0)
                .map(|entry| entry.0);
            steps.extend(actions.chain([Action::Drain]).map(|action| Step {
                at: rng.between(GAPS.0, length),
                action,
                machine: rng.below(3),
                length: rng.between(LENGTHS.0, LENGTHS.1),
            }));
        }
        steps.sort_by_key(|step| step.at);
        Self(steps)
    }

    pub(super) fn steps(&self) -> &[Step] {
        &self.0
    }
}

impl Action {
    pub(super) fn needs_containers(self) -> bool {
        matches!(self, Self::VolumeBackup | Self::VolumeMove)
    }

    fn replaces_authority(self) -> bool {
        matches!(self, Self::Replace | Self::Rotate | Self::Restore)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = ACTIONS
            .iter()
            .find(|entry| entry.0 == self.action)
            .map_or("", |entry| entry.1);
        let at = self.at.as_secs_f64();
        let length = self.length.as_secs_f64();
        write!(f, "{at:.3} {name} n{} {length:.3}", self.machine + 1)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|step| writeln!(f, "{step}"))
    }
}

impl FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lines = (1..)
            .zip(text.lines())
            .filter(|(_, line)| !line.trim().is_empty());
        let steps = lines.map(|(number, line): (usize, &str)| {
            let names = || ACTIONS.map(|entry| entry.1).join(", ");
            parse_step(line).ok_or_else(|| {
                format!("line {number} is {line:?}, expected one like \"12.5 kill n2 4.0\", with n1 to n3 and one of {}", names())
            })
        });
        steps.collect::<Result<_, _>>().map(Self)
    }
}

fn parse_step(line: &str) -> Option<Step> {
    let seconds = |text: &str| humantime::parse_duration(&format!("{text}s")).ok();
    let [at, name, machine, length] = line.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    Some(Step {
        at: seconds(at)?,
        action: ACTIONS.iter().find(|entry| entry.1 == name)?.0,
        machine: ["n1", "n2", "n3"]
            .iter()
            .position(|name| *name == machine)?,
        length: seconds(length)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_plan_is_read_back_and_a_wrong_line_is_named() {
        let plan = Plan::draw_with_databases(7, Duration::from_mins(10));
        assert_eq!(plan.to_string().parse(), Ok(plan));
        let error = "1 kill n1 2\n\n3 kill n4 2".parse::<Plan>().unwrap_err();
        assert!(error.starts_with("line 3 is \"3 kill n4 2\""), "{error}");
    }
}
