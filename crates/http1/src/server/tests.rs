use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::*;

mod duplex;
mod runtime;

const OPTIONS: Options = Options {
    head_bytes_max: 1024,
    allows_half_close: true,
    sends_date: false,
};
const SECOND: Duration = Duration::from_secs(1);
const NEXT: &str = "GET /next HTTP/1.1\r\nhost: h\r\n\r\n";

async fn read_body<B: Body<Data = Bytes> + Unpin>(mut body: B) -> Option<Vec<u8>> {
    let mut whole = Vec::new();
    while let Some(frame) = body.frame().await {
        whole.extend(frame.ok()?.into_data().unwrap_or_default());
    }
    Some(whole)
}

/// Echoes the body, unless the path asks for something else. Headers named `set-…` are returned without that prefix.
async fn handle(request: Request<Incoming>) -> Response<UnsyncBoxBody<Bytes, io::Error>> {
    let full = |body: Vec<u8>| Full::from(body).map_err(io::Error::other).boxed_unsync();
    let (parts, body) = request.into_parts();
    let mut response = Response::builder().status(parts.uri.query().unwrap_or("200"));
    for (name, value) in &parts.headers {
        if let Some(name) = name.as_str().strip_prefix("set-") {
            response = response.header(name, value);
        }
    }
    let pieces = stream::iter(["ab", "", "c"]).then(|piece| async move {
        sleep(SECOND).await;
        Ok(Frame::data(Bytes::from(piece)))
    });
    let body = match parts.uri.path() {
        "/duplex" => {
            response = response.extension(FullDuplex);
            body.boxed_unsync()
        }
        "/tunnel" => {
            let (tunnel, sent) = Tunnel::new();
            response = response.status(101).extension(tunnel);
            sent.boxed_unsync()
        }
        "/flood" => {
            response = response.extension(FullDuplex);
            let mut reading = JoinSet::from_iter([read_body(body)]);
            let flood = stream::iter([Ok(Frame::data(Bytes::from(vec![b'x'; 100_000])))]);
            let length = stream::once(async move {
                let body = reading.join_next().await.unwrap().unwrap().unwrap();
                Ok(Frame::data(Bytes::from(body.len().to_string())))
            });
            StreamBody::new(flood.chain(length)).boxed_unsync()
        }
        "/ignore" => full(Vec::new()),
        "/first" => {
            let piece = { body }.next_piece().await.unwrap().unwrap();
            full(piece.len().to_string().into())
        }
        "/stream" => StreamBody::new(pieces).boxed_unsync(),
        "/stall" => StreamBody::new(pieces.chain(stream::pending())).boxed_unsync(),
        "/fail" => StreamBody::new(pieces.chain(stream::iter([Err(io::Error::other("failed"))])))
            .boxed_unsync(),
        "/task" => full(
            JoinSet::from_iter([read_body(body)])
                .join_all()
                .await
                .remove(0)
                .unwrap(),
        ),
        path => {
            if path == "/slow" {
                sleep(3600 * SECOND).await;
            }
            full(read_body(body).await.unwrap_or_else(|| b"broken".to_vec()))
        }
    };
    response.body(body).unwrap()
}

struct Client {
    stream: DuplexStream,
    activity: Arc<Activity>,
    server: JoinSet<io::Result<()>>,
}

impl Client {
    async fn sending(text: &str) -> Self {
        let (mut stream, server) = duplex(4096);
        let activity = Arc::new(Activity::default());
        let shared = Arc::clone(&activity);
        let server =
            JoinSet::from_iter([async move { serve(server, OPTIONS, &shared, handle).await }]);
        stream.write_all(text.as_bytes()).await.unwrap();
        Self {
            stream,
            activity,
            server,
        }
    }

    /// All that arrives until the connection is silent, with `|` for line ends, and `$` if it was closed.
    async fn received(&mut self) -> String {
        let mut bytes = Vec::new();
        if timeout(7200 * SECOND, self.stream.read_to_end(&mut bytes))
            .await
            .is_ok()
        {
            bytes.push(b'$');
        }
        String::from_utf8(bytes).unwrap().replace("\r\n", "|")
    }
}

#[tokio::test(start_paused = true)]
async fn first_piece_has_all_of_the_body_that_has_arrived() {
    for sent in [10, 3000, 4000] {
        let head = "POST /first HTTP/1.1\r\nhost: h\r\ncontent-length: 4000\r\n\r\n";
        let mut client = Client::sending(&(head.to_owned() + &"x".repeat(sent))).await;
        let received = client.received().await;
        assert!(
            received
                .trim_end_matches('$')
                .ends_with(&format!("||{sent}")),
            "{received}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn responses_are_framed_for_their_request() {
    #[rustfmt::skip]
    let cases = [
        ("||POST / HTTP/1.1|host: h|Content-Length: 2|content-length: 2||hi", "1.1 200 OK|content-length: 2||hi"),
        ("POST / HTTP/1.1|host: h|transfer-encoding: Chunked||1;a=b|h|1|i|0|t: 1||", "1.1 200 OK|content-length: 2||hi"),
        ("POST /ignore HTTP/1.1|host: h|transfer-encoding: chunked||1|h|0||", "1.1 200 OK|content-length: 0||"),
        ("POST /ignore HTTP/1.1|host: h|content-length: 9||hi", "1.1 200 OK|content-length: 0|connection: close||$"),
        ("GET / HTTP/1.1|host: h|connection: a, Close||", "1.1 200 OK|content-length: 0|connection: close||$"),
        ("GET / HTTP/1.1|host: h|set-connection: close||", "1.1 200 OK|content-length: 0|connection: close||$"),
        ("GET / HTTP/1.1|host: h|set-content-length: 5|set-transfer-encoding: chunked||", "1.1 200 OK|content-length: 0||"),
        ("GET / HTTP/1.0||", "1.0 200 OK|content-length: 0|connection: close||$"),
        ("GET / HTTP/1.0|connection: keep-alive||", "1.0 200 OK|content-length: 0|connection: keep-alive||"),
        ("GET /stream HTTP/1.0|connection: keep-alive||", "1.0 200 OK|connection: close||abc$"),
        ("GET /stream HTTP/1.1|host: h||", "1.1 200 OK|transfer-encoding: chunked||2|ab|1|c|0||"),
        ("GET /fail HTTP/1.1|host: h||", "1.1 200 OK|transfer-encoding: chunked||2|ab|1|c|$"),
        ("GET /stream HTTP/1.1|host: h|set-content-length: 3||", "1.1 200 OK|content-length: 3||abc"),
        ("GET /stream HTTP/1.1|host: h|set-content-length: 2||", "1.1 200 OK|content-length: 2||ab$"),
        ("GET /stream HTTP/1.1|host: h|set-content-length: 4||", "1.1 200 OK|content-length: 4||ab$"),
        ("HEAD /stream HTTP/1.1|host: h||", "1.1 200 OK||"),
        ("HEAD / HTTP/1.1|host: h|set-content-length: 5||", "1.1 200 OK|content-length: 5||"),
        ("GET /stream?204 HTTP/1.1|host: h||", "1.1 204 No Content||"),
        ("GET /?599 HTTP/1.1|host: h||", "1.1 599 |content-length: 0||"),
    ];
    for (request, response) in cases {
        let mut client = Client::sending(&request.replace('|', "\r\n")).await;
        assert_eq!(
            client.received().await,
            format!("HTTP/{response}"),
            "{request}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_served_behind_a_request_with_an_uncertain_end() {
    let long = format!("a: {}||", "a".repeat(1024));
    let many = "a:|".repeat(101) + "|";
    let chunk = format!("1;{}|a|", "e".repeat(1000));
    let extensions = format!("transfer-encoding: chunked||{}0||", chunk.repeat(17));
    let trailers = format!("transfer-encoding: chunked||0|{many}");
    let cases = [
        ("content-length: 1|content-length: 2||ab", 400),
        ("content-length: +1||a", 400),
        ("content-length: 1, 1||a", 400),
        ("content-length:||", 400),
        ("content-length: 18446744073709551616||", 400),
        ("content-length : 1||a", 400),
        ("a: b| content-length: 1||a", 400),
        ("transfer-encoding:||", 400),
        ("transfer-encoding: chunked, gzip||0||", 400),
        ("transfer-encoding: chunked, chunked||0||", 400),
        ("transfer-encoding: gzip||", 501),
        ("transfer-encoding: gzip, chunked||0||", 501),
        (
            "transfer-encoding: gzip|transfer-encoding: chunked||0||",
            501,
        ),
        (
            "transfer-encoding: chunked|transfer-encoding: identity||0||",
            400,
        ),
        ("transfer-encoding: chunked|content-length: 50||0||", 200),
        ("transfer-encoding: chunked||1\na|0||", 200),
        ("transfer-encoding: chunked||1|ab|0||", 200),
        ("transfer-encoding: chunked||0|t:\r 1||", 200),
        (&extensions, 200),
        (&trailers, 200),
        (&long, 431),
        (&many, 431),
    ];
    for (rest, status) in cases {
        let request = format!("POST / HTTP/1.1|host: h|{rest}{NEXT}").replace('|', "\r\n");
        let received = Client::sending(&request).await.received().await;
        assert!(
            received.starts_with(&format!("HTTP/1.1 {status}")),
            "{rest}: {received}"
        );
        assert!(
            received.ends_with('$') && received.matches("HTTP/").count() == 1,
            "{rest}: {received}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn request_names_its_host_once() {
    for (request, status) in [
        ("GET / HTTP/1.1|Host: h||", "200"),
        ("GET / HTTP/1.1|host:||", "200"),
        ("GET / HTTP/1.1||", "400"),
        ("GET / HTTP/1.1|host: h|Host: h||", "400"),
        ("GET http://a/ HTTP/1.1|host: h||", "200"),
        ("GET http://a/ HTTP/1.1||", "400"),
        ("GET / HTTP/1.0||", "200"),
        ("GET / HTTP/1.0|host: a|host: b||", "400"),
    ] {
        let mut client = Client::sending(&request.replace('|', "\r\n")).await;
        assert_eq!(&client.received().await[9..12], status, "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn continue_is_sent_only_when_the_body_is_read() {
    let body = "x".repeat(300_000);
    let head = |path| {
        format!(
            "POST {path} HTTP/1.1\r\nhost: h\r\nexpect: 100-continue\r\ncontent-length: 300000\r\n\r\n"
        )
    };
    for path in ["/", "/task"] {
        let mut client = Client::sending(&head(path)).await;
        assert_eq!(client.received().await, "HTTP/1.1 100 Continue||");
        client.stream.write_all(body.as_bytes()).await.unwrap();
        assert!(
            client.received().await == format!("HTTP/1.1 200 OK|content-length: 300000||{body}")
        );
    }
    let received = Client::sending(&head("/ignore")).await.received().await;
    assert_eq!(
        received,
        "HTTP/1.1 200 OK|content-length: 0|connection: close||$"
    );
}

#[tokio::test(start_paused = true)]
async fn half_closed_client_gets_a_valid_response() {
    for (request, response) in [
        ("GET /slow HTTP/1.1|host: h||", "content-length: 0||$"),
        (
            "GET /stream HTTP/1.1|host: h||",
            "transfer-encoding: chunked||002|ab|01|c|0||$",
        ),
        // Without chunks, it counts as disconnected after a long pause.
        (
            "GET /stall HTTP/1.1|host: h|set-content-length: 9||",
            "content-length: 9||abc$",
        ),
        (
            "POST / HTTP/1.1|host: h|content-length: 9||cut",
            "content-length: 6|connection: close||broken$",
        ),
    ] {
        let mut client = Client::sending(&request.replace('|', "\r\n")).await;
        client.stream.shutdown().await.unwrap();
        assert_eq!(
            client.received().await,
            format!("HTTP/1.1 200 OK|{response}")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn disconnect_cancels_handler_and_body() {
    for path in ["/slow", "/stall"] {
        let mut client = Client::sending(&format!("GET {path} HTTP/1.1\r\nhost: h\r\n\r\n")).await;
        sleep(10 * SECOND).await;
        drop(client.stream);
        let ended = timeout(SECOND, client.server.join_next()).await;
        assert!(matches!(ended, Ok(Some(Ok(Err(_))))), "{path}: {ended:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn trickling_head_gains_no_time() {
    for (before, seconds) in [
        ("", 10),
        (NEXT, 60),
        ("GET /slow HTTP/1.1\r\nhost: h\r\n\r\n", 3660),
    ] {
        let began = Instant::now();
        let mut client = Client::sending(before).await;
        let trickle = async {
            loop {
                sleep(7 * SECOND).await;
                client.stream.write_all(b"G").await.unwrap();
            }
        };
        tokio::select! {
            () = client.activity.head_timeout(10 * SECOND, 60 * SECOND) => {}
            () = trickle => {}
        }
        assert_eq!(began.elapsed(), seconds * SECOND);
    }
}

#[tokio::test(start_paused = true)]
async fn closing_connection_ends_with_its_request() {
    let mut client = Client::sending(&format!("GET /slow HTTP/1.1\r\nhost: h\r\n\r\n{NEXT}")).await;
    sleep(SECOND).await;
    assert!(client.activity.close_after_request());
    assert_eq!(
        client.received().await,
        "HTTP/1.1 200 OK|content-length: 0|connection: close||$"
    );
}

#[tokio::test]
async fn flood_of_empty_lines_ends_at_the_head_timeout() {
    let activity = Activity::default();
    let limit = Duration::from_millis(20);
    let flood = tokio::io::join(tokio::io::repeat(b'\n'), tokio::io::sink());
    let serving = pin!(serve(flood, OPTIONS, &activity, handle));
    let late = pin!(activity.head_timeout(limit, limit));
    let ended = timeout(30 * SECOND, select(serving, crate::WhenWoken::new(late))).await;
    assert!(matches!(ended, Ok(Either::Right(_))));
}
