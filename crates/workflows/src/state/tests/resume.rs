//! What a resumption takes back, and the trial of a move.

use config::settings::LambdaSettings;
use protocol::Version;

use super::*;
use crate::resumption::{Code, Resumption};
use crate::{Arns, HistoryQuery};

/// An update of the operation with this id and name, below a context.
fn named(path: &str, kind: &str, action: &str) -> Value {
    let (parent, id) = path.rsplit_once('/').unwrap_or(("", path));
    let (kind, sub_type) = kind.split_once(' ').unwrap_or((kind, ""));
    let mut update = update(id, kind, action);
    (update["Name"], update["ParentId"]) = (json!(id), json!(parent));
    update["SubType"] = json!(sub_type);
    if action == "FAIL" {
        update["Error"] = json!({"ErrorMessage": "down"});
    }
    update
}

fn thrown(message: &str) -> Answer {
    Answer::Failed(Outcome::error(ErrorObject::new("Error", message)))
}

fn failed(updates: &[Value], message: &str) -> Machine {
    let mut machine = Machine::running();
    machine.checkpoint(updates).unwrap();
    machine.finish(thrown(message));
    machine
}

/// The ids and statuses of the operations that the function gets.
fn replayed(state: &State) -> Vec<String> {
    let page = state.operations_page(1, 100);
    let operations = page["Operations"].as_array().unwrap().iter();
    let shown = operations.map(|operation| format!("{} {}", operation["Id"], operation["Status"]));
    shown.map(|text| text.replace('"', "")).collect()
}

impl Machine {
    fn resume(&mut self, force: bool, latest: bool) -> Result<(), TransitionError> {
        let resumption = Resumption {
            force,
            code: latest.then(|| Code {
                version: Version::new(2),
                release: None,
                durable: DurableSpec::default(),
            }),
            lost_calls: Vec::new(),
        };
        self.change(|state, now_ms| state.resume(&resumption, RULES, now_ms))
    }

    fn refusal(&mut self) -> String {
        self.resume(false, false).unwrap_err().to_string()
    }

    /// Requests a move, and begins its trial.
    fn try_latest(&mut self) {
        self.resume(false, true).unwrap();
        assert!(!self.begin(), "the old code is not invoked");
        let begun = self.change(|state, now_ms| {
            let invocation = Invocation {
                id: InvocationId::random(),
                delivery: String::new(),
                secret: "7".repeat(32),
                checkpoints: 0,
                started_at_ms: now_ms,
                deadline_ms: after(now_ms, 60),
                last_checkpoint: None,
            };
            let events = state.events.len();
            Ok(state.begin_trial(invocation, now_ms, events))
        });
        assert!(begun.unwrap());
    }
}

#[test]
fn failed_step_runs_again_once_and_the_history_shows_it() {
    let updates = [
        named("charge", "STEP", "SUCCEED"),
        named("ship", "STEP", "FAIL"),
    ];
    let mut machine = failed(&updates, "down");
    machine.pass(7200);
    machine.resume(false, false).unwrap();
    assert!(machine.refusal().contains("it is running"));
    assert_eq!(replayed(&machine.state), ["charge SUCCEEDED"]);
    assert!(machine.begin(), "its timeout starts anew");
    let shipped = machine.checkpoint(&[named("ship", "STEP", "SUCCEED")]);
    shipped.unwrap();
    machine.finish(Answer::Succeeded(Outcome::default()));
    assert!(machine.refusal().contains("SUCCEEDED"));

    let state = &machine.state;
    let timeline = state.timeline(0, 9);
    let discarded: Vec<_> = timeline
        .operations
        .iter()
        .map(|operation| operation.discarded)
        .collect();
    assert_eq!(discarded, [false, true, false]);
    assert_eq!(
        timeline.resumptions[0].error.as_deref(),
        Some("Error: down")
    );
    let query = HistoryQuery {
        from: None,
        len_max: 99,
        is_reversed: false,
        includes_data: false,
    };
    let history = Arns::new(&LambdaSettings::default()).history(state, query);
    let kinds = [4, 5, 6].map(|index| history["Events"][index]["EventType"].as_str().unwrap());
    assert_eq!(
        kinds,
        ["ExecutionFailed", "ExecutionResumed", "StepSucceeded"]
    );
    let events = rmp_serde::from_slice(&rmp_serde::to_vec_named(&state.events).unwrap()).unwrap();
    assert_eq!(
        State::replay(state.head.clone(), events).as_ref(),
        Some(state)
    );
}

#[test]
fn refund_after_the_failure_needs_force_and_is_discarded() {
    for message in ["down", "order cancelled"] {
        let updates = [
            named("charge", "STEP", "SUCCEED"),
            named("ship", "STEP", "FAIL"),
            named("refund", "STEP", "SUCCEED"),
        ];
        let mut machine = failed(&updates, message);
        let refusal = machine.refusal();
        assert!(refusal.contains("step \"refund\" ran after"), "{refusal}");
        machine.resume(true, false).unwrap();
        assert_eq!(replayed(&machine.state), ["charge SUCCEEDED"]);
    }
}

#[test]
fn new_code_gets_past_a_bug_without_going_back_to_a_handled_failure() {
    let updates = [
        named("coupon", "STEP", "FAIL"),
        named("charge", "STEP", "SUCCEED"),
    ];
    let mut machine = failed(&updates, "no key 'address'");
    machine.try_latest();
    machine.finish(Answer::Succeeded(Outcome::default()));
    assert_eq!(machine.state.head.status, Status::Succeeded);
    assert_eq!(
        replayed(&machine.state),
        ["coupon FAILED", "charge SUCCEEDED"]
    );
}

#[test]
fn step_without_a_known_outcome_needs_force() {
    let mut interrupted = named("pay", "STEP", "FAIL");
    interrupted["Error"]["ErrorType"] = json!("exceptions.StepInterruptedError");
    let mut timed_out = Machine::running();
    let started = timed_out.checkpoint(&[named("pay", "STEP", "START")]);
    started.unwrap();
    timed_out.pass(3600);
    for mut machine in [failed(&[interrupted], "down"), timed_out] {
        let refusal = machine.refusal();
        assert!(refusal.contains("step \"pay\" may have"), "{refusal}");
        machine.resume(true, false).unwrap();
        assert!(replayed(&machine.state).is_empty());
    }
}

#[test]
fn map_repeats_only_its_failed_branch_and_its_trial_holds_that_back() {
    let updates = [
        named("map", "CONTEXT Map", "START"),
        named("map/a", "CONTEXT MapIteration", "START"),
        named("a/ship", "STEP", "FAIL"),
        named("map/a", "CONTEXT MapIteration", "FAIL"),
        named("map/b", "CONTEXT MapIteration", "SUCCEED"),
        named("map", "CONTEXT Map", "SUCCEED"),
    ];
    let mut machine = failed(&updates, "down");
    machine.try_latest();
    let view = machine.state.trial_view(machine.now_ms).unwrap();
    let expected = ["map STARTED", "a STARTED", "ship PENDING", "b SUCCEEDED"];
    assert_eq!(replayed(&view), expected);
    machine.finish(Answer::Pending);
    let expected = ["map STARTED", "a STARTED", "b SUCCEEDED"];
    assert_eq!(replayed(&machine.state), expected);
    assert!(machine.begin());
}

#[test]
fn timed_out_callback_waits_again_under_its_id() {
    let mut machine = Machine::running();
    let updates = [
        named("approval", "CALLBACK", "START"),
        named("ask", "STEP", "SUCCEED"),
    ];
    machine.checkpoint(&updates).unwrap();
    machine.pass(9);
    machine.finish(thrown("Callback timed out on heartbeat"));
    machine.resume(false, false).unwrap();
    machine.pass(7);
    assert_eq!(
        replayed(&machine.state),
        ["approval STARTED", "ask SUCCEEDED"]
    );
    let approved = machine.callback(1, &CallbackAction::Succeed(Outcome::default()));
    approved.unwrap();
}

#[test]
fn waiting_workflow_moves_only_if_the_trial_waits_too() {
    let mut machine = Machine::running();
    let started = machine.checkpoint(&[named("approval", "CALLBACK", "START")]);
    started.unwrap();
    machine.finish(Answer::Pending);
    let events = machine.state.events.clone();
    for (answer, expected) in [
        (
            thrown("id='approval'"),
            "does not fit callback \"approval\"",
        ),
        (Answer::Succeeded(Outcome::default()), "without waiting for"),
        (Answer::lost(), "Invocation.Interrupted"),
        (Answer::lost(), "the check was interrupted"),
        (
            Answer::Refused(ErrorObject::new("Invocation.Interrupted", "no slot")),
            "repeat the command",
        ),
    ] {
        machine.try_latest();
        machine.checkpoint(&[]).unwrap();
        machine.finish(answer);
        let head = &machine.state.head;
        let error = head.trial_error.as_deref().unwrap();
        assert!(error.contains(expected), "{error}");
        assert_eq!((head.version, head.invoke_at_ms), (None, None));
        assert_eq!(machine.state.events, events);
    }
    machine.try_latest();
    let approved = machine.callback(1, &CallbackAction::Succeed(Outcome::default()));
    approved.unwrap();
    machine.finish(Answer::Pending);
    assert_eq!(machine.state.head.version, Version::new(2));
    assert!(machine.begin(), "it was approved during the trial");
}

#[test]
fn lost_trial_leaves_a_failed_workflow_settled() {
    let mut machine = failed(&[named("ship", "STEP", "FAIL")], "down");
    let before = machine.state.head.timer.due_ms;
    machine.try_latest();
    assert_eq!(machine.state.head.timer.due_ms, after(machine.now_ms, 60));
    machine.pass(60);
    let head = &machine.state.head;
    assert!(head.is_settled() && head.trial_error.is_some());
    assert_eq!((head.status, head.timer.due_ms), (Status::Failed, before));
}
