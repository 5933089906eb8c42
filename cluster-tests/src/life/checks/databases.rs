//! Checks the volume guarantees. A lost row or a second writer is a violation even during a fault.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{AFTERMATH_MS, Check, Disturbance, History};
use crate::life::writers::Start;

#[derive(Debug, Default)]
pub(crate) struct DatabaseHistory {
    pub(crate) downtimes: Vec<(Cause, Range<u64>)>,
    /// Each with the cause of downtime that it is itself.
    pub(crate) failed_commands: Vec<(Cause, Range<u64>, String)>,
    /// The backups and moves that have succeeded.
    pub(crate) operations: Vec<String>,
    pub(crate) starts: Vec<Start>,
    pub(crate) writes: Vec<Write>,
    /// The rows of each database after the last repair.
    pub(crate) tables: BTreeMap<&'static str, String>,
}

/// Why a database is stopped on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A release that changes the database.
    Release,
    /// A drain or a move.
    Operator,
}

#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) database: &'static str,
    pub(crate) span: Range<u64>,
    /// The number that the database gave it, and its key.
    pub(crate) row: Result<String, String>,
}

impl DatabaseHistory {
    /// Empty for a run without databases.
    pub(super) fn summary(&self) -> String {
        if self.starts.is_empty() {
            return String::new();
        }
        let counts = self.tables.keys().map(|database| {
            let writes = self
                .writes
                .iter()
                .filter(|write| write.database == *database);
            let acknowledged = writes.clone().filter(|write| write.row.is_ok()).count();
            format!(
                "; {acknowledged} of {} rows acknowledged by {database}",
                writes.count()
            )
        });
        let counts = Vec::from_iter(counts).concat();
        let starts = self.starts.len();
        format!(
            "{counts}; {starts} starts with a volume; volumes: {}",
            self.operations.join(", ")
        )
    }

    fn check_rows(&self) -> Vec<(Check, String)> {
        let mut broken = Vec::new();
        for (database, table) in &self.tables {
            let stored = BTreeSet::from_iter(table.lines());
            let mut numbers = BTreeSet::new();
            for write in self
                .writes
                .iter()
                .filter(|write| write.database == *database)
            {
                let Ok(row) = &write.row else { continue };
                if !stored.contains(row.trim_end()) {
                    broken.push((Check::RowsStay, format!("lost: {write:?}")));
                }
                if !numbers.insert(row.split(' ').next()) {
                    broken.push((
                        Check::OneWriter,
                        format!("two copies gave one number: {write:?}"),
                    ));
                }
            }
            if numbers.is_empty() {
                broken.push((
                    Check::WriteSucceeds,
                    format!("{database} has acknowledged nothing"),
                ));
            }
        }
        broken
    }

    fn is_down(&self, span: &Range<u64>, counts: impl Fn(Cause) -> bool) -> bool {
        let mut downtimes = self.downtimes.iter().filter(|(cause, _)| counts(*cause));
        downtimes.any(|(_, down)| down.start <= span.end && span.start <= down.end + AFTERMATH_MS)
    }
}

impl History {
    pub(super) fn check_databases(&self) -> Vec<(Check, String)> {
        let databases = &self.databases;
        let mut broken = databases.check_rows();
        let is_disturbed =
            |span: &Range<u64>| self.is_disturbed(span, |kind| kind != Disturbance::BrokenSecret);
        let mut started = BTreeSet::new();
        for start in &databases.starts {
            let span = start.at_ms..start.at_ms;
            if start.shared_copies > 1 {
                broken.push((Check::SharedOnOneNode, format!("{start:?}")));
            }
            if start.containers > 1 {
                broken.push((Check::OneWriter, format!("{start:?}")));
            } else if !started.insert(start.function)
                && !self.is_disturbed(&span, Disturbance::loses_work)
                && !databases.is_down(&span, |_| true)
            {
                broken.push((Check::DatabaseKeepsRunning, format!("{start:?}")));
            }
        }
        for write in databases.writes.iter().filter(|write| write.row.is_err()) {
            // A release holds the requests of a web server, but ends the connections to a worker.
            let counts = |cause| cause == Cause::Operator || write.database == "postgres";
            if !is_disturbed(&write.span) && !databases.is_down(&write.span, counts) {
                broken.push((Check::WriteSucceeds, format!("{write:?}")));
            }
        }
        for (own, span, failure) in &databases.failed_commands {
            if !is_disturbed(span) && !databases.is_down(span, |cause| cause != *own) {
                broken.push((
                    Check::CommandSucceeds,
                    format!("at {}: {failure}", span.start),
                ));
            }
        }
        broken
    }
}

#[cfg(test)]
mod tests {
    use super::super::Window;
    use super::*;

    #[test]
    fn fault_excuses_neither_lost_rows_nor_two_writers() {
        let broken = |rows: [&str; 2], containers, shared_copies| {
            let writes = rows.map(|row| Write {
                database: "sqlite",
                span: 1..2,
                row: Ok(format!("{row}\n")),
            });
            let history = History {
                windows: vec![Window {
                    disturbance: Disturbance::Restore,
                    span: 0..9,
                }],
                databases: DatabaseHistory {
                    starts: vec![Start {
                        function: "sqlite",
                        at_ms: 1,
                        containers,
                        shared_copies,
                    }],
                    writes: writes.into(),
                    tables: [("sqlite", "1 a\n2 b\n3 unacknowledged\n".to_owned())].into(),
                    ..DatabaseHistory::default()
                },
                ..History::default()
            };
            Vec::from_iter(
                history
                    .check_databases()
                    .into_iter()
                    .map(|violation| violation.0),
            )
        };
        assert_eq!(broken(["1 a", "2 b"], 1, 1), []);
        assert_eq!(broken(["1 a", "2 b"], 1, 2), [Check::SharedOnOneNode]);
        assert_eq!(broken(["1 a", "2 b"], 2, 1), [Check::OneWriter]);
        assert_eq!(broken(["1 a", "4 c"], 1, 1), [Check::RowsStay]);
        assert_eq!(
            broken(["1 a", "1 c"], 1, 1),
            [Check::RowsStay, Check::OneWriter]
        );
    }
}
