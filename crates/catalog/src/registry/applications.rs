//! Indexes applications by their functions.

use std::collections::BTreeSet;

use protocol::application::{Application, Release};
use protocol::{FunctionId, Version};

use super::{Indexed, Registry};
use crate::{Guarded, Index, Rules, Versioned};

impl Indexed for Application {
    const GAUGE: &'static str = "hearth_applications";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }

    fn references(&self) -> Vec<&str> {
        let created = self
            .claim
            .iter()
            .flat_map(|claim| claim.leftovers.iter().chain(&claim.adopting));
        let ids: BTreeSet<_> = self
            .functions
            .keys()
            .chain(&self.retained)
            .chain(created)
            .collect();
        ids.into_iter().map(FunctionId::as_str).collect()
    }
}

impl Guarded for Application {}

impl Guarded for Release {}

impl Rules for Application {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }
}

impl Registry {
    /// Finds the release that ran a function version at the recent time `at_ms`, or else the next release that ran it.
    /// Without a version, returns the release that was live at that time.
    pub fn release_of(
        &self,
        space: &str,
        function_id: &str,
        version: Option<Version>,
        at_ms: u64,
    ) -> Option<u64> {
        let mut states = self.switches.replaced_after(space, at_ms);
        states.retain(|application| application.functions.contains_key(function_id));
        let owners = self.table::<Application>().naming(space, function_id);
        states.extend(owners.into_iter().map(|owner| &*owner.record));
        states.into_iter().find_map(|application| match version {
            None => application
                .live
                .filter(|_| application.functions.contains_key(function_id)),
            Some(version) => application
                .versions
                .get(function_id)?
                .get(&version)
                .copied(),
        })
    }
}
