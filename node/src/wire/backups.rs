//! Connects the scheduled backups to the store, the archives and S3, and reads a backup for a recovery.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use backups::FetchedBackup;
use backups::{Backups, ClusterSource, Machines};
use blob_store::Packages;
use config::{Settings, Store};
use machines::Agent;
use protocol::NodeId;
use tokio::sync::watch;

use super::archives::PACKAGES_DIR;
use super::aws::{AwsClient, aws_client, backup_storage};

/// The backups of a cluster, or of a single node that has these settings in `settings_file`.
pub(crate) fn open(
    (settings, settings_file): (&Settings, Option<&Path>),
    node_id: &NodeId,
    store: &Arc<dyn Store>,
    packages: &Packages,
    aws: &AwsClient,
    machines: watch::Receiver<Machines>,
) -> Backups {
    Backups::new(backups::Args {
        store: Arc::clone(store),
        source: Arc::new(ClusterSource {
            store: Arc::clone(store),
            packages: packages.clone(),
            data_dir: settings.node.data_dir.clone(),
            node_files: machines::setup::node_files(settings, settings_file),
        }),
        s3: backup_storage(aws),
        cluster: settings.cluster.id.clone(),
        node_id: node_id.clone(),
        node_name: settings.node.name.clone(),
        machines,
    })
}

/// Tells the backups of removed machines and new credentials, until it is dropped.
pub(crate) async fn report_machines(agent: Arc<Agent>, sender: watch::Sender<Machines>) {
    let report = move |names, generation| {
        sender.send_replace(Machines { names, generation });
    };
    agent.follow_machines(report).await;
}

/// Verifies a backup, writes its snapshot below `into`, and puts its code into `node.data_dir`, where no node may run.
/// `location` is one backup, or a destination for the newest complete one in it. The files belong to the user of this process.
///
/// # Errors
/// When there is no backup or those of several clusters, a file is damaged, or a later version wrote it.
pub(crate) async fn fetch(
    settings: &Settings,
    location: &str,
    into: &Path,
) -> anyhow::Result<FetchedBackup> {
    let location = resolve(location).await?;
    let s3 = backup_storage(&aws_client(settings)?);
    let packages_dir = settings.node.data_dir.join(PACKAGES_DIR);
    Ok(Box::pin(backups::fetch(&location, &s3, into, &packages_dir)).await?)
}

/// Whether the backup that [`fetch`] would read is of a node with the embedded store.
///
/// # Errors
/// When there is no backup or those of several clusters.
pub(crate) async fn is_single_node_backup(
    settings: &Settings,
    location: &str,
) -> anyhow::Result<bool> {
    let location = resolve(location).await?;
    let s3 = backup_storage(&aws_client(settings)?);
    Ok(Box::pin(backups::is_single_node_backup(&location, &s3)).await?)
}

/// The last backup of each volume of the cluster whose backup [`fetch`] would read.
///
/// # Errors
/// When there is no backup or those of several clusters, or a file is damaged.
pub(crate) async fn of_volumes(
    settings: &Settings,
    location: &str,
) -> anyhow::Result<Vec<volumes::LastBackup>> {
    let location = resolve(location).await?;
    let s3 = backup_storage(&aws_client(settings)?);
    let directories = Box::pin(backups::directories_of(&location, &s3)).await?;
    Ok(volumes::last_backups(&directories).await?)
}

async fn resolve(location: &str) -> anyhow::Result<String> {
    if location.contains("://") {
        return Ok(location.to_owned());
    }
    let path = tokio::fs::canonicalize(location).await;
    let path = path.with_context(|| format!("there is no backup at {location}"))?;
    Ok(path.display().to_string())
}
