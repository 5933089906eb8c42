//! References of one process and one worker thread: nginx, haproxy, Caddy, and the proxy of `cluster-tests/bench/pingora`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::proxy::{daemon, start_haproxy, wait_listening};

use super::cell::CallPath;
use super::nginx;

/// Where `scripts/bench.sh` builds it.
const PINGORA: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../target/pingora/release/bench-pingora"
);

/// A proxy before the function, which stops when this is dropped.
#[derive(Debug)]
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    pub(super) process: Process,
}

impl Proxy {
    /// Like nginx, it parses HTTP and shares persistent connections to the function among callers. It has no access log.
    pub(super) async fn haproxy(
        dir: &Path,
        ports: &Ports,
        function: SocketAddr,
    ) -> anyhow::Result<Self> {
        let command = Command::new(daemon("haproxy"));
        Self::start_haproxy(command, dir, ports, &[server_line(function)]).await
    }

    /// Like [`Self::haproxy`], but each request goes to the server that has the fewest in flight. `command` runs haproxy.
    pub(super) async fn haproxy_leastconn(
        command: Command,
        dir: &Path,
        ports: &Ports,
        servers: &[SocketAddr],
    ) -> anyhow::Result<Self> {
        let mut lines = vec!["balance leastconn".to_owned()];
        lines.extend(servers.iter().copied().map(server_line));
        Self::start_haproxy(command, dir, ports, &lines).await
    }

    async fn start_haproxy(
        command: Command,
        dir: &Path,
        ports: &Ports,
        backend_lines: &[String],
    ) -> anyhow::Result<Self> {
        let backend = backend_lines.join("\n  ");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()));
        let configuration = format!(
            "global
  nbthread 1
  maxconn 1024
listen bench
  mode http
  bind {address}
  timeout connect 1m
  timeout client 1h
  timeout server 1m
  http-reuse always
  {backend}
"
        );
        let process = start_haproxy(command, dir, &configuration, address).await?;
        Ok(Self { address, process })
    }

    /// nginx as the reference for `way`, with its files in `dir`.
    pub(super) async fn nginx(
        way: CallPath,
        dir: &Path,
        ports: &Ports,
        function: SocketAddr,
    ) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()));
        let process = nginx::spawn_single(way, dir, address, function)?;
        wait_listening(&process, address).await;
        Ok(Self { address, process })
    }

    /// Caddy with its access log and all other files in `dir`, and as many idle connections to the function as nginx.
    pub(super) async fn caddy(
        dir: &Path,
        ports: &Ports,
        function: SocketAddr,
    ) -> anyhow::Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()));
        let ip = address.ip();
        let port = address.port();
        // Rolling would compress the log, also during the turns of the other servers.
        let configuration = format!(
            "{{
  admin off
  auto_https off
}}
http://:{port} {{
  bind {ip}
  log {{
    output file access.log {{
      roll_disabled
    }}
  }}
  reverse_proxy {function} {{
    transport http {{
      keepalive 1h
      keepalive_idle_conns 256
      keepalive_idle_conns_per_host 256
    }}
  }}
}}
"
        );
        let dir = dir.join("caddy");
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("Caddyfile"), configuration)?;
        let mut command = Command::new("caddy");
        command.args(["run", "--config", "Caddyfile"]);
        command.current_dir(&dir).env("GOMAXPROCS", "1");
        command.envs(["HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME"].map(|name| (name, &dir)));
        let process = Process::spawn(
            "caddy (install it with make deps)",
            command,
            &dir.join("log"),
        );
        wait_listening(&process, address).await;
        Ok(Self { address, process })
    }

    pub(super) async fn pingora(dir: &Path, ports: &Ports, function: SocketAddr) -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()));
        let mut command = Command::new(PINGORA);
        command.args([address.to_string(), function.to_string()]);
        let process = Process::spawn(
            "pingora (make bench builds it)",
            command,
            &dir.join("pingora.log"),
        );
        wait_listening(&process, address).await;
        Self { address, process }
    }
}

/// A server in haproxy's configuration.
fn server_line(address: SocketAddr) -> String {
    let port = address.port();
    format!("server function-{port} {address} pool-max-conn 256 pool-purge-delay 1h")
}
