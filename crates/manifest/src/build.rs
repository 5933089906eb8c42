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

/// Where the engine's program reads a build secret. Hearth never reads the value.
#[derive(Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// An environment variable.
    Variable(String),
    /// A file.
    File(PathBuf),
}

/// Local files and directories, by their paths in the image.
pub type Files = BTreeMap<String, PathBuf>;
