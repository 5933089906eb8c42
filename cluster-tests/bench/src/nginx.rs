//! The references: nginx before the function, and another nginx before that one, with TLS between them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::proxy::{daemon, wait_listening};

use super::cell::CallPath;
use super::site::HOST;
use super::transfers::WEBSOCKET_PATH;

/// The headers that a web server gets from a node too.
const PROXY_HEADERS: &str = "proxy_set_header Host $host;
      proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
      proxy_set_header X-Forwarded-Host $host;
      proxy_set_header X-Forwarded-Proto $scheme;";

/// By default, nginx reads a large response into buffers of 4 KiB, and spills it to a file.
const LARGE_BUFFERS: &str = "proxy_buffering off; proxy_buffer_size 120k; proxy_buffers 4 120k;";

/// At this level, nginx's output is within 3% of the size of a node's.
const GZIP: &str = "gzip on; gzip_vary on; gzip_comp_level 2;";

/// Two nginx, each a worker without a master process: `back` proxies to the function, `front` to `back` over TLS.
#[derive(Debug)]
pub(super) struct Nginx {
    /// The address of one nginx before the function.
    pub(super) single: SocketAddr,
    /// The same nginx with TLS.
    pub(super) tls: SocketAddr,
    /// The address of the chain of two.
    pub(super) chain: SocketAddr,
    processes: [Process; 2],
}

/// Where a proxy sends its requests. Only the proxy in front of the function has an access log, so that each call is logged once.
#[derive(Debug, Clone, Copy)]
pub(super) enum NextHop {
    Function(SocketAddr),
    /// Another proxy, over TLS.
    Proxy(SocketAddr),
}

/// The files of a certificate, with a key like a node's: on the curve P-256.
#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) chain: PathBuf,
    pub(super) key: PathBuf,
}

impl Certificate {
    /// Generates a self-signed certificate in this directory.
    pub(super) fn write(dir: &Path) -> anyhow::Result<Self> {
        let generated = rcgen::generate_simple_self_signed(["localhost", HOST].map(str::to_owned))
            .context("make a certificate")?;
        let files = Self {
            chain: dir.join("cert.pem"),
            key: dir.join("key.pem"),
        };
        std::fs::write(&files.chain, generated.cert.pem())?;
        std::fs::write(&files.key, generated.signing_key.serialize_pem())?;
        Ok(files)
    }
}

impl Nginx {
    /// Starts both, and waits until they accept connections.
    pub(super) async fn start(
        dir: &Path,
        ports: &Ports,
        function: SocketAddr,
    ) -> anyhow::Result<Self> {
        Self::start_under(&[], dir, ports, function).await
    }

    /// Starts both under the command `wrapper`, which may be empty.
    pub(super) async fn start_under(
        wrapper: &[String],
        dir: &Path,
        ports: &Ports,
        function: SocketAddr,
    ) -> anyhow::Result<Self> {
        let [single, tls, chain] =
            [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take())));
        let back_dir = dir.join("nginx-back");
        let front_dir = dir.join("nginx-front");
        std::fs::create_dir_all(&back_dir)?;
        std::fs::create_dir_all(&front_dir)?;
        Certificate::write(&back_dir)?;
        let back = configuration(
            &format!(
                "listen {single}; listen {tls} ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem;"
            ),
            NextHop::Function(function),
            "",
        );
        let front = configuration(&format!("listen {chain};"), NextHop::Proxy(tls), "");
        let processes = [
            spawn("nginx-back", &back_dir, &back, wrapper)?,
            spawn("nginx-front", &front_dir, &front, wrapper)?,
        ];
        wait_listening(&processes[0], single).await;
        wait_listening(&processes[1], chain).await;
        Ok(Self {
            single,
            tls,
            chain,
            processes,
        })
    }

    /// The ids of `back` and `front`.
    pub(super) fn process_ids(&self) -> [i32; 2] {
        self.processes.each_ref().map(Process::id)
    }
}

/// Starts one nginx as the reference for a route of ours. For a domain, it adds the usual proxy headers.
pub(super) fn spawn_single(
    way: CallPath,
    dir: &Path,
    address: SocketAddr,
    function: SocketAddr,
) -> anyhow::Result<Process> {
    let dir = dir.join("nginx");
    std::fs::create_dir_all(&dir)?;
    let listen = if way.has_tls() {
        Certificate::write(&dir)?;
        format!(
            "listen {address} ssl http2; ssl_certificate cert.pem; ssl_certificate_key key.pem;"
        )
    } else {
        format!("listen {address};")
    };
    let mut directives = String::new();
    if CallPath::DOMAINS.contains(&way) {
        directives.push_str(PROXY_HEADERS);
    }
    if matches!(
        way,
        CallPath::Page | CallPath::Compressed | CallPath::Download
    ) {
        directives.push_str(LARGE_BUFFERS);
    }
    if way == CallPath::Compressed {
        directives.push_str(GZIP);
    }
    let configuration = configuration(&listen, NextHop::Function(function), &directives);
    spawn("nginx", &dir, &configuration, &[])
}

/// Starts one nginx that buffers bodies as by default, and passes WebSockets with large buffers.
pub(super) fn spawn_buffering(
    dir: &Path,
    address: SocketAddr,
    function: SocketAddr,
) -> anyhow::Result<Process> {
    let server = format!(
        "listen {address};
        location {WEBSOCKET_PATH} {{
            proxy_http_version 1.1; proxy_pass http://up; {LARGE_BUFFERS}
            proxy_set_header Connection upgrade; proxy_set_header Upgrade websocket;
        }}"
    );
    spawn(
        "nginx",
        dir,
        &configuration(&server, NextHop::Function(function), PROXY_HEADERS),
        &[],
    )
}

/// Starts one nginx that accepts HTTPS, with its files in `dir`.
pub(super) fn spawn_https(
    dir: &Path,
    address: SocketAddr,
    certificate: &Certificate,
    next: NextHop,
) -> anyhow::Result<Process> {
    let chain = certificate.chain.display();
    let key = certificate.key.display();
    let listen = format!(
        "listen {address} ssl backlog=4096; ssl_certificate {chain}; ssl_certificate_key {key};"
    );
    spawn("nginx", dir, &configuration(&listen, next, ""), &[])
}

/// Tunes nginx for this load, with persistent connections on both sides and bodies in memory. It keeps the upstream
/// connections of a whole burst. Its access log has the defaults.
fn configuration(listen: &str, next: NextHop, directives: &str) -> String {
    let (upstream, scheme, access_log) = match next {
        NextHop::Function(address) => (address, "http", "access.log"),
        NextHop::Proxy(address) => (address, "https", "off"),
    };
    format!(
        "user root;
daemon off;
master_process off;
pid nginx.pid;
error_log error.log warn;
events {{ worker_connections 4096; }}
http {{
  access_log {access_log};
  keepalive_requests 1000000000;
  keepalive_timeout 1h;
  client_body_buffer_size 256k;
  client_max_body_size 8m;
  client_body_temp_path body;
  proxy_temp_path proxy;
  fastcgi_temp_path fastcgi;
  uwsgi_temp_path uwsgi;
  scgi_temp_path scgi;
  ssl_protocols TLSv1.3;
  upstream up {{
    server {upstream};
    keepalive 1024;
    keepalive_requests 1000000000;
    keepalive_timeout 1h;
  }}
  server {{
    {listen}
    location / {{
      proxy_http_version 1.1;
      proxy_set_header Connection \"\";
      proxy_ssl_protocols TLSv1.3;
      proxy_pass {scheme}://up;
      {directives}
    }}
  }}
}}
"
    )
}

fn spawn(
    name: &str,
    dir: &Path,
    configuration: &str,
    wrapper: &[String],
) -> anyhow::Result<Process> {
    std::fs::write(dir.join("nginx.conf"), configuration)?;
    let words = [wrapper, &[daemon("nginx")]].concat();
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command.arg("-p").arg(dir);
    command.args(["-c", "nginx.conf", "-e", "error.log"]);
    Ok(Process::spawn(
        &format!("{name} (install nginx with make deps)"),
        command,
        &dir.join("log"),
    ))
}
