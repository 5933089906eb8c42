//! The web server, the jobs and the worker of the scenario `life`.
//!
//! `GET` answers with `RELEASE` and `PASSWORD`; it does not start if one of them is `broken`. `POST` is a job or the slot of a
//! schedule, and appends `TIME job NAME` or `TIME slot TIME` to the file `LIFE_RECORD`. With the argument `consume` it only
//! runs, without a port.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, thread};

use serde_json::Value;

/// Long enough for faults to hit running jobs.
const JOB_TIME: Duration = Duration::from_millis(700);

fn main() -> io::Result<()> {
    let variable = |name: &str| env::var(name).unwrap_or_default();
    let page = format!("{} {}", variable("RELEASE"), variable("PASSWORD"));
    if page.contains("broken") {
        return Err(io::Error::other("cannot reach the database"));
    }
    if env::args().any(|word| word == "consume") {
        loop {
            thread::park();
        }
    }
    let port: u16 = variable("PORT").parse().map_err(io::Error::other)?;
    let record = File::options().append(true).open(variable("LIFE_RECORD"))?;
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    thread::scope(|scope| {
        loop {
            let ((stream, _), page, record) = (listener.accept()?, &page, &record);
            scope.spawn(move || serve(&stream, page, record));
        }
    })
}

fn serve(mut stream: &TcpStream, page: &str, record: &File) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let (mut length, mut line) = (0, String::new());
        while line != "\r\n" {
            line.clear();
            if reader.read_line(&mut line)? == 0 {
                return Ok(());
            }
            if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
        }
        let mut body = Vec::new();
        reader.by_ref().take(length).read_to_end(&mut body)?;
        work(&serde_json::from_slice(&body).unwrap_or_default(), record)?;
        let head = "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length";
        stream.write_all(format!("{head}: {}\r\n\r\n{page}", page.len()).as_bytes())?;
    }
}

fn work(body: &Value, mut record: &File) -> io::Result<()> {
    let now_ms = UNIX_EPOCH.elapsed().map_err(io::Error::other)?.as_millis();
    if let Some(name) = body["job"].as_str() {
        record.write_all(format!("{now_ms} job {name}\n").as_bytes())?;
        thread::sleep(JOB_TIME);
    } else if let Some(slot) = body["time"].as_str() {
        record.write_all(format!("{now_ms} slot {slot}\n").as_bytes())?;
    }
    Ok(())
}
