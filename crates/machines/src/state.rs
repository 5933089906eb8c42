//! A machine's cluster state, and the files derived from it for the node and etcd.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use config::Settings;
use protocol::api::EtcdRole;
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::authority::key_hash;
use crate::credentials::Credentials;
use crate::layout::{self, Layout};
use crate::notice::Notice;
use crate::roster::Roster;

/// The state shared by all machines. A machine receives it when it joins, and fetches it from a peer after falling
/// behind.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) roster: Roster,
    /// The credentials that the roster refers to.
    pub(crate) credentials: Credentials,
    pub(crate) settings: SharedSettings,
}

/// The settings that a joining machine inherits, as of this node's last start.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SharedSettings {
    /// The values, by dotted key.
    pub(crate) values: BTreeMap<String, toml::Value>,
    /// The content of files, by the key of the setting that names them.
    pub(crate) files: BTreeMap<String, String>,
}

impl fmt::Debug for SharedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.values.keys().chain(self.files.keys()))
            .finish()
    }
}

/// The content of `state.json`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct State {
    #[serde(flatten)]
    pub(crate) membership: Membership,
    /// How etcd must start, until it has the roster.
    pub(crate) bootstrap: Option<Bootstrap>,
    /// Credentials that this machine generated, which the roster may start referring to at any moment.
    pub(crate) proposed: Option<Credentials>,
    /// The join token that `init` printed, for a repeat of that command.
    pub(crate) first_token: Option<String>,
    /// Whether the cluster has removed this machine.
    pub(crate) is_removed: bool,
    /// The recovery that has left this machine behind.
    #[serde(default)]
    pub(crate) replaced_by: Option<Notice>,
    /// The recovery that the operator has undone on this machine.
    #[serde(default)]
    pub(crate) ignored_notice: Option<Notice>,
    /// Whether this is the copy of a backup, which only serves its records.
    #[serde(default)]
    pub(crate) is_drill: bool,
}

/// How the first member of etcd starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Bootstrap {
    /// Start without data, or from a restored snapshot.
    New,
    /// Start with the existing data, but without the other members.
    ForceNew,
}

impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("State")
            .field("membership", &self.membership)
            .finish_non_exhaustive()
    }
}

impl State {
    pub(crate) fn new(membership: Membership, bootstrap: Option<Bootstrap>) -> Self {
        Self {
            membership,
            bootstrap,
            proposed: None,
            first_token: None,
            is_removed: false,
            replaced_by: None,
            ignored_notice: None,
            is_drill: false,
        }
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.membership.roster
    }

    pub(crate) fn credentials(&self) -> &Credentials {
        &self.membership.credentials
    }

    /// The CA certificate that etcd and its clients trust.
    pub(crate) fn trusted(&self) -> &str {
        self.credentials().trusted(self.roster().step)
    }

    pub(crate) fn load(layout: &Layout) -> Result<Option<Self>, Error> {
        let parse = |text: String| {
            serde_json::from_str(&text).map_err(|error| Error::file("read", &layout.state, error))
        };
        layout::read(&layout.state)?.map(parse).transpose()
    }

    pub(crate) fn save(&self, layout: &Layout) -> Result<(), Error> {
        self.save_as(&layout.state)
    }

    pub(crate) fn save_as(&self, path: &Path) -> Result<(), Error> {
        layout::write(
            path,
            &serde_json::to_string_pretty(self)
                .map_err(|error| Error::file("write", path, error))?,
        )
    }

    /// Issues a new certificate for the node.
    pub(crate) fn write_certificate(
        &self,
        layout: &Layout,
        settings: &Settings,
        key: &KeyPair,
    ) -> Result<(), Error> {
        let mut hosts = ["localhost", "127.0.0.1", "::1"]
            .map(str::to_owned)
            .to_vec();
        hosts.extend(settings.node.advertise.clone());
        let listen = &settings.listen;
        let bound = [listen.functions, listen.events, listen.config, listen.peer]
            .map(|address| address.ip());
        hosts.extend(
            bound
                .iter()
                .filter(|host| !host.is_unspecified())
                .map(ToString::to_string),
        );
        hosts.extend(self.roster().tls_names.iter().cloned());
        hosts.sort();
        hosts.dedup();
        let chain = self.credentials().authority.issue(
            key,
            &settings.node.name,
            hosts,
            settings.machine.certificate_lifetime,
        )?;
        layout::write(&layout.certificate, &chain)
    }

    /// Writes the other derived files.
    pub(crate) fn write_files(&self, layout: &Layout, key: &KeyPair) -> Result<(), Error> {
        let roster = self.roster();
        layout::write(&layout.trust, self.trusted())?;
        layout::write(
            &layout.secret,
            &(self.credentials().secrets(roster.step).join("\n") + "\n"),
        )?;
        if roster.is_etcd_shared {
            return Ok(());
        }
        let own = key_hash(key);
        let mut voters: Vec<_> = roster.with_role(EtcdRole::Voter).collect();
        voters.sort_by_key(|machine| machine.key != own);
        let lines = voters
            .iter()
            .map(|machine| machine.etcd_client_url() + "\n");
        layout::write(&layout.endpoints, &lines.collect::<String>())
    }

    /// Writes the trusted CA certificate to a world-readable file.
    pub(crate) fn write_client_authority(&self, path: &Path) -> Result<(), Error> {
        let certificate = self.trusted();
        if layout::read(path)?.as_deref() == Some(certificate) {
            return Ok(());
        }
        let replace = || {
            let new = support::files::NewFile::begin(path)?;
            new.file().write_all(certificate.as_bytes())?;
            new.file().set_permissions(Permissions::from_mode(0o644))?;
            new.replace()
        };
        replace().map_err(|error| Error::file("write", path, error))
    }
}
