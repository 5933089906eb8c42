//! Gauges for the volumes on this node and on nodes that are down.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use protocol::api::VolumeView;

use crate::problems::CHECKS;

/// The values of the last round, by space and name.
#[derive(Default)]
pub(crate) struct Meters(Mutex<BTreeMap<(String, String), [u64; 3]>>);

impl Meters {
    pub(crate) fn set(&self, views: &[VolumeView]) {
        for &check in CHECKS {
            let count = views
                .iter()
                .filter(|view| view.problems.iter().any(|finding| finding.check == check))
                .count();
            metrics::gauge!("hearth_volume_problems", "check" => check).set(count as f64);
        }
        let mut values = self.0.lock();
        // The recorder cannot remove a series, so the series of a moved or deleted volume is set to 0.
        values.retain(|_, value| std::mem::take(value) != [0; 3]);
        for view in views {
            let Some(used_bytes) = view.used_bytes else {
                continue;
            };
            let taken_at = view
                .last_backup
                .as_ref()
                .map_or(0, |backup| backup.taken_at / 1000);
            values.insert(
                (view.space.to_string(), view.name.to_string()),
                [used_bytes, u64::from(view.size_mb) << 20, taken_at],
            );
        }
        for ((space, name), [used, size, taken_at]) in values.iter() {
            let labels = [("space", space.clone()), ("volume", name.clone())];
            metrics::gauge!("hearth_volume_used_bytes", &labels).set(*used as f64);
            metrics::gauge!("hearth_volume_size_bytes", &labels).set(*size as f64);
            metrics::gauge!("hearth_volume_backup_timestamp_seconds", &labels)
                .set(*taken_at as f64);
        }
    }
}
