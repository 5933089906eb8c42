//! Communication between nodes: gossip for membership and load (`membership.rs`), and HTTP over mutual TLS for
//! everything else (`peer.rs`). Callers decide routing and retries.
//!
//! # Invariants
//!
//! - chitchat's types stay inside `membership`, so other code does not depend on the gossip library.
//! - Gossip carries only data that may arrive late or never, because UDP is lossy. It avoids IP fragments, which some
//!   networks drop.
//! - Only `membership/pace.rs` sets the gossip rate. The rate depends on the cluster size, because a fixed one would
//!   either slow small clusters or use too much bandwidth in large ones (docs/adr/0005).
//! - A node that is older than the cluster version is never among the [`Members`], so no other crate needs to know of it.
//! - Peer messages are validated like any input, because a peer may be faulty or run another version.
//! - The peer client reports *refused* only if no handler can have seen the call, because refused calls are retried.

pub mod hint;
pub mod identity;
pub mod listen;
pub mod membership;
pub mod peer;
#[cfg(test)]
mod test_counters;
pub mod v0_2;

pub use hint::CapacityHint;
pub use identity::Identity;
pub use membership::list::MemberList;
pub use membership::{LocalState, Member, Members, Membership};
pub use peer::client::HttpPeerClient;
pub use peer::requests::peers;
#[cfg(any(test, feature = "test-util"))]
pub use peer::scripted::ScriptedPeer;
pub use peer::server::PeerServer;
pub use peer::{Peer, PeerClient, PeerHandler};
