//! Reads the health and monitoring endpoints of servers.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A stopped server accepts connections, but never responds.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The body of the response to a `GET` request; `None` unless the server responds in time with status 200.
pub(crate) async fn get(address: &str, path: &str) -> Option<String> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        // With HTTP/1.0 the body is not chunked, and ends with the connection.
        let request = format!("GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok::<_, std::io::Error>(response)
    };
    let response = timeout(TIMEOUT, exchange).await.ok()?.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1) == Some("200")).then(|| body.to_owned())
}
