//! The guide to databases, on three machines with auth. Its public images are replaced by those of `scripts/database-images.sh`.

use std::path::Path;

use cluster_tests::images::Image;
use cluster_tests::machines::{Cluster, WAIT_MAX};
use cluster_tests::node::hearth;
use cluster_tests::{Engine, eventually, program};
use tokio::process::Command;
use tokio::time::Instant;

use super::{blocks, has_text};

const PAGE: &str = include_str!("../../../../docs/guides/databases.md");
const MANIFEST: &str = include_str!("../../../../examples/guestbook/hearth.toml");

const IMAGES: [(Image, &str); 3] = [
    (Image::Postgres, "postgres:17"),
    (Image::Redis, "redis:7"),
    (Image::Python, "python:3.13-slim"),
];

/// `curl` stands in for the DNS records and certificates of the domains.
const BEGIN: &str = r#"set -euo pipefail
exec 2>&1
hearth() { "$program" "$@"; }
curl() { command curl -sS --fail-with-body --cacert "$authority" --header "host: $(basename "$1")" "$events" "${@:2}"; }
"#;

#[test]
fn page_shows_the_manifest_of_the_example() {
    assert!(PAGE.contains(&format!("```toml\n{MANIFEST}```")));
    assert!(MANIFEST.lines().count() < 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_commands_deploy_django_with_its_databases_and_staging() {
    let cluster = Box::pin(Cluster::start(&IMAGES.map(|image| image.0), &[])).await;
    for (image, public) in IMAGES {
        Engine::suite()
            .docker(&["tag", &image.name(), public])
            .await;
    }
    let blocks = blocks(PAGE);
    for (index, block) in blocks
        .iter()
        .enumerate()
        .filter(|(_, block)| block.language == "sh")
    {
        let expected = blocks
            .get(index + 1)
            .filter(|block| block.language == "text");
        let expected = expected.map_or("", |block| block.text.as_str());
        let attempt = || async {
            let printed = run(&cluster, &block.text).await;
            let is_expected = has_text(&printed, expected) && !printed.contains("has VOLUME");
            is_expected.ok_or(printed)
        };
        if block.text.starts_with("curl") {
            // Celery works in the background.
            eventually(expected, WAIT_MAX, attempt).await;
        } else if let Err(printed) = attempt().await {
            panic!("{}: expected {expected}\nin {printed}", block.section);
        }
    }
    let again = run(&cluster, "hearth up").await;
    assert!(again.contains("nothing changed"), "{again}");
    recover_from_lost_machine(&cluster).await;
}

/// Destroys the machine that has both databases, and brings the site back with one command.
#[expect(clippy::print_stdout, reason = "it prints the measurements")]
async fn recover_from_lost_machine(cluster: &Cluster) {
    let backup = r#"hearth volume move postgres n3
hearth volume move redis n3
hearth cluster backup schedule "$HOME/backups"
hearth cluster backup now"#;
    run(cluster, backup).await;
    cluster.machines[2].destroy().await;
    wait_for_text(cluster, "hearth volume list", "away").await;

    let began = Instant::now();
    println!(
        "{}",
        run(cluster, "hearth volume restore --all --node-is-off n3").await
    );
    let visit = "curl https://guestbook.example.com/";
    wait_for_text(cluster, visit, r#""Hello from Ada", "words": 3"#).await;
    println!("the site shows its entries after {:.0?}", began.elapsed());
    wait_for_text(
        cluster,
        &format!("{visit} --data 'text=Back again'"),
        r#"{"id": "#,
    )
    .await;
    wait_for_text(cluster, visit, r#""Back again", "words": 2"#).await;
    println!("Celery has run a new task after {:.0?}", began.elapsed());
    wait_for_text(
        cluster,
        "curl https://staging.guestbook.example.com/",
        r#"{"entries": []}"#,
    )
    .await;
}

async fn wait_for_text(cluster: &Cluster, command: &str, text: &str) {
    eventually(&format!("{command} prints {text}"), WAIT_MAX, || async {
        let printed = run(cluster, &format!("{command} || true")).await;
        printed.contains(text).ok_or(printed)
    })
    .await;
}

/// Runs commands in the example's directory on n1. Visits go to n2.
async fn run(cluster: &Cluster, script: &str) -> String {
    let [first, second, _] = &cluster.machines;
    let namespace = cluster.site.network().place(0).namespace;
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net=/run/netns/{namespace}"))
        .args(["bash", "-c", &format!("{BEGIN}{script}")])
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/guestbook"))
        .env_clear()
        .env("PATH", std::env::var_os("PATH").expect("there is a PATH"))
        .env("HOME", cluster.site.dir())
        .env("DOCKER_HOST", Engine::suite().host())
        .env("HEARTH_SETTINGS_FILE", first.file("node.toml"))
        .env("program", hearth().get_program())
        .env("authority", first.file("ca.pem"))
        .env("events", second.node().events_url("/"));
    program::stdout_of(script, command).await
}
