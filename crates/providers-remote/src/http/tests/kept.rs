//! Webhooks on one host share its connections, and none gets an answer that another one wrote.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;

use super::*;

const FORGED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nforged";

/// Answers each request on a connection: `/forges` with these pieces, others correctly. The kernel sends the second piece once
/// the first one was acknowledged, which may come with the next request.
async fn serve(mut stream: TcpStream, pieces: &[&str]) {
    let mut request = vec![0; 4096];
    while let Ok(read @ 1..) = stream.read(&mut request).await {
        let is_forging = request[..read].windows(8).any(|bytes| bytes == b" /forges");
        let pieces = if is_forging {
            pieces
        } else {
            &["HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nmine"]
        };
        for piece in pieces {
            // It fails once the other side has closed.
            let _ = stream.write_all(piece.as_bytes()).await;
        }
    }
}

#[tokio::test]
async fn a_webhook_never_gets_an_answer_that_another_one_on_its_host_wrote() {
    let announced = "HTTP/1.1 204 No Content\r\ncontent-length: 44\r\n\r\n";
    let of_head = "HTTP/1.1 200 OK\r\ncontent-length: 44\r\n\r\n";
    let not_announced = format!("HTTP/1.1 204 No Content\r\n\r\n{FORGED}");
    let longer = format!("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n{FORGED}");
    for (method, pieces) in [
        ("POST", [announced, FORGED]),
        ("HEAD", [of_head, FORGED]),
        ("POST", [&not_announced, ""]),
        ("POST", [&longer, ""]),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serving = async {
            let mut connections = FuturesUnordered::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => connections.push(serve(accepted.unwrap().0, &pieces)),
                    Some(()) = connections.next() => {}
                }
            }
        };
        let calling = async {
            for user in ["", "me:secret@"] {
                let webhook = webhook();
                let at =
                    |path: &str| function_at(path, &format!("http://{user}{address}/{path}"), "{}");
                let forging = Invocation {
                    call: call(method, "/", AnswerRule::Whole),
                    ..invocation()
                };
                for _ in 0..5 {
                    let forged = webhook.invoke(&at("forges"), &forging).await.unwrap();
                    assert_eq!(forged.body.expect_whole(), "", "{method} {pieces:?}");
                    let reply = webhook.invoke(&at("own"), &invocation()).await.unwrap();
                    assert_eq!(
                        reply.body.expect_whole(),
                        "mine",
                        "after {method} {pieces:?} {user}"
                    );
                }
            }
        };
        tokio::select! {
            () = calling => {}
            _ = serving => {}
        }
    }
}
