//! A container whose program has not started.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;

use nix::fcntl::{FcntlArg, fcntl};
use nix::sched::{CloneFlags, setns};
use serde::Serialize;

use crate::channel::{self, IdsMapped, Mount, Reply, Start};
use crate::error::Context;
use crate::runtime::on_own_thread;
use crate::seccomp::Profile;
use crate::volume::Tree;
use crate::{Container, Error, Limits, Output, Program, ReadOnlyDir, VolumeDevice, id_map};

/// A container whose init process waits for [`Sandbox::mount`] and then for [`Sandbox::start`]. It exits if the node does.
#[derive(Debug)]
pub struct Sandbox {
    pub(crate) handles: Started,
    pub(crate) profile: Arc<Profile>,
    pub(crate) has_user_namespace: bool,
    pub(crate) volumes: Vec<VolumeDevice>,
}

/// A container whose program runs.
#[derive(Debug)]
pub struct Started {
    /// The container.
    pub container: Container,
    /// The non-blocking pipe to its standard input.
    pub stdin: OwnedFd,
    /// The program's output.
    pub output: Output,
    /// A sock_diag(7) socket of its network namespace, which shows whether it has accepted a connection.
    pub socket_diagnostics: Option<OwnedFd>,
}

/// The number of layers that fit in the mount options. Docker builds at most 127.
const LAYERS_MAX: usize = 200;
/// How much a container with volumes can print before it blocks while the node is down. This is the default of
/// `fs.pipe-max-size`.
const PIPE_BYTES: i32 = 1 << 20;

impl Sandbox {
    /// The underlying container.
    pub fn container(&self) -> &Container {
        &self.handles.container
    }

    /// Listens at a free port of the container's loopback interface, which no other container can reach.
    ///
    /// # Errors
    /// When the container has exited.
    pub fn listen(&self) -> Result<TcpListener, Error> {
        on_own_thread(|| {
            setns(self.container(), CloneFlags::CLONE_NEWNET).context("entering the container")?;
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("listening in the container")
        })
    }

    /// Sets the volumes that [`Sandbox::mount`] will mount.
    pub fn set_volumes(&mut self, volumes: Vec<VolumeDevice>) {
        self.volumes = volumes;
        for pipe in [&self.handles.output.stdout, &self.handles.output.stderr] {
            // A smaller pipe only fills sooner.
            let _ = fcntl(pipe, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES));
        }
    }

    /// Mounts the layers of an image only to read its files.
    ///
    /// # Errors
    /// See [`Sandbox::mount`].
    pub fn open_image(&mut self, layers: &[PathBuf]) -> Result<Tree, Error> {
        self.mount(layers, &[], false)?;
        Tree::open(&self.container().root_path()).context("opening the image")
    }

    /// Mounts the layers of an image, lowest first, as the root, and directories over it. For a container that
    /// `has_user_namespace`, each layer is followed by a directory that gives its files the owners of [`id_map`].
    ///
    /// # Errors
    /// When overlayfs cannot be used, or the disk is full.
    pub fn mount(
        &mut self,
        layers: &[PathBuf],
        directories: &[ReadOnlyDir],
        has_user_namespace: bool,
    ) -> Result<(), Error> {
        let count = layers.len() / if has_user_namespace { 2 } else { 1 };
        if !(1..=LAYERS_MAX).contains(&count) {
            return Err(Error::Invalid(format!(
                "the image has {count} layers, expected 1 to {LAYERS_MAX}"
            )));
        }
        self.has_user_namespace = has_user_namespace;
        self.request(&Mount {
            layers: layers.to_vec(),
            directories: directories.to_vec(),
            volumes: self.volumes.clone(),
            has_user_namespace,
        })
    }

    /// Starts the program.
    ///
    /// # Errors
    /// When the image lacks the program or its user.
    pub fn start(mut self, program: Program, limits: Limits) -> Result<Started, Error> {
        self.container()
            .cgroup()
            .set_limits(limits)
            .context("setting limits")?;
        self.request_start(program)?;
        if self.has_user_namespace {
            self.request(&IdsMapped)?;
        }
        let user = channel::receive(self.handles.output.stdout.as_fd());
        self.handles.container.user = Some(user.context("reading the program's user")?);
        Ok(self.handles)
    }

    /// In a user namespace, the program then waits for [`IdsMapped`].
    pub(crate) fn request_start(&self, program: Program) -> Result<(), Error> {
        self.request(&Start::new(program, &self.profile)?)?;
        if self.has_user_namespace {
            id_map::write(self.container().first_pid)
                .context("mapping the IDs of a user namespace")?;
        }
        Ok(())
    }

    pub(crate) fn request(&self, request: &impl Serialize) -> Result<(), Error> {
        let reply: io::Result<Reply> = channel::send(self.handles.stdin.as_fd(), request)
            .and_then(|()| channel::receive(self.handles.output.stdout.as_fd()));
        if reply.is_err() && self.container().cgroup().has_oom_kill() {
            return Err(Error::Invalid(
                "out of memory before the program started: raise limits.memoryMb".into(),
            ));
        }
        reply
            .context("waiting for the container's init process")?
            .map_err(Error::from)
    }
}
