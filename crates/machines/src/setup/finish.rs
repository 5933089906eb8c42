//! The steps shared by all setup commands: stopping the node, writing the derived files, and starting the service.

use std::fs::File;
use std::time::Duration;

use config::Settings;
use protocol::ErrorCode;
use protocol::api::{EtcdRole, MachineSetup};
use rcgen::KeyPair;
use tokio::time::{Instant, sleep};

use super::draft::SettingsDraft;
use super::service;
use crate::authority::{key_hash, random_hex};
use crate::messages::{Request, Response};
use crate::roster::{Machine, host_and_port};
use crate::state::State;
use crate::{Error, layout, link};

/// A learner can need longer for a large etcd. The node keeps trying after the command times out.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A machine on which no node runs.
#[derive(Debug)]
pub(super) struct StoppedNode {
    was_running: bool,
}

impl StoppedNode {
    /// Stops the service. A node that the user runs must be stopped already.
    pub(super) async fn ensure(draft: &SettingsDraft) -> Result<Self, Error> {
        let stopped = Self {
            was_running: draft.is_service && service::stop().await?,
        };
        if draft.layout.is_node_running() {
            return Err(draft.layout.in_use());
        }
        Ok(stopped)
    }

    /// Starts the service again if a command has failed before it changed anything.
    pub(super) async fn undo_on_error<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        if outcome.is_err() && self.was_running {
            // The first error is the one to report.
            let _ = service::start().await;
        }
        outcome
    }
}

/// A saved state, and everything else needed to finish the setup.
#[derive(Debug)]
pub(super) struct PreparedSetup {
    pub(super) draft: SettingsDraft,
    pub(super) key: KeyPair,
    pub(super) state: State,
    /// `None` if the node is running, and keeps the files current.
    pub(super) lock: Option<File>,
    pub(super) notes: Vec<String>,
    /// False if etcd needs machines that are still to be started.
    pub(super) waits_for_etcd: bool,
}

impl PreparedSetup {
    /// Continues with the state of an earlier run, which must be for the same machine.
    pub(super) async fn resume(
        mut draft: SettingsDraft,
        state: State,
        target: &super::SetupOptions,
    ) -> Result<Self, Error> {
        let key = draft.layout.key_or_new()?;
        let Some(known) = state.roster().machine(&key_hash(&key)) else {
            return Err(Error::file(
                "use",
                &draft.layout.state,
                "it does not match node.key in the same directory",
            ));
        };
        if target.name.is_none() {
            draft.set("node.name", known.name.as_str());
        }
        if target
            .advertise
            .as_ref()
            .is_none_or(|host| host.trim_matches(['[', ']']) == known.host)
        {
            draft.describe_machine(target).await?;
            if !draft.before.machine.managed {
                draft.take_over(&state.membership.settings, state.roster().is_etcd_shared);
            }
            let machine = Machine::new(&draft.settings()?, known.key.clone());
            if (&machine.name, machine.address(), machine.etcd_peer_url())
                == (&known.name, known.address(), known.etcd_peer_url())
            {
                // A running node's agent holds this lock.
                let lock = match draft.layout.lock() {
                    Err(error)
                        if error.code() == ErrorCode::Conflict && draft.before.machine.managed =>
                    {
                        None
                    }
                    lock => Some(lock?),
                };
                return Ok(Self {
                    draft,
                    key,
                    state,
                    lock,
                    waits_for_etcd: true,
                    notes: Vec::new(),
                });
            }
        }
        let cause = format!(
            "this machine is in a cluster already, as {} at {}",
            known.name,
            known.address()
        );
        Err(Error::conflict(
            cause,
            format!(
                "repeat the command with those options, or give it a new address with `hearth cluster recover --advertise ADDRESS`; to begin again, {}",
                leave_instructions(&draft)
            ),
        ))
    }

    /// Writes the remaining files, and starts the service.
    pub(super) async fn finish(mut self) -> Result<MachineSetup, Error> {
        let settings = self.draft.settings()?;
        let is_running = self.lock.is_none();
        if !is_running {
            self.write_files(&settings)?;
        }
        let is_changed = self.draft.write()?;
        self.lock = None;
        if self.draft.is_service {
            service::enable(&self.draft, &settings, is_changed).await?;
            if self.waits_for_etcd {
                self.wait_until_settled(&settings).await?;
            }
            if settings.process.allow {
                self.notes.push("The service does not run as root, because process.allow is set. Containers therefore need Docker or Podman.".to_owned());
            }
        }
        if is_changed && is_running && !self.draft.is_service {
            self.notes
                .push("The settings have changed: restart the node.".to_owned());
        }
        let roster = self.state.roster();
        if !roster.is_etcd_shared && !self.state.is_drill {
            let count = roster.machines.len();
            let is_pending = count >= 3 && roster.with_role(EtcdRole::Voter).count() < 3;
            let note = if is_pending {
                "Once three nodes run, the cluster survives the loss of one. `hearth cluster machines` shows when."
            } else {
                protocol::api::etcd_resilience(count)
            };
            self.notes.push(note.to_owned());
        }
        Ok(MachineSetup {
            is_running: is_running || self.draft.is_service,
            settings_file: self.draft.settings_file.display().to_string(),
            ca_file: self.draft.ca_file.display().to_string(),
            ca_hash: format!("sha256:{}", roster.authority),
            api: format!(
                "https://{}",
                host_and_port(
                    settings.node.advertise.as_deref().unwrap_or_default(),
                    settings.listen.config.port()
                )
            ),
            node: settings.node.name,
            admin_token_file: None,
            join_token: None,
            notes: self.notes,
        })
    }

    fn write_files(&self, settings: &Settings) -> Result<(), Error> {
        let Self {
            draft, key, state, ..
        } = self;
        let layout = &draft.layout;
        state.write_certificate(layout, settings, key)?;
        state.write_files(layout, key)?;
        draft
            .ca_file
            .parent()
            .map_or(Ok(()), layout::create_directory)?;
        state.write_client_authority(&draft.ca_file)?;
        if !layout.local_token.exists() {
            layout::write(&layout.local_token, &(random_hex::<32>() + "\n"))?;
        }
        for (setting, content) in &state.membership.settings.files {
            layout::create_directory(&layout.shared_files)?;
            layout::write(&layout.shared_files.join(setting), content)?;
        }
        Ok(())
    }

    /// Returns this machine with a local address, which also works behind NAT.
    pub(super) fn local_machine(&self, settings: &Settings) -> Machine {
        let mut own = Machine::new(settings, key_hash(&self.key));
        let bound = settings.listen.peer.ip();
        own.host = if bound.is_unspecified() {
            "localhost".to_owned()
        } else {
            bound.to_string()
        };
        own
    }

    /// Waits until the node can read from etcd and, if the cluster needs another voter, has become one.
    async fn wait_until_settled(&mut self, settings: &Settings) -> Result<(), Error> {
        let client = link::Client::new(&self.key)?;
        let own = self.local_machine(settings);
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(Response::Membership(membership)) =
                client.call(&own, &Request::Membership).await
            {
                let roster = &membership.roster;
                let role = roster.machine(&own.key).map(|machine| machine.role);
                let has_role = role == Some(EtcdRole::Voter)
                    || (role == Some(EtcdRole::Client) && !roster.lacks_voter());
                if has_role
                    && !roster.is_rotating()
                    && client
                        .status(&own)
                        .await
                        .is_some_and(|status| status.is_healthy)
                {
                    self.state.membership = *membership;
                    return Ok(());
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        let cause = format!(
            "the node is running, but did not finish joining etcd within {SETTLE_TIMEOUT:?}"
        );
        Err(Error::new(
            ErrorCode::DeadlineExceeded,
            cause,
            "it keeps trying; `sudo hearth doctor` and `journalctl -u hearth` show why",
        ))
    }
}

/// Returns the instructions for leaving a cluster.
pub(super) fn leave_instructions(draft: &SettingsDraft) -> String {
    format!(
        "run `hearth cluster remove NODE` on another machine if there is one, stop the node, and move {} and {} away",
        draft.settings_file.display(),
        draft.layout.data_dir.display()
    )
}
