//! Scheduled backups of the store and the volumes, and an export.

use cluster_tests::Sandbox;
use cluster_tests::backups::set_key;
use cluster_tests::stored_data::{BACKUP_DESTINATION, export_file, run_hearth};
use reqwest::Method;
use serde_json::json;

use crate::writer::FixtureWriter;

/// Schedules backups, and waits for the first one.
pub(crate) async fn back_up_store(writer: &FixtureWriter) {
    let path = "/v1/cluster/backups/schedule";
    let schedule = json!({"destination": BACKUP_DESTINATION});
    let answer = writer.node.config(Method::PUT, path, Some(&schedule)).await;
    // Releases after 0.2 encrypt their backups, and reject a schedule until the cluster has a recovery key.
    if answer.status == 409 {
        set_key(&writer.node).await;
        writer.config(Method::PUT, path, schedule).await;
    } else {
        assert!(answer.status < 300, "{answer:?}");
    }
    let report = writer
        .wait_for("/v1/cluster/backups", |report| {
            !report["status"]["lastSuccessAt"].is_null()
        })
        .await;
    assert_eq!(report["status"]["warnings"], json!([]), "{report}");
}

/// Exports the configuration with its code.
pub(crate) async fn export(cluster: &Sandbox) {
    let file = export_file(cluster);
    std::fs::create_dir(file.with_file_name("")).expect("make the directory of the export");
    let exported = run_hearth(cluster, &["export", "--out", &file.to_string_lossy()]).await;
    exported.expect("export the configuration");
}

/// Waits until the schedule has backed up every volume.
pub(crate) async fn wait_for_volume_backups(writer: &FixtureWriter) {
    writer
        .wait_for("/v1/volumes", |list| {
            let volumes = list["volumes"].as_array().expect("a list of volumes");
            volumes.iter().all(|volume| {
                let is_busy = volume["operation"]["hasEnded"] == false;
                volume["lastBackup"].is_object() && !is_busy
            })
        })
        .await;
}
