//! Manages the cluster's etcd: the stored roster, the member list, and this machine's etcd process.

pub(crate) mod members;
pub(crate) mod process;
pub(crate) mod program;
pub(crate) mod store;
