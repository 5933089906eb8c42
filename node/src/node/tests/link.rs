//! A proxy in front of a node's peer port, which a test can break. It connects two nodes.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The address that nodes advertise. They listen on the same port of 127.0.0.1.
pub(super) const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum LinkState {
    Up,
    /// Connections are closed and refused, as after a crash of the process.
    Closed,
    /// Packets vanish, as after a power failure.
    Silent,
}

/// Relays calls and gossip to a node for as long as the state is [`LinkState::Up`].
pub(super) async fn relay(port: u16, state: watch::Receiver<LinkState>) {
    let node = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let calls = TcpListener::bind((HOST, port)).await.unwrap();
    let gossip = UdpSocket::bind((HOST, port)).await.unwrap();
    let mut connections = JoinSet::new();
    let mut changes = state.clone();
    let broken = tokio::select! {
        broken = changes.wait_for(|state| *state != LinkState::Up) => *broken.unwrap(),
        () = relay_gossip(&gossip, node) => return,
        () = async {
            while let Ok((client, _)) = calls.accept().await {
                connections.spawn(relay_connection(client, node, state.clone()));
            }
        } => return,
    };
    if broken == LinkState::Silent {
        // The sockets stay open, and nothing reads them.
        std::future::pending::<()>().await;
    }
}

async fn relay_connection(
    mut client: TcpStream,
    node: SocketAddr,
    mut state: watch::Receiver<LinkState>,
) {
    let Ok(mut server) = TcpStream::connect(node).await else {
        return;
    };
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let is_broken = async {
        state
            .wait_for(|state| *state != LinkState::Up)
            .await
            .is_ok()
    };
    tokio::select! {
        biased;
        _ = is_broken => std::future::pending().await,
        _ = copy_bidirectional(&mut client, &mut server) => {}
    }
}

async fn relay_gossip(socket: &UdpSocket, node: SocketAddr) {
    let mut datagram = vec![0; 65_536];
    let mut peer = None;
    while let Ok((len, from)) = socket.recv_from(&mut datagram).await {
        let to = if from == node {
            peer
        } else {
            peer.replace(from);
            Some(node)
        };
        if let Some(to) = to {
            socket.send_to(&datagram[..len], to).await.unwrap();
        }
    }
}
