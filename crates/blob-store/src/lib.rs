//! Content-addressed storage, on the nodes or in a bucket, for function and layer archives, images that no registry
//! serves, and large workflow checkpoints. [`JobBlobs`] stores the large payloads and results of jobs, which are not shared
//! by content.
//!
//! Start at [`Packages`]. `archive.rs` validates and unpacks zip files, and `store/images.rs` handles images.
//!
//! # Invariants
//!
//! - An archive belongs to one space, and a space owns a blob only after uploading its bytes. Knowing a digest must not
//!   grant access to another space's code (docs/adr/0009).
//! - Digests are verified before use, because any copy may be damaged.
//! - Starting an instance does not need the config store, so cold starts work during an outage.
//! - Nothing that a record or an instance uses is removed, because no other source may exist (docs/adr/0009).

mod archive;
mod directory;
mod error;
mod job_blob;
mod record;
mod remote;
pub mod requests;
mod runtimes;
mod store;
#[cfg(feature = "test-util")]
pub mod test_util;
mod unused;

pub use archive::CheckedArchive;
pub use error::Error;
pub use job_blob::{BlobState, BlobUsage, JobBlob, JobBlobRecord};
pub use record::{ArchiveRecord, archives_of};
pub use remote::{ImageRuntime, ImageUse, ObjectStore};
pub use runtimes::{base_image, base_images};
pub use store::{
    Args, Code, Compiler, Durability, FoundImage, JobBlobs, LayerCheck, Packages, StepEntry, Tree,
    UnpackedPackage, digests_of, stream_file,
};
