//! Limits the memory of protected instances, which a full node never evicts. See docs/adr/0033.
//!
//! Only changes that increase this memory are checked, so a space that is over a limit can still deploy fixes and shrink.

use std::collections::{BTreeMap, BTreeSet};

use protocol::application::{Application, Release, ReleasedFunction};
use protocol::{ErrorCode, Function, FunctionId, NodeId, Space, Volume, Workload};

use crate::error::refused;
use crate::versions::keys_of;
use crate::{Catalog, Change, Error, NodeCapacity, Versioned, guards};

/// By default, members can protect `1 / SPACE_SHARE` of the smallest node in each space.
const SPACE_SHARE: u64 = 2;
/// By default, members must leave `1 / UNPROTECTED_SHARE` of the memory unprotected, however many spaces they have.
const UNPROTECTED_SHARE: u64 = 4;

/// Checks changes against the memory of the nodes, and against the limit for members.
#[derive(Debug, Clone, Copy)]
pub struct ProtectedMemory<'a> {
    pub(crate) catalog: &'a Catalog,
}

/// The protected instance of one function.
struct Demand {
    memory_mb: u64,
    /// The node that has its volumes.
    node: Option<NodeId>,
}

/// A change that protects more memory than before.
struct Increase<'a> {
    space: &'a Space,
    /// The application that is deployed, if any.
    application: Option<&'a Application>,
    /// The functions whose records the change replaces or removes.
    replaced: BTreeSet<&'a FunctionId>,
    demands: Vec<Demand>,
}

impl ProtectedMemory<'_> {
    /// Checks a deploy whose volumes are staged in this catalog. Its claim on the application conflicts with any other
    /// increase in the space.
    pub async fn check_release(
        self,
        application: &Application,
        live: &BTreeMap<FunctionId, ReleasedFunction>,
        release: &Release,
    ) -> Result<(), Error> {
        let (count_before, mb_before) = totals(live);
        let (count, mb) = totals(&release.functions);
        if mb <= mb_before && count <= count_before {
            return Ok(());
        }
        let mut demands = Vec::new();
        for wanted in release.functions.values() {
            let Some(memory_mb) = protected_mb(&wanted.record, true) else {
                continue;
            };
            let mut node = None;
            if let Some(name) = wanted.record.volumes.keys().next() {
                let space = release.space.as_str();
                let volume = self.catalog.read::<Volume>(space, name.as_str()).await?;
                node = volume.map(|volume| volume.node_id);
            }
            demands.push(Demand { memory_mb, node });
        }
        self.check(&Increase {
            space: &release.space,
            application: Some(application),
            replaced: live.keys().chain(release.functions.keys()).collect(),
            demands,
        })
        .await
    }

    /// Checks a function that is stored outside a release, and has its volumes on `node`.
    pub(crate) async fn check_function(
        self,
        function: &Function,
        before: Option<&Function>,
        node: &NodeId,
        change: &mut Change,
    ) -> Result<(), Error> {
        let mb_before = before.and_then(|before| protected_mb(before, false));
        let increased = protected_mb(function, false).filter(|mb| Some(*mb) > mb_before);
        let Some(memory_mb) = increased else {
            return Ok(());
        };
        let guard = guards::count::<Application>(function.space.as_str());
        let entry = self.catalog.store.get(&guard).await?;
        change.require_unchanged(guard.clone(), entry.as_ref());
        change.touch([guard]);
        let node = Some(node.clone());
        self.check(&Increase {
            space: &function.space,
            application: None,
            replaced: [&function.function_id].into(),
            demands: vec![Demand { memory_mb, node }],
        })
        .await
    }

    /// The nodes on which the instances with volumes leave too little memory for these functions of one space.
    pub(crate) fn nodes_too_full_for(self, functions: &[&Function]) -> Vec<NodeId> {
        let ids = functions.iter().map(|function| &function.function_id);
        let others = self.in_service(&functions[0].space, &ids.collect());
        let sizes = functions.iter().map(|function| function.limits().memory_mb);
        let needed_mb: u64 = sizes.map(u64::from).sum();
        let nodes = self.catalog.cluster.node_capacities().into_iter();
        nodes
            .filter(|node| pinned_mb(&others, &node.id) + needed_mb > node.memory_mb)
            .map(|node| node.id)
            .collect()
    }

    async fn check(self, increase: &Increase<'_>) -> Result<(), Error> {
        let catalog = self.catalog;
        let nodes = catalog.cluster.node_capacities();
        let mut keeps_reserve = false;
        if !catalog.has_admin_rights() {
            let granted_mb = match &catalog.quotas {
                Some(quotas) => quotas.protected_mb_max(increase.space).await?,
                None => None,
            };
            let mut sizes = self.others_in_space(increase).await?;
            sizes.extend(increase.demands.iter().map(|demand| demand.memory_mb));
            check_space_limit(increase.space, &sizes, granted_mb, &nodes).map_err(conflict)?;
            keeps_reserve = granted_mb.is_none();
        }
        let others = self.in_service(increase.space, &increase.replaced);
        check_fit(&increase.demands, &others, &nodes, keeps_reserve).map_err(conflict)
    }

    /// The protected memory of each function in the space that the change leaves alone. A function of another
    /// application counts with its largest release, because a rollback restores that without a check.
    async fn others_in_space(self, increase: &Increase<'_>) -> Result<Vec<u64>, Error> {
        let catalog = self.catalog;
        let space = increase.space.as_str();
        let mut largest = BTreeMap::new();
        let mut add = |function: &Function, is_released| {
            if let Some(memory_mb) = protected_mb(function, is_released) {
                let known = largest.entry(function.function_id.clone()).or_insert(0);
                *known = memory_mb.max(*known);
            }
        };
        for stored in catalog.list_stored::<Function>(space).await? {
            if !increase.replaced.contains(&stored.record.function_id) {
                add(&stored.record, false);
            }
        }
        for stored in catalog.list_stored::<Application>(space).await? {
            let other = &stored.record;
            if increase
                .application
                .is_some_and(|own| own.name == other.name)
            {
                continue;
            }
            let prefix = keys_of::<Release>(space, other.name.as_str());
            for entry in catalog.store.list(&prefix).await?.entries {
                let release = Versioned::<Release>::expect(&entry)?.record;
                if release.has_served || other.deploying() == Some(release.number) {
                    for function in release.functions.values() {
                        add(&function.record, true);
                    }
                }
            }
        }
        Ok(largest.into_values().collect())
    }

    /// The protected instances of the whole cluster, except instances of a space's `replaced` functions.
    fn in_service(self, space: &Space, replaced: &BTreeSet<&FunctionId>) -> Vec<Demand> {
        let registry = self.catalog.registry.get();
        let functions = registry.functions.iter().map(|current| &current.function);
        functions
            .filter(|function| {
                function.space != *space || !replaced.contains(&function.function_id)
            })
            .filter_map(|function| registry.in_service(&function.space, &function.function_id))
            .filter(|registered| registry.is_protected(&registered.function))
            .map(|registered| Demand {
                memory_mb: registered.function.limits().memory_mb.into(),
                node: registered
                    .placed_volume()
                    .map(|volume| volume.node_id.clone()),
            })
            .collect()
    }
}

/// The memory of a record's protected instance, if it has one.
fn protected_mb(function: &Function, is_released: bool) -> Option<u64> {
    let has_released_min = is_released && function.scaling().min > 0;
    let is_protected =
        function.is_pooled() && Workload::of(function).is_protected(has_released_min);
    is_protected.then(|| function.limits().memory_mb.into())
}

/// The number and the memory of a release's protected instances.
fn totals(functions: &BTreeMap<FunctionId, ReleasedFunction>) -> (usize, u64) {
    let sizes = functions
        .values()
        .filter_map(|function| protected_mb(&function.record, true));
    (sizes.clone().count(), sizes.sum())
}

fn pinned_mb(demands: &[Demand], node: &NodeId) -> u64 {
    let pinned = demands
        .iter()
        .filter(|demand| demand.node.as_ref() == Some(node));
    pinned.map(|demand| demand.memory_mb).sum()
}

/// Checks the sizes of a space's protected instances against the limit that an admin has granted, or else the default.
fn check_space_limit(
    space: &Space,
    sizes: &[u64],
    granted_mb: Option<u32>,
    nodes: &[NodeCapacity],
) -> Result<(), String> {
    let total_mb: u64 = sizes.iter().sum();
    let ask_admin =
        format!("ask an admin to run `hearth space set --space {space} --protected-mb {total_mb}`");
    let default_mb = nodes.iter().map(|node| node.memory_mb / SPACE_SHARE).min();
    if let Some(max_mb) = granted_mb.map(u64::from).or(default_mb)
        && total_mb > max_mb
    {
        return Err(format!(
            "space {space} would have {total_mb} MiB of protected memory, expected at most {max_mb} (limits.protectedMb). \
             This counts one instance of each function with volumes or an application's scaling.min, including the \
             earlier releases of other applications: lower limits.memoryMb, or {ask_admin}"
        ));
    }
    let instances = nodes.iter().map(|node| u64::from(node.instances));
    let count = sizes.len() as u64;
    if let Some(max) = instances.map(|max| max / SPACE_SHARE).min()
        && granted_mb.is_none()
        && count > max
    {
        return Err(format!(
            "space {space} would have {count} protected instances, expected at most {max} (half of \
             executor.instances_max): remove volumes or scaling.min from some functions, or {ask_admin}"
        ));
    }
    Ok(())
}

/// Checks that the `wanted` instances fit beside the `others`, on the nodes of their volumes and in the whole cluster.
fn check_fit(
    wanted: &[Demand],
    others: &[Demand],
    nodes: &[NodeCapacity],
    keeps_reserve: bool,
) -> Result<(), String> {
    let check = |place: &str, needed_mb: u64, taken_mb: u64, memory_mb: u64| {
        let (reserve_mb, reserve) = if keeps_reserve {
            let reserve_mb = memory_mb / UNPROTECTED_SHARE;
            let reserve = format!(
                ", and {reserve_mb} MiB must stay unprotected unless an admin sets the space's limits.protectedMb"
            );
            (reserve_mb, reserve)
        } else {
            (0, String::new())
        };
        let available_mb = memory_mb.saturating_sub(taken_mb + reserve_mb);
        if needed_mb <= available_mb {
            return Ok(());
        }
        let missing_mb = needed_mb + taken_mb + reserve_mb - memory_mb;
        Err(format!(
            "{missing_mb} MiB of memory is missing: the functions with volumes or scaling.min need {needed_mb} MiB, but \
             {place} has {memory_mb} MiB (executor.memory_max), of which {taken_mb} MiB is for other instances that are \
             never evicted{reserve}. Lower limits.memoryMb, or add memory"
        ))
    };
    if nodes.is_empty() {
        return Ok(());
    }
    // An instance whose volumes are on an unavailable node takes no memory of the live ones.
    let total_mb = |demands: &[Demand]| -> u64 {
        let is_live = |id: &NodeId| nodes.iter().any(|node| node.id == *id);
        let placed = demands
            .iter()
            .filter(|demand| demand.node.as_ref().is_none_or(is_live));
        placed.map(|demand| demand.memory_mb).sum()
    };
    let memory_mb = nodes.iter().map(|node| node.memory_mb).sum();
    check("the cluster", total_mb(wanted), total_mb(others), memory_mb)?;
    nodes.iter().try_for_each(|node| {
        let needed_mb = pinned_mb(wanted, &node.id);
        let taken_mb = pinned_mb(others, &node.id);
        check(
            "the node of their volumes",
            needed_mb,
            taken_mb,
            node.memory_mb,
        )
    })
}

fn conflict(why: String) -> Error {
    refused(ErrorCode::Conflict, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(sizes: &[(&str, u64)]) -> Vec<NodeCapacity> {
        let node = |(name, memory_mb): &(&str, u64)| NodeCapacity {
            id: name.parse().unwrap(),
            memory_mb: *memory_mb,
            instances: 6,
        };
        sizes.iter().map(node).collect()
    }

    #[test]
    fn granted_limit_replaces_half_of_the_smallest_node() {
        let nodes = nodes(&[("a", 1000), ("b", 8000)]);
        for (sizes, granted_mb, expected) in [
            (&[300, 200][..], None, ""),
            (&[300, 201], None, "--protected-mb 501"),
            (&[1; 4], None, "4 protected instances, expected at most 3"),
            (&[900; 4], Some(3600), ""),
            (&[1], Some(0), "expected at most 0"),
        ] {
            let checked = check_space_limit(&Space::default_space(), sizes, granted_mb, &nodes);
            assert_eq!(checked.is_ok(), expected.is_empty(), "{sizes:?}");
            assert!(checked.err().unwrap_or_default().contains(expected));
        }
    }

    #[test]
    fn instances_must_fit_the_cluster_and_the_node_of_their_volumes() {
        let nodes = nodes(&[("a", 1000), ("b", 1000)]);
        let demand = |memory_mb, node: Option<&str>| Demand {
            memory_mb,
            node: node.map(|name| name.parse().unwrap()),
        };
        let others = [
            demand(600, Some("a")),
            demand(500, None),
            demand(900, Some("down")),
        ];
        for case @ (memory_mb, node, keeps_reserve, missing_mb) in [
            (900, None, false, None),
            (901, None, false, Some(1)),
            (400, Some("a"), false, None),
            (450, Some("a"), false, Some(50)),
            (400, None, true, None),
            (410, None, true, Some(10)),
            (200, Some("a"), true, Some(50)),
        ] {
            let checked = check_fit(&[demand(memory_mb, node)], &others, &nodes, keeps_reserve);
            let missing = checked
                .err()
                .map(|why| why.split(' ').next().unwrap().parse::<u64>().unwrap());
            assert_eq!(missing, missing_mb, "{case:?}");
        }
    }
}
