//! This release restores the backups that earlier releases took, and uses their data.
//!
//! The node keeps its logs, unpacked image and disks, as it does when an operator returns to an earlier state.

use std::fs;
use std::path::{Path, PathBuf};

use cluster_tests::Sandbox;
use cluster_tests::node::hearth;
use cluster_tests::stored_data::{Backend, Fixture, Release, backups_dir, data_dir, machine_dir};

use super::{RestoredCluster, migrations, volumes};

#[tokio::test(flavor = "multi_thread")]
async fn etcd_with_applications_is_restored() {
    check_backup(Release::Applications, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_with_volumes_is_restored() {
    check_backup(Release::Volumes, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_with_shared_volumes_is_restored() {
    check_backup(Release::SharedVolumes, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_with_volumes_is_restored() {
    check_backup(Release::Volumes, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_with_shared_volumes_is_restored() {
    check_backup(Release::SharedVolumes, Backend::Embedded).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_with_domain_options_is_restored() {
    check_backup(Release::DomainOptions, Backend::Etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_with_domain_options_is_restored() {
    check_backup(Release::DomainOptions, Backend::Embedded).await;
}

async fn check_backup(release: Release, backend: Backend) {
    let fixture = Fixture { release, backend };
    let _lock = fixture.lock();
    let mut restored = RestoredCluster::new(fixture).await;
    match backend {
        Backend::Embedded => recover_single_node(&restored.cluster),
        Backend::Etcd => restore_etcd(&mut restored.cluster).await,
    }
    let node = fixture.start_current_node(&restored.cluster, None).await;
    restored.check(&fixture.expected(), &node).await;
    if fixture.has(Release::DomainOptions) {
        volumes::delete_and_restore(&restored.cluster, "archive", "inherited").await;
        migrations::archive_runs_isolated(&restored.cluster, "one").await;
    } else if fixture.has(Release::SharedVolumes) {
        volumes::deleted_file_is_restored(&restored.cluster, "uploads", "shared").await;
    } else if fixture.has(Release::Volumes) {
        volumes::deleted_file_is_restored(&restored.cluster, "notes", "private").await;
    }
}

/// Runs `hearth cluster recover` on a data directory that has lost its store, queue and code.
fn recover_single_node(cluster: &Sandbox) {
    let data = data_dir(cluster);
    fs::remove_file(data.join("store.redb")).expect("remove the store");
    for name in ["queue", "packages"] {
        fs::remove_dir_all(data.join(name)).expect("remove a directory");
    }
    let mut command = hearth();
    command
        .args(["cluster", "recover", "--from"])
        .arg(backups_dir(cluster));
    command.arg("--dir").arg(machine_dir(cluster));
    let output = command.output().expect("run hearth");
    assert!(output.status.success(), "{output:?}");
}

/// Restores the backup's snapshot, as the operator of a manual cluster does.
async fn restore_etcd(cluster: &mut Sandbox) {
    let series = subdirectory(&backups_dir(cluster), "stored-");
    let snapshot = subdirectory(&series, "backup-").join("etcd.db");
    cluster.etcd_mut().replace(Some(&snapshot)).await;
}

fn subdirectory(parent: &Path, prefix: &str) -> PathBuf {
    let mut entries = parent.read_dir().expect("read the directory").flatten();
    let found = entries.find(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    found
        .unwrap_or_else(|| panic!("no {prefix}* in {}", parent.display()))
        .path()
}
