//! Connections that look open but are dead, as after a firewall's restart, or while the kernel closes a killed peer's sockets.

use futures_util::future::join_all;
use protocol::invocation::{RequestStream, StreamKind};
use tokio::io::AsyncReadExt;

use super::burst::take_idle;
use super::link::open_link;
use super::*;

const IDLE_CONNECTIONS: usize = 3;

/// A proxy that can forget its connections. It closes a forgotten one only when the caller writes to it.
struct Firewall {
    restarts: Arc<AtomicUsize>,
}

impl Firewall {
    /// Starts the proxy, and sends the pair's calls through it.
    async fn insert(pair: &mut Pair) -> Self {
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let server = std::mem::replace(&mut pair.peer.address, listener.local_addr().unwrap());
        pair.client_sees.send(member(&pair.peer, true)).unwrap();
        let restarts = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&restarts);
        let tasks = TaskTracker::new();
        tasks.clone().spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let far = TcpStream::connect(server).await.unwrap();
                tasks.spawn(forward(near, far, Arc::clone(&counter)));
            }
        });
        Self { restarts }
    }

    fn restart(&self) {
        self.restarts.fetch_add(1, Ordering::SeqCst);
    }
}

async fn forward(mut near: TcpStream, mut far: TcpStream, restarts: Arc<AtomicUsize>) {
    let restarts_before = restarts.load(Ordering::SeqCst);
    let (mut near_in, mut near_out) = near.split();
    let (mut far_in, mut far_out) = far.split();
    let requests = async {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(bytes @ 1..) = near_in.read(&mut buffer).await
            && restarts.load(Ordering::SeqCst) == restarts_before
        {
            far_out.write_all(&buffer[..bytes]).await.unwrap();
        }
    };
    select(
        pin!(requests),
        pin!(tokio::io::copy(&mut far_in, &mut near_out)),
    )
    .await;
}

/// Returns a pair with a link and several idle connections, all of which the firewall has forgotten.
async fn pair_with_stale_connections() -> Pair {
    let mut pair = Pair::new();
    let firewall = Firewall::insert(&mut pair).await;
    let calls = join_all((0..IDLE_CONNECTIONS).map(|_| pair.invoke_over_http(b"wait")));
    let release = async {
        until("all calls have arrived", || {
            pair.scenario.started.load(Ordering::SeqCst) == IDLE_CONNECTIONS
        })
        .await;
        pair.scenario.release.cancel();
    };
    let (replies, ()) = tokio::join!(calls, release);
    assert!(replies.iter().all(Result::is_ok), "{replies:?}");
    open_link(&pair).await;
    firewall.restart();
    pair
}

#[tokio::test]
async fn call_lost_on_the_link_closes_the_idle_connections() {
    let pair = pair_with_stale_connections().await;
    check_interrupted(pair.invoke(b"hello").await);
    assert_eq!(take_idle(&pair), 0);
    assert_eq!(pair.invoke_over_http(b"hello").await.unwrap(), "hello");
}

#[tokio::test]
async fn call_lost_on_a_pooled_connection_closes_the_others_and_the_link() {
    let pair = pair_with_stale_connections().await;
    let error = pair.invoke_over_http(b"hello").await.unwrap_err();
    assert_eq!(error.effect(), Effect::Interrupted, "{error}");
    assert_eq!(pair.invoke_over_http(b"hello").await.unwrap(), "hello");
    assert_eq!(pair.invoke(b"hello").await.unwrap().1, "hello");
}

#[tokio::test]
async fn lost_upload_closes_the_other_connections() {
    let pair = pair_with_stale_connections().await;
    let request = RequestStream::new(StreamKind::Chunked, duplex::zeros(1));
    let error = duplex::call(&pair, "/count", &request).await.unwrap_err();
    assert_eq!(error.effect(), Effect::Interrupted, "{error}");
    let body = duplex::call(&pair, "/count", &request).await.unwrap();
    assert_eq!(body.expect_whole(), "100000");
}
