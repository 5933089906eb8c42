//! Why a container could not be prepared, started or removed.

use std::io::{self, ErrorKind};

/// Why a container could not be prepared, started or removed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel refused a step.
    #[error("{action}: {source}{}", advice(source))]
    System {
        /// The step.
        action: String,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// The machine lacks something that containers need.
    #[error("{0}")]
    Unsupported(String),
    /// The program cannot run as it was specified.
    #[error("{0}")]
    Invalid(String),
    /// The container's init process reported that the kernel refused a step.
    #[error("{0}")]
    Init(String),
}

impl Error {
    /// The kernel refused to create a namespace.
    pub(crate) fn namespaces(errno: nix::Error) -> Self {
        let advice = match errno {
            nix::Error::ENOSPC => "raise the limits in /proc/sys/user",
            _ => "run the node as root with CAP_SYS_ADMIN, outside of a sandbox that forbids them",
        };
        Self::Unsupported(format!(
            "the node may not create namespaces ({errno}): {advice}"
        ))
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "; free some space in node.data_dir, or lower docker.image_disk_max"
        }
        _ => "",
    }
}

/// Adds the step to an error of the kernel.
pub(crate) trait Context<T> {
    fn context(self, action: impl ToString) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: impl ToString) -> Result<T, Error> {
        self.map_err(|error| Error::System {
            action: action.to_string(),
            source: error.into(),
        })
    }
}

/// Turns the error about a missing file into success.
pub(crate) fn if_exists(outcome: Result<(), impl Into<io::Error>>) -> io::Result<()> {
    match outcome.map_err(Into::into) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}
