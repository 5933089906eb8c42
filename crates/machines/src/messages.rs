//! The messages that machines exchange.

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::credentials::Step;
use crate::notice::Notice;
use crate::roster::Machine;
use crate::state::Membership;

/// A request from another machine. Except for `Join` and `Replaced`, the sender's key must be in the roster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Returns a [`Status`].
    Status,
    /// Returns the [`Membership`].
    Membership,
    /// Returns the [`Membership`], or a [`Trial`] for a dry run.
    Join(Box<Join>),
    /// Adds names to the certificates of all nodes.
    AddTlsNames(Vec<String>),
    /// The sender has this new address.
    Move(Box<Machine>),
    /// The sender has new credentials, and is at this address, which the receiver may not know.
    CatchUp(Box<Machine>),
    /// The cluster was recovered without the receiver.
    Replaced(Notice),
}

/// A machine that wants to join.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) token_secret: String,
    /// The joining machine. The server replaces its key with the connection's key.
    pub(crate) machine: Machine,
    pub(crate) is_name_chosen: bool,
    pub(crate) clock_ms: u64,
    /// If set, the request is a dry run, and the machine responds with this text on each of its ports.
    pub(crate) trial: Option<String>,
}

impl std::fmt::Debug for Join {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Join")
            .field("machine", &self.machine)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    Status(Status),
    Membership(Box<Membership>),
    Trial(Box<Trial>),
    /// The key of the connection is not in the roster of this generation and version.
    NoMember {
        generation: u64,
        version: u64,
    },
    Done,
    Refused(Error),
}

/// A machine's health and rotation progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    /// The generation of its credentials.
    pub(crate) generation: u64,
    /// The rotation step that the machine's node and etcd have completed.
    pub(crate) step: Option<Step>,
    /// Whether the machine can read from etcd, and its own member, if any, is part of the quorum.
    pub(crate) is_healthy: bool,
    /// Random for each process.
    #[serde(default)]
    pub(crate) process: u64,
    /// Major and minor version of its etcd.
    #[serde(default)]
    pub(crate) etcd_version: Option<(u32, u32)>,
}

/// The result of a successful dry run. The joining machine should now check that it can reach `contact`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) contact: Machine,
    pub(crate) is_etcd_shared: bool,
    /// Major and minor version of the etcd that the machine runs.
    pub(crate) etcd_version: Option<(u32, u32)>,
    #[serde(default)]
    pub(crate) etcd_patch: Option<u32>,
    /// The shared settings, which the joining machine validates together with its own.
    pub(crate) settings: crate::state::SharedSettings,
}
