//! The messages between the node and the init process of a container.
//!
//! The node writes [`Prepare`], [`Mount`] and [`Start`] to the standard input of the init process, which answers each
//! with a [`Reply`] on its standard output. It then reports the program's user, after which both pipes belong to the
//! program. Both sides are the same binary.

use std::io::{self, ErrorKind};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::time::Duration;

use rustix::event::PollFlags;
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::init::parse_capabilities;
use crate::seccomp::{Filter, Profile};
use crate::{Cgroup, Error, ExecTarget, FirstProcess, Program, ReadOnlyDir, VolumeDevice, wait};

/// The only request to the monitor of a container whose program is PID 1. [`Prepare`] follows, for its child.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Monitor {
    pub(crate) dir: PathBuf,
    pub(crate) cgroup: Cgroup,
}

/// The part of a container's setup that does not depend on its image.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Prepare {
    pub(crate) dir: PathBuf,
    pub(crate) cgroup: Cgroup,
    pub(crate) hostname: String,
    /// The contents of `/etc/hosts` and `/etc/resolv.conf`.
    pub(crate) hosts: String,
    pub(crate) resolv_conf: String,
    pub(crate) allowed_calls: Filter,
    pub(crate) first_process: FirstProcess,
}

/// The files of a container.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Mount {
    /// The layers of its image, lowest first.
    pub(crate) layers: Vec<PathBuf>,
    pub(crate) directories: Vec<ReadOnlyDir>,
    pub(crate) volumes: Vec<VolumeDevice>,
    /// Whether the layers have shifted owners, and [`IdsMapped`] follows [`Start`].
    pub(crate) has_user_namespace: bool,
}

/// The request to start a container's program.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) program: Program,
    /// The program's capabilities, as bits.
    pub(crate) capabilities: u64,
    pub(crate) refused_calls: Filter,
}

impl Start {
    pub(crate) fn new(program: Program, profile: &Profile) -> Result<Self, Error> {
        let capabilities = parse_capabilities(&program.capabilities)?;
        Ok(Self {
            program,
            capabilities: capabilities.bits(),
            refused_calls: profile.refused(capabilities)?,
        })
    }
}

/// The request to run a command in a running container. It gets no reply.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Enter {
    pub(crate) target: ExecTarget,
    pub(crate) allowed_calls: Filter,
    pub(crate) start: Start,
}

/// The node has mapped the IDs of the container's user namespace.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdsMapped;

/// The outcome of a step.
pub(crate) type Reply = Result<(), StepError>;

/// Why a step failed, with the message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StepError {
    Invalid(String),
    Other(String),
}

impl From<&Error> for StepError {
    fn from(error: &Error) -> Self {
        match error {
            Error::Invalid(why) => Self::Invalid(why.clone()),
            error => Self::Other(error.to_string()),
        }
    }
}

impl From<StepError> for Error {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Invalid(why) => Self::Invalid(why),
            StepError::Other(why) => Self::Init(why),
        }
    }
}

/// How long the node waits for a step that takes milliseconds. The init process has blocking pipes, and waits as long as the node runs.
const TIMEOUT: Duration = Duration::from_secs(30);
const MESSAGE_BYTES_MAX: usize = 64 << 20;

pub(crate) fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let body = rmp_serde::to_vec(message).map_err(io::Error::other)?;
    Ok([&body.len().to_ne_bytes()[..], &body].concat())
}

pub(crate) fn send(pipe: BorrowedFd<'_>, message: &impl Serialize) -> io::Result<()> {
    let frame = encode(message)?;
    transfer(pipe, PollFlags::OUT, frame.len(), |done| {
        rustix::io::write(pipe, &frame[done..])
    })
}

/// Reads one message, and no byte after it.
pub(crate) fn receive<T: DeserializeOwned>(pipe: BorrowedFd<'_>) -> io::Result<T> {
    let fill = |buffer: &mut [u8]| {
        transfer(pipe, PollFlags::IN, buffer.len(), |done| {
            rustix::io::read(pipe, &mut buffer[done..])
        })
    };
    let mut length = [0; size_of::<usize>()];
    fill(&mut length)?;
    let length = usize::from_ne_bytes(length);
    if length > MESSAGE_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; length];
    fill(&mut body)?;
    rmp_serde::from_slice(&body).map_err(io::Error::other)
}

fn transfer(
    pipe: BorrowedFd<'_>,
    ready: PollFlags,
    length: usize,
    mut step: impl FnMut(usize) -> Result<usize, Errno>,
) -> io::Result<()> {
    let mut done = 0;
    while done < length {
        match step(done) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => done += count,
            Err(Errno::AGAIN | Errno::INTR) => wait::for_event(pipe, ready, TIMEOUT)?,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
