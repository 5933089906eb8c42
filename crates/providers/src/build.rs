//! The input and the result of [`crate::Launch::build_step`].

use std::fs::File;
use std::time::Duration;

use protocol::image::{Blob, StoredImage};
use vault::Plaintext;

/// A command whose changes to an image become a layer.
#[derive(Debug, Clone)]
pub struct BuildStep {
    /// The image that the command runs in. Its blobs must be on this node or a peer, but it needs no record.
    pub parent: StoredImage,
    /// The program and its arguments. The image's entry point does not apply.
    pub command: Vec<String>,
    /// `NAME=VALUE`, in addition to the image's variables.
    pub env: Vec<String>,
    /// Replaces the image's user.
    pub user: Option<String>,
    /// Replaces the image's working directory.
    pub working_dir: Option<String>,
    /// The files in `/run/secrets`, by their names.
    pub secrets: Vec<(String, Plaintext)>,
    /// What the command may use.
    pub limits: BuildLimits,
}

/// The limits of one build step.
#[derive(Debug, Clone, Copy)]
pub struct BuildLimits {
    /// Memory in MiB.
    pub memory_mb: u32,
    /// The number of CPUs, which may be fractional.
    pub cpus: f64,
    /// The number of processes and threads.
    pub threads: u32,
    /// The size of the written files, and of the layer, in MiB. Each file counts as at least 4 KiB.
    pub disk_mb: u32,
    /// How long the command may run.
    pub timeout: Duration,
}

/// A limit that made a step fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildLimit {
    /// [`BuildLimits::memory_mb`].
    Memory,
    /// [`BuildLimits::threads`].
    Threads,
    /// [`BuildLimits::disk_mb`].
    Disk,
    /// [`BuildLimits::timeout`].
    Time,
}

/// How a step ended.
#[derive(Debug)]
pub enum StepOutcome {
    /// The command succeeded.
    Built(BuiltLayer),
    /// The step itself is at fault, so another node would not help.
    Failed {
        /// The command's exit code. It is 0 if the command succeeded, but its changes cannot become a layer.
        code: i64,
        /// The limit that it reached.
        limit: Option<BuildLimit>,
        /// The cause, unless only the command's output shows it.
        reason: Option<String>,
    },
}

/// The changes that a step made.
#[derive(Debug)]
pub struct BuiltLayer {
    /// An uncompressed tar archive in an unnamed file, positioned at its start.
    pub file: File,
    /// The archive's size and digest. The digest is also the layer's diff ID.
    pub blob: Blob,
}

impl BuildLimits {
    /// The outcome of a step that exited with `code` after it reached one of these limits.
    pub fn exceeded(&self, limit: BuildLimit, code: i64) -> StepOutcome {
        let amount = match limit {
            BuildLimit::Memory => format!("memory limit of {} MiB", self.memory_mb),
            BuildLimit::Threads => format!("limit of {} processes and threads", self.threads),
            BuildLimit::Disk => format!("disk limit of {} MiB", self.disk_mb),
            BuildLimit::Time => {
                let timeout = protocol::time::format_duration(self.timeout);
                format!("time limit of {timeout}")
            }
        };
        StepOutcome::Failed {
            code,
            limit: Some(limit),
            reason: Some(format!("the step exceeded its {amount}")),
        }
    }
}
