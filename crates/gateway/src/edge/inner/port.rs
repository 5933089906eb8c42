//! The port of the inner listener if the settings have none.
//!
//! Instances get the port in their environment and outlive their node's process, so it must be the same after a restart. It is
//! derived from the node's id, so nodes on one machine rarely get the same port; if they do, the next free one is used.

use protocol::{InstanceKey, NodeId};

/// Below the range for outgoing connections (from 32768 on Linux).
const FIRST: u16 = 28_000;
const COUNT: u16 = 4_700;
/// The number of ports to try.
const TRIES: u16 = 100;

/// A node's candidate ports, in order of preference.
pub(super) fn of_node(id: &NodeId) -> impl Iterator<Item = u16> {
    let hash = InstanceKey::hash([id.as_str().as_bytes()]);
    let [first, second, ..] = *hash.as_bytes();
    let start = u16::from_be_bytes([first, second]) % COUNT;
    (0..TRIES).map(move |step| FIRST + (start + step) % COUNT)
}

/// Binds the first port that is free.
///
/// # Errors
/// The error of the last port, if none is free.
pub(super) fn bind_first_of<T, E>(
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

    #[test]
    fn first_free_port_is_bound() {
        let taken = |port| if port < 3 { Err(port) } else { Ok(port) };
        assert_eq!(bind_first_of(1..9, taken), Ok(3));
        assert_eq!(bind_first_of(1..3, taken), Err(2));
    }
}
