//! Requests that are read while their response is sent.

use super::*;

async fn send(client: &mut Client, text: &str) {
    let text = text.replace('|', "\r\n");
    client.stream.write_all(text.as_bytes()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn body_is_read_during_the_response_and_the_connection_is_kept() {
    let mut client = Client::sending("").await;
    let head = "POST /duplex HTTP/1.1|host: h|expect: 100-continue|transfer-encoding: chunked||";
    send(&mut client, head).await;
    assert_eq!(
        client.received().await,
        "HTTP/1.1 100 Continue||HTTP/1.1 200 OK|transfer-encoding: chunked||"
    );
    send(&mut client, "2|ab|").await;
    assert_eq!(client.received().await, "2|ab|");
    send(&mut client, &format!("0||{NEXT}")).await;
    assert_eq!(
        client.received().await,
        "0||HTTP/1.1 200 OK|content-length: 0||"
    );
}

#[tokio::test(start_paused = true)]
async fn body_is_read_while_the_client_reads_nothing() {
    let mut client = Client::sending("").await;
    let body = "y".repeat(300_000);
    let request = format!("POST /flood HTTP/1.1|host: h|content-length: 300000||{body}");
    let sent = timeout(SECOND, send(&mut client, &request)).await;
    assert!(sent.is_ok(), "both sides wait for the other to read");
    assert!(client.received().await.ends_with("x|6|300000|0||"));
}

#[tokio::test(start_paused = true)]
async fn tunnel_passes_bytes_until_the_client_closes() {
    let mut client = Client::sending("").await;
    send(&mut client, "GET /tunnel HTTP/1.1|host: h||early").await;
    assert_eq!(
        client.received().await,
        "HTTP/1.1 101 Switching Protocols|connection: upgrade||early"
    );
    send(&mut client, NEXT).await;
    assert_eq!(client.received().await, NEXT.replace("\r\n", "|"));
    client.stream.shutdown().await.unwrap();
    assert_eq!(client.received().await, "$");
}
