//! Fuzz targets for the parsers that read foreign bytes. `make fuzz` runs them with libFuzzer, and the tests run their seeds.
//!
//! When a target finds a bug, add the input to its seeds.

// Empty otherwise, so that a build of the whole workspace enables no `test-util` feature in the node.
#![cfg(any(test, feature = "libfuzzer"))]

pub mod compose;
pub mod gossip;
pub mod http_request;
pub mod http_response;
pub mod json;
pub mod layer;
pub mod peer_link;
mod scratch;
pub mod signature;
mod target;
pub mod zip_archive;

pub use target::Target;
