//! The client commands of the `hearth` binary, with one module per command.
//!
//! `command` dispatches them, and `api` is the HTTP client. The `manifest` crate reads `hearth.toml`.
//!
//! # Invariants
//!
//! - Commands use only the public HTTP APIs, so curl can do whatever they do. The exceptions set up the local machine
//!   through a callback from `node`. This crate links no store, gossip or container engine.
//! - API paths appear only in `api::paths`, so that a route and its response type change in one place.
//! - No command silently ignores `--space`, because it could then affect more than the user intended. `scope` has an
//!   entry for each command, and `project_space` makes the space in `hearth.toml` their default.
//! - All output goes through `Console`. `command::execute` escapes messages, and results on a terminal, because they
//!   can contain text from untrusted functions. Only `hearth run` writes raw bytes.
//! - Scripts depend on `--json` output and on [`EXIT_CODES`], so both are stable. Other output may change.

mod admin;
mod alert;
mod alias;
mod api;
mod app;
mod audit;
mod backup;
mod build;
mod bulk;
mod calls;
mod certificate;
mod change;
mod cluster;
mod command;
mod command_groups;
mod confirmation;
mod console;
mod context;
mod credentials;
mod dead_letter;
mod dev_node;
mod doctor;
mod domain;
mod emit;
mod engine;
mod event_type;
mod execution;
mod failure;
mod function;
mod help;
mod image;
mod init;
mod json;
mod jwt;
mod key;
mod local;
mod login;
mod migrate;
mod new;
mod open_console;
mod options;
mod output;
mod password;
mod placement;
mod program;
mod project_space;
mod proxy;
mod ready;
mod records;
mod replaced;
mod restart;
mod run;
mod schedule;
mod schema;
mod scope;
mod sdk;
mod secret;
mod shell;
mod simulate;
mod sources;
mod space;
mod subscription;
mod suggestions;
mod table;
mod template;
#[cfg(feature = "test-util")]
pub mod test_client;
#[cfg(test)]
mod testing;
mod top;
mod trust;
mod up;
mod user;
mod user_file;
mod version;
mod volume;
mod warnings;

pub use cluster::setup::{MachineArgs, SetUpMachine, SetupCommand, SetupError};
pub use command::{Command, run};
pub use command_groups::missing_command;
pub use dev_node::DevAnnouncement;
pub use failure::{EXIT_CODES, usage_error};
pub use help::{customize_help, markdown_help};
pub use local::{LocalNode, LocalSettings, SERVICE_DATA_DIR};
pub use manifest::outside_function_dirs;
pub use migrate::{AccountArgs, AccountError, ConnectAccount, LambdaAccount};
pub use options::{Options, pair};
pub use scope::commands_without_scope;
pub use shell::{CompletionsArgs, ManArgs};
pub use sources::{has_ending, walk_sources};
