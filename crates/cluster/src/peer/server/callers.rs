//! Admission of callers: the certificate must belong to a member.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Shared;
use crate::membership::Members;
use crate::peer::Fingerprint;

/// How long an unknown caller may wait until gossip reports it: it may have learned of this node first.
const UNKNOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// A caller is considered dead after this many consecutive checks without heartbeats.
const DEAD_CHECKS: u32 = 3;
const DEAD_CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// The callers that have connections here.
pub(super) struct Callers {
    members: watch::Receiver<Arc<Members>>,
    stop: CancellationToken,
    /// Cancelled when the caller was removed or has restarted: no one waits for its calls any more.
    present: Mutex<HashMap<Fingerprint, CancellationToken>>,
}

impl Callers {
    pub(super) fn new(members: watch::Receiver<Arc<Members>>, stop: CancellationToken) -> Self {
        Self {
            members,
            stop,
            present: Mutex::default(),
        }
    }

    /// Waits for gossip to report the certificate's owner as a member. Returns the token that closes its connections,
    /// or `None` on timeout.
    pub(super) async fn admit(&self, fingerprint: Fingerprint) -> Option<CancellationToken> {
        let mut members = self.members.clone();
        let known = members.wait_for(|members| is_member(members, fingerprint));
        timeout(UNKNOWN_TIMEOUT, known).await.ok()?.ok()?;
        let mut present = self.present.lock();
        Some(
            present
                .entry(fingerprint)
                .or_insert_with(|| self.stop.child_token())
                .clone(),
        )
    }

    /// Waits until a caller is dead. Keepalive does not probe a connection with unacknowledged data, which fails only after 15 minutes.
    pub(super) async fn wait_until_dead(&self, fingerprint: Fingerprint) {
        let mut misses = 0;
        while misses < DEAD_CHECKS {
            sleep(DEAD_CHECK_INTERVAL).await;
            let members = self.members.borrow();
            let is_alive = members
                .values()
                .any(|member| member.is_alive && member.peer.fingerprint == fingerprint);
            misses = if is_alive { 0 } else { misses + 1 };
        }
    }

    fn drop_non_members(&self, members: &Members) {
        let mut present = self.present.lock();
        let gone = present.extract_if(|fingerprint, _| !is_member(members, *fingerprint));
        gone.for_each(|(_, token)| token.cancel());
    }
}

/// Closes the connections of callers that are no longer members.
pub(super) async fn watch_members(shared: Arc<Shared>) {
    let mut members = shared.callers.members.clone();
    loop {
        tokio::select! {
            () = shared.stop.cancelled() => return,
            changed = members.changed() => match changed {
                Ok(()) => {
                    let members = Arc::clone(&members.borrow_and_update());
                    shared.callers.drop_non_members(&members);
                }
                Err(_) => return,
            },
        }
    }
}

/// A dead member counts too: it may be alive while its heartbeats do not reach this node.
fn is_member(members: &Members, fingerprint: Fingerprint) -> bool {
    members
        .values()
        .any(|member| member.peer.fingerprint == fingerprint)
}
