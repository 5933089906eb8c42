use std::time::UNIX_EPOCH;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use protocol::function::{BackoffSpec, DurableSpec};
use protocol::{ExecutionId, InvocationId};
use serde_json::{Value, json};

use super::*;
use crate::event::{CallRetry, Target};
use crate::head::Invocation;
use crate::{Checkpoint, CompletionOptions, ErrorObject, Status, TransitionError};

mod resume;

const RULES: Rules = Rules {
    history_bytes_max: 1 << 20,
    operations_max: 8,
    attempts_max: 7,
    is_fenced: true,
};

/// An execution, changed as a node changes it.
struct Machine {
    state: State,
    now_ms: u64,
}

fn target() -> Target {
    Target {
        id: ExecutionId::at(UNIX_EPOCH),
        function_id: "f".parse().unwrap(),
        version: None,
        durable: Some(DurableSpec {
            execution_timeout_seconds: Some(3600),
            retention_days: None,
        }),
        retry: None,
    }
}

fn update(id: &str, kind: &str, action: &str) -> Value {
    let (member, options) = match kind {
        "WAIT" => ("WaitOptions", json!({"WaitSeconds": 5})),
        "CALLBACK" => (
            "CallbackOptions",
            json!({"TimeoutSeconds": 20, "HeartbeatTimeoutSeconds": 8}),
        ),
        "CHAINED_INVOKE" => ("ChainedInvokeOptions", json!({"FunctionName": "g"})),
        _ => ("StepOptions", json!({"NextAttemptDelaySeconds": 3})),
    };
    json!({"Id": id, "Type": kind, "Action": action, member: options})
}

impl Machine {
    fn new() -> Self {
        Self::of(target())
    }

    fn of(target: Target) -> Self {
        let new = NewExecution {
            release: None,
            space: "shop".parse().unwrap(),
            target,
            name: None,
            input: "1".into(),
            trace: TraceContext::default(),
            not_before_ms: 0,
            caller: None,
            depth: 0,
            notify: CompletionOptions::default(),
        };
        let mut state = State::new(new, "n1", "secret".into(), 1000);
        let now_ms = 1000;
        state.schedule(now_ms);
        Self { state, now_ms }
    }

    fn running() -> Self {
        let mut machine = Self::new();
        assert!(machine.begin());
        machine
    }

    fn change<T>(
        &mut self,
        decide: impl FnOnce(&mut State, u64) -> Result<T, TransitionError>,
    ) -> Result<T, TransitionError> {
        let before = self.state.clone();
        self.state.advance(RULES, self.now_ms);
        let decided = decide(&mut self.state, self.now_ms);
        self.state.schedule(self.now_ms);
        if decided.is_err() {
            self.state
                .roll_back(before.head.clone(), before.events.len());
            assert_eq!(self.state, before, "a refusal changes nothing");
        }
        decided
    }

    fn pass(&mut self, seconds: u32) {
        self.now_ms = after(self.now_ms, seconds);
        self.change(|_, _| Ok(())).unwrap();
    }

    fn begin(&mut self) -> bool {
        let begun = self.change(|state, now_ms| {
            let invocation = Invocation {
                id: InvocationId::random(),
                delivery: String::new(),
                secret: format!("{:032x}", state.head.invocations),
                checkpoints: 0,
                started_at_ms: now_ms,
                deadline_ms: after(now_ms, 60),
                last_checkpoint: None,
            };
            let basis = (state.head.invocations, state.events.len());
            Ok(state.needs_invocation(now_ms) && state.begin(invocation, basis))
        });
        begun.unwrap()
    }

    fn finish(&mut self, answer: Answer) {
        let finished = self.change(|state, now_ms| {
            if state.head.invocation.is_some() {
                state.finish(answer, RULES, now_ms);
            }
            Ok(())
        });
        finished.unwrap();
    }

    fn token(&self) -> String {
        let invocation = self.state.head.invocation.as_ref();
        invocation.map_or_default(|invocation| invocation.token(invocation.checkpoints))
    }

    fn send(
        &mut self,
        token: &str,
        client_token: Option<&str>,
        updates: &[Value],
    ) -> Result<CheckpointAck, TransitionError> {
        let body =
            json!({"CheckpointToken": token, "ClientToken": client_token, "Updates": updates});
        let checkpoint = Checkpoint::parse(body.to_string().as_bytes())?;
        self.change(|state, now_ms| state.checkpoint(&checkpoint, &|_| Ok(target()), RULES, now_ms))
    }

    fn checkpoint(&mut self, updates: &[Value]) -> Result<CheckpointAck, TransitionError> {
        self.send(&self.token(), None, updates)
    }

    fn callback(
        &mut self,
        position: usize,
        action: &CallbackAction,
    ) -> Result<(), TransitionError> {
        let id = self.state.callback_id(position);
        self.change(|state, now_ms| state.callback(&id, action, now_ms))
    }
}

fn crash() -> Answer {
    Answer::Crashed(ErrorObject::new("Runtime.ExitError", "exit 1"))
}

#[test]
fn repeated_checkpoint_gets_the_same_answer_and_a_used_token_none() {
    let mut machine = Machine::running();
    let token = machine.token();
    let updates = [update("a", "STEP", "SUCCEED")];
    let first = machine.send(&token, Some("c1"), &updates).unwrap();
    assert_eq!(machine.send(&token, Some("c1"), &updates), Ok(first));
    assert_eq!(
        machine.send(&token, Some("c2"), &[]),
        Err(TransitionError::StaleToken)
    );
    assert_eq!(
        machine.send(&token, None, &[]),
        Err(TransitionError::StaleToken)
    );
}

#[test]
fn invalid_update_refuses_its_whole_checkpoint() {
    let with = |member: &str, value: Value| {
        let mut update = update("b", "STEP", "FAIL");
        update[member] = value;
        update
    };
    for (second, expected) in [
        (
            update("a", "STEP", "START"),
            "a STEP that is SUCCEEDED does not allow",
        ),
        (update("b", "WAIT", "SUCCEED"), "a new WAIT does not allow"),
        (update("b c", "STEP", "START"), "Id is \"b c\""),
        (with("ParentId", json!("a")), "expected the id of a context"),
        (with("Payload", json!("1")), "Payload is set"),
        (
            with("Name", json!("n".repeat(257))),
            "Name has 257 characters",
        ),
        (
            json!({"Id": "b", "Type": "WAIT", "Action": "START"}),
            "WaitSeconds is 0",
        ),
    ] {
        let refused = Machine::running().checkpoint(&[update("a", "STEP", "SUCCEED"), second]);
        let why = refused.unwrap_err().to_string();
        assert!(
            why.starts_with("Updates[1]: ") && why.contains(expected),
            "{why}"
        );
    }
}

#[test]
fn limits_of_operations_and_history_are_named() {
    let steps: Vec<_> = (0..9)
        .map(|id| update(&id.to_string(), "STEP", "START"))
        .collect();
    let why = Machine::running()
        .checkpoint(&steps)
        .unwrap_err()
        .to_string();
    assert!(why.contains("workflows.operations_max"), "{why}");
    let mut large = update("a", "STEP", "SUCCEED");
    large["Payload"] = json!("x".repeat(1 << 20));
    let why = Machine::running()
        .checkpoint(&[large])
        .unwrap_err()
        .to_string();
    assert!(why.contains("workflows.history_max"), "{why}");
}

#[test]
fn timeline_of_an_ended_workflow_has_no_open_operation() {
    let mut machine = Machine::running();
    let updates = [
        update("a", "STEP", "SUCCEED"),
        update("c", "CALLBACK", "START"),
    ];
    machine.checkpoint(&updates).unwrap();
    machine.finish(Answer::Pending);
    machine.pass(3600);
    assert_eq!(machine.state.head.status, Status::TimedOut);
    let operations = machine.state.timeline(0, 9).operations;
    let ends: Vec<_> = operations
        .iter()
        .map(|operation| (operation.status, operation.ended_at_ms))
        .collect();
    let expected = [
        (OperationStatus::Succeeded, Some(1000)),
        (OperationStatus::Cancelled, Some(machine.now_ms)),
    ];
    assert_eq!(ends, expected);
}

#[test]
fn heartbeats_extend_a_callback_up_to_its_timeout() {
    for (beats, ended_after, expected) in
        [(0, 8, "Callback.Heartbeat"), (3, 20, "Callback.Timeout")]
    {
        let mut machine = Machine::running();
        machine
            .checkpoint(&[update("c", "CALLBACK", "START")])
            .unwrap();
        machine.finish(Answer::Pending);
        for _ in 0..beats {
            machine.pass(6);
            machine.callback(1, &CallbackAction::Heartbeat).unwrap();
        }
        assert_eq!(machine.state.head.timer.due_ms, after(1000, ended_after));
        machine.pass(8);
        let error = machine.state.operations[1].outcome.error.clone().unwrap();
        assert_eq!(error.error_type.as_deref(), Some(expected));
        let late = CallbackAction::succeed(b"1").unwrap();
        assert_eq!(
            machine.callback(1, &late),
            Err(TransitionError::CallbackEnded("it has timed out"))
        );
    }
}

#[test]
fn callback_during_an_invocation_leads_to_another() {
    let mut machine = Machine::running();
    let started = [
        update("c", "CALLBACK", "START"),
        update("w", "WAIT", "START"),
    ];
    machine.checkpoint(&started).unwrap();
    let action = CallbackAction::succeed(b"1").unwrap();
    machine.callback(1, &action).unwrap();
    assert_eq!(
        machine.callback(1, &action),
        Ok(()),
        "its answer may have been lost"
    );
    machine.checkpoint(&[]).unwrap();
    machine.finish(Answer::Pending);
    assert!(machine.begin());
}

#[test]
fn crashes_end_an_execution_sooner_before_its_first_checkpoint() {
    for (updates, expected) in [(vec![], 5), (vec![update("a", "STEP", "SUCCEED")], 7)] {
        let mut machine = Machine::running();
        machine.checkpoint(&updates).unwrap();
        while machine.state.head.status == Status::Running {
            machine.finish(crash());
            assert!(!machine.begin(), "it pauses");
            machine.pass(64);
            machine.begin();
        }
        let head = &machine.state.head;
        assert_eq!((head.status, head.invocations), (Status::Failed, expected));
    }
}

#[derive(Debug, Clone)]
enum Command {
    Pass(u32),
    Begin,
    Checkpoint(Vec<Value>),
    /// With the token of the earlier checkpoint at this index.
    Stale(usize),
    Finish(Answer),
    Callback(usize, CallbackAction),
    StartCall,
    Stop,
}

fn command() -> impl Strategy<Value = Command> {
    let kinds = [
        "STEP",
        "STEP",
        "CONTEXT",
        "WAIT",
        "CALLBACK",
        "CHAINED_INVOKE",
    ];
    let actions = [
        "START", "START", "START", "SUCCEED", "FAIL", "RETRY", "CANCEL",
    ];
    let any_update = (0..kinds.len(), 0..actions.len())
        .prop_map(move |(id, action)| update(&id.to_string(), kinds[id], actions[action]));
    let answers = vec![
        Answer::Pending,
        Answer::Pending,
        Answer::Pending,
        crash(),
        Answer::lost(),
    ];
    let sent = vec![
        CallbackAction::Heartbeat,
        CallbackAction::succeed(b"1").unwrap(),
    ];
    prop_oneof![
        20 => (1..12_u32).prop_map(Command::Pass),
        2 => (60..4000_u32).prop_map(Command::Pass),
        30 => Just(Command::Begin),
        60 => prop::collection::vec(any_update, 0..3).prop_map(Command::Checkpoint),
        10 => any::<usize>().prop_map(Command::Stale),
        20 => prop::sample::select(answers).prop_map(Command::Finish),
        1 => Just(Command::Finish(Answer::Succeeded(Outcome::default()))),
        20 => (0..7_usize, prop::sample::select(sent)).prop_map(|(at, action)| Command::Callback(at, action)),
        5 => Just(Command::StartCall),
        1 => Just(Command::Stop),
    ]
}

impl Machine {
    /// `used` has all tokens that must not work any more.
    fn run(&mut self, command: Command, used: &mut Vec<String>) {
        let token = self.token();
        match command {
            Command::Pass(seconds) => self.pass(seconds),
            Command::Begin => drop(self.begin()),
            Command::Checkpoint(updates) => drop(self.checkpoint(&updates)),
            Command::Stale(index) if !used.is_empty() => {
                let sent = self.send(
                    &used[index % used.len()],
                    None,
                    &[update("z", "STEP", "SUCCEED")],
                );
                assert_eq!(sent, Err(TransitionError::StaleToken));
            }
            Command::Stale(_) => {}
            Command::Finish(answer) => self.finish(answer),
            Command::Callback(position, action) => drop(self.callback(position, &action)),
            Command::StartCall => drop(self.change(|state, _| {
                state.mark_call_started(state.next_call().map_or(0, |(position, _)| position));
                Ok(())
            })),
            Command::Stop => {
                drop(self.change(|state, now_ms| state.stop(ErrorObject::default(), now_ms)));
            }
        }
        if token != self.token() {
            used.push(token);
        }
    }

    /// Whatever a running execution waits for, its timer is due no later.
    fn check_timer(&self) {
        let State { head, timers, .. } = &self.state;
        let needed = match &head.invocation {
            Some(invocation) => [Some(invocation.deadline_ms), None],
            None => [head.invoke_at_ms, timers.first().map(|(due_ms, _)| *due_ms)],
        };
        let needed_ms = needed
            .into_iter()
            .flatten()
            .fold(head.deadline_ms, u64::min);
        assert!(head.timer.due_ms <= needed_ms.max(self.now_ms), "{head:?}");
        assert!(head.timer.is_queued || head.timer.indexed_ms == head.timer.due_ms);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, rng_seed: RngSeed::Fixed(34), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn history_only_grows_and_gives_every_node_the_same_state(commands in prop::collection::vec(command(), 1..60)) {
        let mut machine = Machine::new();
        let mut used = Vec::new();
        let mut follower = machine.state.clone();
        for command in commands {
            let before = machine.state.clone();
            machine.run(command, &mut used);
            let state = &machine.state;
            prop_assert!(state.events.starts_with(&before.events));
            for (was, is) in before.operations.iter().zip(&state.operations) {
                prop_assert!(!was.status.is_end() || was == is, "an ended operation changed");
            }
            if before.head.status != Status::Running {
                prop_assert_eq!((&state.events, state.head.status), (&before.events, before.head.status));
            } else if state.head.status == Status::Running {
                machine.check_timer();
            }
            follower.catch_up(state.head.clone(), state.events[before.events.len()..].to_vec()).unwrap();
            prop_assert_eq!(&follower, state);
        }
        let head = serde_json::from_slice(&serde_json::to_vec(&machine.state.head).unwrap()).unwrap();
        let events = rmp_serde::from_slice(&rmp_serde::to_vec_named(&machine.state.events).unwrap()).unwrap();
        prop_assert_eq!(State::replay(head, events), Some(machine.state));
    }
}

#[test]
fn call_is_tried_by_the_attempts_and_pauses_of_its_function() {
    let backoff = BackoffSpec {
        initial_seconds: Some(10),
        max_seconds: None,
    };
    let mut machine = Machine::of(Target {
        durable: None,
        retry: Some(CallRetry {
            attempts: 3,
            backoff,
        }),
        ..target()
    });
    let crash = || Answer::Crashed(ErrorObject::new("Busy", "try again"));
    assert!(machine.begin());
    for (answer, seconds) in [(crash(), 10), (Answer::lost(), 20)] {
        machine.finish(answer);
        machine.pass(seconds - 1);
        assert!(!machine.begin());
        machine.pass(1);
        assert!(machine.begin());
    }
    machine.finish(crash());
    let head = &machine.state.head;
    assert_eq!((head.status, head.invocations), (Status::Failed, 3));
    assert_eq!(head.error, Some(ErrorObject::new("Busy", "try again")));
}

#[test]
fn refused_call_uses_no_attempt_and_is_not_repeated_for_ever() {
    let mut machine = Machine::of(Target {
        durable: None,
        retry: Some(CallRetry {
            attempts: 1,
            backoff: BackoffSpec::default(),
        }),
        ..target()
    });
    for _ in 0..RULES.attempts_max {
        assert!(machine.begin());
        machine.finish(Answer::Refused(ErrorObject::new("Busy", "no slot")));
        assert!(!machine.begin());
        machine.pass(300);
    }
    assert_eq!(machine.state.head.status, Status::Failed);
}
