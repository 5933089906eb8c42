//! The inputs of a function's image.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// What an image is made from.
#[derive(Debug, PartialEq, Eq)]
pub enum Origin {
    /// A prebuilt image, in a registry or the local engine.
    Ready(String),
    /// A Dockerfile.
    Built(Build),
}

/// The inputs of a build.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// The build context.
    pub dir: PathBuf,
    /// The path of the Dockerfile, relative to `dir`.
    pub dockerfile: String,
    /// Values for the Dockerfile's `ARG`s.
    pub args: BTreeMap<String, String>,
    /// The stage to build.
    pub target: Option<String>,
    /// The secrets by their IDs.
    pub secrets: BTreeMap<String, SecretSource>,
}

/// A step that adds to a prebuilt image: it copies files, and then runs a command.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// The files to copy. May be empty.
    pub copy: Files,
    /// The program and its arguments. Empty if the step only copies.
    pub command: Vec<String>,
    /// The user that runs the command, or `None` for root.
    pub user: Option<String>,
    /// The directory that the command runs in, or `None` for the image's.
    pub workdir: Option<String>,
    /// The secrets by their names.
    pub secrets: BTreeMap<String, SecretSource>,
    /// The step on one line, for messages.
    pub summary: String,
}

/// Where the value of a build secret comes from.
#[derive(Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// An environment variable.
    Variable(String),
    /// A file.
    File(PathBuf),
}

/// Local files and directories, by their paths in the image.
pub type Files = BTreeMap<String, PathBuf>;
