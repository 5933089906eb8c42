//! Performs user actions, maintenance and fault injection. Different kinds of action overlap, so a command may fail
//! during a fault.

use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::signal::Signal;
use protocol::api::EtcdRole;
use reqwest::Method;
use tokio::sync::Mutex;

use super::checks::databases::Cause;
use super::checks::{Check, Disturbance, Window};
use super::clients::{LONG_WAIT_SECONDS, job, workflow};
use super::plan::{Action, Step};
use super::{Life, SETTLED, now_ms};
use crate::heavy_load::{Fault, STOP_TIMEOUT};
use crate::machines::{Machine, Outcome, WAIT_MAX, wait_healthy};
use crate::wait::{eventually, outage};

/// A pause up to this length fails nothing.
const HARMLESS_PAUSE: Duration = Duration::from_secs(4);
/// How long a change may take to show, including a fault of the machine that is asked.
const EFFECTIVE: Duration = Duration::from_secs(40);
/// How long after a repair the nodes may still take each other for unreachable.
const RECONNECTED_MS: u64 = 8_000;
const CLOCK_ERROR_SECONDS: i64 = 5 * 3600;
const BACKLOG_LEN: usize = 40;
const CANCELLED_DELAY_SECONDS: u32 = 20;

/// Each kind has one action at a time. They are taken in this order.
#[derive(Debug, Default)]
pub(super) struct Locks {
    operator: Mutex<()>,
    /// A restore takes these two, since it would undo a part of their actions.
    pub(super) pause: Mutex<()>,
    pub(super) resume: Mutex<()>,
    /// Whether the live release has the function `report`.
    release: Mutex<bool>,
    /// The live release of the databases.
    pub(super) ledger: Mutex<String>,
    fault: Mutex<()>,
    clock: Mutex<()>,
    /// For whoever stops or starts a node.
    nodes: [Mutex<()>; 3],
}

impl Life {
    /// Deploys the first release, and starts work that must still wait at the end.
    pub(super) async fn set_up_application(&self) {
        let first = &self.machines[0];
        self.command(first, &["cluster", "backup", "schedule", &self.backups()])
            .await
            .assert_ok();
        if self.engines.is_some() {
            self.load_image().await;
        }
        if self.ledger.is_some() {
            self.command(first, &["volume", "password"])
                .await
                .assert_ok();
        }
        self.set_secret(first, "first").await.assert_ok();
        self.application
            .write_manifest(&self.application.next_release(), false);
        self.up(first).await.assert_ok();
        for machine in &self.machines {
            eventually("the page is served", WAIT_MAX, || self.visit(machine)).await;
        }
        self.submit(0, "delayed", job("delayed", LONG_WAIT_SECONDS), "queued")
            .await;
        self.submit(1, "waiting", workflow(LONG_WAIT_SECONDS), "running")
            .await;
    }

    pub(super) async fn act(&self, step: Step) {
        if step.action.needs_containers() && self.ledger.is_none() {
            return;
        }
        let machine = &self.machines[step.machine];
        let name = step.at.as_millis();
        match step.action {
            Action::Deploy | Action::DeployBroken | Action::DeployReshaped => {
                self.deploy(step).await;
            }
            Action::Rollback => self.roll_back(machine).await,
            Action::Secret | Action::SecretBroken => self.change_secret(step).await,
            Action::Cancel => self.cancel(step.machine, &format!("cancel-{name}")).await,
            Action::Backlog => {
                let jobs = (0..BACKLOG_LEN).map(|number| async move {
                    let name = format!("backlog-{name}-{number}");
                    self.submit(step.machine, &name, job(&name, 0), "succeeded")
                        .await;
                });
                join_all(jobs).await;
            }
            Action::PauseFunctions => Box::pin(self.pause_functions(step)).await,
            Action::Resume | Action::ResumeLatest => Box::pin(self.resume_workflow(step)).await,
            Action::Drain
            | Action::Replace
            | Action::Rotate
            | Action::RotateKeys
            | Action::Backup
            | Action::VolumeBackup
            | Action::VolumeMove
            | Action::Restore => {
                Box::pin(self.operate(step)).await;
            }
            Action::DatabasesChanged | Action::DatabasesUnchanged | Action::DatabasesBroken => {
                if let Some(ledger) = &self.ledger {
                    Box::pin(self.deploy_databases(ledger, step)).await;
                }
            }
            Action::Kill | Action::Crash | Action::Pause | Action::Cut => self.inject(step).await,
            Action::ClockAhead | Action::ClockBehind => {
                let _one = self.locks.clock.lock().await;
                let sign = if step.action == Action::ClockAhead {
                    1
                } else {
                    -1
                };
                self.clocks[step.machine].set(sign * CLOCK_ERROR_SECONDS);
                outage(step.length * 2).await;
                self.clocks[step.machine].set(0);
                // Until its node has read and published that, another wrong clock would be the second.
                outage(Duration::from_secs(5)).await;
            }
        }
    }

    async fn deploy(&self, step: Step) {
        let machine = &self.machines[step.machine];
        let mut has_report = self.locks.release.lock().await;
        let is_broken = step.action == Action::DeployBroken;
        let release = if is_broken {
            "broken".to_owned()
        } else {
            self.application.next_release()
        };
        *has_report ^= step.action == Action::DeployReshaped;
        self.application.write_manifest(&release, *has_report);
        let begun_ms = now_ms();
        let outcome = self.up(machine).await;
        if is_broken && outcome.is_ok() {
            self.history
                .lock()
                .broken
                .push((Check::CommandHasEffect, outcome.to_string()));
        } else if outcome.is_ok() {
            self.expect_page("a deploy", |page| page.starts_with(&format!("{release} ")))
                .await;
            // A dropped function stays for the workflows of its release, and then until a sweep.
            self.expect(Check::CommandHasEffect, SETTLED, || async {
                let is_known = machine.node().knows("report").await;
                (is_known != *has_report)
                    .then(|| format!("{release}: the function report exists: {is_known}"))
            })
            .await;
        } else if !is_broken {
            self.note_failure(begun_ms, &outcome);
        }
    }

    async fn roll_back(&self, machine: &Machine) {
        let _one = self.locks.release.lock().await;
        let listed = self.command(machine, &["releases", "--json"]).await;
        let before = self.visit(machine).await;
        let begun_ms = now_ms();
        let outcome = self.command(machine, &["rollback"]).await;
        if let (true, Ok(before)) = (outcome.is_ok(), before) {
            let release = before.split_inclusive(' ').next().unwrap_or_default();
            self.expect_page("a rollback", |page| !page.starts_with(release))
                .await;
        } else if !outcome.is_ok() && listed.is_ok() && !outcome.to_string().contains("no earlier")
        {
            self.note_failure(begun_ms, &outcome);
        }
    }

    async fn change_secret(&self, step: Step) {
        let machine = &self.machines[step.machine];
        let _one = self.locks.release.lock().await;
        let begun_ms = now_ms();
        let is_broken = step.action == Action::SecretBroken;
        if is_broken {
            let outcome = self.set_secret(machine, "broken").await;
            if outcome.is_ok() {
                let accepted = (Check::BrokenSecretIsHarmless, outcome.to_string());
                self.history.lock().broken.push(accepted);
            }
            outage(step.length).await;
        }
        let value = format!("s{}", step.at.as_millis());
        retry("the secret is set", || self.set_secret(machine, &value)).await;
        self.expect_page("a new secret", |page| page.ends_with(&value))
            .await;
        if is_broken {
            self.note_window(Disturbance::BrokenSecret, begun_ms);
        }
    }

    async fn cancel(&self, machine: usize, name: &str) {
        let Some(path) = self
            .submit(
                machine,
                name,
                job(name, CANCELLED_DELAY_SECONDS),
                "succeeded",
            )
            .await
        else {
            return;
        };
        let nodes = self.machines.each_ref().map(Machine::node);
        let node = &nodes[(machine + 1) % nodes.len()];
        let answer = node.try_config(Method::DELETE, &path, None).await;
        let mut history = self.history.lock();
        let place = history.work.iter().position(|work| work.name == name);
        match (answer, place) {
            (Ok(answer), Some(place)) if answer.status < 300 => {
                history.work[place].expected = "cancelled";
            }
            // Nobody knows whether it was cancelled.
            (_, Some(place)) => drop(history.work.remove(place)),
            (_, None) => {}
        }
    }

    async fn operate(&self, step: Step) {
        let _one = self.locks.operator.lock().await;
        let machine = &self.machines[step.machine];
        let other = &self.machines[(step.machine + 1) % 3];
        let wait = format!("{}s", STOP_TIMEOUT.as_secs());
        let words: &[&str] = match step.action {
            Action::Replace => return self.replace(step.machine, other).await,
            Action::Restore => return self.restore(step.machine).await,
            Action::VolumeBackup | Action::VolumeMove => return self.operate_volumes(step).await,
            Action::Drain => &["drain", machine.name(), "--wait", &wait],
            Action::Rotate => &["rotate-secret"],
            Action::RotateKeys => &["rotate-keys", "--yes"],
            _ => &["backup", "now"],
        };
        let begun_ms = now_ms();
        let outcome = other.cluster(words).await;
        if !outcome.is_ok() {
            self.note_failure(begun_ms, &outcome);
        }
        if step.action == Action::Drain {
            outage(step.length).await;
            retry("the node is undrained", || async {
                other.cluster(&["undrain", machine.name()]).await
            })
            .await;
            self.note_downtime(Cause::Operator, begun_ms);
        }
    }

    async fn replace(&self, index: usize, other: &Machine) {
        Box::pin(self.evacuate(&self.machines[index], other)).await;
        // Two voters survive no fault.
        let _alone = (
            self.locks.fault.lock().await,
            self.locks.nodes[index].lock().await,
        );
        let machine = &self.machines[index];
        let begun_ms = now_ms();
        eventually("the machine is removed", WAIT_MAX, || async {
            let outcome = other.cluster(&["remove", machine.name()]).await;
            let is_gone = outcome.is_ok() || outcome.to_string().contains("has no machine");
            is_gone.ok_or(outcome)
        })
        .await;
        machine.node().exited(WAIT_MAX).await;
        join(machine, other).await;
        eventually("the machine is a voter again", WAIT_MAX, || async {
            match other.role_of(machine).await {
                Some(EtcdRole::Voter) => Ok(()),
                role => Err(format!("{role:?}")),
            }
        })
        .await;
        self.note_window(Disturbance::Absent(index), begun_ms);
    }

    /// Goes back to a new backup, on this machine.
    async fn restore(&self, index: usize) {
        let _alone = (
            self.locks.pause.lock().await,
            self.locks.resume.lock().await,
            self.locks.release.lock().await,
            self.locks.ledger.lock().await,
            self.locks.fault.lock().await,
            self.locks.clock.lock().await,
        );
        let machine = &self.machines[index];
        let begun_ms = now_ms();
        retry("a backup is taken", || machine.cluster(&["backup", "now"])).await;
        self.machines.iter().for_each(Machine::kill9);
        machine
            .set_up("recover", &["--from", &self.backups()])
            .await
            .assert_ok();
        machine.start().await;
        let others = self
            .machines
            .iter()
            .filter(|other| other.name() != machine.name());
        join_all(others.map(|other| join(other, machine))).await;
        wait_healthy(&self.machines.each_ref()).await;
        self.note_window(Disturbance::Restore, begun_ms);
        self.note_fault(&self.machines, begun_ms, true);
    }

    async fn inject(&self, step: Step) {
        let _one = (
            self.locks.fault.lock().await,
            self.locks.nodes[step.machine].lock().await,
        );
        let machine = &self.machines[step.machine];
        let begun_ms = now_ms();
        let link = u8::try_from(step.machine).expect("there are three machines");
        match step.action {
            Action::Kill | Action::Crash => {
                machine.kill9();
                if step.action == Action::Crash {
                    self.signal_containers(machine, Signal::SIGKILL);
                }
                outage(step.length).await;
                machine.start().await;
            }
            Action::Cut => {
                self.site.network().cut(link);
                outage(step.length).await;
                self.site.network().heal(link);
            }
            _ => {
                // Containers have network namespaces of their own.
                self.site.network().signal(link, Signal::SIGSTOP);
                self.signal_containers(machine, Signal::SIGSTOP);
                outage(step.length).await;
                self.signal_containers(machine, Signal::SIGCONT);
                self.site.network().signal(link, Signal::SIGCONT);
            }
        }
        let is_harmless = step.action == Action::Pause && step.length <= HARMLESS_PAUSE;
        self.note_window(
            if is_harmless {
                Disturbance::ShortPause
            } else {
                Disturbance::Fault
            },
            begun_ms,
        );
        // Peers may start an instance of their own even during a short pause, which explains waits but no failures.
        self.note_fault(std::slice::from_ref(machine), begun_ms, !is_harmless);
        // Two pauses in a row would be a long one.
        outage(Duration::from_secs(2)).await;
    }

    /// Waits until the page has a change, through every machine whose node runs.
    async fn expect_page(&self, change: &str, has_change: impl Fn(&str) -> bool) {
        for machine in &self.machines {
            self.expect(Check::CommandHasEffect, EFFECTIVE, || async {
                let page = self.visit(machine).await;
                let is_fine =
                    page.as_deref().is_ok_and(&has_change) || !machine.node().is_running();
                (!is_fine).then(|| format!("after {change}, {} serves {page:?}", machine.name()))
            })
            .await;
        }
    }

    async fn up(&self, machine: &Machine) -> Outcome {
        let words: &[&str] = if self.engines.is_some() {
            &["up"]
        } else {
            &["up", "--process"]
        };
        self.command(machine, words).await
    }

    async fn set_secret(&self, machine: &Machine, value: &str) -> Outcome {
        std::fs::write(self.application.dir.join("password"), value).expect("write the secret");
        self.command(
            machine,
            &["secret", "set", "password", "--file", "password"],
        )
        .await
    }

    pub(super) async fn command(&self, machine: &Machine, words: &[&str]) -> Outcome {
        machine.hearth_in(&self.application.dir, words).await
    }

    fn backups(&self) -> String {
        self.site.dir().join("backups").display().to_string()
    }

    fn note_window(&self, disturbance: Disturbance, begun_ms: u64) {
        let span = begun_ms..now_ms();
        self.history
            .lock()
            .windows
            .push(Window { disturbance, span });
    }

    /// Records a fault of these machines for the checks of the heavy load.
    fn note_fault(&self, machines: &[Machine], begun_ms: u64, may_fail_calls: bool) {
        let names = machines.iter().map(|machine| machine.name().to_owned());
        self.history.lock().faults.push(Fault {
            span: begun_ms..now_ms() + RECONNECTED_MS,
            nodes: names.collect(),
            may_fail_calls,
        });
    }

    pub(super) fn note_failure(&self, begun_ms: u64, outcome: &Outcome) {
        let failure = (begun_ms..now_ms(), outcome.summary());
        self.history.lock().failed_commands.push(failure);
    }
}

/// Repeats a command until it succeeds.
async fn retry<F: Future<Output = Outcome>>(what: &str, mut command: impl FnMut() -> F) -> String {
    eventually(what, WAIT_MAX, || {
        let outcome = command();
        async move {
            let outcome = outcome.await;
            if outcome.is_ok() {
                Ok(outcome.assert_ok())
            } else {
                Err(outcome.summary())
            }
        }
    })
    .await
}

async fn join(machine: &Machine, member: &Machine) {
    let token = retry("a token is made", || member.cluster(&["token"])).await;
    retry("the machine joins", || async {
        machine.set_up("join", &[&token]).await
    })
    .await;
    machine.start().await;
}
