//! A TCP proxy, for example between a node and its store, that a test can cut, or make lose responses.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{self, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// HTTP/2 acknowledges a request before it responds: fewer bytes than this are no response yet.
const RESPONSE_BYTES_MIN: usize = 60;

/// The state of the link.
#[derive(Debug, PartialEq, Eq)]
enum State {
    Open,
    /// Open until a request has all of these texts.
    LosingResponsesFrom(Vec<String>),
    LosingResponses,
    Cut,
}

/// A TCP proxy on loopback.
#[derive(Debug)]
pub struct Link {
    address: SocketAddr,
    state: watch::Sender<State>,
    cancel: CancellationToken,
}

impl Link {
    /// Starts a link to `target` on a free loopback port.
    ///
    /// # Panics
    /// When there is no free port.
    pub async fn to(target: String) -> Self {
        Self::between((Ipv4Addr::LOCALHOST, 0).into(), target).await
    }

    /// Starts a link from an address to `target`.
    ///
    /// # Panics
    /// When the address is taken.
    pub async fn between(address: SocketAddr, target: String) -> Self {
        let listener = TcpListener::bind(address).await.expect("bind on loopback");
        let address = listener
            .local_addr()
            .expect("a bound socket has an address");
        let state = watch::Sender::new(State::Open);
        let states = state.clone();
        let cancel = CancellationToken::new();
        let tracker = TaskTracker::new();
        let stop = cancel.clone();
        tracker.clone().spawn(async move {
            loop {
                let accepted = tokio::select! {
                    () = stop.cancelled() => return,
                    accepted = listener.accept() => accepted,
                };
                let Ok((client, _)) = accepted else { continue };
                tracker.spawn(carry(client, target.clone(), states.clone(), stop.clone()));
            }
        });
        Self {
            address,
            state,
            cancel,
        }
    }

    /// The link's own URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The link's own address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards requests, and closes a connection instead of forwarding its next response.
    pub fn lose_responses(&self) {
        self.state.send_replace(State::LosingResponses);
    }

    /// Like [`Link::lose_responses`], beginning with the first request that has all of these texts.
    pub fn lose_responses_from(&self, texts: &[&str]) {
        let texts = texts.iter().map(ToString::to_string).collect();
        self.state.send_replace(State::LosingResponsesFrom(texts));
    }

    /// Closes all connections; new ones are closed at once.
    pub fn cut(&self) {
        self.state.send_replace(State::Cut);
    }

    /// Forwards everything again.
    pub fn heal(&self) {
        self.state.send_replace(State::Open);
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

async fn carry(
    mut client: TcpStream,
    target: String,
    state: watch::Sender<State>,
    stop: CancellationToken,
) {
    let on_request = |request: &[u8]| {
        state.send_if_modified(|state| {
            let is_first = matches!(state, State::LosingResponsesFrom(texts)
                if texts.iter().all(|text| String::from_utf8_lossy(request).contains(text)));
            if is_first {
                *state = State::LosingResponses;
            }
            is_first
        });
        Ok(true)
    };
    let on_response = |response: &[u8]| match *state.borrow() {
        State::LosingResponses if response.len() < RESPONSE_BYTES_MIN => Ok(false),
        State::LosingResponses => Err(io::ErrorKind::ConnectionAborted.into()),
        _ => Ok(true),
    };
    let forward = async {
        let mut server = TcpStream::connect(target).await?;
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        tokio::try_join!(
            copy(from_client, to_server, on_request),
            copy(from_server, to_client, on_response),
        )
    };
    let mut states = state.subscribe();
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        _ = states.wait_for(|state| *state == State::Cut) => {}
        _ = forward => {}
    }
}

/// Copies the chunks that `is_forwarded` accepts, until the sender closes.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_forwarded: impl Fn(&[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let len = from.read(&mut buffer).await?;
        if len == 0 {
            return to.shutdown().await;
        }
        if is_forwarded(&buffer[..len])? {
            to.write_all(&buffer[..len]).await?;
        }
    }
}
