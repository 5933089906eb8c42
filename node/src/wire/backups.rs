//! Connects the scheduled backups to the store, the archives and S3, and reads a backup for a recovery.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actors::Control;
use anyhow::Context;
use backups::FetchedBackup;
use backups::{Backups, ClusterSource, EncryptionSupport, Machines};
use config::Settings;
use machines::Agent;
use machines::setup::NewestBackup;
use protocol::{ClusterVersion, NodeId};
use store::Store;
use tokio::sync::watch;
use volumes::PasswordFiles;

use super::archives::PACKAGES_DIR;
use super::aws::{AwsClient, aws_client, backup_storage};

/// How long a recovery that needs no backup waits to learn whether there is a newer one.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates the backup service, unless the node stores no code. A single node's backups include `settings_file`.
pub(crate) fn open(
    (settings, settings_file): (&Settings, Option<&Path>),
    node_id: &NodeId,
    store: &Arc<dyn Store>,
    control: &Control,
    aws: &AwsClient,
    machines: watch::Receiver<Machines>,
    version: watch::Receiver<Option<ClusterVersion>>,
) -> Option<Backups> {
    let packages = control.catalog.packages()?;
    let is_supported = move || *version.borrow() >= Some(ClusterVersion::V0_3);
    let secret_file = settings.cluster.secret_file.clone();
    Some(Backups::new(backups::Args {
        store: Arc::clone(store),
        source: Arc::new(ClusterSource {
            store: Arc::clone(store),
            packages: packages.clone(),
            data_dir: settings.node.data_dir.clone(),
            secret_file: secret_file.unwrap_or_else(|| settings.node.data_dir.join("secret")),
            node_files: machines::setup::node_files(settings, settings_file),
        }),
        s3: backup_storage(aws),
        cluster: settings.cluster.id.clone(),
        node_id: node_id.clone(),
        node_name: settings.node.name.clone(),
        machines,
        encryption_support: EncryptionSupport(Box::new(is_supported)),
    }))
}

/// Notifies the backup service of removed machines and new credentials, until dropped.
pub(crate) async fn report_machines(agent: Arc<Agent>, sender: watch::Sender<Machines>) {
    let report = move |names, generation| {
        sender.send_replace(Machines { names, generation });
    };
    agent.follow_machines(report).await;
}

/// Verifies a backup, writes its snapshot under `into`, and restores its code to `node.data_dir`, which must not be in
/// use. The files are owned by the current user.
///
/// `location` is either one backup, or a destination whose newest complete backup is used. Without a `recovery_key`, the keys
/// that this machine has kept are tried.
///
/// # Errors
/// Fails if `location` holds no backup or backups of several clusters, or if the backup is damaged, needs another
/// key or is from a newer version.
pub(crate) async fn fetch(
    settings: &Settings,
    location: &str,
    recovery_key: Option<&str>,
    into: &Path,
) -> anyhow::Result<FetchedBackup> {
    let location = resolve(location).await?;
    let s3 = backup_storage(&aws_client(settings)?);
    let packages_dir = settings.node.data_dir.join(PACKAGES_DIR);
    let kept = PasswordFiles::new(&settings.node.data_dir).all().await;
    let keys = match recovery_key {
        Some(key) => vec![key],
        None => kept.iter().map(String::as_str).collect(),
    };
    Ok(Box::pin(backups::fetch(&location, &s3, &keys, into, &packages_dir)).await?)
}

/// Finds the backup that [`fetch`] would read.
///
/// # Errors
/// Fails if `location` holds no backup or backups of several clusters, or does not respond in time.
pub(crate) async fn newest(settings: &Settings, location: &str) -> anyhow::Result<NewestBackup> {
    let s3 = backup_storage(&aws_client(settings)?);
    let lookup = Box::pin(backups::newest_backup(location, &s3));
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
    let (location, taken_at_ms) =
        found.with_context(|| format!("{location} does not respond"))??;
    Ok(NewestBackup {
        location,
        taken_at_ms,
    })
}

/// Whether the backup that [`fetch`] would read comes from a node with the embedded store.
///
/// # Errors
/// Fails if `location` holds no backup or backups of several clusters.
pub(crate) async fn is_single_node_backup(
    settings: &Settings,
    location: &str,
) -> anyhow::Result<bool> {
    let location = resolve(location).await?;
    let s3 = backup_storage(&aws_client(settings)?);
    Ok(Box::pin(backups::is_single_node_backup(&location, &s3)).await?)
}

/// Returns each volume's latest backup, for the cluster whose backup [`fetch`] would read.
///
/// # Errors
/// Fails if `location` holds no backup or backups of several clusters, or if a file is damaged.
pub(crate) async fn latest_volume_backups(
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
