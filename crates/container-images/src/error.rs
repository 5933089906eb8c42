//! Why an image could not be resolved, pulled or imported.

use std::fmt::Display;
use std::io;

/// Why an image could not be resolved, pulled or imported. The image is not stored then.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The registry does not have the image, or denies access to it.
    #[error("{0}")]
    NotFound(String),
    /// The registry is at an address that the outbound policy blocks, or refers to one.
    #[error("{0}")]
    Forbidden(String),
    /// A transient failure of the image's source.
    #[error("{0}")]
    Unavailable(String),
    /// A name, an archive, a manifest or a configuration is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The image was built for another OS or architecture.
    #[error(
        "the image is for {found}, expected {expected}; build it with --platform {expected}",
        expected = crate::manifest::Platform::of_machine()
    )]
    Platform {
        /// The platforms of the image.
        found: String,
    },
    /// A layer does not match its digests, or cannot be unpacked.
    #[error("layer {layer} is broken: {why}; build the image again, then push or import it")]
    BrokenLayer {
        /// The layer's diff id.
        layer: String,
        /// What is wrong with it.
        why: String,
    },
    /// An archive or image exceeds the store's size limit.
    #[error(
        "{what} would take more than {bytes_max} bytes; raise docker.image_disk_max or use a smaller image"
    )]
    TooLarge {
        /// What does not fit.
        what: &'static str,
        /// The limit.
        bytes_max: u64,
    },
    /// The store's file system failed.
    #[error("the image store in the node's data directory cannot be written: {0}{advice}", advice = advice(.0))]
    Disk(#[from] io::Error),
}

impl Error {
    pub(crate) fn unreadable(why: impl Display) -> Self {
        // The tar reader quotes the bytes that it found.
        let why = why.to_string();
        let printable = why.chars().filter(|c| matches!(c, ' '..='~'));
        let why: String = printable.take(200).collect();
        Self::Invalid(format!("the archive cannot be read: {why}"))
    }

    /// Attributes malformed content to a layer.
    pub(crate) fn in_layer(self, layer: impl Display) -> Self {
        match self {
            Self::Invalid(why) => Self::BrokenLayer {
                layer: layer.to_string(),
                why,
            },
            error => error,
        }
    }
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::Disk(errno.into())
    }
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; the disk is full: free some space, or lower docker.image_disk_max"
        }
        io::ErrorKind::PermissionDenied | io::ErrorKind::Unsupported => {
            "; run the node as root, with its data directory on a local file system such as ext4 or XFS"
        }
        _ => "",
    }
}
