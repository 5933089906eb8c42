//! etcd and NATS servers that tests can start, kill, pause and partition, on ports that no other test uses.
//!
//! All functions panic with the details when a test cannot continue.

mod authority;
pub mod etcd;
mod http;
pub mod link;
pub mod nats;
pub mod ports;
pub mod process;
mod scratch;
pub mod wait;

pub use authority::CertificateAuthority;
pub use etcd::Etcd;
pub use link::Link;
pub use nats::Nats;

const LOOPBACK: &str = "127.0.0.1";

/// How long a server may take to start on a busy machine.
const START_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(1);
