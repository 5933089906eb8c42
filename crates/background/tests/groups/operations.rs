//! The operations of a test, and their random choice. Any subset of a list is valid too, so a failing one can be shrunk.

use std::fmt;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::model::{Group, UNLIMITED};
use crate::node::function_name;
use crate::store::Fault;

const STEPS: usize = 80;

/// The kinds of operations, with their weights.
const KINDS: [(u32, MakeOperation); 16] = [
    (12, |random| {
        Operation::Job(random.work(), random.persistence())
    }),
    (5, |random| {
        Operation::DelayedJob(random.work(), random.persistence())
    }),
    (5, |random| Operation::Batch(random.works(6))),
    (10, |random| Operation::Events(random.works(3))),
    (4, |_| Operation::RetryFailedJobs),
    (8, |random| Operation::RetryJobInBackoff(random.choice())),
    (4, |_| Operation::RedriveDeadLetters),
    (4, |_| Operation::ResumeWorkflows),
    (5, |random| Operation::Cancel(random.choice())),
    (1, |random| Operation::CancelGroup(random.work().group)),
    (4, |random| {
        Operation::SetPaused(random.one_of(&[false, false, true]))
    }),
    (5, |random| {
        Operation::Release(random.one_of(&[1, 1, 1, 2, 3, UNLIMITED]))
    }),
    (3, |_| Operation::Count),
    (10, Generator::fault),
    (4, |random| {
        if random.choice() < 75 {
            Operation::Crash
        } else {
            Operation::Drain
        }
    }),
    (16, |random| Operation::Wait {
        ms: random.one_of(&[5, 30, 200, 1_000, 3_000]),
    }),
];

type MakeOperation = fn(&mut Generator) -> Operation;

/// An operation, and the node that it concerns. A node that has stopped is restarted first.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) node: usize,
    pub(crate) operation: Operation,
}

/// Where an operation needs an existing item, its number selects one of the candidates.
#[derive(Debug, Clone)]
pub(crate) enum Operation {
    /// Submits a job, which is a workflow if its function is durable.
    Job(Work, Persistence),
    /// Submits a job that is due at the next multiple of ten seconds.
    DelayedJob(Work, Persistence),
    Batch(Vec<Work>),
    /// Emits events in one request.
    Events(Vec<Work>),
    RetryFailedJobs,
    RetryJobInBackoff(usize),
    RedriveDeadLetters,
    ResumeWorkflows,
    Cancel(usize),
    CancelGroup(Group),
    SetPaused(bool),
    /// Deploys the functions with this limit.
    Release(usize),
    /// Counts the waiting work of both functions.
    Count,
    /// Injects a fault into a share of the node's requests, or of both nodes'.
    Inject {
        fault: Fault,
        percent: u32,
        ms: u64,
        on_both: bool,
    },
    Crash,
    Drain,
    Wait {
        ms: u64,
    },
}

/// A job or an event.
#[derive(Clone, Copy)]
pub(crate) struct Work {
    pub(crate) group: Group,
    pub(crate) script: Script,
    pub(crate) run_ms: u64,
}

/// How the function treats an item.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Script {
    Succeeds,
    FailsOnce,
    /// What [`Script::FailsOnce`] becomes after its failure.
    HasFailedOnce,
    /// Fails permanently, until the item is repaired.
    Fails,
}

/// What a client does if it does not learn the outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Persistence {
    GivesUp,
    Repeats,
}

struct Generator {
    rng: StdRng,
    groups: Vec<Group>,
}

pub(crate) fn generate(seed: u64) -> Vec<Step> {
    let mut rng = StdRng::seed_from_u64(seed);
    // Few groups, so that work waits behind other work.
    let group = |number| Group {
        is_durable: rng.random_ratio(1, 3),
        number,
    };
    let groups = (0..2).map(group).collect();
    let mut generator = Generator { rng, groups };
    // Each seed favours other operations, which finds more than an even mix.
    let kinds = KINDS.map(|(weight, make)| (weight * generator.one_of(&[1, 1, 2, 6]), make));
    let step = |_| {
        let (_, make) = kinds
            .choose_weighted(&mut generator.rng, |kind| kind.0)
            .unwrap();
        Step {
            node: generator.one_of(&[0, 1]),
            operation: make(&mut generator),
        }
    };
    (0..STEPS).map(step).collect()
}

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            group,
            script,
            run_ms,
        } = self;
        let function = function_name(group.is_durable);
        write!(f, "{function}/{} {script:?} {run_ms} ms", group.number)
    }
}

impl Generator {
    fn choice(&mut self) -> usize {
        self.rng.random_range(0..100)
    }

    fn persistence(&mut self) -> Persistence {
        self.one_of(&[Persistence::GivesUp, Persistence::Repeats])
    }

    fn fault(&mut self) -> Operation {
        Operation::Inject {
            fault: self.one_of(&[
                Fault::Down,
                Fault::ReadOnly,
                Fault::Stall,
                Fault::LostRequests,
                Fault::LostResponses,
                Fault::SlowResponses,
            ]),
            percent: self.one_of(&[20, 50, 100]),
            ms: self.one_of(&[50, 1_200, 4_000]),
            on_both: self.rng.random(),
        }
    }

    fn work(&mut self) -> Work {
        Work {
            group: *self.groups.choose(&mut self.rng).unwrap(),
            script: match self.rng.random_range(0..100) {
                0..10 => Script::FailsOnce,
                10..30 => Script::Fails,
                _ => Script::Succeeds,
            },
            run_ms: self.one_of(&[1, 20, 100, 500]),
        }
    }

    fn works(&mut self, len_max: usize) -> Vec<Work> {
        let len = self.rng.random_range(1..=len_max);
        (0..len).map(|_| self.work()).collect()
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.rng).unwrap()
    }
}
