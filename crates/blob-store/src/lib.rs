//! Blobs by digest, on the nodes or in a bucket: zip archives of functions and layers, the images that no registry serves, and
//! large checkpoints of workflows. It also checks archives, and unpacks them for containers.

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
    Args, Code, Compiler, FoundImage, Packages, Tree, UnpackedPackage, digests_of, stream_file,
};
