//! Runs a program in a Linux container, using namespaces, cgroups, overlayfs and seccomp. This crate knows nothing
//! about functions or registries, and all of its calls block. Start reading at `runtime.rs`, `sandbox.rs` and
//! `init.rs`.
//!
//! A container starts in three steps: [`Runtime::prepare`], [`Sandbox::mount`] and [`Sandbox::start`]. The first two
//! can run ahead of time.
//!
//! # Invariants
//! - A container's directory is created first and removed last, so it leads to everything that a killed node left
//!   behind.
//! - Paths chosen by an image are used only after `pivot_root` and before `/proc`, `/sys` and `/dev` are attached, so
//!   that symbolic links cannot reach the host.
//! - A thread that changes its namespaces exits afterwards, so that no other work runs in them (ADR 0045).
//! - The init process creates its user namespace last, so that the container's root user has no privileges over the
//!   other namespaces.
//! - The process that runs a command in a container stays outside its PID namespace, and drops its privileges before it
//!   starts the command, so that the container never sees a process with more rights than its own (ADR 0075).
//! - The init process stays non-dumpable when it becomes the reaper, because it holds a file of the host.
//! - Volume files are opened only through `volume/tree.rs`, because a container controls their paths and links.
//! - A disk never has two loop devices, because two independent mounts would corrupt it.
//! - The ID range in `id_map.rs` never changes, because files on disk are owned by those IDs (ADR 0045).

mod cgroup;
mod channel;
mod container;
pub mod disk_usage;
mod error;
mod exec;
pub mod id_map;
pub mod init;
mod network;
mod runtime;
mod sandbox;
pub mod seccomp;
mod spec;
pub mod volume;
mod wait;

pub use cgroup::Cgroup;
pub use container::{Container, Exit, Output};
pub use error::Error;
pub use exec::{Exec, ExecTarget, receive_terminal};
pub use network::Bridge;
pub use network::hosts::add_hosts;
pub use network::ipv6::is_ipv6_only;
pub use network::mtu::reduced_mtu;
pub use network::resolver::{
    has_loopback_resolver, resolv_conf, resolv_conf_with_servers, update_resolv_conf,
};
pub use runtime::Runtime;
pub use sandbox::{Sandbox, Started};
pub use spec::{FirstProcess, Limits, Program, ReadOnlyDir, VolumeDevice, WritablePaths};
