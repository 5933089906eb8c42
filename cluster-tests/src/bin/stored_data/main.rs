//! Generates the fixtures in `tests/stored_data/`: fills a node with every kind of data that its release has, then saves
//! that data and the node's responses. `scripts/stored-data.sh` runs this program against an earlier release of `hearth`.

mod access;
mod applications;
mod backups;
mod inherited;
mod records;
mod waiting;
mod writer;

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::SystemTime;

use anyhow::Context;
use cluster_tests::Sandbox;
use cluster_tests::issuer::Issuer;
use cluster_tests::stored_data::{
    Backend, Expected, Fixture, Release, WORKFLOW_LINK, install_busybox, stop_node,
};
use protocol::time::unix_ms;
use serde_json::json;

use writer::{FixtureWriter, WAIT_MAX};

/// The address of the identity provider. The tests do not allow it, so their node can only use the stored keys.
const ISSUER_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    anyhow::ensure!(
        std::env::var_os("HEARTH_BIN").is_some(),
        "HEARTH_BIN must name the hearth to run, see scripts/stored-data.sh"
    );
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [commit, code, fixtures] = &arguments[..] else {
        anyhow::bail!(
            "expected a release, a directory with code and one for the fixtures, see scripts/stored-data.sh"
        );
    };
    let release = Release::from_commit(commit).with_context(|| {
        format!("unknown release {commit}; add it to cluster-tests/src/stored_data/release.rs")
    })?;
    // The issuer needs the TLS provider, which the first client installs.
    drop(cluster_tests::client());
    let issuer = Issuer::start(ISSUER_HOST).await?;
    let workflow = std::env::current_exe()?.with_file_name("workflow");
    for backend in [Backend::Embedded, Backend::Etcd] {
        let fixture = Fixture { release, backend };
        let builder = fixture
            .cluster()
            // The next attempt is due after the old node has stopped, and before its data is opened.
            .env("HEARTH_QUEUE__RETRY_BACKOFF", "30s")
            .env(
                "HEARTH_OUTBOUND__ALLOW",
                &format!(r#"["127.0.0.1", "{ISSUER_HOST}"]"#),
            )
            .env("SSL_CERT_FILE", &issuer.certificate_file());
        let cluster = builder.start().await;
        std::os::unix::fs::symlink(&workflow, cluster.dir().join(WORKFLOW_LINK))?;
        let expected = Box::pin(fill(fixture, &cluster, Path::new(code), &issuer)).await;
        fixture.save(Path::new(fixtures), &cluster, &expected).await;
    }
    Ok(())
}

/// Starts a node, stores all data and stops it.
async fn fill(fixture: Fixture, cluster: &Sandbox, code: &Path, issuer: &Issuer) -> Expected {
    let mut writer = FixtureWriter {
        node: fixture.start_old_node(cluster).await,
        expected: Expected::default(),
    };
    let imported = if fixture.has(Release::DomainOptions) {
        inherited::records(issuer)
    } else {
        json!({})
    };
    records::import_container(&writer, imported).await;
    if fixture.has(Release::Packages) {
        records::deploy_code(&writer, code).await;
    }
    if fixture.has(Release::Volumes) {
        // Only a container can write to a volume, so the image must be able to run.
        stop_node(&writer.node).await;
        install_busybox(&writer.node.data_dir());
        writer.node.restart();
        writer.node.wait_ready(WAIT_MAX).await;
        applications::deploy_volume(&writer).await;
    }
    if fixture.has(Release::SharedVolumes) {
        applications::deploy_shared_volume(&writer).await;
        access::use_template(&writer).await;
        access::add_alert_target(&writer).await;
    }
    records::make_users(&mut writer).await;
    records::make_functions(&writer).await;
    records::publish_versions(&writer).await;
    records::subscribe(&writer).await;
    if fixture.has(Release::Applications) {
        applications::deploy_first_release(&writer).await;
        waiting::start_workflows(&mut writer).await;
        applications::deploy_second_release(&mut writer).await;
        applications::write_logs(&mut writer).await;
    }
    if fixture.has(Release::Volumes) {
        access::trust_issuer(&mut writer, issuer).await;
    }
    if fixture.has(Release::DomainOptions) {
        inherited::deploy_archive(&writer).await;
        access::use_domain_options(&writer, issuer).await;
        backups::export(cluster).await;
    }

    // Waiting work comes last, because its backoff and delays are already running.
    records::run_executions(&mut writer).await;
    records::emit_events(&mut writer).await;
    records::fire_schedule(&writer).await;
    if fixture.has(Release::Applications) {
        waiting::delay_work(&mut writer).await;
    }
    if fixture.has(Release::Volumes) {
        waiting::fill_group(&mut writer).await;
    }
    records::read_all(&mut writer).await;
    if fixture.has_backup() {
        backups::back_up_store(&writer).await;
    }
    if fixture.has(Release::Volumes) {
        backups::wait_for_volume_backups(&writer).await;
        writer.expected.id_token = access::id_token(issuer);
        writer.expected.comment_token = inherited::comment_token(issuer);
    }
    waiting::assert_still_delayed(&writer).await;
    stop_node(&writer.node).await;
    writer.expected.written_at_ms = Some(unix_ms(SystemTime::now()));
    writer.expected
}
