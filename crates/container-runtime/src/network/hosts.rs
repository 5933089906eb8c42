//! Adds lines to `/etc/hosts` of a container, which may be running and may have replaced the file.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags, open, openat};

/// How much of the file is searched for the lines.
const READ_BYTES_MAX: u64 = 2 << 20;

/// Appends the lines that the file lacks. `dir` is the container's directory.
///
/// # Errors
/// When the container has removed the file, or the disk is full.
pub fn add_hosts(dir: &Path, lines: &[String]) -> io::Result<()> {
    let mut file = open_in_etc(dir, "hosts", OFlags::APPEND)?;
    let mut text = Vec::new();
    (&file).take(READ_BYTES_MAX).read_to_end(&mut text)?;
    let present: HashSet<_> = text.split(|byte| *byte == b'\n').collect();
    let mut added = String::from(if text.ends_with(b"\n") { "" } else { "\n" });
    for line in lines
        .iter()
        .filter(|line| !present.contains(line.as_bytes()))
    {
        added.extend([line, "\n"]);
    }
    file.write_all(added.as_bytes())
}

/// Opens a file in `/etc` of a container for reading and writing.
pub(super) fn open_in_etc(dir: &Path, name: &str, more_flags: OFlags) -> io::Result<File> {
    // The container chooses what is there: follow no link, and open no device or pipe.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let etc = open(
        dir.join("upper/etc"),
        flags | OFlags::DIRECTORY,
        Mode::empty(),
    )?;
    let found = File::from(openat(etc, name, flags, Mode::empty())?);
    if !found.metadata()?.is_file() {
        let message = format!("/etc/{name} is not a regular file");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC | more_flags;
    let path = format!("/proc/self/fd/{}", found.as_raw_fd());
    Ok(open(path, flags, Mode::empty())?.into())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn missing_lines_are_appended_and_links_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let lines = ["a".to_owned(), "b".to_owned()];
        let etc = dir.join("upper/etc");
        let outside = dir.join("hosts");
        fs::create_dir_all(&etc).unwrap();
        fs::write(etc.join("hosts"), "a\nown").unwrap();
        add_hosts(dir, &lines).unwrap();
        assert_eq!(fs::read(etc.join("hosts")).unwrap(), b"a\nown\nb\n");

        fs::write(&outside, "").unwrap();
        fs::remove_file(etc.join("hosts")).unwrap();
        symlink(&outside, etc.join("hosts")).unwrap();
        assert!(add_hosts(dir, &lines).is_err());
        fs::remove_dir_all(&etc).unwrap();
        symlink(dir, &etc).unwrap();
        assert!(add_hosts(dir, &lines).is_err());
        assert_eq!(fs::read(outside).unwrap(), b"");
    }
}
