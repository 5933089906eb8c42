//! Checks before a machine joins that its ports are free, and that it and the cluster reach each other.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use config::Settings;
use futures_util::future::{join, join_all};
use protocol::api::EtcdRole;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket, lookup_host};

use crate::Error;
use crate::link::within;
use crate::roster::{Machine, host_and_port};

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const DATAGRAM_ATTEMPTS: u32 = 4;
const ANSWER_BYTES_MAX: usize = 64;

/// All ports of a node, bound by a command.
#[derive(Debug)]
pub(crate) struct BoundPorts {
    listeners: Vec<TcpListener>,
    gossip: UdpSocket,
}

impl BoundPorts {
    pub(crate) async fn bind(settings: &Settings, runs_etcd: bool) -> Result<Self, Error> {
        let listen = &settings.listen;
        let machine = &settings.machine;
        let at = |port| SocketAddr::new(listen.peer.ip(), port);
        let mut addresses = vec![
            ("listen.functions", listen.functions),
            ("listen.events", listen.events),
            ("listen.config", listen.config),
            ("listen.peer", listen.peer),
            ("machine.port", at(machine.port)),
        ];
        addresses.extend(listen.domain_listeners());
        if runs_etcd {
            addresses.extend([
                ("machine.etcd_client_port", at(machine.etcd_client_port)),
                ("machine.etcd_peer_port", at(machine.etcd_peer_port)),
            ]);
        }
        let mut listeners = Vec::new();
        for (key, address) in addresses {
            listeners.push(
                TcpListener::bind(address)
                    .await
                    .map_err(|error| bind_error(key, address, &error))?,
            );
        }
        let gossip = UdpSocket::bind(listen.peer)
            .await
            .map_err(|error| bind_error("listen.peer", listen.peer, &error))?;
        Ok(Self { listeners, gossip })
    }

    /// Responds to every connection and datagram with `text` until the future is dropped.
    pub(crate) async fn answer(&self, text: &str) {
        let streams = self.listeners.iter().map(async |listener| {
            while let Ok((mut stream, _)) = listener.accept().await {
                // The cluster reports a missing response.
                let _ = stream.write_all(text.as_bytes()).await;
            }
        });
        let datagrams = async {
            while let Ok((_, sender)) = self.gossip.recv_from(&mut [0; ANSWER_BYTES_MAX]).await {
                let _ = self.gossip.send_to(text.as_bytes(), sender).await;
            }
        };
        join(join_all(streams), datagrams).await;
        std::future::pending::<()>().await;
    }
}

pub(crate) fn bind_error(key: &str, address: SocketAddr, error: &io::Error) -> Error {
    let remedy = match error.kind() {
        ErrorKind::AddrNotAvailable => "set --listen to an address of this machine; if its address has changed, run `hearth cluster recover --advertise ADDRESS`".to_owned(),
        _ if key.starts_with("listen.") => format!(
            "stop the program that listens there, or choose another port with --set {key}=HOST:PORT"
        ),
        _ => format!(
            "stop the program that listens there, or choose another port with --set {key}=PORT"
        ),
    };
    Error::conflict(format!("cannot listen at {address}: {error}"), remedy)
}

/// Checks from the cluster that a joining machine responds with `text` on each port.
pub(crate) async fn check_joining(
    machine: &Machine,
    runs_etcd: bool,
    text: &str,
) -> Result<(), Error> {
    let mut ports = vec![machine.port, machine.peer_port];
    ports.extend(
        [machine.etcd_client_port, machine.etcd_peer_port]
            .iter()
            .filter(|_| runs_etcd),
    );
    let host = machine.host.as_str();
    let streams = ports
        .iter()
        .map(|port| within(CHECK_TIMEOUT, read_stream(host, *port)));
    let (streams, datagram) = join(
        join_all(streams),
        within(CHECK_TIMEOUT, read_datagram(host, machine.peer_port)),
    )
    .await;
    let names = ports
        .iter()
        .map(|port| format!("TCP port {port}"))
        .chain([format!("UDP port {}", machine.peer_port)]);
    let mut closed = Vec::new();
    for (name, answer) in names.zip(streams.into_iter().chain([datagram])) {
        match answer {
            Ok(answer) if answer == text.as_bytes() => {}
            Ok(_) => closed.push(format!("{name} (another program responded)")),
            Err(error) => closed.push(format!("{name} ({error})")),
        }
    }
    if closed.is_empty() {
        return Ok(());
    }
    let cause = format!(
        "the cluster cannot reach this machine at {host}: {}",
        closed.join(", ")
    );
    Err(Error::unreachable(
        cause,
        "open these ports in the firewall, and check that --advertise is an address at which the cluster can reach this machine",
    ))
}

/// Checks from a joining machine that it reaches the ports of a machine of the cluster.
pub(crate) async fn check_contact(contact: &Machine) -> Result<(), Error> {
    let mut ports = vec![contact.peer_port];
    ports.extend(
        [contact.etcd_client_port, contact.etcd_peer_port]
            .iter()
            .filter(|_| contact.role == EtcdRole::Voter),
    );
    for port in ports {
        let address = host_and_port(&contact.host, port);
        if let Err(error) = within(CHECK_TIMEOUT, TcpStream::connect(&address)).await {
            let cause = format!(
                "this machine cannot reach {} at {address}: {error}",
                contact.name
            );
            return Err(Error::unreachable(
                cause,
                format!("open TCP port {port} in the firewall of {}", contact.name),
            ));
        }
    }
    Ok(())
}

async fn read_stream(host: &str, port: u16) -> io::Result<Vec<u8>> {
    let mut answer = Vec::new();
    let stream = TcpStream::connect((host, port)).await?;
    stream
        .take(ANSWER_BYTES_MAX as u64)
        .read_to_end(&mut answer)
        .await?;
    Ok(answer)
}

async fn read_datagram(host: &str, port: u16) -> io::Result<Vec<u8>> {
    let address = lookup_host((host, port))
        .await?
        .next()
        .ok_or(ErrorKind::HostUnreachable)?;
    let socket = UdpSocket::bind((unspecified(address.ip()), 0)).await?;
    let mut answer = [0; ANSWER_BYTES_MAX];
    // The caller's timeout bounds this loop.
    loop {
        socket.send_to(b"hearth", address).await?;
        if let Ok(len) = within(CHECK_TIMEOUT / DATAGRAM_ATTEMPTS, socket.recv(&mut answer)).await {
            return Ok(answer[..len].to_vec());
        }
    }
}

/// Returns the wildcard address of the same IP family.
pub(crate) fn unspecified(like: IpAddr) -> IpAddr {
    if like.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}
