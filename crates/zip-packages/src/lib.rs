//! The zip archives of functions and layers: checked, stored by digest on the nodes or in a bucket, and unpacked for containers.
//! The same store has the blobs of container images that no registry serves.

mod archive;
mod directory;
mod error;
mod record;
mod remote;
mod runtimes;
mod store;
#[cfg(feature = "test-util")]
pub mod test_util;
mod unused;

pub use archive::CheckedArchive;
pub use error::Error;
pub use record::{ArchiveRecord, archives_of};
pub use remote::{ImageRuntime, ImageUse, ObjectStore, Peers};
pub use runtimes::{base_image, base_images};
pub use store::{
    Args, Code, Compiler, FoundImage, Packages, Tree, Unpacked, digests_of, stream_file,
};
