//! A test harness that starts real clusters (`hearth` processes, etcd and functions) and injects faults into them.
//!
//! [`Sandbox`] is the entry point.
//!
//! # Invariants
//!
//! - A sandbox owns its directory, ports, cluster secret, etcd and nodes, and cleans them up on drop, so that tests can
//!   run in parallel.
//! - Deliveries are recorded outside the nodes, because the evidence must survive when a node is killed.
//! - Functions panic with details when a test cannot continue, because their only callers are tests.
//! - Tests wait for a condition with a stated timeout, because fixed sleeps fail on a busy machine. Only an outage that
//!   must last a given time is timed ([`outage`]).
//! - A test whose container engine is missing fails and says so, because skipping it would look like a pass.
//!
//! # Layout
//!
//! The harness runs the `hearth` binary and does not link it. [`history`] and [`workflows`] contain fault checkers.
//! `tests/cluster` runs as an ordinary user, while `tests/system` needs root, an engine, a browser or installed
//! clients. `clients/` contains programs that use pinned third-party libraries. `scripts/clients.sh` installs these
//! libraries, and `scripts/workflow-clients.sh` installs the ones for the long workflow tests.

pub mod account;
pub mod api;
pub mod archive;
pub mod backups;
pub mod browser;
pub mod chaos;
pub mod clock;
pub mod clouds;
pub mod commands;
pub mod disk;
pub mod doctor;
pub mod engine;
pub mod heavy_load;
pub mod history;
pub mod images;
pub mod issuer;
pub mod life;
pub mod load;
pub mod machines;
pub mod many;
mod metrics;
pub mod namespace;
pub mod native;
pub mod node;
pub mod order;
pub mod process;
pub mod program;
pub mod proxy;
pub mod record;
pub mod sandbox;
pub mod scene;
pub mod stored_data;
pub mod tap;
pub mod webhook;
pub mod workflows;

pub use api::{Answer, NoResponse, client};
pub use clouds::{Moto, Platforms};
pub use engine::{Container, Engine};
pub use etcd::Etcd;
pub use link::Link;
pub use load::{Call, Load, Targets};
pub use nats::Nats;
pub use node::{Node, NodeOptions};
pub use record::{Record, example};
pub use sandbox::{Builder, Sandbox, full_length, seed};
pub use tap::Tap;
pub use test_servers::{etcd, link, nats, ports, wait};
pub use wait::{eventually, outage, until};
pub use webhook::{Reaction, Webhook};
