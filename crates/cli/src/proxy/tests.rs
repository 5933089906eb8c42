use clap::Parser;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;

const SWITCHED: &str =
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: hearth-tunnel\r\n\r\n";

/// The test's ends of one relayed connection.
struct Ends {
    client: TcpStream,
    node: TcpListener,
}

impl Ends {
    /// Accepts a request, reads it up to its first line, and responds. Also returns the head.
    async fn respond(&self, response: &str) -> (BufReader<TcpStream>, String) {
        let mut stream = BufReader::new(self.node.accept().await.unwrap().0);
        let mut head = String::new();
        while !head.ends_with("{\"port\":5432}\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "{head}");
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        (stream, head)
    }
}

/// Relays one connection while `script` plays the client and the node.
async fn relay(script: impl AsyncFnOnce(Ends)) -> Result<(), Failure> {
    support::tls::install_provider();
    let node = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let url = format!("http://{}", node.local_addr().unwrap());
    let words = ["hearth", "--api", &url, "proxy", "db", "5432"];
    let mut options = crate::testing::Hearth::parse_from(words).options;
    options.api = url.parse().unwrap();
    let dir = tempfile::tempdir().unwrap();
    options.credentials_file = Some(dir.path().join("credentials.json"));
    let args = ProxyArgs {
        function: "db".parse().unwrap(),
        port: 5432,
        local_port: None,
    };
    let target = Target {
        options: &options,
        args: &args,
        api: Api::config(&options).unwrap(),
        tries_upgrade: AtomicBool::new(true),
    };
    let local = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let client = TcpStream::connect(local.local_addr().unwrap()).await;
    let ends = Ends {
        client: client.unwrap(),
        node,
    };
    let relaying = Box::pin(target.relay(local.accept().await.unwrap().0));
    let both = futures_util::future::join(relaying, Box::pin(script(ends)));
    timeout(Duration::from_secs(30), both).await.unwrap().0
}

/// kubernetes/kubernetes#8766: the client did not learn that the server had closed its direction.
#[tokio::test]
async fn client_keeps_sending_after_the_function_has_closed_its_direction() {
    let outcome = relay(async |mut ends: Ends| {
        let frames = format!("{SWITCHED}\0\0\0\0\x02hi\x01\0\0\0\0");
        let (mut node, head) = ends.respond(&frames).await;
        assert!(head.contains("upgrade: hearth-tunnel"), "{head}");
        let mut received = String::new();
        ends.client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "hi");
        ends.client.write_all(b"bye").await.unwrap();
        ends.client.shutdown().await.unwrap();
        let mut sent = [0; 13];
        node.read_exact(&mut sent).await.unwrap();
        assert_eq!(&sent, b"\0\0\0\0\x03bye\x01\0\0\0\0");
    });
    outcome.await.unwrap();
}

#[tokio::test]
async fn truncated_output_resets_the_client() {
    for (frames, expected) in [
        ("\0\0\0\0\x02hi", "the node closed the connection"),
        ("\x02\0\0\0\x04gone", "gone"),
    ] {
        let outcome = relay(async |mut ends: Ends| {
            drop(ends.respond(&format!("{SWITCHED}{frames}")).await);
            let read = ends.client.read_to_end(&mut Vec::new()).await;
            assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        });
        assert_eq!(outcome.await.unwrap_err().message, expected);
    }
}

#[tokio::test]
async fn error_after_a_half_close_is_reported() {
    let outcome = relay(async |ends: Ends| {
        let frames = format!("{SWITCHED}\x01\0\0\0\0\x02\0\0\0\x04gone");
        drop(ends.respond(&frames).await);
    });
    assert_eq!(outcome.await.unwrap_err().message, "gone");
}

#[tokio::test]
async fn lines_are_used_with_an_old_node_or_a_proxy_without_upgrades() {
    for start in [
        "501 Not Implemented\r\nx-hearth-error: invalid_request",
        "200 OK",
        "403 Forbidden",
    ] {
        let outcome = relay(async |mut ends: Ends| {
            let fields = "connection: close\r\ncontent-length: 0";
            let rejection = format!("HTTP/1.1 {start}\r\n{fields}\r\n\r\n");
            drop(ends.respond(&rejection).await);
            let lines = "{\"stdout\":\"aGk=\"}\n{\"exit\":{\"code\":0}}\n";
            let length = lines.len();
            let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{lines}");
            let (_node, head) = ends.respond(&response).await;
            assert!(!head.contains("upgrade"), "{head}");
            let mut received = String::new();
            ends.client.read_to_string(&mut received).await.unwrap();
            assert_eq!(received, "hi");
        });
        outcome.await.unwrap();
    }
}
