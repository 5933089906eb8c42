//! Scheduled backups of the store and the volumes.

use cluster_tests::stored_data::BACKUP_DESTINATION;
use reqwest::Method;
use serde_json::json;

use crate::writer::FixtureWriter;

/// Schedules backups, and waits for the first one.
pub(crate) async fn back_up_store(writer: &FixtureWriter) {
    let schedule = json!({"destination": BACKUP_DESTINATION});
    writer
        .config(Method::PUT, "/v1/cluster/backups/schedule", schedule)
        .await;
    let report = writer
        .wait_for("/v1/cluster/backups", |report| {
            !report["status"]["lastSuccessAt"].is_null()
        })
        .await;
    assert_eq!(report["status"]["warnings"], json!([]), "{report}");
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
