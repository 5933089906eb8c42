//! The servers that tests start, kill, stop and cut off: etcd and NATS, on ports that no other test uses.
//!
//! All functions are for tests, and panic with the details when a test cannot continue.

pub mod etcd;
mod http;
pub mod link;
pub mod nats;
pub mod ports;
pub mod process;
pub mod wait;

pub use etcd::Etcd;
pub use link::Link;
pub use nats::Nats;
