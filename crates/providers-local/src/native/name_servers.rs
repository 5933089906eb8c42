//! Copies changes of the machine's DNS settings into running containers.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::Native;
use super::background::blocking;
use crate::containers::NAME_SERVERS_INTERVAL;

/// Keeps `/etc/resolv.conf` of all containers current, including those that were adopted.
pub(super) async fn follow(native: Native) {
    let mut known = Arc::<str>::from("");
    // The directories of the containers that have `known`.
    let mut updated = HashSet::<PathBuf>::new();
    loop {
        tokio::time::sleep(NAME_SERVERS_INTERVAL).await;
        let running = native.0.disk_users.dirs();
        updated.retain(|dir| running.contains(dir));
        let Some(current) = container::resolv_conf_with_servers() else {
            continue;
        };
        if *current != *known {
            known = current.into();
            updated.clear();
        }
        for dir in running {
            if !updated.insert(dir.clone()) {
                continue;
            }
            let text = Arc::clone(&known);
            let target = dir.clone();
            let update = move || container::update_resolv_conf(&target, &text);
            if let Err(error) = blocking(&native.0.setup.tasks, update).await {
                tracing::debug!(container = %dir.display(), %error, "name servers of a container not updated yet");
                updated.remove(&dir);
            }
        }
    }
}
