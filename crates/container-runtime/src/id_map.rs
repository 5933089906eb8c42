//! Maps user and group IDs in a container's user namespace to host IDs. See docs/adr/0045.

use std::{fs, io};

use rustix::process::Pid;

/// The host ID of a container's root user. It must never change, because files on disk are owned by it. The range lies
/// above the ranges of `/etc/subuid` and systemd-nspawn, and below 2^31, which parts of the kernel read as negative.
pub const ROOT_ID: u32 = 1_900_000_000;
/// The number of IDs available in a container, starting at zero.
pub const ID_COUNT: u32 = 200_000_000;
const NOBODY: u32 = 65_534;

/// Maps a container ID to a host ID. IDs out of range map to the container's `nobody`.
pub fn to_machine(id: u32) -> u32 {
    ROOT_ID + if id < ID_COUNT { id } else { NOBODY }
}

/// The inverse of [`to_machine`]. Host IDs outside the range are unchanged.
pub fn to_container(id: u32) -> u32 {
    let inside = id.checked_sub(ROOT_ID).filter(|inside| *inside < ID_COUNT);
    inside.unwrap_or(id)
}

/// Maps the IDs of the user namespace that a process has just created. Only a process outside of it may do that.
pub(crate) fn write(pid: Pid) -> io::Result<()> {
    let pid = pid.as_raw_pid();
    let map = format!("0 {ROOT_ID} {ID_COUNT}");
    fs::write(format!("/proc/{pid}/uid_map"), &map)?;
    fs::write(format!("/proc/{pid}/gid_map"), &map)
}
