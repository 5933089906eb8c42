//! Bounded waits for the kernel.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use support::Backoff;

const BACKOFF: Backoff = Backoff::capped(Duration::from_micros(100), Duration::from_millis(20));

/// Checks a condition that has no notification, with growing pauses, until it holds.
pub(crate) fn until(
    timeout: Duration,
    mut condition: impl FnMut() -> io::Result<bool>,
) -> io::Result<()> {
    let mut waited = Duration::ZERO;
    let mut backoff = BACKOFF;
    while !condition()? {
        if waited >= timeout {
            return Err(ErrorKind::TimedOut.into());
        }
        let pause = backoff.next_pause();
        std::thread::sleep(pause);
        waited += pause;
    }
    Ok(())
}

/// Waits for an event of a descriptor.
pub(crate) fn for_event(fd: impl AsFd, event: PollFlags, timeout: Duration) -> io::Result<()> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    match rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&fd, event)], Some(&timeout)))? {
        0 => Err(ErrorKind::TimedOut.into()),
        _ => Ok(()),
    }
}
