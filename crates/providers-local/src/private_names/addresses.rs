//! The virtual address of each private name. Running containers have it in `/etc/hosts`, so it is stored, and outlives its function.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;

use ipnet::Ipv4Net;
use protocol::{FunctionId, Space};
use providers::private_name;
use serde::{Deserialize, Serialize};

const INDEX_BITS: u8 = 12;
/// Without the first and the last address of the range.
const NAMES_MAX: usize = (1 << INDEX_BITS) - 2;
/// The limit of DNS, which resolvers also apply to `/etc/hosts`.
const NAME_BYTES_MAX: usize = 253;

/// The functions of each space, in the order of their addresses. All spaces use the same addresses.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct AddressTable {
    spaces: BTreeMap<Space, Vec<FunctionId>>,
    /// Whether it has changed since it was stored.
    #[serde(skip)]
    pub(super) is_dirty: bool,
}

/// An entry of `/etc/hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct HostEntry {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
}

/// The addresses of the node with this inner port, within the reserved 240.0.0.0/4. No two nodes of a machine have the same port.
pub(super) fn range_of(inner_port: u16) -> Ipv4Net {
    let first = 0xf000_0000 | u32::from(inner_port) << INDEX_BITS;
    Ipv4Net::new_assert(first.into(), 32 - INDEX_BITS)
}

/// The address in that range that stands for a private name in probes. No function gets it.
pub(super) fn probe_address(inner_port: u16) -> Ipv4Addr {
    range_of(inner_port).network()
}

impl HostEntry {
    pub(crate) fn line(&self) -> String {
        format!("{}\t{}", self.address, self.name)
    }
}

impl AddressTable {
    pub(super) fn load(file: &Path) -> Self {
        let json = std::fs::read(file).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    /// Assigns an address to each function that lacks one. A deleted function's address is reused only when no other is
    /// left.
    pub(super) fn assign(
        &mut self,
        range: Ipv4Net,
        space: &Space,
        functions: &[FunctionId],
    ) -> Vec<HostEntry> {
        let known = self.spaces.entry(space.clone()).or_default();
        let entries = functions.iter().filter_map(|function| {
            let name = Some(private_name(function)).filter(|name| name.len() <= NAME_BYTES_MAX)?;
            if !known.contains(function) {
                if known.len() < NAMES_MAX {
                    known.push(function.clone());
                } else {
                    *known.iter_mut().find(|id| !functions.contains(id))? = function.clone();
                }
                self.is_dirty = true;
            }
            let address = range
                .hosts()
                .nth(known.iter().position(|id| id == function)?)?;
            Some(HostEntry { name, address })
        });
        entries.collect()
    }

    pub(super) fn function_at(&self, space: &Space, address: Ipv4Addr) -> Option<FunctionId> {
        let index = (address.to_bits() % (1 << INDEX_BITS)).checked_sub(1)?;
        self.spaces.get(space)?.get(index as usize).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assign(table: &mut AddressTable, ids: &[&str]) -> Vec<String> {
        let ids: Vec<FunctionId> = ids.iter().map(|id| id.parse().unwrap()).collect();
        let entries = table.assign(range_of(0x1234), &Space::default_space(), &ids);
        entries.iter().map(HostEntry::line).collect()
    }

    #[test]
    fn address_outlives_its_function_and_the_node() {
        let mut table = AddressTable::default();
        let db = "241.35.64.1\tdb.internal";
        assert_eq!(assign(&mut table, &["db", &"x".repeat(245)]), [db]);
        table = serde_json::from_value(serde_json::to_value(&table).unwrap()).unwrap();
        assert_eq!(assign(&mut table, &["a"]), ["241.35.64.2\ta.internal"]);
        assert_eq!(assign(&mut table, &["db"]), [db]);
        let at = |space: &str, last| {
            table.function_at(&space.parse().unwrap(), Ipv4Addr::new(241, 35, 64, last))
        };
        assert_eq!(at("default", 1).unwrap().as_str(), "db");
        assert_eq!(
            [at("other", 1), at("default", 0), at("default", 3)],
            [None, None, None]
        );
    }

    #[test]
    fn full_table_reuses_the_address_of_a_deleted_function() {
        let mut table = AddressTable::default();
        let all = (0..NAMES_MAX).map(|number| number.to_string().parse().unwrap());
        table.spaces.insert(Space::default_space(), all.collect());
        assert_eq!(
            assign(&mut table, &["new", "0"])[0],
            "241.35.64.2\tnew.internal"
        );
    }
}
