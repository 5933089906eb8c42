//! Generates the fixtures in `tests/stored_data/`: fills a node with every kind of record, queued events and dead
//! letters, then saves its data and responses. `scripts/stored-data.sh` runs this program against an earlier release of
//! `hearth`.

mod records;
mod writer;

use std::path::Path;

use cluster_tests::Sandbox;
use cluster_tests::stored_data::{Backend, Expected, Fixture};

use writer::{FixtureWriter, WAIT_MAX};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    anyhow::ensure!(
        std::env::var_os("HEARTH_BIN").is_some(),
        "HEARTH_BIN must name the hearth to run, see scripts/stored-data.sh"
    );
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [release, code] = &arguments[..] else {
        anyhow::bail!("expected a release and a directory with code, see scripts/stored-data.sh");
    };
    for backend in [Backend::Embedded, Backend::Etcd] {
        let fixture = Fixture { release, backend };
        // The next attempt is due after the old node has stopped, and before its data is opened.
        let cluster = fixture.cluster().env("HEARTH_QUEUE__RETRY_BACKOFF", "30s");
        let cluster = cluster.start().await;
        let expected = fill(fixture, &cluster, Path::new(code)).await;
        fixture.save(&cluster, &expected).await;
    }
    Ok(())
}

/// Starts a node, stores all records and stops it.
async fn fill(fixture: Fixture<'_>, cluster: &Sandbox, code: &Path) -> Expected {
    let mut writer = FixtureWriter {
        node: fixture.start_node(cluster).await,
        expected: Expected::default(),
    };
    records::import_container(&writer).await;
    if fixture.has_code() {
        records::deploy_code(&writer, code).await;
    }
    records::make_users(&mut writer).await;
    records::make_functions(&writer).await;
    records::publish_versions(&writer).await;
    records::subscribe(&writer).await;
    records::run_executions(&mut writer).await;
    records::emit_events(&mut writer).await;
    records::fire_schedule(&writer).await;
    records::read_all(&mut writer).await;
    writer.node.term();
    let ended = writer.node.exited(WAIT_MAX).await;
    assert!(ended.success(), "{ended}: {}", writer.node.log_tail(40));
    writer.expected
}
