//! What led to an invocation or an event: the deliveries and calls since the last request of a client. See docs/adr/0012.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Deadline, JobAttempt};
use crate::application::ReleaseId;
use crate::id::FunctionId;

/// Number of recent functions that a chain remembers.
const FUNCTIONS_MAX: usize = 8;

/// Precedes the hop count in an X-Ray trace header. AWS uses a hash of the function in place of this constant.
const LINEAGE: &str = "Lineage=68656172:";

/// The deliveries and calls that led to an invocation or an event. A client's request has none.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Chain {
    /// The number of consecutive queue deliveries without a delay.
    #[serde(default)]
    pub hops: u32,
    /// The last functions that ran, oldest first.
    #[serde(default)]
    functions: Vec<FunctionId>,
    /// The release to which unqualified synchronous calls are pinned. Cleared when a job or event is delivered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseId>,
    /// Set if the invocation runs a job. The calls and events that the job makes do not inherit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobAttempt>,
    /// The deadline of the waiting parent call. Not preserved in queues.
    #[serde(skip)]
    pub caller_deadline: Option<Deadline>,
    /// The waiting parent call, if it runs on this node. Not preserved in queues.
    #[serde(skip)]
    pub caller: Option<Arc<dyn WaitingCall>>,
}

/// A call whose function made another call.
pub trait WaitingCall: fmt::Debug + Send + Sync {
    /// Completes if the call passes its deadline without a response. Never completes otherwise.
    fn timed_out(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>>;
}

impl Chain {
    /// The chain of a release's command or check.
    pub fn of_release(release: ReleaseId) -> Self {
        Self {
            release: Some(release),
            ..Self::default()
        }
    }

    /// Extends an event's chain with a delivery to a function.
    pub fn next_hop(previous: Option<&Self>, function: &FunctionId) -> Self {
        let mut chain = Self::without_caller(previous);
        chain.hops = chain.hops.saturating_add(1);
        chain.push(function);
        chain
    }

    /// The chain of a call or an event that a function makes while it runs in `own`.
    pub fn made_by(own: Option<&Self>, function: &FunctionId) -> Self {
        let mut chain = Self::without_caller(own);
        if chain.functions.last() != Some(function) {
            chain.push(function);
        }
        chain
    }

    /// The function that ran last.
    pub fn last_function(&self) -> Option<&FunctionId> {
        self.functions.last()
    }

    /// Formats the most recent functions as `a -> b -> a`.
    pub fn path(&self) -> String {
        let names: Vec<_> = self.functions.iter().map(FunctionId::as_str).collect();
        names.join(" -> ")
    }

    /// Adds the hops to an X-Ray trace header, which AWS's SDKs copy into the requests of a function.
    pub fn add_to_x_ray(&self, header: &mut String) {
        if self.hops > 0 && !header.contains(LINEAGE) {
            header.push_str(&format!(";{LINEAGE}{}", self.hops));
        }
    }

    /// Reads what [`Chain::add_to_x_ray`] added.
    pub fn from_x_ray(header: &str) -> Option<Self> {
        let mut fields = header.split(';');
        let hops = fields.find_map(|field| field.trim().strip_prefix(LINEAGE))?;
        Some(Self {
            hops: hops.parse().ok()?,
            ..Self::default()
        })
    }

    fn without_caller(chain: Option<&Self>) -> Self {
        chain.map_or_else(Self::default, |chain| Self {
            hops: chain.hops,
            functions: chain.functions.clone(),
            ..Self::default()
        })
    }

    fn push(&mut self, function: &FunctionId) {
        self.functions.push(function.clone());
        let surplus = self.functions.len().saturating_sub(FUNCTIONS_MAX);
        self.functions.drain(..surplus);
    }
}

/// Compares only the serialized fields.
impl PartialEq for Chain {
    fn eq(&self, other: &Self) -> bool {
        self.hops == other.hops
            && self.functions == other.functions
            && self.release == other.release
            && self.job == other.job
    }
}

impl Eq for Chain {}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> FunctionId {
        name.parse().unwrap()
    }

    #[test]
    fn deliveries_count_and_calls_are_only_named() {
        let delivered = Chain::next_hop(None, &id("a"));
        let called = Chain::made_by(Some(&delivered), &id("a"));
        let emitted = Chain::made_by(Some(&called), &id("b"));
        let mut chain = Chain::next_hop(Some(&emitted), &id("a"));
        assert_eq!((chain.hops, chain.path().as_str()), (2, "a -> b -> a"));
        for _ in 0..100 {
            chain = Chain::next_hop(Some(&chain), &id("c"));
        }
        assert_eq!((chain.hops, chain.functions.len()), (102, FUNCTIONS_MAX));
    }

    #[test]
    fn job_reaches_a_peer_but_not_nested_calls() {
        let mut chain = Chain::next_hop(None, &id("a"));
        chain.job = Some(JobAttempt {
            number: 3,
            group: Some("é".to_owned()),
            progress: Some("12".to_owned()),
        });
        let sent = rmp_serde::to_vec_named(&chain).unwrap();
        assert_eq!(rmp_serde::from_slice::<Chain>(&sent).unwrap(), chain);
        assert_eq!(Chain::made_by(Some(&chain), &id("a")).job, None);
        assert_eq!(Chain::next_hop(Some(&chain), &id("b")).job, None);
    }

    #[test]
    fn hops_survive_an_x_ray_header() {
        let mut header = "Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=0".to_owned();
        Chain::made_by(None, &id("a")).add_to_x_ray(&mut header);
        assert_eq!(Chain::from_x_ray(&header), None);
        for _ in 0..2 {
            Chain::next_hop(None, &id("a")).add_to_x_ray(&mut header);
        }
        assert!(header.ends_with("=0;Lineage=68656172:1"), "{header}");
        assert_eq!(Chain::from_x_ray(&header).map(|chain| chain.hops), Some(1));
        for foreign in ["Lineage=43e12f0f:5", "Lineage=68656172:x", ""] {
            assert_eq!(Chain::from_x_ray(foreign), None, "{foreign}");
        }
    }
}
