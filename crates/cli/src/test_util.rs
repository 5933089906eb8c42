//! The Compose converter, for its fuzz target.

use std::path::Path;

use crate::compose;

/// What `hearth init --compose` would write and print.
#[derive(Debug)]
pub struct ComposeOutput {
    /// The manifest, or `None` if the project is rejected.
    pub manifest: Option<String>,
    /// The other new files, and all messages.
    pub other_texts: Vec<String>,
}

/// Converts the Compose project in an absolute directory, with an empty shell environment.
pub fn convert_compose(dir: &Path) -> ComposeOutput {
    let input = compose::Input {
        dir: dir.to_owned(),
        ..compose::Input::default()
    };
    match compose::convert(&input) {
        Ok(conversion) => ComposeOutput {
            manifest: Some(conversion.manifest),
            other_texts: conversion
                .new_files
                .into_values()
                .chain(conversion.secret_commands)
                .chain(conversion.notes)
                .chain(conversion.problems)
                .collect(),
        },
        Err(failure) => ComposeOutput {
            manifest: None,
            other_texts: vec![failure.to_string()],
        },
    }
}
