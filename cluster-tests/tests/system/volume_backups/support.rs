//! An application with two volumes, and the commands that look at them.

use std::path::{Path, PathBuf};

use cluster_tests::eventually;
use cluster_tests::images::Image;
use cluster_tests::machines::{Cluster, Machine, Outcome, WAIT_MAX};
use cluster_tests::program::stdout_of;
use protocol::api::{VolumeBackup, VolumeBackups, VolumeList, VolumeState, VolumeView};
use tokio::process::Command;

pub(super) const MANIFEST: &str = r#"
app = "shop"
[functions.db]
image.from = "hearth-test-redis:latest"
worker = true
command = ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]
volumes.data = { path = "/data", sizeMb = 128 }
volumes.log = { path = "/log", sizeMb = 16 }
"#;

/// Three machines, of which n2 has the volumes `data` and `log`.
pub(super) async fn start() -> Cluster {
    let cluster = Box::pin(Cluster::start(&[Image::Redis], &[])).await;
    cluster.up(MANIFEST).await.assert_ok();
    ok(&cluster.machines[0], "volume move data n2").await;
    write(&cluster.machines[0], "first").await;
    cluster
}

pub(super) async fn hearth(machine: &Machine, line: &str) -> Outcome {
    machine
        .hearth_in(&machine.file(""), &Vec::from_iter(line.split(' ')))
        .await
}

pub(super) async fn ok(machine: &Machine, line: &str) -> String {
    hearth(machine, line).await.assert_ok()
}

/// Runs a script with the volumes of the function `db`.
pub(super) async fn shell(machine: &Machine, script: &str) -> String {
    let words = ["run", "db", "--volumes", "--", "sh", "-ec", script];
    machine
        .hearth_in(&machine.file(""), &words)
        .await
        .assert_ok()
}

pub(super) async fn write(machine: &Machine, text: &str) {
    shell(
        machine,
        &format!("echo {text} | tee /data/file >/log/file; chown 123:456 /data/file"),
    )
    .await;
}

/// Checks that the function runs on this node, and that both volumes have what [`write`] wrote.
pub(super) async fn assert_content(machine: &Machine, node: &str, text: &str) {
    wait_for(machine, "data", node, VolumeState::Mounted).await;
    assert_eq!(
        shell(
            machine,
            "cat /data/file /log/file; stat -c %u:%g /data/file"
        )
        .await,
        format!("{text}\n{text}\n123:456")
    );
}

/// Waits for a volume with this name, or with a name that begins so if it ends in `-`.
pub(super) async fn wait_for(
    machine: &Machine,
    name: &str,
    node: &str,
    state: VolumeState,
) -> VolumeView {
    let is_named =
        |candidate: &str| candidate == name || (name.ends_with('-') && candidate.starts_with(name));
    eventually(
        &format!("{name} is {state:?} on {node}"),
        WAIT_MAX,
        || async {
            let outcome = hearth(machine, "volume list --json").await;
            let list: VolumeList =
                serde_json::from_str(outcome.output()).map_err(|_| outcome.summary())?;
            let found = list.volumes.into_iter().find(|volume| {
                is_named(volume.name.as_str()) && volume.node == node && volume.state == state
            });
            found.ok_or_else(|| outcome.output().to_owned())
        },
    )
    .await
}

/// Schedules backups, and takes one. Returns the destination, and the file with the password.
pub(super) async fn schedule(cluster: &Cluster, keep: u32) -> (String, PathBuf) {
    let machine = &cluster.machines[0];
    let dir = cluster.site.dir();
    let destination = dir.join("backups").display().to_string();
    let password = dir.join("password");
    ok(
        machine,
        &format!("cluster backup schedule {destination} --keep {keep}"),
    )
    .await;
    ok(machine, "cluster backup now").await;
    std::fs::write(&password, ok(machine, "volume password").await).expect("write the password");
    (destination, password)
}

pub(super) async fn backups(machine: &Machine) -> Vec<VolumeBackup> {
    let listed: VolumeBackups =
        serde_json::from_str(&ok(machine, "volume backups data --json").await)
            .expect("a list of backups");
    listed.backups
}

/// Runs a script on the test's machine, with the variables for restic.
pub(super) async fn with_restic(backup: &VolumeBackup, password: &Path, script: &str) -> String {
    let mut command = Command::new("bash");
    command
        .args(["-eo", "pipefail", "-c", script])
        .env("RESTIC_REPOSITORY", &backup.repository)
        .env("RESTIC_PASSWORD_FILE", password)
        .env("RESTIC_CACHE_DIR", password.with_file_name("cache"));
    stdout_of("restic", command).await
}
