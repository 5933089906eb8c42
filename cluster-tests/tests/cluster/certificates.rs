//! Three nodes order a certificate from pebble, the ACME server for tests.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use cluster_tests::api::https_client;
use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::{Node, NodeOptions, Reaction, Record, Sandbox, Webhook, eventually, until};
use nix::sys::signal::Signal;
use reqwest::tls::TlsInfo;
use reqwest::{Certificate, Client, Method};
use serde_json::{Value, json};
use test_servers::CertificateAuthority;
use test_servers::process::Process;

const HOST: &str = "shop.hearth.test";
const BOUND: Duration = Duration::from_secs(30);

/// The nodes have the same ports, each at an address of its own.
struct Cluster {
    pebble: Process,
    _dns: Process,
    dns_management_port: u16,
    https_port: u16,
    /// The root of the certificates that pebble issues.
    root: String,
    sandbox: Sandbox,
    _site: Webhook,
    _directory_ca: CertificateAuthority,
    _ports: Ports,
}

fn address(place: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, 1 + u8::try_from(place).expect("three nodes"))
}

impl Cluster {
    /// Starts the nodes, creates a domain, and enables ACME.
    async fn start(lifetime_seconds: u64) -> Self {
        let ports = Ports::reserve();
        let [http_port, https_port, dns_port, dns_management_port] = [(); 4].map(|()| ports.take());
        let [directory_port, management_port] = [(); 2].map(|()| ports.take());
        let mut builder = Sandbox::builder();
        for ip in [0, 1, 2].map(address) {
            let env = vec![
                (
                    "HEARTH_LISTEN__HTTP".to_owned(),
                    format!("{ip}:{http_port}"),
                ),
                (
                    "HEARTH_LISTEN__HTTPS".to_owned(),
                    format!("{ip}:{https_port}"),
                ),
            ];
            builder = builder.node(NodeOptions {
                env,
                ..NodeOptions::default()
            });
        }
        let sandbox = builder.start().await;

        let mut command = Command::new("pebble-challtestsrv");
        command.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="]);
        command.arg(format!("-dns01=127.0.0.1:{dns_port}"));
        command.arg(format!("-management=127.0.0.1:{dns_management_port}"));
        let dns = Process::spawn("DNS", command, &sandbox.dir().join("dns.log"));

        let directory_ca = CertificateAuthority::new("directory");
        let (certificate, key) = directory_ca.issue("pebble");
        let settings = json!({"pebble": {
            "listenAddress": format!("127.0.0.1:{directory_port}"),
            "managementListenAddress": format!("127.0.0.1:{management_port}"),
            "certificate": certificate,
            "privateKey": key,
            "httpPort": http_port,
            "tlsPort": https_port,
            "certificateValidityPeriod": lifetime_seconds,
        }});
        let file = sandbox.dir().join("pebble.json");
        fs::write(&file, settings.to_string()).expect("write the settings of pebble");
        let mut command = Command::new("pebble");
        command.arg("-config").arg(file);
        command.arg(format!("-dnsserver=127.0.0.1:{dns_port}"));
        command.env("PEBBLE_VA_NOSLEEP", "1");
        command.envs([("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")]);
        let pebble = Process::spawn("pebble", command, &sandbox.dir().join("pebble.log"));

        let client = https_client(&fs::read_to_string(&directory_ca.ca_file).expect("its root"));
        let directory = format!("https://127.0.0.1:{directory_port}/dir");
        let root_url = format!("https://127.0.0.1:{management_port}/roots/0");
        let root = eventually("pebble answers", BOUND, || async {
            client.get(&directory).send().await?;
            client.get(&root_url).send().await?.text().await
        })
        .await;

        let site = Webhook::start(Reaction::Answer("shop")).await;
        sandbox.register(&Record::http("web", site.url())).await;
        let node = sandbox.node(0);
        let domain = json!({"name": HOST, "functionId": "web"});
        let path = "/v1/spaces/default/domains";
        let created = node.config(Method::POST, path, Some(&domain)).await;
        assert_eq!(created.status, 201, "{}", created.summary());
        assert_eq!(status(&node).await["state"], "missing");

        let mut enable = hearth();
        enable.args([
            "--api",
            &node.config_url(""),
            "certificate",
            "acme",
            "enable",
        ]);
        enable.args(["--email", "ops@hearth.test", "--directory", &directory]);
        enable.arg("--directory-ca").arg(&directory_ca.ca_file);
        let cluster = Self {
            pebble,
            _dns: dns,
            dns_management_port,
            https_port,
            root,
            sandbox,
            _site: site,
            _directory_ca: directory_ca,
            _ports: ports,
        };
        cluster.point_dns_at(0).await;
        let output = enable.output().expect("run hearth");
        assert!(output.status.success(), "{output:?}");
        cluster
    }

    async fn point_dns_at(&self, place: usize) {
        let port = self.dns_management_port;
        let url = format!("http://127.0.0.1:{port}/set-default-ipv4");
        let body = json!({"ip": address(place).to_string()});
        eventually("the DNS server answers", BOUND, || async {
            let request = self.sandbox.client().post(&url).json(&body);
            request.send().await?.error_for_status()
        })
        .await;
    }

    /// Waits until a node serves a certificate that a client accepts, other than `previous`.
    async fn served(&self, place: usize, previous: &[u8]) -> Vec<u8> {
        let root = Certificate::from_pem(self.root.as_bytes()).expect("pebble's root");
        // A resumed session would show the certificate of its first handshake.
        let new_client = || {
            Client::builder()
                .no_proxy()
                .tls_info(true)
                .tls_certs_only([root.clone()])
                .resolve(HOST, SocketAddr::from((address(place), self.https_port)))
                .build()
                .expect("build a client")
        };
        let url = format!("https://{HOST}:{}/", self.https_port);
        let node = self.sandbox.node(place);
        let what = format!("{} serves a new certificate", node.name());
        eventually(&what, BOUND, || async {
            let response = match new_client().get(&url).send().await {
                Ok(response) => response,
                Err(error) => return Err(format!("{error:?}\n{}", node.log_tail(5))),
            };
            let tls = response.extensions().get::<TlsInfo>();
            match tls.and_then(TlsInfo::peer_certificate) {
                Some(der) if der != previous => Ok(der.to_vec()),
                _ => Err(node.log_tail(5)),
            }
        })
        .await
    }

    /// How many orders and certificates pebble has made.
    fn orders_and_certificates(&self) -> [usize; 2] {
        let log = self.pebble.log();
        ["Added order", "Issued certificate"].map(|line| log.matches(line).count())
    }

    /// How many orders each node has begun.
    fn orders_begun(&self) -> [usize; 3] {
        let begun = |log: String| log.matches("ordering certificate").count();
        [0, 1, 2].map(|place| begun(self.sandbox.node(place).log()))
    }
}

async fn status(node: &Node) -> Value {
    let path = "/v1/spaces/default/certificates";
    node.config(Method::GET, path, None).await.json()["certificates"][0].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_order_serves_three_nodes_also_without_the_store() {
    let cluster = Cluster::start(3600).await;
    let certificate = cluster.served(0, &[]).await;
    for place in [1, 2] {
        assert_eq!(cluster.served(place, &[]).await, certificate);
    }
    assert_eq!(cluster.orders_and_certificates(), [1, 1]);
    let node = cluster.sandbox.node(2);
    let status = status(&node).await;
    assert!(
        status["source"] == "acme" && status["state"] == "valid",
        "{status}"
    );

    until("the node has both copies", BOUND, || async {
        ["certificates.snapshot", "functions.snapshot"]
            .iter()
            .all(|file| {
                fs::read_to_string(node.data_dir().join(file)).is_ok_and(|text| text.contains(HOST))
            })
    })
    .await;
    cluster.sandbox.etcd().kill9();
    node.kill9();
    node.restart();
    assert_eq!(cluster.served(2, &[]).await, certificate);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_renewal_succeeds_when_the_ordering_node_is_killed() {
    let cluster = Cluster::start(90).await;
    let first = cluster.served(0, &[]).await;
    let before = cluster.orders_begun();

    // The renewal waits for pebble, with its claim.
    cluster.pebble.stop();
    let ordering = eventually("a node renews", Duration::from_secs(75), || async {
        let begun = cluster.orders_begun();
        (0..3)
            .find(|&place| begun[place] > before[place])
            .ok_or("none does")
    })
    .await;
    cluster.sandbox.node(ordering).kill9();
    let survivors = [(ordering + 1) % 3, (ordering + 2) % 3];
    cluster.point_dns_at(survivors[0]).await;
    cluster.pebble.signal(Signal::SIGCONT);

    let renewed = cluster.served(survivors[0], &first).await;
    assert_eq!(cluster.served(survivors[1], &first).await, renewed);
    assert_eq!(cluster.orders_and_certificates(), [2, 2]);
}
