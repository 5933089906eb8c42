//! Backups of a PostgreSQL under load restore to a sound database. `--no-capture` shows the pauses.

use cluster_tests::eventually;
use cluster_tests::images::Image;
use cluster_tests::machines::{Cluster, Machine, Outcome, WAIT_MAX};
use protocol::api::VolumeState;
use tokio::time::Instant;

use super::support::{backups, hearth, ok, schedule, wait_for, with_restic};

const BACKUPS: usize = 20;

const DATABASE: &str = r#"
app = "bank"
[functions.db]
image.from = "hearth-test-postgres:latest"
worker = true
port = 5432
env = { POSTGRES_HOST_AUTH_METHOD = "trust", POSTGRES_INITDB_ARGS = "--data-checksums" }
volumes.data = { path = "/var/lib/postgresql/data", sizeMb = 512 }
"#;

const LOAD: &str = r#"
[functions.load]
image.from = "hearth-test-postgres:latest"
worker = true
needs = ["db"]
temporary = ["/var/lib/postgresql/data"]
command = ["sh", "-c", "trap exit INT TERM; while :; do pgbench -h db.internal -U postgres -n -c 4 -R 200 -T 9999 postgres & wait; sleep 1; done"]
"#;

/// Prints the number of transactions, if all balances agree with them.
const CHECK: &str = "pg_amcheck --install-missing --heapallindexed postgres; psql -Atc 'select count(*) from pgbench_history having \
    coalesce(sum(delta), 0) = all (select sum(abalance) from pgbench_accounts union select sum(bbalance) from pgbench_branches)'";

#[tokio::test(flavor = "multi_thread")]
async fn long_backups_under_pgbench_restore_also_after_the_machine_is_lost() {
    let cluster = start(DATABASE).await;
    let [n1, n2, _] = &cluster.machines;
    cluster.up(&format!("{DATABASE}{LOAD}")).await.assert_ok();
    let (_, password) = schedule(&cluster, 20).await;
    for _ in 0..BACKUPS {
        ok(n1, "volume backup data").await;
    }
    cluster.up(DATABASE).await.assert_ok();
    let taken = backups(n1).await;
    let mut last = 0;
    for backup in taken[..BACKUPS].iter().rev() {
        ok(
            n1,
            &format!("volume restore data --backup {}", backup.number),
        )
        .await;
        let kept = wait_for(n1, "data-replaced-", "n2", VolumeState::Idle).await;
        ok(n1, &format!("volume delete {} --yes", kept.name)).await;
        let count = check(n1).await;
        println!(
            "backup {}: pause {} ms, pg_amcheck passed, {count} transactions",
            backup.number, backup.pause_ms
        );
        assert!(count > last, "pgbench wrote nothing");
        last = count;
    }

    n2.destroy().await;
    wait_for(n1, "data", "n2", VolumeState::Away).await;
    let began = Instant::now();
    println!("{}", ok(n1, "volume restore --all --node-is-off n2").await);
    assert_eq!(check(n1).await, last);
    println!(
        "the database is back and checked after {:.0?}",
        began.elapsed()
    );
    let script = "restic check --read-data; restic dump latest /volume.tar | tar -tv --numeric-owner | grep global/pg_control";
    assert!(
        with_restic(&taken[0], &password, script)
            .await
            .contains("999/999")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn long_backup_of_2_gib_pauses_writes_briefly() {
    let manifest = DATABASE.replace("512", "3584")
        + r#"command = ["postgres", "-c", "wal_level=minimal", "-c", "max_wal_senders=0"]"#;
    let cluster = start(&manifest).await;
    let n1 = &cluster.machines[0];
    // Real tables, since files that nothing writes to cost no pause.
    client(n1, "pgbench -i -q -s 137 -I dtgp postgres")
        .await
        .assert_ok();
    cluster.up(&format!("{manifest}{LOAD}")).await.assert_ok();
    let destination = cluster.site.dir().join("backups");
    ok(
        n1,
        &format!("cluster backup schedule {}", destination.display()),
    )
    .await;
    for count in 1..=3 {
        eventually("the backup ends", WAIT_MAX * 4, || async {
            (backups(n1).await.len() >= count).ok_or("not yet")
        })
        .await;
        if count < 3 {
            // It goes on after the wait.
            hearth(n1, "cluster backup now --wait 60s").await;
        }
    }
    println!("{}", ok(n1, "volume backups data").await);
    let written = client(n1, "psql -Atc 'select count(*) from pgbench_history'").await;
    assert_ne!(written.assert_ok().trim(), "0", "pgbench wrote nothing");
    let taken = backups(n1).await;
    assert!(
        taken
            .iter()
            .all(|backup| backup.bytes > 2 << 30 && backup.pause_ms < 4000),
        "{taken:?}"
    );
}

/// Three machines, of which n2 has a database with the tables of pgbench.
async fn start(manifest: &str) -> Cluster {
    let cluster = Box::pin(Cluster::start(&[Image::Postgres], &[])).await;
    let n1 = &cluster.machines[0];
    cluster.up(manifest).await.assert_ok();
    client(n1, "pgbench -i -q postgres").await.assert_ok();
    ok(n1, "volume move data n2").await;
    cluster
}

async fn check(machine: &Machine) -> u64 {
    client(machine, CHECK)
        .await
        .assert_ok()
        .trim()
        .parse()
        .expect("the balances agree")
}

async fn client(machine: &Machine, script: &str) -> Outcome {
    let script = format!(
        "export PGHOST=db.internal PGUSER=postgres; until psql -c '' 2>/dev/null; do sleep 0.2; done; {script}"
    );
    machine
        .hearth_in(
            &machine.file(""),
            &["run", "db", "--", "sh", "-ec", &script],
        )
        .await
}
