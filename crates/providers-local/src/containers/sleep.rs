//! Decides whether a frozen container can sleep. See docs/adr/0003.

use std::net::SocketAddr;

use container::Cgroup;

use super::Setup;

/// Implements [`providers::Launch::check_sleep`] for the container in a cgroup.
pub(crate) async fn check(
    setup: &Setup,
    cgroup: Cgroup,
    runtime_api: Option<SocketAddr>,
) -> Result<u64, String> {
    let read = move || (cgroup.outgoing_connections(), cgroup.working_set_bytes());
    let measured = setup.tasks.spawn_blocking(read).await;
    let (remotes, bytes) = measured.map_err(|error| error.to_string())?;
    let remotes = remotes.map_err(|error| format!("its connections cannot be read: {error}"))?;
    let is_node =
        |remote: SocketAddr| Some(remote) == runtime_api || setup.callers.is_listening_at(remote);
    match remotes.into_iter().find(|remote| !is_node(*remote)) {
        Some(remote) => Err(format!("it has a connection to {remote}")),
        None => bytes.ok_or_else(|| "its memory cannot be measured".to_owned()),
    }
}
