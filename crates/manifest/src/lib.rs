//! Reads `hearth.toml`, and converts Compose projects to it. This crate sends no requests and prints nothing.
//!
//! - [`Project`] is a manifest that has been read and checked. It yields the records and specs that the API takes.
//! - [`compose`] writes the manifest for a Compose project.
//! - [`env_file`] parses `.env` files, for Compose projects and for secrets.
//! - [`build_context`] tells which files a container engine would copy into an image.
//!
//! # Invariants
//!
//! - A manifest is checked in full when it is read, in all its environments, so that nothing is built for a record that
//!   the API would reject.
//! - An error about `hearth.toml` starts with the field's path, because `manifest/document.rs` uses it to find the line.

mod build;
pub mod build_context;
pub mod compose;
pub mod env_file;
mod error;
mod manifest;

pub use build::{Build, Files, Origin, SecretSource, Step};
pub use error::Error;
pub use manifest::{
    Application, Artifact, FILE, Manifest, Process, Project, RequiredSecret, SCHEMA, Seed, is_ours,
    name_of, named_space, outside_function_dirs,
};
