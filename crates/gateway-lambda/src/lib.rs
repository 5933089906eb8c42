//! The AWS Lambda API, and `FilterLogEvents` of CloudWatch Logs. The functions listener serves them at AWS's paths, so
//! AWS clients only need a different endpoint URL. Start with `routes.rs` and `log_events.rs`.
//!
//! # Invariants
//!
//! - Operations work on ordinary Hearth function records, so that all APIs see the same functions.
//! - AWS values without a matching field are stored in the record's metadata, under names that begin with `aws:`. They
//!   cannot collide with tags, because AWS forbids that prefix there.
//! - Create and update operations reject unknown members that are not empty, because the client would assume that they
//!   took effect.
//! - This crate knows neither the listeners nor the other APIs. `gateway` verifies signatures before a handler runs.

mod account;
mod aliases;
mod answer_headers;
mod attached;
mod code;
mod concurrency;
mod configuration;
mod context;
mod controls;
mod defaults;
mod deploy;
mod download;
mod durable;
mod event_invoke;
mod function_request;
mod invoke;
mod layer_name;
mod layers;
mod log_events;
mod log_tail;
mod mappings;
mod name;
mod page;
mod permissions;
mod provisioned;
mod qualified;
mod record;
mod request;
mod routes;
mod sent;
mod stream;
mod tags;
mod urls;
mod versions;

pub use context::LambdaCaller;
pub use durable::DurableOperation;
pub use log_events::{filter_log_events, is_logs_call};
pub use request::{add_request_id, is_download, is_invocation, is_path, prepare, read_body};
pub use routes::{ErrorBody, routes};
