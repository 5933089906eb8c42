//! Generates load on all machines in turn: web requests, jobs, delayed jobs, groups and workflows.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::application::DOMAIN;
use super::checks::{Check, Visit, Work};
use super::{Life, POLL_INTERVAL, SETTLED, now_ms};
use crate::api::send;
use crate::machines::{Machine, WAIT_MAX};
use crate::order::Job;

const VISIT_INTERVAL: Duration = Duration::from_millis(400);
const JOB_INTERVAL: Duration = Duration::from_secs(1);
const WORKFLOW_INTERVAL: Duration = Duration::from_secs(3);
/// One of this many jobs is delayed.
const JOBS_PER_DELAY: usize = 4;
const DELAY_SECONDS: u32 = 4;
const GROUPS: usize = 2;
/// The jobs that the sender of a group sends without a pause. The order matters only if jobs wait behind each other.
const BURST_LEN: usize = 3;
const BURST_INTERVAL: Duration = Duration::from_secs(5);
/// The first job of every second burst fails for `FAILING_MS` after it is sent, so that its retry holds the group.
const GROUPED_JOBS_PER_FAILURE: usize = 2 * BURST_LEN;
const FAILING_MS: u64 = 1000;
/// Longer than any pause.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Longer than any run, and shorter than the error of a wrong clock.
pub(super) const LONG_WAIT_SECONDS: u32 = 3600;

pub(super) fn job(name: &str, delay_seconds: u32) -> Value {
    json!({"function_name": "worker:live", "payload": {"job": name}, "delay_seconds": delay_seconds})
}

pub(super) fn workflow(wait_seconds: u32) -> Value {
    let shape = json!({"steps": 2, "waitAfter": 1, "waitSeconds": wait_seconds});
    json!({"function_name": "checkout:live", "payload": shape})
}

impl Life {
    pub(super) async fn run_clients(self: Arc<Self>, stop: CancellationToken) {
        let life = &*self;
        let stop = &stop;
        let clients = (0..self.machines.len()).map(|machine| async move {
            let visits = async {
                while !stop.is_cancelled() {
                    let begun_ms = now_ms();
                    let page = life.visit(&life.machines[machine]).await;
                    life.history.lock().visits.push(Visit {
                        machine,
                        span: begun_ms..now_ms(),
                        page,
                    });
                    sleep(life.pace(VISIT_INTERVAL)).await;
                }
            };
            let submit = |kind: &'static str, interval: Duration| async move {
                for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
                    let name = format!("{kind}-{machine}-{number}");
                    let body = if kind == "job" {
                        let is_delayed = (machine + number).is_multiple_of(JOBS_PER_DELAY);
                        job(&name, if is_delayed { DELAY_SECONDS } else { 0 })
                    } else {
                        workflow(2)
                    };
                    life.submit(machine, &name, body, "succeeded").await;
                    stop.run_until_cancelled(sleep(life.pace(interval * 3)))
                        .await;
                }
            };
            tokio::join!(
                visits,
                submit("job", JOB_INTERVAL),
                submit("workflow", WORKFLOW_INTERVAL)
            );
        });
        let senders = (0..GROUPS).map(|group| life.send_group(group, stop));
        tokio::join!(
            join_all(clients),
            join_all(senders),
            life.use_tokens(stop),
            life.write_rows(stop),
            life.observe_outages(stop)
        );
    }

    /// Lengthens the interval of a client if the databases need processor time too.
    pub(super) fn pace(&self, interval: Duration) -> Duration {
        interval * if self.ledger.is_some() { 3 } else { 1 }
    }

    /// Sends the jobs of a group one after another, each through the next machine.
    async fn send_group(&self, group: usize, stop: &CancellationToken) {
        for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
            let job = Job { group, number };
            let name = job.name();
            let mut body = job.request("worker:live");
            if number.is_multiple_of(GROUPED_JOBS_PER_FAILURE) {
                body["payload"]["failsUntilMs"] = json!(now_ms() + FAILING_MS);
            }
            let path = self.submit(group + number, &name, body, "succeeded").await;
            if path.is_some() {
                self.history.lock().grouped.push((job, now_ms()));
            }
            if (number + 1).is_multiple_of(BURST_LEN) {
                stop.run_until_cancelled(sleep(self.pace(BURST_INTERVAL)))
                    .await;
            }
        }
    }

    /// The page of the application, or why there is none.
    pub(super) async fn visit(&self, machine: &Machine) -> Result<String, String> {
        let node = machine.node();
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let answer = loop {
            let request = node
                .client()
                .get(node.events_url("/"))
                .bearer_auth(self.issuer.token(json!({"sub": "visitor"})));
            let request = request.header("host", DOMAIN).timeout(REQUEST_TIMEOUT);
            match request.send().await {
                // This client waits for a handshake for less than a short pause, unlike a browser.
                Err(error)
                    if error.is_connect() && error.is_timeout() && Instant::now() < deadline => {}
                answer => break answer.map_err(|error| format!("{error:?}"))?,
            }
        };
        let status = answer.status();
        let body = answer.text().await.map_err(|error| format!("{error:?}"))?;
        if status.is_success() {
            Ok(body)
        } else {
            Err(format!("{status} {body}"))
        }
    }

    /// Repeats a request with one key, from this machine on, until it is accepted. Returns the execution's path.
    pub(super) async fn submit(
        &self,
        first: usize,
        name: &str,
        mut body: Value,
        expected: &'static str,
    ) -> Option<String> {
        body["async"] = json!(true);
        let sent_ms = now_ms();
        let deadline = Instant::now() + WAIT_MAX;
        let mut turn = first;
        loop {
            let node = self.machines[turn % self.machines.len()].node();
            let request = node.request(Method::POST, &node.functions_url("/invoke"));
            let request = request
                .header("idempotency-key", name)
                .timeout(REQUEST_TIMEOUT);
            let answer = send(request.json(&body)).await;
            match &answer {
                Ok(answer) if answer.status == 202 => {
                    let path = format!(
                        "/v1/spaces/default/executions/{}",
                        answer.json()["execution"].as_str()?
                    );
                    self.history.lock().work.push(Work {
                        name: name.to_owned(),
                        path: path.clone(),
                        sent_ms,
                        accepted_ms: now_ms(),
                        delay_ms: body["delay_seconds"].as_u64().unwrap_or(0) * 1000,
                        expected,
                        status: String::new(),
                    });
                    return Some(path);
                }
                Ok(answer) if answer.status < 500 && answer.status != 429 => {}
                _ if Instant::now() >= deadline => {}
                _ => {
                    turn += 1;
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            }
            let refusal = format!("{name} through {}: {answer:?}", node.name());
            self.history
                .lock()
                .broken
                .push((Check::WorkIsAccepted, refusal));
            return None;
        }
    }

    /// Reads the status of all work, until each has the expected one or has ended.
    pub(super) async fn read_ends(&self) {
        let node = self.machines[0].node();
        let deadline = Instant::now() + SETTLED;
        let mut all = std::mem::take(&mut self.history.lock().work);
        for work in &mut all {
            loop {
                let answer = node.config(Method::GET, &work.path, None).await;
                let execution = answer.json();
                let status = execution["status"].as_str().unwrap_or("missing");
                let is_open =
                    answer.status >= 500 || ["accepted", "queued", "running"].contains(&status);
                if status == work.expected || !is_open || Instant::now() >= deadline {
                    work.status = format!("{status} {}", execution["error"]);
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        self.history.lock().work = all;
    }
}
