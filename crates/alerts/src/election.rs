//! Chooses the node that sends alerts, without the store. A sender keeps its role for as long as it responds. Each side of
//! a partition has its own, because a duplicate alert is better than none.

use std::time::Duration;

use protocol::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// A sender that has not begun a round for this long loses its role.
const TERM: Duration = Duration::from_mins(1);

/// A node's part in sending alerts. A node yields to a peer whose role is later in this list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    #[default]
    Follower,
    /// The node knows no sender, and is asking its peers.
    Candidate,
    Sender,
}

/// One node's view of the election.
#[derive(Debug, Default)]
pub(crate) struct Election {
    /// The role that this node has claimed, and when.
    claim: Option<(Role, Instant)>,
    /// The peer to which this node has yielded.
    sender: Option<NodeId>,
}

impl Election {
    pub(crate) fn role(&self) -> Role {
        let claim = self.claim.filter(|(_, at)| at.elapsed() < TERM);
        claim.map_or(Role::Follower, |(role, _)| role)
    }

    pub(crate) fn sender(&self) -> Option<&NodeId> {
        self.sender.as_ref()
    }

    /// Call this before asking the peers for their roles, so that concurrent candidates see each other.
    pub(crate) fn stand(&mut self) {
        self.claim = Some((self.role().max(Role::Candidate), Instant::now()));
    }

    /// Makes this node the sender, unless a peer has a higher role, or the same role and a lower ID.
    pub(crate) fn decide<'a>(
        &mut self,
        own_id: &NodeId,
        peers: impl Iterator<Item = (&'a NodeId, Role)>,
    ) {
        let own_role = self.role();
        let rivals =
            peers.filter(|&(id, role)| role > own_role || (role == own_role && id < own_id));
        let winner = rivals.max_by_key(|&(_, role)| role);
        self.sender = winner.map(|(id, _)| id.clone());
        self.claim = winner.is_none().then(|| (Role::Sender, Instant::now()));
    }
}
