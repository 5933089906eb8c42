//! Exercises PostgreSQL and SQLite in runs with containers: writes, releases, backups and volume moves.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::api::{VolumeList, VolumeView};
use reqwest::Method;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::checks::Check;
use super::checks::databases::{Cause, Write};
use super::ledger::{BROKEN, Ledger};
use super::plan::{Action, Step};
use super::{Life, SETTLED, now_ms};
use crate::api::send;
use crate::images::Image;
use crate::machines::{Machine, WAIT_MAX};
use crate::wait::eventually;

/// Of each machine's client of each database.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);
/// Longer than a node holds a request.
const WRITE_TIMEOUT: Duration = Duration::from_secs(35);
const REPEAT_PAUSE: Duration = Duration::from_secs(3);

impl Life {
    /// Deploys the databases, and proves that a second instance would be seen.
    pub(super) async fn set_up_databases(&self) {
        let (Some(ledger), Some(engines)) = (&self.ledger, &self.engines) else {
            return;
        };
        Image::Ledger.load(&engines.builder.engine()).await;
        let first = &self.machines[0];
        let dir = &ledger.dir;
        ledger.write_manifest(["first"; 3]);
        // `hearth up` would compress the image first, which is slow in a test build.
        let built = first.hearth_in(dir, &["build"]).await.assert_ok();
        let name = built.lines().last().unwrap_or_default();
        let import = ["image", "import", &Image::Ledger.archive(), "--name", name];
        first.hearth_in(dir, &import).await.assert_ok();
        first.hearth_in(dir, &["up"]).await.assert_ok();
        self.locks.ledger.lock().await.push_str("first");
        for detector in &ledger.detectors {
            let starts = detector.take_starts();
            self.history.lock().databases.starts.extend(starts);
            let mut sharers = ledger.sharers().iter();
            let is_sharer = sharers.any(|sharer| sharer.function == detector.function);
            let script = format!("mkdir -p /data; {}", detector.announcement());
            // A command runs beside the instance, with its variables and without its volume.
            let words = ["run", detector.function, "--", "sh", "-c", &script];
            first.hearth_in(dir, &words).await.assert_ok();
            let seen = detector.take_starts();
            assert!(
                seen.iter().any(|start| start.containers == 2),
                "the detector misses a second container: {seen:?}"
            );
            assert!(
                !is_sharer || seen.iter().any(|start| start.shared_copies == 2),
                "the detector misses a second copy of the shared volume: {seen:?}"
            );
        }
    }

    /// Writes to each database through each machine.
    pub(super) async fn write_rows(&self, stop: &CancellationToken) {
        let databases = self.ledger.iter().flat_map(|ledger| &ledger.databases);
        let pairs = databases
            .flat_map(|&database| (0..self.machines.len()).map(move |machine| (machine, database)));
        let clients = pairs.map(|(machine, database)| self.write_through(machine, database, stop));
        join_all(Vec::from_iter(clients)).await;
    }

    async fn write_through(
        &self,
        machine: usize,
        database: &'static str,
        stop: &CancellationToken,
    ) {
        for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
            let begun_ms = now_ms();
            let path = format!("/n{}-{number}", machine + 1);
            let row = request(&self.machines[machine], Method::POST, database, &path).await;
            let span = begun_ms..now_ms();
            self.history.lock().databases.writes.push(Write {
                database,
                span,
                row,
            });
            sleep(WRITE_INTERVAL).await;
        }
    }

    /// Releases all functions, only the one without a volume, or all with one that is broken: which one depends on the machine.
    pub(super) async fn deploy_databases(&self, ledger: &Ledger, step: Step) {
        let mut live = self.locks.ledger.lock().await;
        let new = format!("r{}", step.at.as_millis());
        let unchanged = (step.action == Action::DatabasesUnchanged).then(|| live.clone());
        let of_volumes = unchanged.as_deref().unwrap_or(&new);
        let mut releases = [of_volumes, of_volumes, &new];
        let is_broken = step.action == Action::DatabasesBroken;
        if is_broken {
            releases[step.machine] = "broken";
        }
        ledger.write_manifest(releases);
        let machine = &self.machines[step.machine];
        let begun_ms = now_ms();
        self.repeat(|| async {
            let begun_ms = now_ms();
            let outcome = machine.hearth_in(&ledger.dir, &["up", "--wait"]).await;
            let mut history = self.history.lock();
            if is_broken && outcome.is_ok() {
                history
                    .broken
                    .push((Check::CommandHasEffect, outcome.to_string()));
            }
            if outcome.is_ok() || (is_broken && outcome.to_string().contains(BROKEN)) {
                return None;
            }
            let failure = (Cause::Release, begun_ms..now_ms(), outcome.summary());
            history.databases.failed_commands.push(failure);
            Some(outcome.summary())
        })
        .await;
        if !is_broken {
            of_volumes.clone_into(&mut live);
        }
        if unchanged.is_none() {
            self.note_downtime(Cause::Release, begun_ms);
        }
    }

    /// Backs up all volumes, or moves each to another machine.
    pub(super) async fn operate_volumes(&self, step: Step) {
        let machine = &self.machines[step.machine];
        for (index, volume) in (step.machine..).zip(self.list_volumes(machine).await) {
            let name = volume.name.as_str();
            if step.action == Action::VolumeBackup {
                let words = ["volume", "backup", name];
                self.repeat(|| self.try_volume_command(machine, &words))
                    .await;
            } else {
                let is_there = volume.node == self.machines[index % 3].name();
                self.move_volume(name, &self.machines[(index + usize::from(is_there)) % 3])
                    .await;
            }
        }
    }

    /// Moves all volumes off a machine, whose removal must be refused until then.
    pub(super) async fn evacuate(&self, machine: &Machine, target: &Machine) {
        if self.ledger.is_none() {
            return;
        }
        for volume in self.list_volumes(target).await {
            if volume.node == machine.name() {
                let removal = target.cluster(&["remove", machine.name()]).await;
                assert!(!removal.is_ok(), "a machine with volumes: {removal}");
                self.move_volume(volume.name.as_str(), target).await;
            }
        }
    }

    /// Reads all rows, and deletes the application, since its instances would outlive the nodes.
    pub(super) async fn finish_databases(&self) {
        let (Some(ledger), [first, ..]) = (&self.ledger, &self.machines) else {
            return;
        };
        for &database in &ledger.databases {
            let read = || request(first, Method::GET, database, "/");
            let rows = eventually(&format!("{database} lists its rows"), SETTLED, read).await;
            self.history.lock().databases.tables.insert(database, rows);
        }
        self.command(first, &["app", "delete", "ledger"])
            .await
            .assert_ok();
        self.expect(Check::OldReleaseStops, SETTLED, || async {
            let running = ledger
                .detectors
                .iter()
                .find(|detector| detector.is_running())?;
            Some(format!("{} of a deleted application", running.function))
        })
        .await;
        let volumes = self.list_volumes(first).await;
        if !volumes
            .iter()
            .map(|volume| volume.name.as_str())
            .eq(ledger.databases.iter().copied())
        {
            let fault = format!("after the application, the volumes are {volumes:?}");
            self.history.lock().broken.push((Check::RowsStay, fault));
        }
    }

    pub(super) fn note_downtime(&self, cause: Cause, begun_ms: u64) {
        self.history
            .lock()
            .databases
            .downtimes
            .push((cause, begun_ms..now_ms()));
    }

    async fn move_volume(&self, name: &str, target: &Machine) {
        let begun_ms = now_ms();
        let words = ["volume", "move", name, target.name()];
        self.repeat(|| async {
            let failure = self.try_volume_command(target, &words).await?;
            // A move goes on without its command.
            let volumes = self.list_volumes(target).await;
            let is_moved =
                |volume: &VolumeView| volume.name.as_str() == name && volume.node == target.name();
            (!volumes.iter().any(is_moved)).then_some(failure)
        })
        .await;
        self.note_downtime(Cause::Operator, begun_ms);
    }

    /// Runs a command. If it fails, notes that and returns why.
    async fn try_volume_command(&self, machine: &Machine, words: &[&str]) -> Option<String> {
        let begun_ms = now_ms();
        let outcome = self.command(machine, words).await;
        let databases = &mut self.history.lock().databases;
        if outcome.is_ok() {
            databases.operations.push(words[1..].join(" "));
            return None;
        }
        databases
            .failed_commands
            .push((Cause::Operator, begun_ms..now_ms(), outcome.summary()));
        Some(outcome.summary())
    }

    /// Repeats an action until it returns no failure. One that a fault has prevented would prove nothing.
    async fn repeat<F: Future<Output = Option<String>>>(&self, mut attempt: impl FnMut() -> F) {
        self.expect(Check::ActionEnds, SETTLED * 2, || {
            let attempt = attempt();
            async move {
                let failure = attempt.await?;
                sleep(REPEAT_PAUSE).await;
                Some(failure)
            }
        })
        .await;
    }

    async fn list_volumes(&self, machine: &Machine) -> Vec<VolumeView> {
        let list: VolumeList = eventually("the volumes are listed", WAIT_MAX, || async {
            let answer = machine
                .node()
                .try_config(Method::GET, "/v1/spaces/default/volumes", None)
                .await;
            let answer = answer.map_err(|lost| format!("{lost:?}"))?;
            serde_json::from_str(&answer.body).map_err(|_| answer.summary())
        })
        .await;
        list.volumes
    }
}

/// The rows with which the web server of a database answers, or why it does not.
async fn request(
    machine: &Machine,
    method: Method,
    database: &str,
    path: &str,
) -> Result<String, String> {
    let node = machine.node();
    let request = node.client().request(method, node.events_url(path));
    let request = request.header("host", format!("{database}.example.com"));
    match send(request.timeout(WRITE_TIMEOUT)).await {
        Ok(answer) if answer.is_ok() => Ok(answer.body),
        Ok(answer) => Err(format!("{path}: {} {}", answer.status, answer.body)),
        Err(lost) => Err(format!("{path}: {lost:?}")),
    }
}
