//! A function for testing that requests and responses pass through unchanged. Echoes the request, with status 200 for
//! POST and 418 for other methods.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

fn main() -> io::Result<()> {
    let port = std::env::var("PORT")
        .ok()
        .and_then(|port| port.parse().ok());
    let port: u16 = port.ok_or_else(|| io::Error::other("PORT is not a number"))?;
    for stream in TcpListener::bind(("127.0.0.1", port))?.incoming() {
        let stream = stream?;
        // One thread per connection: a node keeps some open while it uses others.
        std::thread::spawn(move || serve(stream));
    }
    Ok(())
}

fn serve(mut stream: TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let mut words = line.split(' ');
        let method = words.next().unwrap_or("");
        let target = words.next().unwrap_or("");
        let mut host = String::new();
        let mut custom_header = String::new();
        let mut length = 0;
        loop {
            let mut field = String::new();
            reader.read_line(&mut field)?;
            let Some((name, value)) = field.trim_end().split_once(": ") else {
                break;
            };
            match name {
                "host" => host = value.to_owned(),
                "x-mine" => custom_header = value.to_owned(),
                "content-length" => length = value.parse().map_err(io::Error::other)?,
                _ => {}
            }
        }
        let mut body = String::new();
        reader.by_ref().take(length).read_to_string(&mut body)?;
        let echo = format!("{method} {target} {custom_header} {host} {body}");
        let status = if method == "POST" { 200 } else { 418 };
        let sent = if method == "HEAD" { "" } else { &echo };
        let length = echo.len();
        write!(
            stream,
            "HTTP/1.1 {status} x\r\ncontent-length: {length}\r\nset-cookie: a=1\r\nset-cookie: b=2\r\n\r\n{sent}"
        )?;
    }
}
