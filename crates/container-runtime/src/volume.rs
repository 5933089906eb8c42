//! The files of volumes: their file systems, copies and archives. See docs/adr/0085.
//!
//! Containers write these files and the node may be root, so every path is opened through a [`Tree`].

mod archive;
mod attributes;
mod changes;
mod file_system;
mod listing;
mod mirror;
mod pause;
mod tree;
mod unpack;

pub use self::archive::{append_header, pad, write_archive};
pub use self::attributes::{Attributes, Unpacker};
pub use self::changes::{KEEPALIVE, write_start};
pub use self::file_system::FileSystem;
pub use self::mirror::Mirror;
pub use self::pause::Pause;
pub use self::tree::{Owners, Tree};
pub use self::unpack::{read_archive, unpack};

/// The subdirectory of a volume that is mounted in containers. The root contains `lost+found`, which PostgreSQL
/// rejects.
pub(crate) const DATA_DIR: &str = "data";
