//! Moves the volumes off a node that is about to be drained.

use protocol::api::{VolumeMove, VolumeView};

use super::{is_same_group, list_all, operation};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};

/// The volumes on a node that a function uses.
pub(crate) async fn used_on(api: &Api, node: &str) -> Result<Vec<VolumeView>, Failure> {
    let mut volumes = list_all(api).await?;
    volumes.retain(|volume| volume.node == node && volume.function_id.is_some());
    Ok(volumes)
}

/// Moves the used volumes of a node to the nodes that the cluster chooses, and reports on standard error.
///
/// # Errors
/// Fails at the first volume that cannot be moved.
pub(crate) async fn move_off(
    api: &Api,
    node: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let volumes = used_on(api, node).await?;
    for (index, volume) in volumes.iter().enumerate() {
        if volumes[..index]
            .iter()
            .any(|moved| is_same_group(moved, volume))
        {
            continue;
        }
        let VolumeView { space, name, .. } = volume;
        writeln!(console.err, "moving volume {name} in space {space}")?;
        let call = paths::move_volume(space, name)
            .post()
            .json(&VolumeMove { node: None });
        let (exit, why) = match operation::wait(api, space, call, console).await {
            Ok(operation) => {
                for note in &operation.notes {
                    writeln!(console.err, "{note}")?;
                }
                let Some(why) = operation.error else { continue };
                (Exit::Failed, why)
            }
            Err(failure) => (failure.exit, failure.message),
        };
        let message = format!(
            "node {node} was not drained, because volume {space}/{name} was not moved: {why}"
        );
        return Err(Failure::new(exit, message).hint("fix the cause and rerun this command, or omit --move-volumes to stop the volume's functions"));
    }
    Ok(())
}
