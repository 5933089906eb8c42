//! Terminals of commands: the user's own, and the pseudo-terminal that a command's parent relays over its pipes.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Child, Command};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use protocol::one_off::RunInput;
pub use protocol::one_off::TerminalSize;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, ioctl_tiocsctty, kill_process_group, setsid};
use rustix::termios::{
    OptionalActions, SpecialCodeIndex, Termios, Winsize, tcgetattr, tcgetwinsize, tcsetattr,
    tcsetpgrp, tcsetwinsize,
};

/// Frame types. The type byte is followed by two `u16` values. An input frame stores its length in the first, and is
/// followed by the data.
const INPUT: u8 = 0;
const RESIZE: u8 = 1;

/// How long output is still copied after a command's end, if other processes keep its terminal open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A pseudo-terminal that is the controlling terminal of this process.
#[derive(Debug)]
pub struct Terminal {
    master: File,
    slave: OwnedFd,
}

/// The threads that copy a terminal's input and output. Dropping this waits for the last output.
#[derive(Debug)]
pub struct Relay(mpsc::Receiver<()>);

/// Keeps the user's terminal in raw mode until dropped.
#[derive(Debug)]
pub struct RawMode(Termios);

impl Terminal {
    /// Opens a pseudo-terminal. This process must lead a session without a terminal, or be able to start one.
    ///
    /// # Errors
    /// Fails if no pseudo-terminal is available.
    pub fn open(size: TerminalSize) -> io::Result<Self> {
        let pair = nix::pty::openpty(None, None)?;
        fcntl_setfd(&pair.master, FdFlags::CLOEXEC)?;
        fcntl_setfd(&pair.slave, FdFlags::CLOEXEC)?;
        // Fails for a process that leads a session already.
        let _ = setsid();
        ioctl_tiocsctty(&pair.slave)?;
        resize(&pair.master, size)?;
        // No shell would continue a command that Ctrl-Z stopped.
        let mut modes = tcgetattr(&pair.slave)?;
        modes.special_codes[SpecialCodeIndex::VSUSP] = 0;
        tcsetattr(&pair.slave, OptionalActions::Now, &modes)?;
        Ok(Self {
            master: pair.master.into(),
            slave: pair.slave,
        })
    }

    /// Attaches a command's standard streams to the terminal. Give the command its own process group, and drop the
    /// `Command` after spawning it.
    ///
    /// # Errors
    /// Fails if the process is out of file descriptors.
    pub fn connect(&self, command: &mut Command) -> io::Result<()> {
        let copy = || self.slave.try_clone();
        command.stdin(copy()?).stdout(copy()?).stderr(copy()?);
        Ok(())
    }

    /// Brings the command to the foreground, and returns the side of the terminal that has its input and output.
    pub fn into_master(self, command: &Child) -> File {
        // `SIGCONT` resumes a command that was stopped for using the terminal from the background. Both calls fail
        // only if it has exited.
        let group = Pid::from_child(command);
        let _ = tcsetpgrp(&self.slave, group);
        let _ = kill_process_group(group, Signal::CONT);
        self.master
    }

    /// Brings the command to the foreground, applies the [`frames`] of `input`, and copies all that it prints to `output`.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn relay(self, command: &Child, input: File, mut output: File) -> io::Result<Relay> {
        let writer = self.into_master(command);
        let mut master = writer.try_clone()?;
        let (running, ended) = mpsc::channel();
        thread::Builder::new().spawn(move || apply_frames(input, &writer))?;
        thread::Builder::new().spawn(move || {
            // Reading ends with an error once no process has the terminal open.
            let mut buffer = [0; 8192];
            while let Ok(length @ 1..) = master.read(&mut buffer) {
                if output.write_all(&buffer[..length]).is_err() {
                    break;
                }
            }
            drop(running);
        })?;
        Ok(Relay(ended))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let _ = self.0.recv_timeout(DRAIN_TIMEOUT);
    }
}

/// Encodes input for [`Terminal::relay`].
pub fn frames(input: &RunInput) -> Vec<u8> {
    let head = |kind, first: u16, second: u16| {
        [&[kind][..], &first.to_be_bytes(), &second.to_be_bytes()].concat()
    };
    match input {
        RunInput::Resize(size) => head(RESIZE, size.rows, size.columns),
        RunInput::Stdin(bytes) => {
            let frame = |piece: &[u8]| {
                let length = u16::try_from(piece.len()).unwrap_or(u16::MAX);
                [&head(INPUT, length, 0), piece].concat()
            };
            bytes.chunks(u16::MAX.into()).flat_map(frame).collect()
        }
    }
}

fn apply_frames(mut input: File, mut master: &File) -> io::Result<()> {
    loop {
        let mut head = [0; 5];
        input.read_exact(&mut head)?;
        let [first, second] = [1, 3].map(|at| u16::from_be_bytes([head[at], head[at + 1]]));
        if head[0] == RESIZE {
            resize(
                master,
                TerminalSize {
                    rows: first,
                    columns: second,
                },
            )?;
        } else {
            let mut bytes = vec![0; first.into()];
            input.read_exact(&mut bytes)?;
            master.write_all(&bytes)?;
        }
    }
}

/// Sets the size of a pseudo-terminal.
///
/// # Errors
/// Fails if `master` is not a terminal.
pub fn resize(master: impl std::os::fd::AsFd, size: TerminalSize) -> io::Result<()> {
    let size = Winsize {
        ws_row: size.rows,
        ws_col: size.columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    Ok(tcsetwinsize(master, size)?)
}

/// Whether standard input is a pipe or a file with unread data. It reads nothing and does not block.
pub fn has_piped_input() -> bool {
    let input = io::stdin();
    !rustix::termios::isatty(&input)
        && rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0)
}

/// The size of the terminal at standard input; `None` if that is no terminal.
pub fn own_size() -> Option<TerminalSize> {
    let size = tcgetwinsize(io::stdin()).ok()?;
    Some(TerminalSize {
        rows: size.ws_row,
        columns: size.ws_col,
    })
}

impl RawMode {
    /// Puts standard input into raw mode.
    ///
    /// # Errors
    /// Fails if standard input is not a terminal.
    pub fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
