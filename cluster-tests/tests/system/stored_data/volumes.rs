//! Checks of volumes and their backups. Each volume has one file, whose content is the volume's name.

use cluster_tests::stored_data::{BACKUP_DESTINATION, run_hearth};
use cluster_tests::{Sandbox, eventually};

use super::WAIT_MAX;

/// Prints the file's content and owners.
pub(super) const READ: &str = "/busybox cat /data/file && /busybox stat -c %u:%g /data/file";

pub(super) async fn volume_has_its_file(cluster: &Sandbox) {
    assert_eq!(shell(cluster, "notes", READ).await, "private\n123:456\n");
}

/// Checks that both functions have the old file, and that one sees what the other writes now.
pub(super) async fn volume_is_still_shared(cluster: &Sandbox) {
    let write = format!("{READ} && echo new >/data/new");
    assert_eq!(shell(cluster, "uploads", &write).await, "shared\n123:456\n");
    let read = format!("{READ} && /busybox cat /data/new");
    assert_eq!(
        shell(cluster, "thumbnails", &read).await,
        "shared\n123:456\nnew\n"
    );
}

/// Checks that a worker has its file again after [`delete_and_restore`].
pub(super) async fn deleted_file_is_restored(cluster: &Sandbox, function: &str, volume: &str) {
    delete_and_restore(cluster, function, volume).await;
    assert_eq!(
        shell(cluster, function, READ).await,
        format!("{volume}\n123:456\n")
    );
}

/// Deletes a volume's file through a function that mounts it, and restores the old node's backup.
pub(super) async fn delete_and_restore(cluster: &Sandbox, function: &str, volume: &str) {
    shell(cluster, function, "/busybox rm -f /data/file").await;
    let words = ["volume", "restore", volume, "--from", BACKUP_DESTINATION];
    let restored = run_hearth(cluster, &words).await;
    restored.expect("restore the volume");
}

/// Runs a script in a function's instance, as soon as it has one, and returns the output.
pub(super) async fn shell(cluster: &Sandbox, function: &str, script: &str) -> String {
    let words = ["exec", function, "--", "/bin/sh", "-c", script];
    eventually("the script runs", WAIT_MAX, || run_hearth(cluster, &words)).await
}
