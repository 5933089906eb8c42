//! `/etc/resolv.conf` and `/etc/hosts` of containers.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::OFlags;

use super::hosts::open_in_etc;
use super::ipv6::is_ipv6_only;

/// The machine's file, and the one in which systemd-resolved lists the servers behind its own on loopback.
const FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
/// The file in a container's directory that has what the node last wrote to its `/etc/resolv.conf`.
pub(crate) const RESOLV_CONF_COPY: &str = "resolv.conf";
/// How much of a container's file is compared.
const READ_BYTES_MAX: u64 = 64 << 10;

/// The machine's resolver settings without the servers that containers cannot reach; `None` if that leaves none of them.
pub fn resolv_conf() -> Option<String> {
    let mut texts = FILES
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok());
    texts.find_map(|text| with_reachable_servers(&text, is_ipv6_only()))
}

/// Like [`resolv_conf`], but also `None` if no server is listed, as happens while a network manager rewrites the file.
pub fn resolv_conf_with_servers() -> Option<String> {
    resolv_conf().filter(|text| text.contains("nameserver"))
}

/// Whether the machine's own file lists only servers that containers cannot reach, as it does with systemd-resolved.
pub fn has_loopback_resolver() -> bool {
    fs::read_to_string(FILES[0])
        .is_ok_and(|text| with_reachable_servers(&text, is_ipv6_only()).is_none())
}

/// Replaces the content of a running container's `/etc/resolv.conf`, unless the container has changed or removed the
/// file. `dir` is the container's directory.
///
/// # Errors
/// Fails on a disk error.
pub fn update_resolv_conf(dir: &Path, text: &str) -> io::Result<()> {
    let file = match open_in_etc(dir, "resolv.conf", OFlags::empty()) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidInput
            ) =>
        {
            return Ok(());
        }
        opened => opened?,
    };
    let present = read(&file)?;
    if present == text.as_bytes() {
        return Ok(());
    }
    let copy = File::options()
        .read(true)
        .write(true)
        .open(dir.join(RESOLV_CONF_COPY));
    match copy {
        // An earlier version started the container.
        Err(error) if error.kind() == ErrorKind::NotFound => overwrite(&file, text),
        copy => {
            let copy = copy?;
            if read(&copy)? == present {
                overwrite(&file, text)?;
                overwrite(&copy, text)?;
            }
            Ok(())
        }
    }
}

fn read(file: &File) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    file.take(READ_BYTES_MAX).read_to_end(&mut content)?;
    Ok(content)
}

/// Writes in place, because a mounted overlay would not see a new file. The file is never empty meanwhile.
fn overwrite(file: &File, text: &str) -> io::Result<()> {
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)
}

/// Lambda extensions listen for telemetry at `sandbox.localdomain`.
pub(crate) fn hosts(hostname: &str, address: Option<Ipv4Addr>) -> String {
    let address = address.unwrap_or(Ipv4Addr::LOCALHOST);
    format!(
        "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n{address}\t{hostname}\n\
         127.0.0.1\tsandbox.localdomain sandbox\n"
    )
}

fn with_reachable_servers(text: &str, has_ipv6: bool) -> Option<String> {
    let is_reachable = |server: &str| match server.parse() {
        Ok(IpAddr::V4(ip)) => !ip.is_loopback(),
        Ok(IpAddr::V6(ip)) => has_ipv6 && !ip.is_loopback() && !ip.is_unicast_link_local(),
        Err(_) => false,
    };
    let mut kept = String::new();
    let mut has_reachable = false;
    let mut has_unreachable = false;
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (Some("nameserver"), Some(server)) if is_reachable(server) => has_reachable = true,
            (Some("search" | "domain" | "options"), _) => {}
            (first, _) => {
                has_unreachable |= first == Some("nameserver");
                continue;
            }
        }
        kept.extend([line, "\n"]);
    }
    (has_reachable || !has_unreachable).then_some(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_follows_the_machine_until_the_container_changes_it() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let file = dir.join("upper/etc/resolv.conf");
        let copy = dir.join(RESOLV_CONF_COPY);
        fs::create_dir_all(dir.join("upper/etc")).unwrap();
        fs::write(&file, "the first").unwrap();
        fs::write(&copy, "the first").unwrap();
        let update = |text| {
            update_resolv_conf(dir, text).unwrap();
            fs::read_to_string(&file).unwrap()
        };
        assert_eq!(update("second"), "second");
        assert_eq!(update("and the third"), "and the third");
        fs::write(&file, "own").unwrap();
        assert_eq!(update("fourth"), "own");
        fs::remove_file(&copy).unwrap();
        assert_eq!(update("without a copy"), "without a copy");

        let outside = dir.join("outside");
        fs::write(&outside, "outside").unwrap();
        fs::remove_file(&file).unwrap();
        std::os::unix::fs::symlink(&outside, &file).unwrap();
        assert_eq!(update("through a link"), "outside");
    }

    #[test]
    fn only_reachable_servers_are_kept() {
        for (text, expected) in [
            (
                "# note\nnameserver 192.0.2.1\r\nsearch a b",
                Some("nameserver 192.0.2.1\nsearch a b\n"),
            ),
            (
                "nameserver ::1\nnameserver\t192.0.2.1",
                Some("nameserver\t192.0.2.1\n"),
            ),
            ("nameserver 127.0.0.53\noptions edns0", None),
            ("", Some("")),
        ] {
            assert_eq!(
                with_reachable_servers(text, false).as_deref(),
                expected,
                "{text}"
            );
        }
        let text = "nameserver ::1\nnameserver fe80::1\nnameserver 2001:db8::1";
        assert_eq!(with_reachable_servers(text, false), None);
        assert_eq!(
            with_reachable_servers(text, true).unwrap(),
            "nameserver 2001:db8::1\n"
        );
    }
}
