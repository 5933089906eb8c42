//! Child processes, their memory, and a search for leftover ones.

use std::fs;

pub use test_servers::process::{Process, disable_aws_metadata};

/// Other processes on this machine whose environment contains `text`, as `pid command line`.
pub fn with_environment(text: &str) -> Vec<String> {
    let needle = text.as_bytes();
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let mut processes = Vec::new();
    for entry in entries.flatten() {
        let Some(id) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<u32>().ok())
        else {
            continue;
        };
        if id == std::process::id() {
            continue;
        }
        // Empty for zombies and for processes that have just ended.
        let environment = fs::read(entry.path().join("environ")).unwrap_or_default();
        if environment
            .windows(needle.len())
            .any(|window| window == needle)
        {
            let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let command = String::from_utf8_lossy(&command).replace('\0', " ");
            processes.push(format!("{id} {}", command.trim()));
        }
    }
    processes
}

/// The resident memory of a process in bytes; `None` if it has ended.
pub fn resident_bytes(id: i32) -> Option<u64> {
    status_bytes(id, "VmRSS:")
}

/// The peak resident memory of a process in bytes; `None` if it has ended.
pub fn peak_bytes(id: i32) -> Option<u64> {
    status_bytes(id, "VmHWM:")
}

fn status_bytes(id: i32, field: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field))?;
    let kib: u64 = kib.trim().trim_end_matches("kB").trim().parse().ok()?;
    Some(kib * 1024)
}
