//! The local providers with real programs, a mock engine and a real engine. `function.rs` is no module: `program` compiles it.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod elsewhere;
mod mock_engine;
mod process;
mod program;
mod system;
