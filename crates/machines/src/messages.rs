//! What machines say to each other.

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::credentials::Step;
use crate::notice::Notice;
use crate::roster::Machine;
use crate::state::Membership;

/// A request. All but `Join` and `Replaced` need the key of a machine of the roster.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Answered with a [`Status`].
    Status,
    /// Answered with the [`Membership`].
    Membership,
    /// Answered with the [`Membership`], or for a trial with a [`Trial`].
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
    /// Its key is that of the connection.
    pub(crate) machine: Machine,
    pub(crate) is_name_chosen: bool,
    pub(crate) clock_ms: u64,
    /// Makes this a trial, which changes nothing. The machine answers with this text at each of its ports.
    pub(crate) trial: Option<String>,
}

impl std::fmt::Debug for Join {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Join")
            .field("machine", &self.machine)
            .finish_non_exhaustive()
    }
}

/// The answer to a request.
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

/// How a machine is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    /// The generation of its credentials.
    pub(crate) generation: u64,
    /// The step of that generation which its node and its etcd have taken.
    pub(crate) step: Option<Step>,
    /// Whether it reads from etcd, and its own member is part of the quorum if it has one.
    pub(crate) is_healthy: bool,
    /// Random for each process. Earlier versions send none.
    #[serde(default)]
    pub(crate) process: u64,
    /// Major and minor version of its etcd. Earlier versions send none.
    #[serde(default)]
    pub(crate) etcd_version: Option<(u32, u32)>,
}

/// The cluster would admit the machine, which should check that it reaches this one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Trial {
    pub(crate) contact: Machine,
    pub(crate) is_etcd_shared: bool,
    /// Major and minor version of the etcd that the machine runs.
    pub(crate) etcd_version: Option<(u32, u32)>,
    #[serde(default)]
    pub(crate) etcd_patch: Option<u32>,
    /// For the check that this machine's settings fit.
    pub(crate) settings: crate::state::SharedSettings,
}
