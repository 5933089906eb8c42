//! The cluster's etcd: the roster in it, its members, and the process of this machine's member.

pub(crate) mod members;
pub(crate) mod process;
pub(crate) mod program;
pub(crate) mod store;
