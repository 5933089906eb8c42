//! Reads the socket at either end of `hearth proxy`.

use std::io;
use std::time::Duration;

use protocol::tunnel::{DATA_BYTES_MAX, Message};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

/// After this much silence, an empty message keeps proxies from closing the connection.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Waits for the next message to send: the socket's bytes, its end, or an empty message.
///
/// # Errors
/// Fails if the socket breaks.
pub async fn read_message(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Message> {
    let mut piece: Vec<u8> = Vec::with_capacity(DATA_BYTES_MAX);
    let mut limited = AsyncReadExt::take(socket, DATA_BYTES_MAX as u64);
    let read = timeout(KEEP_ALIVE_INTERVAL, limited.read_buf(&mut piece)).await;
    match read {
        Ok(Ok(0)) => Ok(Message::Eof),
        Ok(Err(error)) => Err(error),
        Ok(Ok(_)) | Err(_) => Ok(Message::Data(piece.into())),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// kubernetes/kubectl#1490: an idle connection was dropped after some minutes.
    #[tokio::test(start_paused = true)]
    async fn silent_socket_yields_empty_messages_until_it_closes() {
        let (mut near, mut far) = tokio::io::duplex(16);
        let data = |text: &'static str| Message::Data(text.into());
        assert_eq!(read_message(&mut near).await.unwrap(), data(""));
        far.write_all(b"hi").await.unwrap();
        drop(far);
        assert_eq!(read_message(&mut near).await.unwrap(), data("hi"));
        assert_eq!(read_message(&mut near).await.unwrap(), Message::Eof);
    }
}
