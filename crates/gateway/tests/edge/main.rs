//! The edge over real loopback connections, with a scripted node behind it.

#![expect(
    clippy::unwrap_used,
    reason = "the lint exempts test functions, but not their helpers"
)]

mod access;
mod accounts;
mod admin;
mod admission;
mod alias_targets;
mod applications;
mod aws;
mod aws_destinations;
mod aws_records;
mod batches;
mod buffering;
mod client;
mod cors;
mod destinations;
mod domain_certificates;
mod domains;
mod drain;
mod emit;
mod event_types;
mod events;
mod executions;
mod functions;
mod group_limits;
mod half_close;
mod http2;
mod imports;
mod inner;
mod invoke;
mod invoke_options;
mod jwt;
mod limits;
mod meters;
mod neighbours;
mod open_files;
mod parsers;
mod plain_url;
mod plugins;
mod records;
mod schedules;
mod secrets;
mod spaceless;
mod subscriptions;
mod support;
mod system;
mod versions;
mod waits;
mod warnings;
mod websockets;
