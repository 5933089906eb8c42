//! The port of the inner listener if the settings have none.
//!
//! Instances get the port in their environment and outlive their node's process, so it must be the same after a restart. A node
//! therefore remembers its port in its data directory. The first one is derived from the node's id; if another node of the machine
//! has it, the next free one is used.

use std::path::Path;

use protocol::{InstanceKey, NodeId};

/// Below the range for outgoing connections (from 32768 on Linux).
const FIRST: u16 = 28_000;
const COUNT: u16 = 4_700;
/// The number of ports to try.
const TRIES: u16 = 100;

/// The file in the data directory with the port of the previous start.
const FILE: &str = "inner-port";

/// Binds the port of the node's previous start if it is free, or else another one, and remembers it.
///
/// # Errors
/// The error of the last port, if none is free.
pub(super) fn bind_remembered<T, E>(
    id: &NodeId,
    data_dir: &Path,
    bind: impl Fn(u16) -> Result<T, E>,
) -> Result<T, E> {
    let file = data_dir.join(FILE);
    let previous = std::fs::read_to_string(&file)
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .filter(|port| (FIRST..FIRST + COUNT).contains(port));
    let ports = previous.into_iter().chain(of_node(id));
    let (bound, port) = bind_first_of(ports, |port| bind(port).map(|bound| (bound, port)))?;
    if previous == Some(port) {
        return Ok(bound);
    }
    if let Some(previous) = previous {
        tracing::warn!(
            previous,
            port,
            "the previous port of the inner listener is in use; containers that know it are replaced"
        );
    }
    if let Err(error) = support::files::replace(&file, format!("{port}\n")) {
        tracing::warn!(%error, file = FILE, "saving the port of the inner listener failed");
    }
    Ok(bound)
}

/// A node's candidate ports, in order of preference.
fn of_node(id: &NodeId) -> impl Iterator<Item = u16> {
    let hash = InstanceKey::hash([id.as_str().as_bytes()]);
    let [first, second, ..] = *hash.as_bytes();
    let start = u16::from_be_bytes([first, second]) % COUNT;
    (0..TRIES).map(move |step| FIRST + (start + step) % COUNT)
}

/// Binds the first port that is free.
///
/// # Errors
/// The error of the last port, if none is free.
fn bind_first_of<T, E>(
    ports: impl Iterator<Item = u16>,
    bind: impl Fn(u16) -> Result<T, E>,
) -> Result<T, E> {
    let mut last = None;
    for port in ports {
        match bind(port) {
            Ok(bound) => return Ok(bound),
            Err(error) => last = Some(error),
        }
    }
    Err(last.expect("there is a port to try"))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn ports(id: &str) -> Vec<u16> {
        of_node(&id.parse().unwrap()).collect()
    }

    #[test]
    fn inner_ports_are_derived_from_node_id() {
        assert_eq!(ports("node-1"), ports("node-1"));
        let firsts: HashSet<u16> = (0..20).map(|n| ports(&format!("node-{n}"))[0]).collect();
        assert!(firsts.len() > 15, "{firsts:?}");
        for n in 0..500 {
            let ports = ports(&format!("node-{n}"));
            assert!(ports.iter().all(|port| (28_000..32_700).contains(port)));
            assert_eq!(ports.iter().collect::<HashSet<_>>().len(), 100);
        }
    }

    /// Starts a node with the same candidate ports as all others, while the ports in `taken` are in use.
    fn start(data_dir: &Path, taken: &[u16]) -> u16 {
        let bind = |port| (!taken.contains(&port)).then_some(port).ok_or(port);
        bind_remembered(&"node-1".parse().unwrap(), data_dir, bind).unwrap()
    }

    #[test]
    fn nodes_that_derive_the_same_port_keep_theirs_in_any_start_order() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let first = start(dirs[0].path(), &[]);
        let second = start(dirs[1].path(), &[first]);
        assert_ne!(first, second);
        assert_eq!(start(dirs[1].path(), &[]), second);
        assert_eq!(start(dirs[0].path(), &[second]), first);
    }

    #[test]
    fn port_that_replaces_a_taken_one_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        let taken = start(dir.path(), &[]);
        let replacement = start(dir.path(), &[taken]);
        assert_ne!(replacement, taken);
        assert_eq!(start(dir.path(), &[]), replacement);
    }

    #[test]
    fn damaged_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let derived = ports("node-1")[0];
        for content in ["", "0", "80", "70000", "port"] {
            std::fs::write(&file, content).unwrap();
            assert_eq!(start(dir.path(), &[]), derived, "{content}");
            let saved = std::fs::read_to_string(&file).unwrap();
            assert_eq!(saved, format!("{derived}\n"));
        }
    }

    #[test]
    fn first_free_port_is_bound() {
        let taken = |port| if port < 3 { Err(port) } else { Ok(port) };
        assert_eq!(bind_first_of(1..9, taken), Ok(3));
        assert_eq!(bind_first_of(1..3, taken), Err(2));
    }
}
