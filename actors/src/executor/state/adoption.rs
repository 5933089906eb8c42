//! Tracks the adoption of instances that outlived an earlier run of the node or of the executor.

use std::collections::{HashMap, HashSet};

use protocol::{InstanceId, InstanceKey};

use crate::instances::Kind;

#[derive(Debug, Default)]
pub(super) struct Adoption {
    pending: HashMap<InstanceId, InstanceKey>,
    /// Providers that are listing their instances now.
    listing: HashSet<Kind>,
    /// Providers that have finished a listing, successfully or not.
    listed: HashSet<Kind>,
}

impl Adoption {
    pub(super) fn begin_listing(&mut self, kind: Kind) {
        self.listing.insert(kind);
    }

    pub(super) fn finish_listing(&mut self, kind: Kind) {
        self.listing.remove(&kind);
        self.listed.insert(kind);
    }

    /// Whether starts must wait for a provider's first listing, which may find instances to adopt instead.
    pub(super) fn blocks_starts(&self, kind: Kind) -> bool {
        self.listing.contains(&kind) && !self.listed.contains(&kind)
    }

    /// Whether a first listing or an adoption is in progress.
    pub(super) fn is_in_progress(&self) -> bool {
        !self.pending.is_empty() || !self.listing.is_subset(&self.listed)
    }

    pub(super) fn begin(&mut self, id: InstanceId, key: InstanceKey) {
        self.pending.insert(id, key);
    }

    pub(super) fn finish(&mut self, id: &InstanceId) {
        self.pending.remove(id);
    }

    pub(super) fn contains(&self, id: &InstanceId) -> bool {
        self.pending.contains_key(id)
    }

    pub(super) fn count(&self, key: InstanceKey) -> u32 {
        let count = self.pending.values().filter(|other| **other == key).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }
}
