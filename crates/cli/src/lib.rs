//! The commands for operators. They manage functions and the cluster, over the HTTP APIs only.
//!
//! This crate does not depend on the store, the gossip or a container engine, so any HTTP client can do the same. The engine's own program
//! builds images. All output goes through a `console::Console`, and every command exits with one of the codes of `EXIT_CODES`.

mod admin;
mod alias;
mod api;
mod app;
mod audit;
mod backup;
mod build;
mod bulk;
mod calls;
mod capabilities;
mod certificate;
mod cluster;
mod command;
mod command_groups;
mod console;
mod context;
mod credentials;
mod dead_letter;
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
mod key;
mod local;
mod login;
mod manifest;
mod migrate;
mod new;
mod open_console;
mod options;
mod output;
mod password;
mod placement;
mod program;
mod ready;
mod records;
mod run;
mod schedule;
mod scope;
mod secret;
mod shell;
mod simulate;
mod sources;
mod space;
mod subscription;
mod table;
mod template;
#[cfg(test)]
mod testing;
mod up;
mod user;
mod user_file;
mod version;

pub use cluster::setup::{MachineArgs, SetUpMachine, SetupCommand, SetupError};
pub use command::{Command, run};
pub use command_groups::{group_commands, missing_command};
pub use failure::{EXIT_CODES, usage_error};
pub use help::markdown_help;
pub use local::{LocalNode, LocalSettings, SERVICE_DATA_DIR};
pub use manifest::outside_function_dirs;
pub use migrate::{AccountArgs, AccountError, ConnectAccount, LambdaAccount};
pub use options::{Options, pair};
pub use scope::commands_without_scope;
pub use shell::{CompletionsArgs, ManArgs};
pub use sources::{has_ending, source_files};
