//! Queries the health of each etcd member.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::StatusResponse;
use futures_util::future::{join_all, select_ok};
use tokio::time::timeout;

use super::{Member, Members, refused};
use crate::Error;

/// A member of etcd, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member's ID in etcd.
    pub id: u64,
    /// The member's name, empty until it has started. A managed member is named after its node.
    pub name: String,
    /// The URLs at which other members reach this one.
    pub peer_urls: Vec<String>,
    /// Whether the member only replicates data, and does not vote.
    pub is_learner: bool,
    /// The reported status. `None` if the member does not respond, or is not among this node's endpoints.
    pub status: Option<MemberStatus>,
    /// Whether this node has no endpoint for the member, so that its health is unknown.
    pub is_unasked: bool,
}

/// What a member reports about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The etcd version.
    pub version: String,
    /// Whether the member is the leader.
    pub is_leader: bool,
    /// Size of the database file in bytes, which is what the quota limits.
    pub size: u64,
    /// The bytes of that file that are in use.
    pub used: u64,
    /// Alarms and other errors, such as a missing leader.
    pub errors: Vec<String>,
}

impl Members {
    /// Lists the members and asks each for its status. Takes at most twice the time limit.
    ///
    /// # Errors
    /// When no endpoint lists the members in time, as without a quorum.
    pub async fn health(&self, time: Duration) -> Result<Vec<MemberHealth>, Error> {
        let endpoints = self.all();
        let lists = endpoints.iter().map(|member| Box::pin(list(member)));
        let listed = match timeout(time, select_ok(lists)).await {
            Ok(Ok((listed, _))) => listed,
            Ok(Err(error)) => return Err(refused(error.to_string())),
            Err(_) => return Err(refused(format!("no member answered within {time:?}"))),
        };
        let asked = endpoints.iter().map(|member| timeout(time, status(member)));
        let answers: Vec<_> = join_all(asked)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .collect();
        let is_endpoint = |url: &String| endpoints.iter().any(|member| member.url == *url);
        let health = |member: &etcd_client::Member| {
            let id = member.id();
            let is_own = |answer: &&StatusResponse| {
                answer
                    .header()
                    .is_some_and(|header| header.member_id() == id)
            };
            let status = answers.iter().find(is_own).map(|answer| MemberStatus {
                version: answer.version().to_owned(),
                is_leader: answer.leader() == id,
                size: u64::try_from(answer.db_size()).unwrap_or_default(),
                used: u64::try_from(answer.raft_used_db_size()).unwrap_or_default(),
                errors: answer.errors().to_vec(),
            });
            MemberHealth {
                id,
                name: member.name().to_owned(),
                peer_urls: member.peer_urls().to_vec(),
                is_learner: member.is_learner(),
                is_unasked: status.is_none() && !member.client_urls().iter().any(is_endpoint),
                status,
            }
        };
        Ok(listed.iter().map(health).collect())
    }
}

async fn list(member: &Arc<Member>) -> Result<Vec<etcd_client::Member>, etcd_client::Error> {
    let listed = member.cluster().await?.member_list().await?;
    Ok(listed.members().to_vec())
}

async fn status(member: &Arc<Member>) -> Result<StatusResponse, etcd_client::Error> {
    member.maintenance().await?.status().await
}
