//! Isolates the copy created by `hearth cluster recover --drill`, so that it can safely run alongside the original
//! cluster. In addition, the node starts nothing that runs functions or sends requests.

use super::draft::SettingsDraft;
use super::recover::RestoreSource;
use crate::Error;
use crate::state::{Membership, State};

/// Key prefixes of the settings that point at the original cluster's services.
const SHARED_SERVICES: [&str; 5] = [
    "store.etcd.",
    "queue.backend",
    "queue.jetstream.",
    "packages.bucket",
    "telemetry.",
];

/// Returns the state that a recovery starts from. A drill may replace an earlier drill, but drills and real clusters
/// never replace each other.
pub(super) fn check_machine(
    draft: &SettingsDraft,
    state: Option<State>,
    is_drill: bool,
) -> Result<Option<State>, Error> {
    let cause = match &state {
        Some(state) if state.is_drill && is_drill => return Ok(None),
        Some(state) if state.is_drill => "this machine contains the data of a recovery drill",
        Some(_) if is_drill => "this machine is in a cluster, whose data a drill would replace",
        _ => return Ok(state),
    };
    Err(occupied(draft, cause))
}

/// The error for a machine whose data a recovery must not replace.
pub(super) fn occupied(draft: &SettingsDraft, cause: &str) -> Error {
    let remedy = format!(
        "use another machine or --dir, or stop the node and move {} and {} away",
        draft.settings_file.display(),
        draft.layout.data_dir.display()
    );
    Error::conflict(cause, remedy)
}

/// Whether a drill keeps this setting of its original.
pub(super) fn inherits_setting(key: &str) -> bool {
    key == "store.etcd.prefix" || !SHARED_SERVICES.iter().any(|prefix| key.starts_with(prefix))
}

/// Removes the other machines and all shared services from a backup's cluster state.
pub(super) fn isolate(membership: &mut Membership) {
    membership
        .settings
        .values
        .retain(|key, _| inherits_setting(key));
    membership
        .settings
        .files
        .retain(|key, _| inherits_setting(key));
    let roster = &mut membership.roster;
    roster.is_etcd_shared = false;
    roster.machines.clear();
    roster.notices.clear();
}

pub(super) fn notes(restored: &RestoreSource) -> Vec<String> {
    let verified = match restored.code_count {
        Some(count) => {
            format!("the checksums of the snapshot, the keys and {count} code files")
        }
        None => "the checksum of the snapshot, which has no code".to_owned(),
    };
    vec![
        format!("Verified in {}: {verified}.", restored.origin),
        "Once the node is running, use `hearth doctor` to check that the keys decrypt the secrets, and \
         commands such as `hearth function list` to inspect the records.".to_owned(),
        "The copy does not run functions, fire schedules, deliver events, order certificates or take backups. \
         It contains the cluster's keys, so delete it after the drill.".to_owned(),
    ]
}
