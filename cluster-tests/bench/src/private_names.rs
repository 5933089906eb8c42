//! pgbench through `db.internal` from another of three machines with auth, compared with two haproxies with TLS between the same containers.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context, ensure};
use cluster_tests::images::Image;
use cluster_tests::machines::{Cluster, Site};
use cluster_tests::process::Process;
use cluster_tests::proxy::{daemon, start_haproxy};

use super::progress;
use super::report::{Report, Row};
use super::selection::Selection;

/// The rows of this part.
pub(super) const NAMES: [&str; 3] = [
    "pgbench_c8_tps",
    "pgbench_select_c8_tps",
    "pgbench_select_c1_tps",
];
/// The options of pgbench for each row.
const OPTIONS: [&str; 3] = ["-c 8 -j 2", "-S -c 8 -j 2", "-S -c 1"];
/// Each side goes first once in a round.
const TURNS: usize = 2;
/// The time that pgbench needs to connect is part of a turn.
const TURN_SECONDS_MIN: u64 = 3;
/// Each haproxy has the network namespace of its machine, where this is free.
const PROXY_PORT: u16 = 5433;

const MANIFEST: &str = r#"
app = "bank"

[functions.client]
image.from = "hearth-test-postgres:latest"
worker = true
command = ["sh", "-c", "trap exit INT TERM; sleep 99999 & wait"]
needs = ["db"]
placement.machine = "n1"
env.PGUSER = "postgres"
temporary = ["/var/lib/postgresql/data"]
limits = { memoryMb = 1024, cpus = 2 }

[functions.db]
image.from = "hearth-test-postgres:latest"
worker = true
port = 5432
placement.machine = "n2"
env.POSTGRES_HOST_AUTH_METHOD = "trust"
limits = { memoryMb = 1024, cpus = 2, startTimeoutSeconds = 120 }
volumes.data = { path = "/var/lib/postgresql/data", sizeMb = 2048 }
"#;

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    let setting = format!("docker.host_ports={PROXY_PORT}");
    let cluster = Box::pin(Cluster::start(&[Image::Postgres], &[&setting])).await;
    let deployed = cluster.up(MANIFEST).await;
    ensure!(deployed.is_ok(), "{deployed}");
    let addresses = run(
        &cluster,
        "pgbench -h db.internal -iq -s 8 >&2 && ip route | awk '/^default/ { print $3 }' && psql -h db.internal -Atc 'select inet_server_addr()'",
    )
    .await?;
    let (gateway, database) = addresses
        .trim()
        .split_once('\n')
        .context("read the addresses of the containers")?;
    let _proxies = start_proxies(&cluster.site, database).await?;
    let targets = [
        "-h db.internal".to_owned(),
        format!("-h {gateway} -p {PROXY_PORT}"),
    ];
    let turns = selection.rounds * TURNS;
    let seconds = selection.length.as_secs().max(TURN_SECONDS_MIN);
    for (name, options) in NAMES
        .into_iter()
        .zip(OPTIONS)
        .filter(|(name, _)| selection.wants(name))
    {
        progress(name);
        let mut rates = [Vec::new(), Vec::new()];
        for side in (0..turns).flat_map(|turn| [turn % 2, 1 - turn % 2]) {
            let output = run(
                &cluster,
                &format!("pgbench {} {options} -T {seconds}", targets[side]),
            )
            .await?;
            let rate = output
                .split_once("tps = ")
                .and_then(|(_, rest)| rest.split(' ').next());
            rates[side].push(
                rate.with_context(|| format!("find the rate in {output}"))?
                    .parse()?,
            );
        }
        report.row(Row::paired(name, &rates[0], &rates[1], "transactions/s"));
    }
    Ok(())
}

/// Like the nodes, they have a thread for each core and verify each other's certificate.
async fn start_proxies(site: &Site, database: &str) -> anyhow::Result<Vec<Process>> {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let file = site.dir().join("haproxy.pem");
    std::fs::write(&file, own.cert.pem() + &own.signing_key.serialize_pem())?;
    let tls = format!("ssl crt {0} ca-file {0} verify required", file.display());
    let mut proxies = Vec::new();
    let [front, back] = [0, 1].map(|index| site.network().place(index));
    for (place, options, server) in [
        (&back, &*tls, format!("{database}:5432")),
        (
            &front,
            "",
            format!("{}:{PROXY_PORT} {tls}", back.peer_address),
        ),
    ] {
        let configuration = format!(
            "global
  maxconn 256
listen bench
  mode tcp
  bind :{PROXY_PORT} {options}
  timeout connect 1m
  timeout client 1h
  timeout server 1h
  server next {server}
"
        );
        let dir = site.dir().join(format!("haproxy-{}", place.namespace));
        std::fs::create_dir(&dir)?;
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", place.namespace))
            .arg(daemon("haproxy"));
        let address = SocketAddr::new(place.client_address, PROXY_PORT);
        proxies.push(start_haproxy(command, &dir, &configuration, address).await?);
    }
    Ok(proxies)
}

/// The output of a script on the client's node.
async fn run(cluster: &Cluster, script: &str) -> anyhow::Result<String> {
    let ended = cluster
        .hearth(0, &["run", "client", "--", "sh", "-c", script])
        .await;
    ensure!(ended.is_ok(), "{ended}");
    Ok(ended.output().to_owned())
}
