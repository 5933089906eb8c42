//! AWS Lambda's API, served by the functions listener at AWS's own paths, so that AWS's clients only need another endpoint
//! address.
//!
//! It creates and changes Hearth's own function records. AWS values that have no field there are stored in the record's metadata,
//! under names that begin with `aws:`; no AWS tag may begin with that.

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
