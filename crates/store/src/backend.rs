//! The implementations of [`Store`](crate::Store).

mod embedded;
mod etcd;
#[cfg(any(test, feature = "test-util"))]
mod faulty;
mod memory;
mod records;

pub use embedded::EmbeddedStore;
pub use etcd::EtcdStore;
#[cfg(any(test, feature = "test-util"))]
pub use faulty::FaultyStore;
pub use memory::MemoryStore;
