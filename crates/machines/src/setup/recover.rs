//! `hearth cluster recover`: rebuilds a cluster on this machine from its own etcd member, a snapshot or a backup.
//!
//! The credentials are rotated, so that a returning machine cannot interfere with the new cluster.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use config::Settings;
use futures_util::future::join_all;
use protocol::api::{EtcdRole, MachineSetup};
use rcgen::KeyPair;

use super::draft::SettingsDraft;
use super::finish::{PreparedSetup, StoppedNode};
use super::relocate::relocate;
use super::{SetupOptions, drill};
use crate::authority::key_hash;
use crate::etcd::program::Program;
use crate::etcd::store::RosterStore;
use crate::last_quorum::{self, LastQuorum, NewestBackup};
use crate::messages::{Request, Response, Status};
use crate::notice::{Notice, PendingNotice};
use crate::ports::BoundPorts;
use crate::roster::{Machine, Roster};
use crate::state::{Bootstrap, Membership, State};
use crate::{Error, layout, link};

/// A recovery that has checked the machine.
#[derive(Debug)]
pub struct Recovery {
    draft: SettingsDraft,
    settings: Settings,
    key: KeyPair,
    state: Option<State>,
    options: RecoverOptions,
    /// The newest backup, or why it is unknown. `None` until it was looked up.
    newest_backup: Option<Result<NewestBackup, String>>,
}

/// The options specific to `recover`.
#[derive(Debug, Clone, Copy)]
pub struct RecoverOptions {
    /// Whether a backup or a snapshot replaces the machine's own data.
    pub has_source: bool,
    /// Whether a machine with a new address may proceed even though the unreachable voters could form a quorum.
    pub is_forced: bool,
    /// Whether to create an isolated copy that only serves its records, while the original keeps running.
    pub is_drill: bool,
}

/// The backup or snapshot that replaces the machine's data.
#[derive(Debug)]
pub struct RestoreSource {
    /// A snapshot of etcd, or the directory with the files of a single node.
    pub snapshot: PathBuf,
    /// The snapshot's original location, for messages.
    pub origin: String,
    /// When the backup began, in milliseconds since 1970, if that is known.
    pub taken_at_ms: Option<u64>,
    /// The `state.json` of a backup. Without it, the state is looked for beside the snapshot.
    pub state: Option<Vec<u8>>,
    /// The number of code files in a backup.
    pub code_count: Option<usize>,
}

impl Recovery {
    /// Checks that the machine's cluster, if any, needs a recovery. Changes nothing.
    ///
    /// # Errors
    /// Fails if an option is invalid or etcd still has a quorum.
    pub async fn begin(target: &SetupOptions, options: RecoverOptions) -> Result<Self, Error> {
        let has_source = options.has_source;
        let mut draft = SettingsDraft::open(target)?;
        draft.reject_manual_cluster()?;
        let key = draft.layout.key_or_new()?;
        let state = State::load(&draft.layout)?;
        let state = drill::check_machine(&draft, state, options.is_drill)?;
        if state.is_none() && !has_source {
            let cause = format!(
                "this machine is not in a cluster: {} does not exist",
                draft.layout.state.display()
            );
            return Err(Error::invalid(
                cause,
                "run the command on a surviving machine, or specify a backup with --from",
            ));
        }
        if state.as_ref().is_some_and(|state| state.is_removed) && !has_source {
            return Err(Error::conflict(
                "this machine was removed from its cluster, so its data is out of date",
                "run the command on a surviving machine, or specify a backup with --from",
            ));
        }
        draft.describe_machine(target).await?;
        let mut settings = draft.settings()?;
        settings.aws = draft.aws(target)?;
        let recovery = Self {
            settings,
            draft,
            key,
            state,
            options,
            newest_backup: None,
        };
        if let Some(state) = recovery
            .state
            .as_ref()
            .filter(|_| has_source || !recovery.has_moved())
        {
            recovery.find_survivors(state.roster(), has_source).await?;
        }
        Ok(recovery)
    }

    /// The settings with which a backup is read.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The location of the backups that may be newer than this machine's own data, if the recovery uses that.
    pub fn backup_location(&self) -> Option<String> {
        let last = LastQuorum::load(&self.draft.layout)?;
        last.backups.filter(|_| !self.options.has_source)
    }

    /// Sets the newest backup in [`Self::backup_location`], or why it could not be read.
    pub fn set_newest_backup(&mut self, newest: Result<NewestBackup, String>) {
        self.newest_backup = Some(newest);
    }

    /// Writes the new state and starts the service.
    ///
    /// # Errors
    /// Fails if the machine has no usable data, the snapshot is damaged, or a shared etcd lacks the cluster's records.
    pub async fn finish(mut self, restored: Option<RestoreSource>) -> Result<MachineSetup, Error> {
        if restored.is_none()
            && self.has_moved()
            && let Some(state) = &self.state
            && let Some(prepared) =
                Box::pin(relocate(&self.draft, state, self.options.is_forced)).await?
        {
            return Box::pin(prepared.finish()).await;
        }
        let saved = restored
            .as_ref()
            .map(|restored| self.read_saved(restored))
            .transpose()?
            .flatten();
        let mut old = match (&self.state, &saved) {
            (Some(known), _) | (None, Some(known)) => known.membership.clone(),
            (None, None) => {
                let remedy = "run the command on a machine of that cluster, or use a scheduled backup of a cluster created with `hearth cluster init`";
                return Err(Error::invalid(
                    "this is a snapshot of etcd without the keys of its cluster",
                    remedy,
                ));
            }
        };
        if self.options.is_drill {
            drill::isolate(&mut old);
        }
        let survivors = self.find_survivors(&old.roster, restored.is_some()).await?;
        let own_key = key_hash(&self.key);
        if !self.draft.before.machine.managed {
            self.draft
                .take_over(&old.settings, old.roster.is_etcd_shared);
        }
        if old.roster.is_etcd_shared {
            Box::pin(self.check_shared_etcd(&old, restored.as_ref())).await?;
        }
        let mut machine = Machine::new(&self.draft.settings()?, own_key);
        machine.role = if old.roster.is_etcd_shared {
            EtcdRole::Client
        } else {
            EtcdRole::Voter
        };
        let stopped = StoppedNode::ensure(&self.draft).await?;
        let (lock, bootstrap) = stopped
            .undo_on_error(self.prepare_etcd(&old, &machine, restored.as_ref()).await)
            .await?;

        let mut credentials = old.credentials.successor(old.roster.step)?;
        if let Some(saved) = &saved {
            credentials.open_data_of(saved.credentials());
        }
        let mut roster = old.roster.clone();
        let generations = survivors
            .iter()
            .map(|(_, status)| status.generation)
            .chain(saved.iter().map(|saved| saved.roster().generation));
        roster.generation = generations.fold(roster.generation, u64::max);
        roster.begin_recovery(credentials.authority.hash());
        let is_kept = |other: &Machine| !other.name.eq_ignore_ascii_case(&machine.name);
        let kept = survivors
            .into_iter()
            .map(|(survivor, _)| Machine {
                role: EtcdRole::Client,
                ..survivor
            })
            .filter(is_kept);
        roster.machines = std::iter::once(machine.clone()).chain(kept).collect();
        let mut lost = old.roster.machines.clone();
        lost.retain(|machine| roster.machine(&machine.key).is_none());
        let names: Vec<_> = lost.iter().map(|machine| machine.name.as_str()).collect();
        let mut notes = match &restored {
            Some(restored) if self.options.is_drill => drill::notes(restored),
            _ => notes(&names, roster.is_etcd_shared, restored.as_ref()),
        };
        if bootstrap == Bootstrap::ForceNew {
            notes.insert(0, self.describe_own_data());
        }
        // Machines poll the voters that they know, so a recovery on one of those needs no notice.
        let is_known = old
            .roster
            .with_role(EtcdRole::Voter)
            .any(|voter| voter.key == machine.key && voter.is_at(&machine));
        if !lost.is_empty() && !is_known {
            roster.notices.push(PendingNotice {
                notice: Notice::new(&old, &machine.host),
                machines: lost,
                made_at_ms: support::clock::now_ms(),
            });
        }

        let mut state = State::new(
            Membership {
                roster,
                credentials,
                settings: old.settings,
            },
            Some(bootstrap),
        );
        state.is_drill = self.options.is_drill;
        let layout = &self.draft.layout;
        layout.save_key(&self.key)?;
        if self.restoring().exists() {
            layout.discard_etcd()?;
            layout::move_directory(&self.restoring(), &layout.etcd)?;
        }
        state.save(layout)?;
        let prepared = PreparedSetup {
            draft: self.draft,
            key: self.key,
            state,
            lock: Some(lock),
            waits_for_etcd: true,
            notes,
        };
        Box::pin(prepared.finish()).await
    }

    /// Says how old the data of this machine's member is.
    fn describe_own_data(&self) -> String {
        let layout = &self.draft.layout;
        let now_ms = support::clock::now_ms();
        match LastQuorum::load(layout) {
            Some(last) => last.describe(self.newest_backup.as_ref(), now_ms),
            None => last_quorum::describe_unrecorded(layout, now_ms),
        }
    }

    /// Whether the cluster knows this machine at another address.
    fn has_moved(&self) -> bool {
        let machine = Machine::new(&self.settings, key_hash(&self.key));
        let known = self
            .state
            .as_ref()
            .and_then(|state| state.roster().machine(&machine.key));
        known.is_some_and(|known| !known.is_at(&machine))
    }

    /// Rejects a shared etcd that lacks the cluster's records, because a recovery does not restore them.
    async fn check_shared_etcd(
        &self,
        old: &Membership,
        restored: Option<&RestoreSource>,
    ) -> Result<(), Error> {
        let scratch = self.draft.layout.data_dir.join("recovery-files");
        let has_cluster = async {
            let settings = self.draft.settings_with_files(&old.settings, &scratch)?;
            RosterStore::new(&settings).await?.has_cluster().await
        };
        let has_cluster = Box::pin(has_cluster).await;
        layout::remove_directory(&scratch)?;
        let has_cluster = has_cluster.map_err(|error| {
            let remedy = "start the shared etcd; on a new machine, you can select another etcd with --set \
             store.etcd.endpoints=URL and the other [store.etcd] settings";
            Error::unreachable(error.cause(), remedy)
        })?;
        if has_cluster {
            return Ok(());
        }
        Err(Error::conflict(
            "the shared etcd has no records of this cluster, and a recovery does not restore a shared etcd",
            format!(
                "restore it from {} with `etcdutl snapshot restore`, which replaces all its keys, and repeat the command; \
                 decrypt an .age file first, with `age -d -i key.age`",
                restored.map_or("a backup's etcd.db", |restored| restored.origin.as_str())
            ),
        ))
    }

    /// The state at the time of a snapshot, if it was saved.
    fn read_saved(&self, restored: &RestoreSource) -> Result<Option<State>, Error> {
        let beside = layout::state_of_snapshot(&restored.snapshot);
        let Some(bytes) = restored.state.clone().or_else(|| {
            support::input::read_text(&beside)
                .ok()
                .map(String::into_bytes)
        }) else {
            return Ok(None);
        };
        let saved: State = serde_json::from_slice(&bytes).map_err(|error| {
            Error::invalid(
                format!("the backup's state file is damaged: {error}"),
                "try an earlier backup",
            )
        })?;
        let has_other_data = match &self.state {
            Some(own) => own.roster().uid != saved.roster().uid,
            None => self.draft.layout.embedded_store.exists(),
        };
        if has_other_data {
            let remedy = format!(
                "use another machine, or move {} and {} away",
                self.draft.settings_file.display(),
                self.draft.layout.data_dir.display()
            );
            return Err(Error::conflict(
                "this machine contains data that does not belong to the backup's cluster",
                remedy,
            ));
        }
        Ok(Some(saved))
    }

    /// Returns the other running machines. Fails if one of them shows that no recovery is needed, or has newer data
    /// than the backup.
    async fn find_survivors(
        &self,
        roster: &Roster,
        has_source: bool,
    ) -> Result<Vec<(Machine, Status)>, Error> {
        let client = link::Client::new(&self.key)?;
        let own_key = key_hash(&self.key);
        let answers = join_all(
            roster
                .machines
                .iter()
                .map(|machine| client.call(machine, &Request::Status)),
        )
        .await;
        let mut survivors = Vec::new();
        for (machine, answer) in roster.machines.iter().zip(answers) {
            let name = &machine.name;
            let cause = match answer {
                Ok(Response::Status(status)) if status.is_healthy && !has_source => {
                    format!("the cluster works and needs no recovery: {name} can read from etcd")
                }
                Ok(Response::Status(_)) if machine.key == own_key => continue,
                Ok(Response::Status(status))
                    if !has_source || (machine.role == EtcdRole::Client && !status.is_healthy) =>
                {
                    survivors.push((machine.clone(), status));
                    continue;
                }
                Ok(Response::Status(_) | Response::NoMember { .. }) => {
                    format!("the node {name} of the cluster is running")
                }
                _ => continue,
            };
            let remedy = "`hearth cluster remove NODE` removes a lost machine, and `hearth cluster recover` on a running voter keeps the newest \
                          data; to go back to a backup, stop all nodes first";
            return Err(Error::conflict(cause, remedy));
        }
        Ok(survivors)
    }

    fn restoring(&self) -> PathBuf {
        self.draft.layout.etcd.with_extension("restoring")
    }

    /// Checks the machine's own member, or restores the snapshot beside it.
    async fn prepare_etcd(
        &self,
        old: &Membership,
        machine: &Machine,
        restored: Option<&RestoreSource>,
    ) -> Result<(File, Bootstrap), Error> {
        let layout = &self.draft.layout;
        BoundPorts::bind(&self.draft.settings()?, !old.roster.is_etcd_shared).await?;
        let lock = layout.lock()?;
        layout::remove_directory(&self.restoring())?;
        if old.roster.is_etcd_shared {
            return Ok((lock, Bootstrap::New));
        }
        let program = Program::find(&self.settings.machine.etcd_program).await?;
        if let Some(restored) = restored {
            program
                .restore(&restored.snapshot, &self.restoring(), machine)
                .await?;
            return Ok((lock, Bootstrap::New));
        }
        let known = old
            .roster
            .machine(&machine.key)
            .filter(|known| known.role == EtcdRole::Voter && layout.has_etcd_data());
        let Some(known) = known else {
            let voters: Vec<_> = old
                .roster
                .with_role(EtcdRole::Voter)
                .map(|voter| voter.name.as_str())
                .collect();
            let remedy = format!(
                "run the command on one of the voters ({}), or specify a backup with --from",
                voters.join(", ")
            );
            return Err(Error::conflict(
                "this machine has no copy of etcd's data",
                remedy,
            ));
        };
        if known.name != machine.name {
            return Err(Error::invalid(
                format!("etcd knows this machine as {}", known.name),
                "leave out --name",
            ));
        }
        Ok((lock, Bootstrap::ForceNew))
    }
}

/// `hearth cluster recover --undo`: re-enables a machine that was stopped by a recovery elsewhere.
///
/// # Errors
/// Fails if no recovery has stopped this machine.
pub async fn undo_recovery(target: &SetupOptions) -> Result<MachineSetup, Error> {
    let draft = SettingsDraft::open(target)?;
    let state = State::load(&draft.layout)?;
    let Some(mut state) = state.filter(|state| state.replaced_by.is_some()) else {
        return Err(Error::conflict(
            "there is nothing to undo: no recovery on another machine has stopped this one",
            "run the command on each former machine whose node refuses to start",
        ));
    };
    state.ignored_notice = state.replaced_by.take();
    let mut prepared = Box::pin(PreparedSetup::resume(draft, state, target)).await?;
    if prepared.lock.is_none() {
        return Err(prepared.draft.layout.in_use());
    }
    prepared.state.save(&prepared.draft.layout)?;
    prepared.notes.push("Do the same on the other former machines. Stop the recovered cluster, or both run the same schedules and jobs.".to_owned());
    prepared.waits_for_etcd = false;
    Box::pin(prepared.finish()).await
}

fn notes(lost: &[&str], is_etcd_shared: bool, restored: Option<&RestoreSource>) -> Vec<String> {
    let mut notes = vec!["The cluster has a new secret and a new CA. Give clients the new ca.pem. An old ca.pem still works if it \
     is not newer than the recovered data.".to_owned()];
    if !lost.is_empty() {
        notes.push(format!(
            "These machines are no longer members. They stop if they return, and can join again with a new token: {}. If one was stolen, it knew all stored secrets: replace them.",
            lost.join(", ")
        ));
    }
    if is_etcd_shared {
        notes.push(match restored {
            Some(restored) => format!("No records were restored: the cluster uses the records in the shared etcd. To roll them back, restore that etcd from {}.", restored.origin),
            None => "The shared etcd was not changed.".to_owned(),
        });
    } else if let Some(taken_at_ms) = restored.and_then(|restored| restored.taken_at_ms) {
        notes.insert(0, time_note(taken_at_ms));
    }
    notes
}

pub(super) fn time_note(taken_at_ms: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(taken_at_ms));
    format!(
        "The backup was taken at {time}. Later changes and events are lost, and events that were queued at that time are delivered again."
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::SharedSettings;

    #[test]
    fn time_of_a_backup_is_named_only_if_its_records_were_restored() {
        let restored = RestoreSource {
            snapshot: PathBuf::new(),
            origin: "/backup/etcd.db".to_owned(),
            taken_at_ms: Some(1000),
            state: None,
            code_count: None,
        };
        let own = notes(&[], false, Some(&restored));
        assert!(own[0].starts_with("The backup was taken at 1970-01-01T00:00:01Z"));
        let shared = notes(&[], true, Some(&restored)).concat();
        assert!(!shared.contains("The backup was taken at") && shared.contains(&restored.origin));
    }

    #[test]
    fn files_of_a_shared_etcd_are_readable_before_the_machine_has_them() {
        let dir = tempfile::tempdir().unwrap();
        let target = SetupOptions {
            dir: Some(dir.path().to_owned()),
            ..SetupOptions::default()
        };
        let mut draft = SettingsDraft::open(&target).unwrap();
        let mut shared = SharedSettings::default();
        let endpoints = vec!["https://etcd.test:2379"];
        shared
            .values
            .insert("store.etcd.endpoints".to_owned(), endpoints.into());
        shared
            .files
            .insert("store.etcd.ca_file".to_owned(), "pem".to_owned());
        draft.take_over(&shared, true);
        draft.set("cluster.secret_file", "/secret");
        let scratch = dir.path().join("scratch");
        let settings = draft.settings_with_files(&shared, &scratch).unwrap();
        let file = settings.store.etcd.ca_file.unwrap();
        assert_eq!(std::fs::read_to_string(file).unwrap(), "pem");
        assert!(!draft.layout.directory.exists());
    }
}
