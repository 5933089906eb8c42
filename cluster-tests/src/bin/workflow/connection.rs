//! A blocking HTTP/1.1 client with one connection, which is cheap in debug builds too.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use anyhow::{Context, ensure};

/// A connection that is opened on demand, and again after an error.
pub(crate) struct Connection {
    authority: String,
    prefix: String,
    stream: Option<BufReader<TcpStream>>,
}

#[derive(Default)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// `Lambda-Runtime-Aws-Request-Id`.
    pub(crate) request_id: String,
    pub(crate) body: Vec<u8>,
}

impl Connection {
    /// Takes `[http://]host:port[/prefix]`.
    pub(crate) fn new(url: &str) -> Self {
        let url = url.trim_start_matches("http://").trim_end_matches('/');
        let (authority, prefix) = url.split_at(url.find('/').unwrap_or(url.len()));
        Self {
            authority: authority.to_owned(),
            prefix: prefix.to_owned(),
            stream: None,
        }
    }

    /// Sends a request, and waits for the response without a time limit.
    pub(crate) fn send(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Response> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => {
                let stream = TcpStream::connect(&self.authority)?;
                stream.set_nodelay(true)?;
                BufReader::new(stream)
            }
        };
        let host = &self.authority;
        let prefix = &self.prefix;
        let length = body.len();
        let request = format!(
            "{method} {prefix}{path} HTTP/1.1\r\nhost: {host}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.get_mut().write_all(request.as_bytes())?;

        let line = read_line(&mut stream)?;
        let status = line.split(' ').nth(1).context("no status")?;
        let mut response = Response {
            status: status.parse()?,
            ..Response::default()
        };
        let mut length = 0;
        let mut is_chunked = false;
        let mut is_closed = false;
        while let Some((name, value)) = read_line(&mut stream)?.split_once(':') {
            let value = value.trim();
            match name.to_ascii_lowercase().as_str() {
                "content-length" => length = value.parse()?,
                "transfer-encoding" => is_chunked = true,
                "connection" => is_closed = value == "close",
                "lambda-runtime-aws-request-id" => response.request_id = value.to_owned(),
                _ => {}
            }
        }
        append(&mut stream, length, &mut response.body)?;
        while is_chunked {
            let length = usize::from_str_radix(&read_line(&mut stream)?, 16)?;
            append(&mut stream, length, &mut response.body)?;
            read_line(&mut stream)?;
            is_chunked = length > 0;
        }
        self.stream = (!is_closed).then_some(stream);
        Ok(response)
    }
}

/// Percent-encodes a segment of a path, or a value of a query.
pub(crate) fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

fn read_line(stream: &mut BufReader<TcpStream>) -> anyhow::Result<String> {
    let mut line = String::new();
    ensure!(stream.read_line(&mut line)? > 0, "the connection is closed");
    line.truncate(line.trim_end().len());
    Ok(line)
}

fn append(stream: &mut impl Read, length: usize, body: &mut Vec<u8>) -> std::io::Result<()> {
    let start = body.len();
    body.resize(start + length, 0);
    stream.read_exact(&mut body[start..])
}
