//! Functions that write answers in other pieces, or of another length, than they should on a reused connection.

use protocol::invocation::Call;
use tokio::sync::mpsc;

use super::*;

/// The answer to every request but the first one.
const OWN: &str = "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nmine";

/// A server that answers its first request in these pieces, each written separately and with Nagle's algorithm on. It signals
/// when it has written all of them.
async fn server(pieces: &'static [&'static str]) -> (SocketAddr, mpsc::Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (written, receiver) = mpsc::channel(100);
    let tasks = TaskTracker::new();
    let spawner = tasks.clone();
    tasks.spawn(async move {
        let mut pieces = pieces;
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut first = std::mem::take(&mut pieces);
            let written = written.clone();
            spawner.spawn(async move {
                while stream.read(&mut [0; 4096]).await.is_ok_and(|read| read > 0) {
                    let pieces = match std::mem::take(&mut first) {
                        [] => &[OWN],
                        pieces => pieces,
                    };
                    for piece in pieces {
                        // It fails once the other side has closed.
                        let _ = stream.write_all(piece.as_bytes()).await;
                    }
                    let _ = written.try_send(());
                }
            });
        }
    });
    (address, receiver)
}

/// A call by this method that takes any answer.
fn call_by(method: &str) -> Invocation {
    let call = Call {
        method: method.to_owned(),
        answer: AnswerRule::Whole,
        ..Call::default()
    };
    Invocation {
        call: Some(Arc::new(call)),
        ..invocation("x")
    }
}

#[tokio::test]
async fn bytes_after_an_answer_do_not_answer_the_next_call() {
    const FORGED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nforged";
    let cases: [(&str, &[&str]); 9] = [
        (
            "GET",
            &[
                "HTTP/1.1 204 No Content\r\ncontent-length: 44\r\n\r\n",
                FORGED,
            ],
        ),
        ("GET", &["HTTP/1.1 204 No Content\r\n\r\n", FORGED]),
        (
            "GET",
            &[
                "HTTP/1.1 304 Not Modified\r\ncontent-length: 44\r\n\r\n",
                FORGED,
            ],
        ),
        ("GET", &["HTTP/1.1 304 Not Modified\r\n\r\n", FORGED]),
        (
            "HEAD",
            &["HTTP/1.1 200 OK\r\ncontent-length: 44\r\n\r\n", FORGED],
        ),
        ("HEAD", &["HTTP/1.1 200 OK\r\n\r\n", FORGED]),
        (
            "GET",
            &["HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok", FORGED],
        ),
        (
            "GET",
            &["HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n", "ok", FORGED],
        ),
        (
            "GET",
            &[
                "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
                "0\r\n\r\n",
                FORGED,
            ],
        ),
    ];
    for (method, pieces) in cases {
        let (address, mut written) = server(pieces).await;
        let instance = instance(address);
        let first = instance
            .invoke(&function(5_000), &call_by(method))
            .await
            .unwrap();
        assert!(
            first.body.expect_whole().len() <= 2,
            "{pieces:?}: {first:?}"
        );
        written.recv().await.unwrap();
        let second = instance.invoke(&function(5_000), &call_by("GET")).await;
        let second = second.unwrap_or_else(|error| panic!("after {pieces:?}: {error}"));
        assert_eq!(second.body.expect_whole(), "mine", "after {pieces:?}");
    }
}

/// An instance whose server writes each answer in pieces; with `has_no_delay` it waits for no acknowledgement in between.
async fn in_pieces(has_no_delay: bool) -> HttpInstance {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    TaskTracker::new().spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.set_nodelay(has_no_delay).unwrap();
        while stream.read(&mut [0; 4096]).await.is_ok_and(|read| read > 0) {
            for piece in ["HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\n", "mi", "ne"] {
                stream.write_all(piece.as_bytes()).await.unwrap();
            }
        }
    });
    instance(address)
}

/// Otherwise the kernel would delay its acknowledgement by 40 ms, and the function's kernel would hold the body back until then.
#[tokio::test]
async fn answer_in_pieces_is_not_delayed_by_acknowledgements() {
    let instances = [in_pieces(false).await, in_pieces(true).await];
    let function = function(5_000);
    let mut took = [Vec::new(), Vec::new()];
    // In turns, so that a busy machine is as slow for both.
    for _ in 0..21 {
        for (instance, took) in instances.iter().zip(&mut took) {
            let began = Instant::now();
            let reply = instance.invoke(&function, &invocation("x")).await.unwrap();
            took.push(began.elapsed());
            assert_eq!(reply.body.expect_whole(), "mine");
        }
    }
    took.iter_mut().for_each(|took| took.sort_unstable());
    let [median, baseline] = [took[0][10], took[1][10]];
    assert!(median < baseline + Duration::from_millis(20), "{took:?}");
}
