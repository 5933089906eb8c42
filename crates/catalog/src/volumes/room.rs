//! Chooses the node for a function's volumes, and checks that their sizes fit the node and their content.

use std::collections::BTreeMap;

use protocol::{DiskId, Function, NodeId, Volume, VolumeName};

use super::sum_mb;
use crate::{Registry, VolumeNode};

const MIB: u64 = 1 << 20;
/// Covers the fixed overhead of two disks: a volume's own, and the one that a restore creates.
const OVERHEAD_MB: u64 = 16;

/// Returns the disk space that a node with these volumes must keep free. A backup copies all volumes of a
/// [group](Volume::group), and a restore creates them beside the existing ones, so the largest group decides.
pub fn restore_reserve_mb<'a>(volumes: impl IntoIterator<Item = &'a Volume>) -> u64 {
    let mut spaces = BTreeMap::<_, Vec<_>>::new();
    for volume in volumes {
        spaces.entry(&volume.space).or_default().push(volume);
    }
    let groups = spaces.values().flat_map(|of_space| {
        of_space
            .iter()
            .map(|volume| volume.group(of_space.iter().copied()))
    });
    groups.map(sum_mb).max().unwrap_or(0)
}

/// The volumes of these functions, each with its `sizeMb`.
pub(super) fn declared_sizes<'a>(functions: &[&'a Function]) -> BTreeMap<&'a VolumeName, u32> {
    let volumes = functions.iter().flat_map(|function| &function.volumes);
    volumes.map(|(name, spec)| (name, spec.size_mb)).collect()
}

/// The disks of the reachable nodes, and the records that name disks.
pub(super) struct DiskInventory {
    nodes: Vec<VolumeNode>,
    /// The names of the live nodes that did not report their disks.
    unheard: Vec<String>,
    records: BTreeMap<DiskId, Volume>,
    avoided: Vec<NodeId>,
}

impl DiskInventory {
    /// `stored` overrides the registry's records, which may be stale.
    pub(super) fn new(
        reports: Vec<Result<VolumeNode, String>>,
        registry: &Registry,
        stored: &[Volume],
    ) -> Self {
        let known = registry
            .table::<Volume>()
            .iter()
            .map(|stored| &*stored.record);
        let records = known
            .chain(stored)
            .map(|volume| (volume.disk.clone(), volume.clone()))
            .collect();
        let unheard = reports
            .iter()
            .filter_map(|report| report.as_ref().err().cloned());
        Self {
            unheard: unheard.collect(),
            nodes: reports.into_iter().flatten().collect(),
            records,
            avoided: Vec::new(),
        }
    }

    /// Places new volumes on these nodes only if no other has enough disk space.
    pub(super) fn avoiding(self, avoided: Vec<NodeId>) -> Self {
        Self { avoided, ..self }
    }

    /// Returns the ID and name of the node for the volumes of some functions. This is the node of the `existing` volumes, which
    /// are resized to `size_mb`, or else the node with the most free disk space.
    pub(super) fn place(
        &self,
        functions: &[&Function],
        existing: &[Volume],
        size_mb: impl Fn(&Volume) -> u32,
    ) -> Result<(NodeId, String), String> {
        let mut needed_mb = 0;
        let mut restore_mb = 0;
        for (name, declared_mb) in declared_sizes(functions) {
            let (old_mb, new_mb) = match existing.iter().find(|volume| volume.name == *name) {
                Some(volume) => {
                    self.check_content(volume, size_mb(volume))?;
                    (volume.size_mb, size_mb(volume))
                }
                None => {
                    self.require_no_data(functions[0], name.as_str())?;
                    (0, declared_mb)
                }
            };
            needed_mb += u64::from(new_mb.saturating_sub(old_mb));
            restore_mb += u64::from(new_mb);
        }
        let mut fitting = Vec::new();
        let mut reasons = Vec::new();
        for node in self
            .nodes
            .iter()
            .filter(|node| existing.iter().all(|volume| volume.node_id == node.id))
        {
            match self.available_mb(node, functions, needed_mb, restore_mb) {
                Ok(available_mb) => fitting.push((available_mb, node)),
                Err(why) => reasons.push(format!("node {}: {why}", node.name)),
            }
        }
        let best = fitting
            .iter()
            .max_by_key(|(available_mb, node)| (!self.avoided.contains(&node.id), *available_mb));
        if let Some((_, node)) = best {
            return Ok((node.id.clone(), node.name.clone()));
        }
        let reasons = reasons.join("; ");
        Err(match existing.first() {
            Some(volume) if reasons.is_empty() => format!(
                "volumes.{} is on node {}, which is unreachable",
                volume.name, volume.node_name
            ),
            Some(volume) => format!(
                "volumes.{} does not fit its node ({reasons}): see `hearth volume move`",
                volume.name
            ),
            None => format!("no node can host the volumes, which need {needed_mb} MiB ({reasons})"),
        })
    }

    fn available_mb(
        &self,
        node: &VolumeNode,
        functions: &[&Function],
        needed_mb: u64,
        restore_mb: u64,
    ) -> Result<u64, String> {
        if let Some(function) = functions
            .iter()
            .find(|function| !function.may_run_on(&node.labels))
        {
            return Err(format!(
                "its labels do not match the placement of function {}",
                function.function_id
            ));
        }
        if needed_mb == 0 {
            return Ok(0);
        }
        let volumes = self.records.values();
        let volumes = volumes.filter(|volume| volume.node_id == node.id);
        let promised_mb = sum_mb(volumes.clone().filter(|volume| !volume.is_initialized));
        let reserve_mb = restore_reserve_mb(volumes).max(restore_mb)
            + OVERHEAD_MB * declared_sizes(functions).len() as u64;
        let available_mb = (node.available_bytes.clone()? / MIB).saturating_sub(promised_mb);
        if available_mb < needed_mb + reserve_mb {
            return Err(format!(
                "only {available_mb} MiB of disk space is available, and {reserve_mb} MiB must stay free for backups and restores"
            ));
        }
        Ok(available_mb)
    }

    fn check_content(&self, volume: &Volume, size_mb: u32) -> Result<(), String> {
        let mut disks = self.nodes.iter().flat_map(|node| &node.disks);
        let used_mb = disks
            .find(|(stored, _)| stored.disk == volume.disk)
            .map_or(0, |(_, used)| used.div_ceil(MIB));
        if size_mb < volume.size_mb && u64::from(size_mb) <= used_mb {
            return Err(format!(
                "volumes.{}.sizeMb is {size_mb}, expected more than its content of {used_mb} MiB",
                volume.name
            ));
        }
        Ok(())
    }

    /// After the store was restored, a node can have a volume that has no record yet.
    fn require_no_data(&self, function: &Function, name: &str) -> Result<(), String> {
        if let Some(node) = self.unheard.first() {
            return Err(format!(
                "volumes.{name} cannot be created now, because node {node} did not report whether it already stores its data: try again, and see `hearth doctor`"
            ));
        }
        let is_unlisted = |volume: &Volume| {
            volume.space == function.space
                && volume.name.as_str() == name
                && !self.records.contains_key(&volume.disk)
        };
        match self
            .nodes
            .iter()
            .find(|node| node.disks.iter().any(|(volume, _)| is_unlisted(volume)))
        {
            Some(node) => Err(format!(
                "volumes.{name} has no record, but node {} still stores its data: try again in a minute, and see `hearth volume list`",
                node.name
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, available_mb: u64, disks: &[Volume]) -> VolumeNode {
        VolumeNode {
            id: name.parse().unwrap(),
            name: name.to_owned(),
            labels: BTreeMap::new(),
            available_bytes: Ok(available_mb * MIB),
            disks: disks
                .iter()
                .map(|volume| (volume.clone(), 50 * MIB))
                .collect(),
        }
    }

    /// A volume of 100 MiB on the node `a`.
    fn volume(name: &str, is_initialized: bool) -> [Volume; 1] {
        let record = json!([{
            "space": "default", "name": name, "sizeMb": 100, "nodeId": "a", "nodeName": "a", "disk": DiskId::random(),
            "generation": 1, "isInitialized": is_initialized, "createdAtMs": 0,
        }]);
        serde_json::from_value(record).unwrap()
    }

    fn function(size_mb: u32) -> Function {
        let record = json!({"type": "container", "provider": {"image": "db"}, "volumes": {"data": {"path": "/data", "sizeMb": size_mb}}});
        Function::parse("default", Some("db"), record.to_string().as_bytes()).unwrap()
    }

    fn place(nodes: &[VolumeNode], stored: &[Volume], size_mb: u32) -> Result<String, String> {
        let own: Vec<_> = stored
            .iter()
            .filter(|volume| volume.name.as_str() == "data")
            .cloned()
            .collect();
        let inventory = DiskInventory::new(
            nodes.iter().cloned().map(Ok).collect(),
            &Registry::default(),
            stored,
        );
        inventory
            .place(&[&function(size_mb)], &own, |_| size_mb)
            .map(|(_, name)| name)
    }

    #[test]
    fn new_volume_goes_to_the_node_with_the_most_room() {
        let nodes = [node("a", 290, &[]), node("b", 200, &[])];
        assert_eq!(place(&nodes, &[], 64).unwrap(), "a");
        assert_eq!(place(&nodes, &volume("pending", false), 64).unwrap(), "b");
        assert!(
            place(&nodes, &[], 300)
                .unwrap_err()
                .contains("node a: only 290 MiB of disk space")
        );
    }

    #[test]
    fn node_without_enough_memory_is_the_last_choice() {
        let nodes = vec![Ok(node("a", 900, &[])), Ok(node("b", 200, &[]))];
        let inventory = DiskInventory::new(nodes, &Registry::default(), &[])
            .avoiding(vec!["a".parse().unwrap()]);
        for (size_mb, expected) in [(64, "b"), (220, "a")] {
            let (_, name) = inventory
                .place(&[&function(size_mb)], &[], |_| size_mb)
                .unwrap();
            assert_eq!(name, expected);
        }
    }

    #[test]
    fn existing_volume_stays_on_its_node_and_keeps_its_content() {
        let data = volume("data", true);
        let nodes = [node("a", 136, &data), node("b", 900, &[])];
        assert_eq!(place(&nodes, &data, 110).unwrap(), "a");
        assert_eq!(place(&nodes, &data, 60).unwrap(), "a");
        assert!(
            place(&nodes, &data, 111)
                .unwrap_err()
                .contains("hearth volume move")
        );
        assert!(
            place(&nodes, &data, 40)
                .unwrap_err()
                .contains("content of 50 MiB")
        );
        assert!(
            place(&nodes[1..], &data, 110)
                .unwrap_err()
                .contains("node a, which is unreachable")
        );
    }

    #[test]
    fn accepted_volume_leaves_disk_space_to_restore_the_largest_function() {
        let [mut first] = volume("first", true);
        let [mut second] = volume("second", true);
        let fits =
            |stored: &[Volume], size_mb| place(&[node("a", 250, &[])], stored, size_mb).is_ok();
        assert!(fits(&[], 117) && !fits(&[], 118));
        assert!(fits(&[first.clone(), second.clone()], 117));
        first.function_id = "other".parse().ok();
        second.function_id = "other".parse().ok();
        let group = [first, second];
        assert!(fits(&group, 34) && !fits(&group, 35));
    }

    #[test]
    fn unheard_node_delays_only_new_volumes() {
        let data = volume("data", true);
        let place = |stored: &[Volume]| {
            let reports = vec![Ok(node("a", 900, stored)), Err("b".to_owned())];
            let inventory = DiskInventory::new(reports, &Registry::default(), stored);
            inventory.place(&[&function(110)], stored, |_| 110)
        };
        let error = place(&[]).unwrap_err();
        assert!(error.contains("node b did not report"), "{error}");
        assert_eq!(place(&data).unwrap().1, "a");
    }

    #[test]
    fn data_without_a_record_is_not_replaced_by_an_empty_volume() {
        let nodes = [node("a", 900, &volume("data", true))];
        assert!(
            place(&nodes, &[], 64)
                .unwrap_err()
                .contains("node a still stores its data")
        );
    }
}
