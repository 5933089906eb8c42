//! Limits each user's or space's share of the config requests, live streams, waits for executions and WebSockets. Admins
//! are not counted for the first two, and some capacity is reserved for them.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use accounts::Caller;
use config::settings::LimitsSettings;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use protocol::{ErrorCode, FunctionId, Space};

use crate::answer_body::AnswerBody;
use crate::client::counted_address;
use crate::error::Error;
use crate::password_throttle::PasswordThrottle;

/// The gateway limits that users and spaces share.
#[derive(Debug)]
pub struct Shares {
    /// Requests to the config API, each of which may hold a connection.
    pub config: Arc<SharedLimit>,
    /// The monitor's live streams.
    pub live: Arc<SharedLimit>,
    /// Requests that wait for executions, by space. Each holds a connection that a call could need.
    waits: Arc<SharedLimit>,
    /// Open WebSockets, by the space of their function.
    websockets: Arc<SharedLimit>,
    /// The number of WebSockets that completed their handshake, and so need no more file descriptors.
    pub open_websockets: Arc<AtomicUsize>,
    /// Uploads and WebSockets, by client address and function. The limit depends on the function.
    visitors: Arc<SharedLimit>,
    /// Wrong passwords for domains, by client address.
    pub passwords: PasswordThrottle,
}

/// A limit per owner, and a total for all owners.
#[derive(Debug)]
pub struct SharedLimit {
    what: &'static str,
    holder_max: usize,
    total_max: usize,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    holders: HashMap<ShareOwner, usize>,
    total: usize,
}

/// The owner whose share a request counts against.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ShareOwner {
    User(String),
    /// A space's instances and anonymous clients.
    Space(String),
    /// A client address at one function.
    Visitor(String),
}

/// Counts a request until it is dropped. The default counts nothing.
#[derive(Debug, Default)]
pub struct SharePermit(Option<Box<(Arc<SharedLimit>, ShareOwner)>>);

impl Shares {
    pub fn new(limits: &LimitsSettings) -> Self {
        // An admin may share one address with all other clients.
        let connections = limits
            .connections_max
            .min(limits.connections_per_address_max);
        let streams = monitor::STREAMS_MAX;
        Self {
            config: SharedLimit::new(
                "requests to the config API (limits.config_requests_per_user_max, limits.connections_per_address_max)",
                limits.config_requests_per_user_max,
                connections / 4 * 3,
            ),
            live: SharedLimit::new("live streams", streams / 8, streams / 4 * 3),
            waits: SharedLimit::new("waits for executions", connections / 2, connections / 4 * 3),
            websockets: SharedLimit::new(
                "WebSockets (limits.websockets_per_space_max)",
                limits.websockets_per_space_max,
                limits.websockets_max.min(limits.connections_max / 4 * 3),
            ),
            open_websockets: Arc::default(),
            visitors: SharedLimit::new("uploads and WebSockets", usize::MAX, usize::MAX),
            passwords: PasswordThrottle::default(),
        }
    }

    /// Counts a client's upload or WebSocket to a function that can serve `capacity` of them. Loopback addresses are
    /// exempt, because they belong to the operator or to a proxy for all clients.
    ///
    /// # Errors
    /// Fails if the address already uses half of the capacity.
    pub fn enter_visitor(
        &self,
        address: IpAddr,
        space: &Space,
        function: &FunctionId,
        capacity: usize,
    ) -> Result<SharePermit, Error> {
        if address.to_canonical().is_loopback() {
            return Ok(SharePermit::default());
        }
        let name = format!(
            "{} of function {space}/{function}",
            counted_address(address)
        );
        self.visitors
            .enter_up_to(ShareOwner::Visitor(name), (capacity / 2).max(1))
    }

    /// Counts a request that waits for executions. Returns `None` if the space or the node has reached its limit.
    pub fn enter_wait(&self, space: &Space) -> Option<SharePermit> {
        let owner = ShareOwner::Space(space.to_string());
        self.waits.enter(Some(owner)).ok()
    }

    /// Counts a WebSocket against a space.
    ///
    /// # Errors
    /// Fails if the space or the node has reached its limit.
    pub fn enter_websocket(&self, space: &Space) -> Result<SharePermit, Error> {
        let entered = self
            .websockets
            .enter(Some(ShareOwner::Space(space.to_string())));
        entered.map_err(|error| match error.code() {
            ErrorCode::Overloaded => Error::too_many_websockets(self.websockets.total_max),
            _ => error,
        })
    }
}

impl ShareOwner {
    /// The owner of a caller's requests, or `None` for an admin.
    pub fn of(caller: &Caller) -> Option<Self> {
        (!caller.is_admin()).then(|| match caller.user_id() {
            Some(user) => Self::User(user.to_string()),
            None => Self::Space(caller.home_space().to_string()),
        })
    }
}

impl SharedLimit {
    fn new(what: &'static str, holder_max: usize, total_max: usize) -> Arc<Self> {
        Arc::new(Self {
            what,
            holder_max: holder_max.max(1),
            total_max: total_max.max(1),
            counts: Mutex::default(),
        })
    }

    /// Counts a request, unless `holder` is `None`.
    ///
    /// # Errors
    /// Fails if the owner's share, or the total for all owners, is exhausted.
    pub fn enter(self: &Arc<Self>, holder: Option<ShareOwner>) -> Result<SharePermit, Error> {
        let Some(holder) = holder else {
            return Ok(SharePermit::default());
        };
        self.enter_up_to(holder, self.holder_max)
    }

    fn enter_up_to(
        self: &Arc<Self>,
        holder: ShareOwner,
        holder_max: usize,
    ) -> Result<SharePermit, Error> {
        let mut counts = self.counts.lock();
        if counts
            .holders
            .get(&holder)
            .is_some_and(|count| *count >= holder_max)
        {
            let (kind, name) = match &holder {
                ShareOwner::User(id) => ("user", id),
                ShareOwner::Space(name) => ("space", name),
                ShareOwner::Visitor(name) => ("client", name),
            };
            return Err(Error::share_exhausted(&format!("{kind} {name}"), self.what));
        }
        if counts.total >= self.total_max {
            return Err(Error::reserved_for_admins(self.what));
        }
        counts.total += 1;
        *counts.holders.entry(holder.clone()).or_default() += 1;
        Ok(SharePermit(Some(Box::new((Arc::clone(self), holder)))))
    }
}

impl SharePermit {
    pub fn is_counted(&self) -> bool {
        self.0.is_some()
    }

    /// Holds the permit until a streamed response finishes.
    pub fn hold(self, body: AnswerBody) -> AnswerBody {
        if !self.is_counted() {
            return body;
        }
        match body {
            AnswerBody::Pieces(_) => body,
            AnswerBody::Stream(stream) => AnswerBody::Stream(stream.on_end(move |_| drop(self))),
            AnswerBody::Routed(body) => AnswerBody::Routed(self.hold_routed(body)),
            AnswerBody::Counted(body, admitted) => {
                AnswerBody::Counted(Box::new(self.hold(*body)), admitted)
            }
        }
    }

    /// Like [`Self::hold`], for the response of an axum handler.
    pub fn hold_routed(self, body: axum::body::Body) -> axum::body::Body {
        // Unlike `map_frame`, `map_err` preserves the body's known length.
        axum::body::Body::new(body.map_err(move |error| {
            let _held = &self;
            error
        }))
    }
}

impl Drop for SharePermit {
    fn drop(&mut self) {
        let Some((limit, holder)) = self.0.as_deref() else {
            return;
        };
        let mut counts = limit.counts.lock();
        counts.total -= 1;
        match counts.holders.get_mut(holder) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.holders.remove(holder)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn websockets_are_limited_for_each_space_and_leave_connections() {
        let shares = Shares::new(&LimitsSettings {
            websockets_per_space_max: 2,
            connections_max: 4,
            ..LimitsSettings::default()
        });
        let enter = |space: &str| shares.enter_websocket(&space.parse().unwrap());
        let held = ["one", "one", "two"].map(|space| enter(space).unwrap());
        assert_eq!(enter("one").unwrap_err().code(), ErrorCode::RateLimited);
        assert_eq!(enter("two").unwrap_err().code(), ErrorCode::Overloaded);
        drop(held);
        assert!(enter("one").is_ok());
    }

    #[test]
    fn address_gets_half_of_a_function_unless_it_is_loopback() {
        let shares = Shares::new(&LimitsSettings::default());
        let space: Space = "shop".parse().unwrap();
        let enter = |address: &str, function: &str| {
            let function: FunctionId = function.parse().unwrap();
            shares.enter_visitor(address.parse().unwrap(), &space, &function, 4)
        };
        let held = ["2001:db8::1", "2001:db8::2"].map(|address| enter(address, "web").unwrap());
        let refusal = enter("2001:db8::3", "web").unwrap_err();
        assert_eq!(refusal.code(), ErrorCode::RateLimited);
        assert!(enter("2001:db8::3", "api").is_ok());
        assert!(enter("2001:db8:0:1::1", "web").is_ok());
        assert!(!enter("::1", "web").unwrap().is_counted());
        drop(held);
        assert!(enter("2001:db8::3", "web").is_ok());
    }

    #[test]
    fn users_leave_live_streams_for_others_and_for_admins() {
        let live = Shares::new(&LimitsSettings::default()).live;
        let enter = |user: usize| live.enter(Some(ShareOwner::User(user.to_string())));
        let mut held: Vec<_> = (0..32).map(|_| enter(0).unwrap()).collect();
        assert_eq!(enter(0).unwrap_err().code(), ErrorCode::RateLimited);
        held.extend((1..).map_while(|user| enter(user).ok()));
        assert_eq!(held.len(), 192);
        assert_eq!(enter(1).unwrap_err().code(), ErrorCode::Overloaded);
        assert!(live.enter(ShareOwner::of(&Caller::operator())).is_ok());
        drop(held);
        assert!(live.counts.lock().holders.is_empty() && live.counts.lock().total == 0);
    }
}
