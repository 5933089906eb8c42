//! Records what clients and functions observe, for the model and for the report of a failure.

use std::fmt::{Display, Write};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::model::{Model, NEVER, Response, Run, Time, Turn};
use crate::operations::{Script, Work};

#[derive(Debug)]
pub(crate) struct History {
    started: Instant,
    model: Mutex<Model>,
    /// The remaining behaviour of each item.
    items: Mutex<Vec<Work>>,
    log: Mutex<String>,
}

/// A run that has started.
#[derive(Debug)]
pub(crate) struct StartedRun {
    pub(crate) duration: Duration,
    item: usize,
    turn: usize,
    number: usize,
}

/// How a function responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reaction {
    Succeed,
    FailTemporarily,
    FailPermanently,
}

/// The text by which a function recognises an item, whatever its payload wraps around it.
pub(crate) fn marker(item: usize) -> String {
    format!("item-{item};")
}

pub(crate) fn item_in(payload: &[u8]) -> usize {
    let text = String::from_utf8_lossy(payload);
    let number = text
        .split_once("item-")
        .and_then(|(_, rest)| rest.split_once(';')?.0.parse().ok());
    number.unwrap_or_else(|| panic!("no item in {text}"))
}

impl History {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            model: Mutex::default(),
            items: Mutex::default(),
            log: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Time {
        self.started.elapsed()
    }

    pub(crate) fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock()
    }

    pub(crate) fn note(&self, line: impl Display) {
        writeln!(self.log.lock(), "{:8.3} {line}", self.now().as_secs_f64()).unwrap();
    }

    pub(crate) fn log(&self) -> String {
        self.log.lock().clone()
    }

    /// Records the request for a new item, and returns the item.
    pub(crate) fn add_item(&self, work: Work, due: Option<Time>) -> usize {
        let mut items = self.items.lock();
        let item = items.len();
        items.push(work);
        drop(items);
        self.add_turn(item, due);
        item
    }

    /// Fixes the cause of an item's failure, and records the request to run it again.
    pub(crate) fn repair(&self, item: usize) {
        self.items.lock()[item].script = Script::Succeeds;
        self.add_turn(item, None);
    }

    /// Records the response to the request for an item's latest turn.
    pub(crate) fn respond(&self, item: usize, response: Response) {
        self.note(format_args!(
            "  item {item} ({:?}): {response:?}",
            self.work(item)
        ));
        let now = self.now();
        self.update(item, |turn| {
            turn.request.end = now;
            turn.response = response;
        });
    }

    /// Applies `change` to an item's latest turn.
    pub(crate) fn update<T>(&self, item: usize, change: impl FnOnce(&mut Turn) -> T) -> T {
        let turn = self.latest_turn(item);
        change(&mut self.model().turns[turn])
    }

    pub(crate) fn work(&self, item: usize) -> Work {
        self.items.lock()[item]
    }

    pub(crate) fn has_failed_once(&self, item: usize) -> bool {
        matches!(self.work(item).script, Script::HasFailedOnce)
    }

    pub(crate) fn start_run(&self, item: usize, requested: Time) -> StartedRun {
        self.note(format_args!("    item {item} starts"));
        let turn = self.latest_turn(item);
        let runs = &mut self.model().turns[turn].runs;
        runs.push(Run {
            requested,
            started: self.now(),
            finished: None,
        });
        StartedRun {
            duration: Duration::from_millis(self.work(item).run_ms),
            item,
            turn,
            number: runs.len() - 1,
        }
    }

    pub(crate) fn end_run(&self, run: &StartedRun) -> Reaction {
        let reaction = match &mut self.items.lock()[run.item].script {
            Script::Succeeds | Script::HasFailedOnce => Reaction::Succeed,
            Script::Fails => Reaction::FailPermanently,
            script @ Script::FailsOnce => {
                *script = Script::HasFailedOnce;
                Reaction::FailTemporarily
            }
        };
        self.note(format_args!("    item {}: {reaction:?}", run.item));
        if reaction != Reaction::FailTemporarily {
            self.model().turns[run.turn].runs[run.number].finished = Some(self.now());
        }
        reaction
    }

    fn add_turn(&self, item: usize, due: Option<Time>) {
        let group = self.work(item).group;
        self.model().turns.push(Turn {
            item,
            group,
            request: self.now()..NEVER,
            response: Response::Unknown,
            due,
            cancellation: None,
            woken: None,
            runs: Vec::new(),
        });
    }

    fn latest_turn(&self, item: usize) -> usize {
        self.model()
            .turns
            .iter()
            .rposition(|turn| turn.item == item)
            .unwrap()
    }
}
