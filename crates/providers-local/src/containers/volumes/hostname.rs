//! The host names of functions with volumes. Programs such as RabbitMQ store their data under that name, so a function
//! whose container had a random one keeps it. See docs/adr/0085.

use std::io;

use protocol::DiskId;

use super::store::DiskState;
use super::{Storage, failed};
use crate::{Error, LaunchSpec};

/// Returns the host name for a start that has volumes.
pub(crate) async fn hostname_for(
    storage: &impl Storage,
    spec: &LaunchSpec,
) -> Result<String, Error> {
    let id = &spec.function.function_id;
    let mut inherited = None;
    for mount in &spec.volumes {
        let loaded = load_with_hostname(storage, &mount.volume.disk).await;
        let mut state = loaded.map_err(failed(&mount.volume, "mounted"))?;
        state.set_volume(&mount.volume);
        inherited = inherited.or_else(|| state.volume.hostnames.remove(id));
    }
    Ok(inherited.unwrap_or_else(|| spec.function.default_hostname()))
}

/// Saves the random host names of all disks. An engine forgets a name when the container is removed.
pub(crate) async fn save_hostnames(storage: &impl Storage) {
    let store = storage.store();
    for state in store.states().unwrap_or_default() {
        let disk = &state.volume.disk;
        if !state.has_stable_hostname
            && store.is_own(&state)
            && let Err(error) = load_with_hostname(storage, disk).await
        {
            tracing::debug!(%disk, %error, "host name of a volume's container not saved yet");
        }
    }
}

/// Reads a disk's state. If an earlier version of Hearth saved it, adds the host name of its last container first.
async fn load_with_hostname(storage: &impl Storage, disk: &DiskId) -> io::Result<DiskState> {
    let store = storage.store();
    let state = store.load_own(disk)?;
    if state.has_stable_hostname {
        return Ok(state);
    }
    let lock = store.lock(disk).await?;
    let mut state = store.load_own(disk)?;
    if !state.has_stable_hostname {
        let hostname = storage.random_hostname(&state).await?;
        let entry = state.volume.function_id.clone().zip(hostname);
        state.volume.hostnames.extend(entry);
        state.has_stable_hostname = true;
    }
    store
        .with_lock(&lock, move |lock| lock.save(&state).map(|()| state))
        .await
}
