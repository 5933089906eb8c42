//! Lists and changes etcd's members. etcd rejects further changes for a few seconds after each one, so callers retry
//! later.

use std::sync::Arc;

use etcd_client::{GetOptions, MemberAddOptions};
use store::etcd::{Member, Members};

use crate::Error;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EtcdMember {
    pub(crate) id: u64,
    /// Empty until the member has started.
    pub(crate) name: String,
    pub(crate) peer_url: String,
    pub(crate) is_learner: bool,
}

/// Lists the current members. Requires a quorum.
pub(crate) async fn list(members: &Members) -> Result<Vec<EtcdMember>, Error> {
    let list = async |member: Arc<Member>| {
        // etcd 3.4 lists only the changes that this member has applied. A linearizable read first brings it up to
        // date.
        read_through_quorum(&member).await?;
        member.cluster().await?.member_list().await
    };
    let listed = |member: &etcd_client::Member| EtcdMember {
        id: member.id(),
        name: member.name().to_owned(),
        peer_url: member.peer_urls().first().cloned().unwrap_or_default(),
        is_learner: member.is_learner(),
    };
    Ok(members
        .read(list)
        .await?
        .members()
        .iter()
        .map(listed)
        .collect())
}

/// Performs a linearizable read, which succeeds only after the leader has confirmed its quorum.
pub(crate) async fn read_through_quorum(member: &Member) -> Result<(), etcd_client::Error> {
    member
        .kv()
        .await?
        .get("quorum", Some(GetOptions::new().with_count_only()))
        .await
        .map(drop)
}

/// A change of the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds a learner with this peer URL.
    Add(String),
    /// Promotes a learner to a voter. etcd rejects this until the learner has caught up.
    Promote(u64),
    Remove(u64),
    /// Changes a member's peer URL.
    Update(u64, String),
}

impl Change {
    /// Tries the change once on the member that responded last, and returns whether it succeeded.
    pub(crate) async fn attempt(&self, members: &Members) -> bool {
        let Some(attempt) = members.attempts().next().await else {
            return false;
        };
        let change = async {
            let mut cluster = attempt.member.cluster().await?;
            match self {
                Self::Add(url) => cluster
                    .member_add(
                        [url.clone()],
                        Some(MemberAddOptions::new().with_is_learner()),
                    )
                    .await
                    .map(drop),
                Self::Promote(id) => cluster.member_promote(*id).await.map(drop),
                Self::Remove(id) => cluster.member_remove(*id).await.map(drop),
                Self::Update(id, url) => cluster.member_update(*id, [url.clone()]).await.map(drop),
            }
        };
        let outcome = attempt.run(change).await;
        if let Err(fault) = &outcome {
            tracing::debug!(change = ?self, why = fault.why, "etcd refused a change of its members");
        }
        outcome.is_ok()
    }
}
