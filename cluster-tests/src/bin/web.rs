//! A web server for tests of uploads and WebSockets. It accepts every upgrade and echoes all bytes. To any other request it
//! responds with the number of bytes in its body, which must have a length.

use std::{env, io};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::TaskTracker;

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let port = env::var("PORT").ok().and_then(|port| port.parse().ok());
    let port: u16 = port.ok_or_else(|| io::Error::other("PORT is not a number"))?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    let tasks = TaskTracker::new();
    loop {
        let (stream, _) = listener.accept().await?;
        tasks.spawn(serve(stream));
    }
}

async fn serve(mut stream: TcpStream) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut reader = BufReader::new(reader);
    loop {
        let mut length = 0;
        let mut is_upgrade = false;
        loop {
            let mut line = String::new();
            if reader.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            match line.trim_end().split_once(": ") {
                Some(("content-length", value)) => {
                    length = value.parse().map_err(io::Error::other)?;
                }
                Some(("upgrade", _)) => is_upgrade = true,
                None if line == "\r\n" => break,
                _ => {}
            }
        }
        if is_upgrade {
            let head = "HTTP/1.1 101 x\r\nconnection: upgrade\r\nupgrade: websocket\r\nsec-websocket-accept: a\r\n\r\n";
            writer.write_all(head.as_bytes()).await?;
            tokio::io::copy_buf(&mut reader, &mut writer).await?;
            return Ok(());
        }
        let mut body = (&mut reader).take(length);
        let mut sink = tokio::io::sink();
        let count = tokio::io::copy_buf(&mut body, &mut sink).await?.to_string();
        let response = format!(
            "HTTP/1.1 200 x\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n\r\n{count}",
            count.len()
        );
        writer.write_all(response.as_bytes()).await?;
    }
}
