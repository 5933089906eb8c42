//! PostgreSQL under constant writes while its machine is maintained or lost, by the commands of the guides.

#![expect(clippy::print_stdout, reason = "the tests print their measurements")]

use std::collections::BTreeSet;
use std::path::Path;

use cluster_tests::images::Image;
use cluster_tests::machines::{Cluster, WAIT_MAX, wait_healthy};
use cluster_tests::webhook::{Reaction, Webhook};
use cluster_tests::{Engine, eventually};

use super::blocks;

const PAGE: &str = include_str!("../../../../docs/operate/postgres-standby.md");
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/postgres-standby");

/// Inserts rows from n3, and notes for each whether it was acknowledged, and the seconds since the machine started.
const WRITER: &str = r#"
[functions.writer]
image.from = "postgres:17"
worker = true
placement.machine = "n3"
temporary = ["/var/lib/postgresql/data"]
env.URL = { template = "postgres://postgres:${db-password}@HOSTS/postgres?target_session_attrs=read-write&connect_timeout=TIMEOUT" }
command = ["sh", "-c", """
trap exit TERM INT; n=0
until psql $URL -qc 'CREATE TABLE IF NOT EXISTS rows (n int)'; do sleep 1; done
while sleep 0.2; do
  n=$((n + 1))
  if timeout TIMEOUT_OF_WRITE psql $URL -qc "INSERT INTO rows VALUES ($n)" 2>/dev/null; then result=ok; else result=failed; fi
  echo $n $result $(cut -d ' ' -f 1 /proc/uptime) >>/tmp/writes
done"""]
"#;

const SINGLE: &str = r#"
app = "postgres"
secrets.db-password.generate = true
[functions.db]
image.from = "postgres:17"
worker = true
port = 5432
secrets = [{ name = "db-password", env = "POSTGRES_PASSWORD" }]
command = ["postgres", "-c", "max_wal_size=256MB"]
volumes.data = { path = "/var/lib/postgresql/data", sizeMb = 3000 }
"#;

struct Scene(Cluster);

/// One attempt of the writer.
struct Write {
    row: u64,
    is_acknowledged: bool,
    seconds: f64,
}

impl Scene {
    /// Deploys a manifest beside the example's files. The writer gives up a write after `patience` seconds.
    async fn start(manifest: &str, hosts: &str, patience: u32) -> Self {
        let cluster = Box::pin(Cluster::start(&[Image::Postgres], &[])).await;
        Engine::suite()
            .docker(&["tag", &Image::Postgres.name(), "postgres:17"])
            .await;
        let dir = cluster.site.dir().join("app");
        std::fs::create_dir(&dir).expect("the directory is writable");
        for file in ["replication.sh", "pg_hba.conf"] {
            std::fs::copy(Path::new(EXAMPLE).join(file), dir.join(file))
                .expect("the example has the file");
        }
        let writer = WRITER
            .replace("HOSTS", hosts)
            .replace("TIMEOUT_OF_WRITE", &patience.to_string());
        let writer = writer.replace("TIMEOUT", &(patience * 2 / 5).to_string());
        cluster.up(&format!("{manifest}{writer}")).await.assert_ok();
        let scene = Self(cluster);
        scene.wait_for_writes().await;
        scene
    }

    /// Runs `hearth` on n3, which is never switched off.
    async fn hearth(&self, line: &str) -> String {
        self.0
            .hearth(2, &Vec::from_iter(line.split(' ')))
            .await
            .assert_ok()
    }

    async fn in_writer(&self, script: &str) -> String {
        self.0
            .hearth(2, &["exec", "writer", "--", "sh", "-c", script])
            .await
            .assert_ok()
    }

    /// Runs the guide's commands of one section, in the given order. `is_swapped` exchanges the two servers.
    async fn follow(&self, section: &str, commands: std::ops::Range<usize>, is_swapped: bool) {
        let blocks = blocks(PAGE);
        let indices = (0..blocks.len())
            .filter(|index| blocks[*index].section == section && blocks[*index].language == "sh");
        let indices: Vec<_> = indices.collect();
        for index in &indices[commands] {
            let mut line = blocks[*index].text.trim().replace("hearth ", "");
            if is_swapped {
                line = line
                    .replace("db-a", "db-?")
                    .replace("db-b", "db-a")
                    .replace("db-?", "db-b");
            }
            let Some(expected) = blocks
                .get(index + 1)
                .filter(|block| block.language == "text")
            else {
                self.hearth(&line).await;
                continue;
            };
            // A status changes with time, and a peer's death takes some seconds to be noticed.
            eventually(&line, 3 * WAIT_MAX, || async {
                let outcome = self.0.hearth(2, &Vec::from_iter(line.split(' '))).await;
                outcome
                    .output()
                    .contains(expected.text.trim())
                    .ok_or_else(|| outcome.summary())
            })
            .await;
        }
    }

    async fn writes(&self) -> Vec<Write> {
        let text = self.in_writer("touch /tmp/writes; cat /tmp/writes").await;
        let parse = |line: &str| {
            let [row, result, seconds] = Vec::from_iter(line.split(' ')).try_into().ok()?;
            Some(Write {
                row: row.parse().ok()?,
                is_acknowledged: result == "ok",
                seconds: seconds.parse().ok()?,
            })
        };
        text.lines().filter_map(parse).collect()
    }

    /// Waits until five more writes have been acknowledged.
    async fn wait_for_writes(&self) {
        let count = async || {
            self.writes()
                .await
                .iter()
                .filter(|write| write.is_acknowledged)
                .count()
        };
        let before = count().await;
        eventually("writes succeed", 2 * WAIT_MAX, || async {
            (count().await >= before + 5).ok_or("too few")
        })
        .await;
    }

    /// Checks that no acknowledged write is lost. Returns how many writes have failed since the last report.
    async fn report(&self, what: &str) -> usize {
        self.wait_for_writes().await;
        let writes = self.writes().await;
        let stored = self
            .in_writer("psql $URL -Atc 'TABLE rows'; : >/tmp/writes")
            .await;
        let stored: BTreeSet<u64> = stored.lines().filter_map(|row| row.parse().ok()).collect();
        let (acknowledged, failed): (Vec<_>, Vec<_>) =
            writes.iter().partition(|write| write.is_acknowledged);
        let lost = acknowledged
            .iter()
            .filter(|write| !stored.contains(&write.row))
            .count();
        let pause = acknowledged
            .windows(2)
            .map(|pair| pair[1].seconds - pair[0].seconds)
            .fold(0.0, f64::max);
        println!(
            "{what}: {} writes, {} failed, {lost} lost, longest pause {pause:.1} s",
            writes.len(),
            failed.len()
        );
        assert_eq!(lost, 0, "{what}");
        failed.len()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_standby_loses_no_write_when_each_machine_dies_in_turn() {
    let manifest = std::fs::read_to_string(Path::new(EXAMPLE).join("hearth.toml"))
        .expect("the example has a manifest");
    let scene = Scene::start(&manifest, "db-a.internal,db-b.internal", 5).await;
    let machines = &scene.0.machines;
    scene.follow("Deploy", 1..2, false).await;
    scene.report("before any failure").await;
    for (primary, name, is_swapped) in [(&machines[0], "db-a", false), (&machines[1], "db-b", true)]
    {
        scene.wait_for_writes().await;
        primary.power_off();
        scene
            .follow("When the primary is down", 0..1, is_swapped)
            .await;
        scene.report(&format!("the primary {name} died")).await;
        primary.power_on();
        eventually("the old primary does not start", 2 * WAIT_MAX, || async {
            let logs = scene.hearth(&format!("logs {name}")).await;
            logs.contains("must not start as a primary").ok_or(logs)
        })
        .await;
        scene.follow("Rebuild the standby", 0..2, is_swapped).await;
        scene.report(&format!("{name} was rebuilt")).await;
        wait_healthy(&machines.each_ref()).await;
    }
    scene.wait_for_writes().await;
    machines[1].power_off();
    eventually("writes wait for the standby", WAIT_MAX, || async {
        scene
            .writes()
            .await
            .iter()
            .any(|write| !write.is_acknowledged)
            .ok_or("none has failed")
    })
    .await;
    scene.follow("When the standby is down", 0..1, false).await;
    scene.report("the standby died").await;
    machines[1].power_on();
    scene.follow("When the standby is down", 1..3, false).await;
    scene.report("the standby returned").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_database_of_two_gib_is_moved_under_writes_before_its_machine_reboots() {
    let scene = Scene::start(SINGLE, "db.internal", 100).await;
    let alerts = Webhook::start_on(scene.0.site.test_address(), Reaction::Answer("")).await;
    scene.hearth("volume move data n1").await;
    let fill = "CREATE UNLOGGED TABLE large (n int, data text); ALTER TABLE large ALTER data SET STORAGE EXTERNAL;
        INSERT INTO large SELECT n, repeat(md5(n::text), 32768) FROM generate_series(1, 64) n";
    scene.in_writer(&format!("psql $URL -qc \"{fill}\"")).await;
    for _ in 1..32 {
        scene.in_writer("psql $URL -qc \"INSERT INTO large SELECT n, repeat(md5(n::text), 32768) FROM generate_series(1, 64) n\"").await;
    }
    scene.hearth(&format!("alert add {}", alerts.url())).await;
    scene.report("before the drain").await;
    scene.wait_for_writes().await;
    println!(
        "{}",
        scene
            .0
            .hearth(2, &["cluster", "drain", "n1", "--move-volumes"])
            .await
            .summary()
    );
    let machine = &scene.0.machines[0];
    machine.power_off();
    eventually(
        "an alert reports the drained machine",
        3 * WAIT_MAX,
        || async {
            let sent = serde_json::to_string(&alerts.envelopes()).expect("they are JSON");
            sent.contains("is drained and down").ok_or(sent)
        },
    )
    .await;
    machine.power_on();
    eventually("the node is back", WAIT_MAX, || async {
        let outcome = scene.0.hearth(0, &["cluster", "undrain", "n1"]).await;
        outcome.is_ok().ok_or_else(|| outcome.summary())
    })
    .await;
    wait_healthy(&scene.0.machines.each_ref()).await;
    let failed = scene.report("drain, reboot and undrain").await;
    println!(
        "alerts: {}",
        serde_json::to_string(&alerts.envelopes()).expect("they are JSON")
    );
    // The write that is in progress when PostgreSQL shuts down fails, and so can one that arrives during that shutdown.
    assert!(failed <= 10, "{failed} writes failed");
    let count = scene.in_writer("psql $URL -Atc 'SELECT count(*) FROM large WHERE md5(data) = md5(repeat(md5(n::text), 32768))'").await;
    assert_eq!(count.trim(), "2048");
}
