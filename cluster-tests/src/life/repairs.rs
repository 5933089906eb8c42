//! Simulates incident response: pausing functions and resuming a failed workflow.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

use super::checks::{Check, Resumed};
use super::clients::job;
use super::plan::{Action, Step};
use super::{Life, SETTLED, now_ms};
use crate::machines::Machine;
use crate::wait::outage;

const PAUSED_FUNCTIONS: [&str; 2] = ["worker", "checkout"];
/// How long other nodes may take to learn of a pause.
const PAUSE_KNOWN: Duration = Duration::from_secs(1);

impl Life {
    /// Pauses the jobs, the schedule and the workflows, and submits a job that must wait.
    pub(super) async fn pause_functions(&self, step: Step) {
        let _one = self.locks.pause.lock().await;
        let machine = &self.machines[step.machine];
        join_all(PAUSED_FUNCTIONS.map(|id| self.change_function(machine, "pause", id))).await;
        outage(PAUSE_KNOWN).await;
        let begun_ms = now_ms();
        let name = format!("held-{}", step.at.as_millis());
        tokio::join!(
            self.submit(step.machine, &name, job(&name, 0), "succeeded"),
            outage(step.length.saturating_sub(PAUSE_KNOWN))
        );
        self.history.lock().pauses.push(begun_ms..now_ms());
        join_all(PAUSED_FUNCTIONS.map(|id| self.change_function(machine, "resume", id))).await;
    }

    /// Starts a workflow whose second step fails, repairs the cause, and resumes it through another machine.
    pub(super) async fn resume_workflow(&self, step: Step) {
        let _one = self.locks.resume.lock().await;
        let name = format!("resumed-{}", step.at.as_millis());
        self.application
            .set_failing_step(Some(format!("{name}/step-1")));
        let shape = json!({"id": name, "steps": 2, "service": self.application.record_address()});
        let body = json!({"function_name": "checkout:live", "payload": shape});
        let Some(path) = self.submit(step.machine, &name, body, "succeeded").await else {
            return;
        };
        let machine = &self.machines[(step.machine + 1) % self.machines.len()];
        self.expect(Check::WorkflowResumes, SETTLED, || async {
            let execution = read_execution(machine, &path).await;
            (execution["status"] != "failed").then(|| format!("{name} has not failed: {execution}"))
        })
        .await;
        self.application.set_failing_step(None);

        let id = path.rsplit('/').next().unwrap_or_default();
        let mut words = vec!["execution", "resume", id];
        words.extend((step.action == Action::ResumeLatest).then_some("--latest"));
        self.expect(Check::WorkflowResumes, SETTLED, || async {
            // A fault can cost the command its response, or fail the trial of `--latest` after it.
            let before = read_execution(machine, &path).await;
            if before["status"] == "failed" && before["workflow"]["isMoving"] != true {
                self.try_command(machine, &words).await;
            }
            let after = read_execution(machine, &path).await;
            let is_resumed = after["status"]
                .as_str()
                .is_some_and(|status| status != "failed");
            (!is_resumed).then(|| format!("{name} is not resumed: {after}"))
        })
        .await;
        let execution = id.to_owned();
        self.history
            .lock()
            .resumed
            .push(Resumed { name, execution });
    }

    /// Waits for the notifications of `onFailure`.
    pub(super) async fn wait_for_notifications(&self) {
        self.expect(Check::FailureIsNotified, SETTLED, || async {
            let record = self.application.read_record();
            self.history.lock().find_unnotified(&record)
        })
        .await;
    }

    async fn change_function(&self, machine: &Machine, verb: &str, id: &str) {
        let words = ["function", verb, id];
        self.expect(Check::ActionEnds, SETTLED, || {
            self.try_command(machine, &words)
        })
        .await;
    }

    /// Runs a command. If it fails, notes that and returns why.
    async fn try_command(&self, machine: &Machine, words: &[&str]) -> Option<String> {
        let begun_ms = now_ms();
        let outcome = self.command(machine, words).await;
        if outcome.is_ok() {
            return None;
        }
        self.note_failure(begun_ms, &outcome);
        Some(outcome.summary())
    }
}

/// `null` if the node does not respond with the execution.
async fn read_execution(machine: &Machine, path: &str) -> Value {
    let node = machine.node();
    match node.try_config(Method::GET, path, None).await {
        Ok(answer) if answer.is_ok() => answer.json(),
        _ => Value::Null,
    }
}
