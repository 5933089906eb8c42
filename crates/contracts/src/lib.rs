//! The `http`, `stdio` and `lambda` contracts, which define how an instance receives invocations and responds.
//!
//! `providers-local` starts the instances, and this crate talks to them. It is the only part of a local provider that a
//! warm call runs, and it does not know whether an instance is a container or a process.
//!
//! - [`http`], [`stdio`] and [`lambda`] implement one contract each. A [`worker`] takes no calls.
//! - [`ready`] waits until an instance has started, and [`exit`] explains why it stopped.
//! - [`session`] relays the streams of a one-off command.

pub mod exit;
pub mod http;
pub mod lambda;
pub mod ready;
pub mod session;
pub mod stdio;
mod stop_notice;
pub mod worker;

pub use self::exit::InstanceExit;
pub use self::http::HttpInstance;
