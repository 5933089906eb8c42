//! Lists and changes the members of etcd. It refuses changes for some seconds after each, so callers simply try again later.

use std::sync::Arc;

use config::etcd::{Member, Members};
use etcd_client::{GetOptions, MemberAddOptions};

use crate::Error;

/// A member of etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) id: u64,
    /// Empty until the member has started.
    pub(crate) name: String,
    pub(crate) peer_url: String,
    pub(crate) is_learner: bool,
}

/// The members as of now. Needs a quorum.
pub(crate) async fn list(members: &Members) -> Result<Vec<Listed>, Error> {
    let list = async |member: Arc<Member>| {
        // etcd 3.4 lists what this member has applied. After a read, that is all that was committed.
        read_through_quorum(&member).await?;
        member.cluster().await?.member_list().await
    };
    let listed = |member: &etcd_client::Member| Listed {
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

/// Reads a key, which a member does only after the leader has confirmed its quorum.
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
    /// Gives a learner a vote. etcd refuses that until it has caught up.
    Promote(u64),
    Remove(u64),
    /// Gives a member another peer URL.
    Update(u64, String),
}

impl Change {
    /// Tries the change once, at the member that answered last. Returns whether it was made.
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
