//! Servers that close their connections without notice.

use std::assert_matches;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::client::large_payloads::PROBE_INTERVAL;

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

/// A pool with one idle connection, and the server's end of it.
struct Scene {
    pool: Pool,
    listener: TcpListener,
    kept: TcpStream,
}

impl Scene {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await;
        let (kept, _) = listener.accept().await.unwrap();
        Self {
            pool: Pool::new(1, None, stream.ok()),
            listener,
            kept,
        }
    }

    fn address(&self) -> SocketAddr {
        self.listener.local_addr().unwrap()
    }
}

/// Sends a request of one byte and its payload, `delay` from now, and keeps the connection if it may be reused.
async fn send(
    pool: &Pool,
    address: SocketAddr,
    (payload, is_idempotent): (&'static str, bool),
    delay: Duration,
) -> Result<u16, Error> {
    let began = Instant::now() + delay;
    let until = began + Duration::from_secs(30);
    let content = Content {
        payload: &Bytes::from(payload),
        is_idempotent,
        stoppable: None,
    };
    let connect = || TcpStream::connect(address);
    let options = AnswerOptions::default();
    let bounds = RequestTimeouts { began, until };
    let request = pool.request(connect, |head| head.push(0), content, options, bounds);
    let exchanged = request.await?;
    if exchanged.is_reusable {
        pool.put(exchanged.connection);
    }
    Ok(exchanged.answer.status)
}

const GET: (&str, bool) = ("", true);
const POST: (&str, bool) = ("x", false);
const NOW: Duration = Duration::ZERO;

async fn answer(stream: &mut TcpStream, text: &str) {
    assert_ne!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    stream.write_all(text.as_bytes()).await.unwrap();
}

async fn answer_on_new_connection(listener: &TcpListener, text: &str) {
    answer(&mut listener.accept().await.unwrap().0, text).await;
}

#[tokio::test]
async fn connection_is_not_kept_after_a_server_error_or_a_refused_payload() {
    for (request, status, is_kept) in [
        (GET, 404, true),
        (GET, 500, false),
        (POST, 201, true),
        (POST, 307, false),
        (POST, 401, false),
    ] {
        let mut scene = Scene::new().await;
        let text = OK.replace("200", &status.to_string());
        let sent = send(&scene.pool, scene.address(), request, NOW);
        let (sent, ()) = tokio::join!(sent, answer(&mut scene.kept, &text));
        assert_eq!(sent.unwrap(), status);
        assert_eq!(scene.pool.idle_count(), usize::from(is_kept), "{status}");
    }
}

#[tokio::test]
async fn connection_is_not_kept_after_a_large_payload() {
    let mut scene = Scene::new().await;
    let payload = "x".repeat(70_000).leak();
    let sent = send(&scene.pool, scene.address(), (payload, false), NOW);
    let (sent, ()) = tokio::join!(sent, answer(&mut scene.kept, OK));
    assert_eq!((sent.unwrap(), scene.pool.idle_count()), (200, 0));
}

/// Sends a payload on a new connection, and returns the server's end of it.
async fn send_large(scene: &Scene, len: usize) -> TcpStream {
    let sent = send(
        &scene.pool,
        scene.address(),
        ("x".repeat(len).leak(), false),
        NOW,
    );
    let server = async {
        let (mut stream, _) = scene.listener.accept().await.unwrap();
        stream.read_exact(&mut vec![0; len]).await.unwrap();
        answer(&mut stream, OK).await;
        stream
    };
    let (sent, stream) = tokio::join!(sent, server);
    sent.unwrap();
    stream
}

/// A pool whose probe after a payload of 70,000 bytes has ended.
async fn probed(does_server_close: bool) -> Scene {
    let scene = Scene::new().await;
    scene.pool.clear();
    send_until_probed(&scene, does_server_close).await;
    scene
}

async fn send_until_probed(scene: &Scene, does_server_close: bool) {
    for _ in 1..PROBE_INTERVAL {
        send_large(scene, 70_000).await;
    }
    let mut watched = send_large(scene, 70_000).await;
    if does_server_close {
        watched.shutdown().await.unwrap();
    }
    assert_eq!(watched.read(&mut [0]).await.unwrap(), 0);
}

/// A webhook can be redeployed at any time, so its earlier calls say nothing about the next one.
#[tokio::test]
async fn webhook_connection_is_never_kept_after_a_large_payload() {
    let scene = Scene {
        pool: Pool::new(1, Some(Duration::from_mins(1)), None),
        ..Scene::new().await
    };
    send_until_probed(&scene, false).await;
    send_large(&scene, 70_000).await;
    assert_eq!(scene.pool.idle_count(), 0);
}

#[tokio::test]
async fn connection_is_kept_after_a_large_payload_once_a_probe_of_that_size_stayed_open() {
    for (does_server_close, len, kept) in
        [(false, 70_000, 1), (false, 70_001, 0), (true, 70_000, 0)]
    {
        let scene = probed(does_server_close).await;
        send_large(&scene, len).await;
        assert_eq!(scene.pool.idle_count(), kept, "{does_server_close} {len}");
    }
}

#[tokio::test]
async fn one_broken_connection_ends_the_reuse_after_large_payloads() {
    let scene = probed(false).await;
    let began = Instant::now();
    let mut kept = send_large(&scene, 70_000).await;
    let content = Content {
        payload: &Bytes::new(),
        is_idempotent: false,
        stoppable: None,
    };
    let bounds = RequestTimeouts {
        began,
        until: began + Duration::from_secs(30),
    };
    let connect = || TcpStream::connect(scene.address());
    let sent = scene.pool.request(
        connect,
        |head| head.push(0),
        content,
        AnswerOptions::default(),
        bounds,
    );
    let (sent, ()) = tokio::join!(sent, async move { answer(&mut kept, "").await });
    assert_matches!(sent, Err(Error::Broken(_)));
    send_large(&scene, 70_000).await;
    assert_eq!(scene.pool.idle_count(), 0);
}

#[tokio::test]
async fn only_an_idempotent_request_without_any_response_is_repeated() {
    for (request, received, is_repeated) in [(GET, "", true), (GET, "H", false), (POST, "", false)]
    {
        let mut scene = Scene::new().await;
        let sent = send(&scene.pool, scene.address(), request, NOW);
        let server = async {
            answer(&mut scene.kept, received).await;
            scene.kept.shutdown().await.unwrap();
            if is_repeated {
                answer_on_new_connection(&scene.listener, OK).await;
            }
        };
        let (sent, ()) = tokio::join!(sent, server);
        assert_eq!(sent.is_ok(), is_repeated, "{sent:?}");
    }
}

#[tokio::test]
async fn repeated_request_that_fails_again_may_have_run() {
    for still_listens in [false, true] {
        let scene = Scene::new().await;
        let address = scene.address();
        let Scene {
            pool,
            listener,
            mut kept,
        } = scene;
        let server = async move {
            let listener = still_listens.then_some(listener);
            answer(&mut kept, "").await;
            drop(kept);
            if let Some(listener) = listener {
                answer_on_new_connection(&listener, "").await;
            }
        };
        let (sent, ()) = tokio::join!(send(&pool, address, GET, NOW), server);
        assert_matches!(sent, Err(Error::Broken(_)));
    }
}

#[tokio::test]
async fn request_that_cannot_be_repeated_takes_no_connection_that_may_time_out() {
    let mut scene = Scene::new().await;
    let pool = &scene.pool;
    let address = scene.address();
    for (request, delay) in [(POST, NOW), (GET, 2 * UNUSED_MAX)] {
        let sent = send(pool, address, request, delay);
        let (sent, ()) = tokio::join!(sent, answer(&mut scene.kept, OK));
        sent.unwrap();
    }
    let sent = send(pool, address, POST, 4 * UNUSED_MAX);
    let (sent, ()) = tokio::join!(sent, answer_on_new_connection(&scene.listener, OK));
    sent.unwrap();
}

/// The runtime has had no chance to see the event of the socket.
#[tokio::test]
async fn busy_connection_is_not_reused_after_stray_bytes_or_its_end() {
    for is_closed in [false, true] {
        let mut scene = Scene::new().await;
        let pool = &scene.pool;
        let address = scene.address();
        for _ in 0..50 {
            let sent = send(pool, address, GET, NOW);
            let (sent, ()) = tokio::join!(sent, answer(&mut scene.kept, OK));
            sent.unwrap();
        }
        if is_closed {
            drop(scene.kept);
        } else {
            scene.kept.try_write(b"stray").unwrap();
        }
        let connection = pool.take().unwrap();
        let deadline = Instant::now() + UNUSED_MAX * 30;
        while connection.is_open(Instant::now()) {
            assert!(Instant::now() < deadline, "it still counts as open");
        }
    }
}

#[tokio::test]
async fn connections_of_a_burst_close_with_a_reset() {
    let scene = Scene::new().await;
    let mut resets = Vec::new();
    let mut streams = Vec::new();
    for _ in 0..=ORDERLY_CLOSES_MAX {
        streams.push(TcpStream::connect(scene.address()).await.unwrap());
        scene.listener.accept().await.unwrap();
    }
    tokio::time::pause();
    for stream in streams {
        let stream = scene.pool.open(stream).into_stream();
        resets.push(stream.linger().unwrap().is_some());
    }
    assert_eq!(resets.pop(), Some(true));
    assert!(!resets.contains(&true));
}
