//! Checks that `hearth doctor` names each part of the application that has been down for a minute.

use std::ops::Range;
use std::time::Duration;

use protocol::time::duration_ms;

use super::{Check, History};

pub(crate) const NAMED_WITHIN: Duration = Duration::from_mins(1);

/// When a part was observed, and whether it worked.
type Observation = (u64, bool);

#[derive(Debug, Default)]
pub(crate) struct OutageHistory {
    /// Whether the worker had all its replicas.
    pub(crate) consumer: Vec<Observation>,
    pub(crate) diagnoses: Vec<Diagnosis>,
}

/// One response of the check `workloads`.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    pub(crate) node: String,
    pub(crate) span: Range<u64>,
    pub(crate) subjects: Vec<String>,
}

impl Diagnosis {
    pub(crate) fn names(&self, function: &str) -> bool {
        self.subjects.contains(&format!("function/{function}"))
    }
}

impl History {
    pub(super) fn check_outages(&self) -> Vec<(Check, String)> {
        let visits = self.visits.iter();
        let visits = visits.map(|visit| (visit.span.end, visit.page.is_ok()));
        let writes = |database: &str| {
            let all = self.databases.writes.iter();
            let own = all.filter(|write| write.database == database);
            Vec::from_iter(own.map(|write| (write.span.end, write.row.is_ok())))
        };
        // Each part has the functions whose failure can explain its outage.
        let parts: [(&[&str], Vec<Observation>); 4] = [
            (&["web"], visits.collect()),
            (&["consumer"], self.outages.consumer.clone()),
            (&["sqlite"], writes("sqlite")),
            (&["db", "postgres"], writes("postgres")),
        ];
        let mut broken = Vec::new();
        for diagnosis in &self.outages.diagnoses {
            for (functions, observations) in &parts {
                if is_long_down(observations, &diagnosis.span)
                    && !functions.iter().any(|function| diagnosis.names(function))
                {
                    let Diagnosis { node, span, .. } = diagnosis;
                    let what = format!("at {span:?}, {node} does not name {functions:?}");
                    broken.push((Check::DoctorNamesOutage, what));
                }
            }
        }
        broken
    }
}

/// Whether a part failed from [`NAMED_WITHIN`] before a span until after it, without a success in between.
fn is_long_down(observations: &[Observation], span: &Range<u64>) -> bool {
    let from_ms = span.start.saturating_sub(duration_ms(NAMED_WITHIN));
    let times = || observations.iter().map(|(at_ms, _)| *at_ms);
    let before = times().filter(|at_ms| *at_ms <= from_ms).max();
    let after = times().filter(|at_ms| *at_ms >= span.end).min();
    before.zip(after).is_some_and(|(first, last)| {
        let mut successes = observations.iter().filter(|(_, is_up)| *is_up);
        !successes.any(|(at_ms, _)| (first..=last).contains(at_ms))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_must_name_a_part_that_has_been_down_for_a_minute() {
        for (down, subject, violations) in [
            (30..110, "", 1),
            (30..110, "function/web", 1),
            (30..110, "function/consumer", 0),
            (45..200, "", 0),
            (30..101, "", 0),
        ] {
            let seconds = (0..120).step_by(5);
            let observations = seconds.map(|second| (second * 1000, !down.contains(&second)));
            let history = History {
                outages: OutageHistory {
                    consumer: observations.collect(),
                    diagnoses: vec![Diagnosis {
                        node: "n1".to_owned(),
                        span: 100_000..101_000,
                        subjects: vec![subject.to_owned()],
                    }],
                },
                ..History::default()
            };
            assert_eq!(
                history.check_outages().len(),
                violations,
                "{down:?} {subject}"
            );
        }
    }
}
