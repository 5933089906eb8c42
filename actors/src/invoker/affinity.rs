//! Sticky sessions for `affinity = "cookie"`. The cookie identifies a node and an instance by hashes that are opaque to
//! the client.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use protocol::{Function, InstanceId, InstanceKey, Invocation, NodeId, Reply};
use tokio::time::Instant;

use super::{Attempt, AttemptOutcome, Invoker};
use crate::instances::Checkout;

/// How long a client waits for a slot on its instance before it moves to another one.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The value of a cookie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AffinityCookie {
    node: u64,
    instance: u64,
}

/// Whether an invocation belongs to a sticky session.
pub(super) fn is_sticky(function: &Function, invocation: &Invocation) -> bool {
    function.affinity.is_some() && invocation.is_visit()
}

impl Invoker {
    /// Makes one attempt on the client's instance or, if that is gone, on any other.
    pub(super) async fn attempt_sticky(
        &self,
        registered: &Arc<RegisteredFunction>,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        if let Some(checkout) = self.sticky_slot(registered, invocation).await {
            attempt.routed();
            return self.run(checkout, registered, invocation, attempt).await;
        }
        let peer = read_cookie(&registered.function, invocation).and_then(|cookie| {
            let routes = self.parts.routes.load();
            let mut peers = routes.peers.iter().filter(|(_, route)| route.is_usable());
            let (id, _) =
                peers.find(|(id, _)| node_hash(&registered.function, id) == cookie.node)?;
            (!attempt.refused_by.contains(id) && !attempt.without_slot.contains(id))
                .then(|| id.clone())
        });
        let Some(peer) = peer else {
            return self.route(registered, invocation, attempt).await;
        };
        attempt.routed();
        self.forward(&peer, false, registered, invocation, attempt)
            .await
    }

    /// Takes a slot on the client's instance, if that is on this node.
    pub(super) async fn sticky_slot(
        &self,
        registered: &RegisteredFunction,
        invocation: &Invocation,
    ) -> Option<Checkout> {
        let cookie = read_cookie(&registered.function, invocation)?;
        let pool = Arc::clone(self.parts.pools.load().get(registered.key)?.pool()?);
        let is_here = cookie.node == node_hash(&registered.function, &self.parts.node_id);
        let is_match = |id: &InstanceId| is_here && instance_hash(id) == cookie.instance;
        pool.checkout_matching(is_match, Instant::now() + WAIT_MAX)
            .await
    }

    /// Sets the cookie, unless the request already carries the same value.
    pub(super) fn set_cookie(
        &self,
        function: &Function,
        invocation: &Invocation,
        id: &InstanceId,
        reply: &mut Reply,
    ) {
        let node = node_hash(function, &self.parts.node_id);
        let instance = instance_hash(id);
        if read_cookie(function, invocation) == Some(AffinityCookie { node, instance }) {
            return;
        }
        let scheme = invocation
            .call
            .as_ref()
            .and_then(|call| call.headers.get("x-forwarded-proto"));
        let secure = if scheme == Some(b"https") {
            "; Secure"
        } else {
            ""
        };
        let name = cookie_name(function);
        let cookie =
            format!("{name}={node:x}.{instance:x}; Path=/; HttpOnly; SameSite=Lax{secure}");
        reply.headers.push("set-cookie", cookie);
    }
}

/// Each function has its own cookie name, since several functions may share a host.
fn cookie_name(function: &Function) -> String {
    format!("hearth-{:.8}", function.copies_key().to_string())
}

fn read_cookie(function: &Function, invocation: &Invocation) -> Option<AffinityCookie> {
    let headers = &invocation.call.as_ref()?.headers;
    let name = cookie_name(function);
    let lines = headers.iter().filter(|(header, _)| *header == "cookie");
    let mut cookies = lines.flat_map(|(_, line)| line.split(|byte| *byte == b';'));
    let value = cookies.find_map(|cookie| {
        cookie
            .trim_ascii()
            .strip_prefix(name.as_bytes())?
            .strip_prefix(b"=")
    })?;
    let (node, instance) = std::str::from_utf8(value).ok()?.split_once('.')?;
    Some(AffinityCookie {
        node: u64::from_str_radix(node, 16).ok()?,
        instance: u64::from_str_radix(instance, 16).ok()?,
    })
}

/// This hash must be stable across nodes and Hearth versions.
fn node_hash(function: &Function, node: &NodeId) -> u64 {
    let key = InstanceKey::hash([function.space.as_str().as_bytes(), node.as_str().as_bytes()]);
    key.as_bytes()
        .first_chunk()
        .map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

fn instance_hash(id: &InstanceId) -> u64 {
    foldhash::fast::FixedState::default().hash_one(id.as_str())
}
