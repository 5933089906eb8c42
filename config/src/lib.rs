//! The settings of a node, the cluster's secrets, the config store with the cluster's records, the cluster time, and the client of etcd.

pub mod clock;
pub mod etcd;
pub mod keyring;
pub mod settings;
pub mod store;

pub use keyring::{ClusterSecret, Keyring};
pub use settings::Settings;
pub use store::{Revision, Store};
