//! The rule about schedules whose last run has failed, was missed or does not end, or whose expression is for Quartz.

use std::time::Duration;

use protocol::api::Severity::Warning;
use protocol::time::duration_ms;

use super::{Problem, format_duration, format_error, format_time};
use crate::facts::ScheduleFacts;

/// A shorter run is never reported.
pub(crate) const LONG_RUN_MIN: Duration = Duration::from_secs(30);
/// A run is overdue once this many further slots have passed, and it has taken [`USUAL_FACTOR`] times as long as usual.
const OVERDUE_SLOTS: usize = 3;
const USUAL_FACTOR: u32 = 5;
/// The limit instead of the usual duration, if no node remembers a successful run.
const FIRST_RUN_MAX: Duration = Duration::from_mins(15);

/// What is wrong with a schedule, and the remedy.
type Diagnosis = (String, String);

pub(super) fn find(facts: &ScheduleFacts) -> Option<Problem> {
    let space = &facts.schedule.space;
    let id = &facts.schedule.schedule_id;
    let function = facts.schedule.function_id.as_ref();
    let of_function = function
        .map(|function| format!(" of function {function}"))
        .unwrap_or_default();
    let schedule = format!("schedule {id}{of_function} in space {space}");
    let (text, remedy) = missed(facts)
        .or_else(|| overdue(facts))
        .or_else(|| failed(facts))
        .map(|(state, remedy)| (format!("the last run of {schedule} {state}"), remedy))
        .or_else(|| written_for_quartz(facts, &schedule))?;
    Some(
        Problem::new(Warning, text, remedy)
            .in_space(space)
            .about(format!("schedule/{id}")),
    )
}

fn missed(facts: &ScheduleFacts) -> Option<Diagnosis> {
    let time = format_time(facts.missed_slot_ms?);
    let state = format!("was missed: no node could fire it at {time}");
    let remedy = "start the work yourself if it cannot wait for the next run, and set `missed = \"once\"` to catch up after an \
                  outage; if further runs are missed, check the store and the queue";
    Some((state, remedy.to_owned()))
}

fn overdue(facts: &ScheduleFacts) -> Option<Diagnosis> {
    let space = &facts.schedule.space;
    let function = facts.schedule.function_id.as_ref()?;
    let running_for = facts.running_for?;
    let limit = facts
        .usual_duration
        .map_or(FIRST_RUN_MAX, |usual| usual.saturating_mul(USUAL_FACTOR));
    let began_at_ms = facts.now_ms.saturating_sub(duration_ms(running_for));
    let last_slot_ms =
        (0..OVERDUE_SLOTS).try_fold(began_at_ms, |at_ms, _| facts.plan.next_after(at_ms))?;
    if running_for < limit.max(LONG_RUN_MIN) || last_slot_ms > facts.now_ms {
        return None;
    }
    let usual = facts.usual_duration.map(|usual| {
        let rounded_up = format_duration(usual + Duration::from_millis(999));
        format!(", although recent runs took at most {rounded_up}")
    });
    let error = facts.failed.as_ref().filter(|run| run.at_ms >= began_at_ms);
    let error = error.map(|run| format!("; an attempt failed: {}", format_error(&run.error)));
    let state = format!(
        "has not finished after {}{}{}",
        format_duration(running_for),
        usual.unwrap_or_default(),
        error.unwrap_or_default()
    );
    let remedy = format!(
        "read `hearth logs {function} --space {space}` to see what it waits for, and lower limits.timeoutMs so that a hung run is stopped"
    );
    Some((state, remedy))
}

fn failed(facts: &ScheduleFacts) -> Option<Diagnosis> {
    let space = &facts.schedule.space;
    let function = facts.schedule.function_id.as_ref()?;
    let run = facts.failed.as_ref()?;
    let state = format!(
        "failed at {}: {}",
        format_time(run.at_ms),
        format_error(&run.error)
    );
    let remedy = format!(
        "read `hearth logs {function} --space {space}` and fix the cause, then wait for the next run, or repeat this one \
         with `hearth dead-letter redrive ID --space {space}`"
    );
    Some((state, remedy))
}

fn written_for_quartz(facts: &ScheduleFacts, schedule: &str) -> Option<Diagnosis> {
    let expression = facts.schedule.quartz_expression()?;
    let text = format!(
        "{schedule} has the Quartz expression \"{expression}\": Quartz counts Sunday as 1 and Hearth as 0, so it may fire on the wrong day"
    );
    let remedy =
        "update the schedule with * in place of ?, and write days of the week as SUN to SAT";
    Some((text, remedy.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use catalog::progress::FailedRun;
    use protocol::ScheduleRecord;

    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn text(every: &str, change: impl FnOnce(&mut ScheduleFacts)) -> String {
        let body = format!(r#"{{"every": "{every}", "functionId": "mail"}}"#);
        let schedule = ScheduleRecord::parse("shop", Some("digest"), body.as_bytes()).unwrap();
        let mut facts = ScheduleFacts {
            plan: schedule.plan().unwrap(),
            schedule: schedule.into(),
            now_ms: NOW_MS,
            missed_slot_ms: None,
            failed: None,
            running_for: None,
            usual_duration: None,
        };
        change(&mut facts);
        find(&facts).map_or_default(|problem| {
            assert_eq!(problem.subject.as_deref(), Some("schedule/digest"));
            format!("{}; {}", problem.text, problem.remedy)
        })
    }

    #[test]
    fn failed_and_missed_runs_are_reported() {
        assert_eq!(text("1h", |_| ()), "");
        let error = "exit code 3".to_owned();
        let failed = text("1h", |facts| {
            facts.failed = Some(FailedRun {
                at_ms: NOW_MS,
                error,
            });
        });
        assert!(
            failed.contains("exit code 3") && failed.contains("hearth logs mail --space shop"),
            "{failed}"
        );
        let missed = text("1h", |facts| facts.missed_slot_ms = Some(NOW_MS));
        assert!(
            missed.contains("was missed: no node could fire it at 2027-01-15T08:00:00Z"),
            "{missed}"
        );
    }

    #[test]
    fn stored_quartz_expression_is_reported() {
        let found = text("1h", |facts| {
            Arc::make_mut(&mut facts.schedule).cron = Some("0 0 12 ? * 2-6".to_owned());
        });
        assert!(
            found.contains("Quartz expression \"0 0 12 ? * 2-6\""),
            "{found}"
        );
    }

    #[test]
    fn run_is_overdue_after_several_slots_and_far_longer_than_usual() {
        for (every, running, usual, expected) in [
            ("5s", 29, Some(1), false),
            ("5s", 30, Some(1), true),
            ("1m", 110, Some(1), false),
            ("1m", 180, Some(1), true),
            ("1m", 2_000, Some(600), false),
            ("1m", 3_000, Some(600), true),
            ("1m", 899, None, false),
            ("1m", 900, None, true),
        ] {
            let found = text(every, |facts| {
                facts.running_for = Some(Duration::from_secs(running));
                facts.usual_duration = usual.map(Duration::from_secs);
            });
            assert_eq!(
                found.contains("has not finished"),
                expected,
                "{every} {running} {usual:?}: {found}"
            );
        }
    }
}
