//! What an operator does with volumes, up to the loss of a machine or of the cluster.

use cluster_tests::eventually;
use cluster_tests::images::Image;
use cluster_tests::machines::{Cluster, WAIT_MAX, wait_healthy};
use protocol::api::{VolumeList, VolumeState};

use super::support::{
    MANIFEST, assert_content, backups, hearth, ok, schedule, start, wait_for, with_restic, write,
};

#[tokio::test(flavor = "multi_thread")]
async fn heavy_volumes_are_restored_and_moved_and_survive_their_machine() {
    let cluster = start().await;
    let [n1, n2, n3] = &cluster.machines;
    let findings = format!("{:?}", n3.doctor().await);
    assert!(
        findings.contains("volume default/data has no backup"),
        "{findings}"
    );
    hearth(n1, "volume backup data")
        .await
        .assert_fails(1, "no backups are scheduled");
    let (destination, password) = schedule(&cluster, 1).await;
    let findings = n3.doctor().await.findings;
    assert!(
        findings
            .iter()
            .all(|finding| !finding.check.starts_with("volume")),
        "{findings:?}"
    );
    let script = format!(
        "restic dump latest /volume.tar | tar -xO --wildcards '*file'; ! grep -rFf $RESTIC_PASSWORD_FILE {destination}"
    );
    assert_eq!(
        with_restic(&backups(n3).await[0], &password, &script).await,
        "first\n"
    );

    write(n1, "second").await;
    for (line, expected) in [
        ("volume restore data --backup 99", "no complete backup 99"),
        ("volume restore data --as log", "has a volume log already"),
        ("volume restore data --node-is-off n2", "which is running"),
        ("volume move data n9", "expected one of the running nodes"),
        ("volume delete data --yes", "function db uses volume data"),
        (
            "cluster remove n2",
            "has the volumes default/data, default/log",
        ),
    ] {
        hearth(n1, line).await.assert_fails(1, expected);
    }
    ok(n3, "volume restore log").await;
    assert_content(n1, "n2", "first").await;
    let kept = wait_for(n1, "data-replaced-", "n2", VolumeState::Idle).await;
    ok(n1, &format!("volume delete {} --yes", kept.name)).await;

    write(n1, "third").await;
    let drained = ok(n1, "cluster drain n2 --json").await;
    assert!(drained.contains("default/data"), "{drained}");
    ok(n1, "volume move data n1").await;
    assert_content(n1, "n1", "third").await;
    // Only n3 is left, because n2 is drained. It takes --force to have two of three machines drained.
    ok(n1, "cluster drain n1 --move-volumes --force").await;
    ok(n1, "cluster undrain n1").await;
    assert_content(n1, "n3", "third").await;

    n3.destroy().await;
    wait_for(n1, "data", "n3", VolumeState::Away).await;
    hearth(n1, "volume restore data")
        .await
        .assert_fails(1, "--node-is-off n3");
    let printed = ok(n2, "volume restore --all --node-is-off n3").await;
    assert!(printed.contains("removed machine n3"), "{printed}");
    assert!(printed.contains("default/"), "{printed}");
    assert_content(n1, "n1", "first").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_target_of_a_move_or_restore_has_the_image_before_the_start() {
    let cluster = Box::pin(Cluster::start(&[Image::Redis], &[])).await;
    cluster.up(MANIFEST).await.assert_ok();
    let n1 = &cluster.machines[0];
    let list: VolumeList = serde_json::from_str(&ok(n1, "volume list --json").await).unwrap();
    let first = list.volumes[0].node.as_str();
    wait_for(n1, "data", first, VolumeState::Mounted).await;
    schedule(&cluster, 1).await;
    let others = cluster
        .machines
        .iter()
        .filter(|machine| machine.name() != first);
    for (target, command) in others.zip(["move data", "restore data --node"]) {
        ok(n1, &format!("volume {command} {}", target.name())).await;
        let started = eventually("the function starts", WAIT_MAX, || async {
            let log = target.node().log();
            let line = log.lines().find(|line| line.contains("instance started"));
            line.map(str::to_owned)
                .ok_or_else(|| "no start is logged".to_owned())
        })
        .await;
        assert!(started.contains("pull: None"), "{command}: {started}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_drill_reads_volumes_and_recovered_cluster_restores_them() {
    let cluster = start().await;
    let n1 = &cluster.machines[0];
    let [spare] = cluster.site.machines();
    let (destination, password) = schedule(&cluster, 1).await;
    ok(n1, "cluster backup now").await;
    let [backup] = &backups(n1).await[..] else {
        panic!("expected one backup")
    };
    let script = async |script| with_restic(backup, &password, script).await;
    assert_eq!(
        script("ls $RESTIC_REPOSITORY/snapshots | wc -l").await,
        "1\n"
    );
    for machine in &cluster.machines {
        machine.destroy().await;
    }

    let file = password.to_str().unwrap();
    let drill = [
        "--from",
        &destination,
        "--drill",
        "--recovery-key-file",
        file,
    ];
    spare
        .set_up("recover", &drill[..3])
        .await
        .assert_fails(64, "--recovery-key-file");
    script("cd $RESTIC_REPOSITORY; cp -a data intact; truncate -s 50 data/*/*").await;
    spare
        .set_up("recover", &drill)
        .await
        .assert_fails(1, "of volume default/data");
    script("cd $RESTIC_REPOSITORY; rm -r data; mv intact data").await;
    let times = "find $RESTIC_REPOSITORY -printf '%p %T@' | sha256sum";
    let before = script(times).await;
    let printed = spare.set_up("recover", &drill).await.assert_ok();
    assert_eq!(printed.matches("Verified: backup").count(), 2, "{printed}");
    std::fs::remove_dir_all(spare.file("")).unwrap();

    spare
        .set_up("recover", &drill[..2])
        .await
        .assert_fails(64, "--recovery-key-file");
    let words = [&drill[..2], &drill[3..]].concat();
    spare.set_up("recover", &words).await.assert_ok();
    // Without its copy of the key, a node must ask for it.
    std::fs::remove_dir_all(spare.data_dir().join("volume-passwords")).unwrap();
    spare.start().await;
    wait_healthy(&[&spare]).await;
    let restore = "volume restore --all --node-is-off n2";
    hearth(&spare, restore)
        .await
        .assert_fails(1, "hearth cluster backup key --set");
    ok(&spare, &format!("volume password --set {file}")).await;
    ok(&spare, restore).await;
    assert_content(&spare, "n4", "first").await;
    ok(&spare, "cluster backup now").await;
    assert_eq!(
        (backups(&spare).await.len(), script(times).await),
        (2, before)
    );
}
