//! Creates and replaces files so that a crash or a power failure leaves either the old content or the whole new one.
//!
//! All functions block. When one returns, both the content and the name are on the disk.

mod new_file;
mod sync;
#[cfg(test)]
mod tests;

pub use new_file::{NewFile, create, replace};
pub use sync::{parent, rename, sync_parent};
