//! Starts or thaws a server for a private connection, on the node where a call would do so. See docs/adr/0017.

use std::sync::Arc;
use std::time::Duration;

use catalog::Reader;
use catalog::registry::{RegisteredFunction, Registry, Role};
use cluster::peer::relay::RelayRejection;
use protocol::{Deadline, ErrorCode, Failure, NodeId};
use tokio::time::{Instant, sleep};

use super::request_stream::CHECK_INTERVAL;
use super::{Attempt, Invoker, Mode};
use crate::instances::stop_reason::StopReason;
use crate::instances::{Checkout, ConnectionHold, Pool, PoolKind, WaitError};
use crate::router::pick::Choice;

/// How long one attempt waits for a start, which continues afterwards. A peer must respond within 5 s.
const START_WAIT: Duration = Duration::from_secs(3);

/// The part of the invoker that private connections use.
#[derive(Debug)]
pub(crate) struct ServerWaker(pub(crate) Invoker);

impl ServerWaker {
    /// Chooses the node that should run the server, among those that have not `failed`. `None` is this node.
    pub(crate) async fn choose_node(
        &self,
        server: &RegisteredFunction,
        failed: &[Option<NodeId>],
    ) -> Result<Option<NodeId>, RelayRejection> {
        let invoker = &self.0;
        let mut attempt = Attempt::new(Mode::Call);
        attempt.refused_by = failed.iter().flatten().cloned().collect();
        attempt.is_refused_here = failed.contains(&None);
        let deadline = Deadline::at((attempt.begun + START_WAIT).into_std());
        let pool = invoker.open_pool(server, deadline, &mut attempt).await;
        let pool = pool.map_err(|_| RelayRejection::NotReady)?;
        match invoker.choose_after_joining(server, &pool, &attempt).await {
            Choice::Local | Choice::Wait | Choice::Cold => Ok(None),
            Choice::Peer(id) | Choice::ColdAt(id) => Ok(Some(id)),
            Choice::Shed(why) => {
                let failure = invoker.shed_here(why, server, &pool);
                Err(RelayRejection::StartFailed(failure.message))
            }
        }
    }

    /// Waits briefly for a running instance on this node. The instance stays awake while the slot is held.
    pub(crate) async fn wake(
        &self,
        server: &RegisteredFunction,
    ) -> Result<Checkout, RelayRejection> {
        let invoker = &self.0;
        if invoker.parts.site_reader.condition.is_drained() {
            return Err(RelayRejection::Unreachable("it is drained".to_owned()));
        }
        let pool = self.pool(server).ok_or(RelayRejection::NotReady)?;
        let mut checkout = match pool.checkout(Instant::now() + START_WAIT).await {
            Ok(checkout) => checkout,
            // The pool also reports the failure of an earlier start while another one is under way.
            Err(WaitError::Failed(failure)) if pool.status().starting == 0 => {
                return Err(start_rejection(failure));
            }
            Err(_) => return Err(RelayRejection::NotReady),
        };
        if checkout.is_frozen() {
            let mut attempt = Attempt::new(Mode::Call);
            let thawed = invoker.thaw(&mut checkout, server, &mut attempt).await;
            thawed.map_err(|_| RelayRejection::NotReady)?;
        }
        Ok(checkout)
    }

    /// The server's pool on this node.
    pub(crate) fn pool(&self, server: &RegisteredFunction) -> Option<Arc<Pool>> {
        let pools = self.0.parts.pools.load();
        pools.get(server.key).and_then(PoolKind::pool).cloned()
    }

    /// Keeps the instance awake while the future exists. The future completes when the connection must close: a grace period
    /// after the instance began to drain, or after its release was superseded.
    pub(crate) fn lease(
        &self,
        hold: ConnectionHold,
        server: Arc<RegisteredFunction>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let parts = &self.0.parts;
        let registry = parts.registry.clone();
        let closing = parts.site_reader.condition.streams_closing().clone();
        let grace = parts.stream_grace;
        async move {
            let is_retired = || hold.is_draining() || is_superseded(&registry, &server);
            while !is_retired() {
                sleep(CHECK_INTERVAL).await;
            }
            closing.run_until_cancelled(sleep(grace)).await;
            // The executor does not retire an instance that was started after the switch.
            if !hold.is_draining() && is_superseded(&registry, &server) {
                hold.drain(StopReason::Superseded);
            }
        }
    }
}

fn is_superseded(registry: &Reader<Registry>, server: &RegisteredFunction) -> bool {
    registry.load().role(server) == Role::Superseded
}

/// Another node may succeed if this one lacks the engine or the image. A program that fails to start would fail everywhere.
fn start_rejection(failure: Failure) -> RelayRejection {
    match failure.code {
        ErrorCode::EngineUnavailable | ErrorCode::ImageNotFound => {
            RelayRejection::Unreachable(failure.message)
        }
        _ => RelayRejection::StartFailed(failure.message),
    }
}
