//! Ports that no other test on this machine uses, not even while a killed process has not been restarted.

use std::fs::{self, File, Permissions};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::OnceLock;

use parking_lot::Mutex;

/// Ports per block. All blocks are below the ephemeral ports of outgoing connections (from 32768 on Linux).
const BLOCK_LEN: u16 = 64;
const FIRST: u16 = 12_000;
const BLOCKS: u16 = 250;
/// The lock files of all users. Not in `TMPDIR`, which may differ between users who share the ports.
const LOCKS: &str = "/tmp/hearth-test-ports";

/// A block of ports, reserved by a file lock until this is dropped.
#[derive(Debug)]
pub struct Ports {
    number: u16,
    next: Mutex<u16>,
    /// The block that is reserved when this one is used up.
    further: OnceLock<Box<Ports>>,
    _lock: File,
}

impl Ports {
    /// Reserves a block.
    ///
    /// # Panics
    /// When all blocks are taken.
    pub fn reserve() -> Self {
        // Processes start their search at different blocks, so that a released port is not reused at once.
        let start = u16::try_from(std::process::id() % u32::from(BLOCKS)).expect("below BLOCKS");
        for step in 0..BLOCKS {
            let number = (start + step) % BLOCKS;
            if let Some(lock) = lock(Path::new(LOCKS), number) {
                return Self {
                    number,
                    next: Mutex::new(0),
                    further: OnceLock::new(),
                    _lock: lock,
                };
            }
        }
        panic!("all {BLOCKS} blocks of test ports are taken, or {LOCKS} cannot be used");
    }

    /// The block's number, unique on this machine; below 250.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Takes the next port that is free for TCP and UDP, from a further block if this one has none left.
    ///
    /// # Panics
    /// When all blocks are taken.
    pub fn take(&self) -> u16 {
        let mut next = self.next.lock();
        while *next < BLOCK_LEN {
            let port = FIRST + self.number * BLOCK_LEN + *next;
            *next += 1;
            let address = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port);
            if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
                return port;
            }
        }
        let further = self.further.get_or_init(|| Box::new(Self::reserve()));
        further.take()
    }
}

/// Locks the file of a block; `None` if another test holds it, or this user cannot open it.
///
/// Files and directory outlive the run that creates them, so they are open to all users, whatever the umask is. A lock needs only
/// read access.
fn lock(dir: &Path, number: u16) -> Option<File> {
    if fs::create_dir(dir).is_ok() {
        fs::set_permissions(dir, Permissions::from_mode(0o1777)).ok()?;
    }
    let path = dir.join(number.to_string());
    if let Ok(new) = File::create_new(&path) {
        new.set_permissions(Permissions::from_mode(0o444)).ok()?;
    }
    let file = File::open(path).ok()?;
    file.try_lock().is_ok().then_some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_has_one_holder_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock(dir.path(), 7).unwrap();
        assert!(lock(dir.path(), 7).is_none());
        assert!(lock(dir.path(), 8).is_some());
        drop(first);
        assert!(lock(dir.path(), 7).is_some());
    }

    #[test]
    fn used_up_block_continues_in_another() {
        let ports = Ports::reserve();
        let taken: std::collections::HashSet<_> = (0..=BLOCK_LEN).map(|_| ports.take()).collect();
        assert_eq!(taken.len(), usize::from(BLOCK_LEN) + 1);
    }

    #[test]
    fn other_users_can_lock_and_add_files() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("locks");
        lock(&dir, 7).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!((mode(&dir), mode(&dir.join("7"))), (0o1777, 0o444));
    }
}
