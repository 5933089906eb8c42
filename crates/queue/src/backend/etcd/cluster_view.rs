//! The task that watches the other nodes, twice a second.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, GetOptions, KeyValue, Txn, TxnOp, TxnOpResponse};
use protocol::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::etcd::Member;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::FailureDetector;
use super::idle::IdleWatch;
use super::keys::{Range, SessionId};
use super::maintenance::Maintenance;
use super::shared::{Shared, of_etcd};
use super::takeover::Takeover;
use super::transaction::SessionStatus;
use crate::backend::{DeliveryId, Error};

/// The interval between rounds. Each reads the view, unless the queue is idle.
pub(super) const EVERY: Duration = Duration::from_millis(500);
/// If gossip reports a node as dead, its session is revoked after this fraction of its lease passes without a renewal.
/// By default, that tolerates a 4 s pause that begins just before a renewal.
const SILENT_SHARE: (i64, i64) = (6, 10);

/// The state of the cluster's queue in etcd, without the deliveries, all as of one revision.
#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) revision: i64,
    pub(super) sessions: Vec<SeenSession>,
    /// The IDs of all sessions, including those whose status is damaged.
    live: HashSet<SessionId>,
    pub(super) owners: HashMap<SessionId, Owner>,
    pub(super) cancel_requests: HashMap<u64, CancelRequest>,
    pub(super) dead: i64,
}

/// A session of some node.
#[derive(Debug)]
pub(super) struct SeenSession {
    pub(super) id: SessionId,
    pub(super) status: SessionStatus,
    pub(super) created: i64,
    /// The revision of the session's last transaction.
    written_at: i64,
    lease: i64,
}

/// The owner of deliveries: a session, which may have ended.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Owner {
    #[serde(rename = "n")]
    pub(super) node: NodeId,
    /// The session shut down gracefully, with no delivery running.
    #[serde(rename = "l", default)]
    pub(super) has_left: bool,
    /// A placeholder without a session, created by a busy node to hand over deliveries.
    #[serde(rename = "h", default)]
    pub(super) is_handed: bool,
    /// Whether the owner stores the start of a final attempt. Earlier versions do not.
    #[serde(rename = "s", default)]
    pub(super) stores_starts: bool,
}

/// A request to all nodes to cancel a delivery.
#[derive(Debug, Default)]
pub(super) struct CancelRequest {
    pub(super) id: Option<DeliveryId>,
    pub(super) asker: Option<SessionId>,
    /// The revision of the request's last change.
    pub(super) revision: i64,
    /// The sessions that have answered, and whether they had the delivery.
    pub(super) answers: HashMap<SessionId, bool>,
}

impl Owner {
    pub(super) fn write(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("strings and booleans can be encoded")
    }
}

impl View {
    pub(super) fn has(&self, session: SessionId) -> bool {
        self.sessions.iter().any(|seen| seen.id == session)
    }

    /// The revision of the last transaction of any session.
    pub(super) fn written_at(&self) -> i64 {
        let revisions = self.sessions.iter().map(|seen| seen.written_at);
        revisions.max().unwrap_or(0)
    }

    /// The owners whose session is gone.
    pub(super) fn orphans(&self) -> impl Iterator<Item = (SessionId, &Owner)> {
        let owners = self.owners.iter().map(|(id, owner)| (*id, owner));
        owners.filter(|(id, _)| !self.live.contains(id))
    }

    /// Whether this is the oldest session, whose node runs the cluster-wide maintenance.
    pub(super) fn is_oldest(&self, session: SessionId) -> bool {
        let oldest = self.sessions.iter().min_by_key(|seen| seen.created);
        oldest.is_some_and(|oldest| oldest.id == session)
    }
}

impl Shared {
    /// Watches the cluster until the session of this node is gone, and returns the reason.
    pub(super) async fn watch_cluster(
        &self,
        session: SessionId,
        lease: i64,
        failure_detector: &dyn FailureDetector,
    ) -> String {
        let mut takeover = Takeover::new(session);
        let mut maintenance = Maintenance::default();
        let mut tick = interval(EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut view = View::default();
        let mut idle = IdleWatch::new();
        loop {
            let is_outdated = tokio::select! {
                _ = tick.tick() => !idle.is_view_current(self),
                () = self.refresh.notified() => true,
                () = idle.changed() => true,
            };
            if is_outdated {
                let asked_at = Instant::now();
                let written_at = self.state.lock().cluster.written_at;
                view = match self.view().await {
                    Ok(view) => view,
                    Err(error) => {
                        tracing::debug!(%error, "reading the state of the cluster failed");
                        continue;
                    }
                };
                if !view.has(session) {
                    return "others declared this node dead, or its session in etcd expired"
                        .to_owned();
                }
                let is_behind =
                    |seen: &SeenSession| seen.id == session && seen.written_at < written_at;
                if view.sessions.iter().any(is_behind) {
                    return "etcd was restored, and lacks its last transactions".to_owned();
                }
                self.record_view(&view, session, asked_at);
                Box::pin(idle.observe(self, &view)).await;
            }
            self.answer_cancel_requests(&view, session).await;
            self.end_sessions_of_the_dead(&view, session, lease, failure_detector)
                .await;
            takeover.run_once(self, &view).await;
            self.hand_over(&view, session).await;
            maintenance.run_once(self, &view, session).await;
        }
    }

    /// Reads the state of the cluster's queue.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    pub(super) async fn view(&self) -> Result<View, Error> {
        let keys = &self.keys;
        let all =
            |range: Range| TxnOp::get(range.from, Some(GetOptions::new().with_range(range.end)));
        let dead = keys.all_dead();
        let count = GetOptions::new().with_range(dead.end).with_count_only();
        let request = Txn::new().and_then([
            all(keys.sessions()),
            all(keys.owners()),
            all(keys.cancel_requests()),
            TxnOp::get(dead.from, Some(count)),
        ]);
        let read = async |member: Arc<Member>| member.kv().await?.txn(request.clone()).await;
        let response = self.members.read(read).await;
        let response = response.map_err(of_etcd)?;
        let mut view = View {
            revision: response.header().map_or(0, |header| header.revision()),
            ..View::default()
        };
        let mut answers = response
            .op_responses()
            .into_iter()
            .filter_map(|answer| match answer {
                TxnOpResponse::Get(range) => Some(range),
                _ => None,
            });
        let mut records = || {
            let next = answers.next();
            next.map(|mut range| (range.count(), range.take_kvs()))
                .unwrap_or_default()
        };
        for record in records().1 {
            view.live.extend(keys.session_of(record.key()));
            view.sessions.extend(self.parse_session(&record));
        }
        let owners = records().1;
        let owners = owners.iter().filter_map(|record| self.owner(record));
        view.owners = owners.collect();
        for record in records().1 {
            self.read_cancel_request(&mut view.cancel_requests, &record);
        }
        view.dead = records().0;
        Ok(view)
    }

    fn parse_session(&self, record: &KeyValue) -> Option<SeenSession> {
        Some(SeenSession {
            id: self.keys.session_of(record.key())?,
            status: decode(record)?,
            created: record.create_revision(),
            written_at: record.mod_revision(),
            lease: record.lease(),
        })
    }

    fn owner(&self, record: &KeyValue) -> Option<(SessionId, Owner)> {
        let id = self.keys.session_of(record.key())?;
        Some((id, decode(record)?))
    }

    fn read_cancel_request(
        &self,
        cancel_requests: &mut HashMap<u64, CancelRequest>,
        record: &KeyValue,
    ) {
        let Some((number, session)) = self.keys.parse_cancel_request(record.key()) else {
            return;
        };
        let request = cancel_requests.entry(number).or_default();
        match session {
            Some(session) => {
                request
                    .answers
                    .insert(session, record.value() == CancelRequest::YES);
            }
            None => {
                (request.id, request.asker) = CancelRequest::read(record.value());
                request.revision = record.mod_revision();
            }
        }
    }

    fn record_view(&self, view: &View, session: SessionId, asked_at: Instant) {
        let others = view.sessions.iter().filter(|seen| seen.id != session);
        let mut state = self.state.lock();
        if let Some(current) = &mut state.session {
            current.confirm_session(asked_at);
        }
        state.cluster.bytes_elsewhere = others.map(|seen| seen.status.bytes).sum();
        state.cluster.count_dead(view.dead, view.revision);
        self.update_meters(&mut state);
    }

    /// Revokes dead sessions before their leases expire. A session is dead if it belongs to an earlier process of this
    /// node, or if its node is silent in both gossip and etcd.
    async fn end_sessions_of_the_dead(
        &self,
        view: &View,
        session: SessionId,
        lease: i64,
        failure_detector: &dyn FailureDetector,
    ) {
        for seen in view.sessions.iter().filter(|seen| seen.id != session) {
            let SessionStatus {
                node, generation, ..
            } = &seen.status;
            let is_own_past = *node == self.options.node && seen.lease != lease;
            let is_dead = is_own_past
                || (failure_detector.is_dead(node, *generation)
                    && self.is_silent(seen.lease).await);
            if is_dead && self.end_session_of(seen).await {
                tracing::info!(%node, session = %seen.id, "taking over the deliveries of a dead node");
                self.refresh.notify_one();
            }
        }
    }

    /// Whether a lease has gone unrenewed for [`SILENT_SHARE`] of its TTL.
    async fn is_silent(&self, lease: i64) -> bool {
        let read_ttl = async |member: Arc<Member>| {
            let response = member.leases().await?.time_to_live(lease, None).await?;
            Ok((response.ttl(), response.granted_ttl()))
        };
        let (silent, all) = SILENT_SHARE;
        match self.members.read(read_ttl).await {
            // Etcd returns whole seconds, rounded down.
            Ok((left, granted)) => (left + 1) * all <= granted * (all - silent),
            Err(_) => false,
        }
    }

    async fn end_session_of(&self, seen: &SeenSession) -> bool {
        let key = self.keys.session(seen.id);
        let is_same = Compare::create_revision(key.as_str(), CompareOp::Equal, seen.created);
        let end = Txn::new()
            .when([is_same])
            .and_then([TxnOp::delete(key, None)]);
        let end = async |member: Arc<Member>| member.kv().await?.txn(end.clone()).await;
        let ended = self.members.read(end).await;
        ended.is_ok_and(|ended| ended.succeeded())
    }

    /// Closes this node's session gracefully. No delivery may be running.
    pub(super) async fn end_session(&self, session: SessionId) -> Result<(), Error> {
        let key = self.keys.session(session);
        let owner = Owner {
            node: self.options.node.clone(),
            has_left: true,
            is_handed: false,
            stores_starts: true,
        };
        let end = Txn::new()
            .when([Compare::version(key.as_str(), CompareOp::Greater, 0)])
            .and_then([
                TxnOp::delete(key, None),
                TxnOp::put(self.keys.owner(session), owner.write(), None),
            ]);
        let end = async |member: Arc<Member>| member.kv().await?.txn(end.clone()).await;
        let ended = self.members.read(end).await;
        ended.map(|_| ()).map_err(of_etcd)
    }
}

/// When each session was first seen in some state.
pub(super) type Since = HashMap<SessionId, Instant>;

/// Decodes a record from MessagePack, and reports it if it is damaged.
pub(super) fn decode<T: DeserializeOwned>(record: &KeyValue) -> Option<T> {
    let report = |error: &_| store::report_damage(&String::from_utf8_lossy(record.key()), error);
    rmp_serde::from_slice(record.value())
        .inspect_err(report)
        .ok()
}
