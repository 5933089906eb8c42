//! Records which parts of the application are down and what `hearth doctor` reports, and causes one long outage.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::api::Findings;
use reqwest::Method;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::application::COPIES;
use super::checks::Check;
use super::checks::outages::{Diagnosis, NAMED_WITHIN};
use super::clients::REQUEST_TIMEOUT;
use super::{Life, SETTLED, now_ms};
use crate::api::send;
use crate::machines::Machine;

const OBSERVE_INTERVAL: Duration = Duration::from_secs(5);

impl Life {
    /// Counts the worker's replicas, and asks the machines in turn for their findings.
    pub(super) async fn observe_outages(&self, stop: &CancellationToken) {
        let machines = self.machines.iter().cycle();
        for machine in machines.take_while(|_| !stop.is_cancelled()) {
            let is_up = self.application.consumers().len() >= COPIES;
            let observation = (now_ms(), is_up);
            self.history.lock().outages.consumer.push(observation);
            let diagnosis = diagnose(machine).await;
            self.history.lock().outages.diagnoses.extend(diagnosis);
            stop.run_until_cancelled(sleep(OBSERVE_INTERVAL)).await;
        }
    }

    /// Keeps the worker down until `hearth doctor` names it. The faults of a plan are usually too short for that.
    pub(super) async fn break_worker(&self) {
        let machine = &self.machines[0];
        self.application.set_consumer_broken(true);
        for id in self.application.consumers() {
            // It may have exited since it was listed.
            let _ = kill(Pid::from_raw(id), Signal::SIGKILL);
        }
        self.expect(Check::DoctorNamesOutage, NAMED_WITHIN, || async {
            let diagnosis = diagnose(machine).await;
            let is_named = diagnosis
                .as_ref()
                .is_some_and(|found| found.names("consumer"));
            (!is_named).then(|| format!("consumer does not start: {diagnosis:?}"))
        })
        .await;
        self.application.set_consumer_broken(false);
        self.expect(Check::WorkerRuns, SETTLED, || async {
            let count = self.application.consumers().len();
            (count < COPIES).then(|| format!("{count} copies after its repair"))
        })
        .await;
    }
}

/// Returns `None` if the machine does not respond, or cannot check the workloads.
async fn diagnose(machine: &Machine) -> Option<Diagnosis> {
    let node = machine.node();
    let begun_ms = now_ms();
    let request = node.request(Method::GET, &node.config_url("/v1/cluster/findings"));
    let answer = send(request.timeout(REQUEST_TIMEOUT)).await.ok()?;
    let report: Findings = serde_json::from_str(&answer.body).ok()?;
    report.checks.iter().find(|check| *check == "workloads")?;
    let findings = report.findings.into_iter();
    let of_workloads = findings.filter(|finding| finding.check == "workloads");
    Some(Diagnosis {
        node: machine.name().to_owned(),
        span: begun_ms..now_ms(),
        subjects: of_workloads.filter_map(|finding| finding.subject).collect(),
    })
}
