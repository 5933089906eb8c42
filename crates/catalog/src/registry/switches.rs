//! Remembers when applications switched releases, because the call list determines a call's release after the fact.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::Record;
use protocol::application::Application;

use super::replica::split;
use super::table::Table;

/// The number of switches to remember. A call that outlasts this many is attributed to a later release.
const SWITCHES_MAX: usize = 64;

/// The last switches of all applications, oldest first. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Switches(Arc<[Switch]>);

#[derive(Debug, Clone)]
struct Switch {
    /// Measured by this node's clock, like the times of calls.
    at_ms: u64,
    before: Arc<Application>,
}

impl Switches {
    /// The Unix times of the switches, in milliseconds.
    pub fn times_ms(&self) -> Vec<u64> {
        self.0.iter().map(|switch| switch.at_ms).collect()
    }

    /// The states of a space's applications that were replaced after a time, oldest first.
    pub(crate) fn replaced_after(&self, space: &str, at_ms: u64) -> Vec<&Application> {
        let later = self.0.iter().filter(|switch| switch.at_ms > at_ms);
        let states = later.map(|switch| &*switch.before);
        states
            .filter(|application| application.space.as_str() == space)
            .collect()
    }

    /// Records a switch for each changed application whose live release differs.
    pub(super) fn update(
        &mut self,
        before: &Table<Application>,
        after: &Table<Application>,
        changed: &BTreeSet<String>,
    ) {
        let at_ms = support::clock::now_ms();
        let mut all = self.0.to_vec();
        for (space, name) in changed
            .iter()
            .filter_map(|key| split(Application::PREFIX, key))
        {
            if let Some(old) = before.get(space.as_str(), name)
                && let Some(new) = after.get(space.as_str(), name)
                && old.record.live != new.record.live
            {
                let before = Arc::clone(&old.record);
                all.push(Switch { at_ms, before });
            }
        }
        self.0 = all.split_off(all.len().saturating_sub(SWITCHES_MAX)).into();
    }
}
