//! The web server, jobs and worker of the `life` scenario.
//!
//! `GET` responds with `RELEASE` and `PASSWORD`. The program fails to start if either is `broken`. `POST` runs a job or
//! a schedule slot. With the argument `consume`, the program runs as a worker without a port.
//!
//! As in the example `sleep`, `SLEEP_START_MS` delays the start, and the payload `{"ms":250}` delays the response.
//!
//! If `LIFE_RECORD` is set, the program reports these lines to that address:
//!
//! - `TIME start RUNTIME` when an instance starts.
//! - `TIME consume RUNTIME` when a worker starts. The worker fails if it gets a response.
//! - `TIME serve RUNTIME` on the instance's first web request, job or slot.
//! - `TIME job NAME` or `TIME slot TIME` for a job or a slot.
//! - `TIME run GROUP NUMBER BEGUN ENDED succeeded|failed` when a grouped job finishes. The job fails until its
//!   `failsUntilMs`.
//! - `TIME notice EXECUTION` for a notification.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, thread};

use serde_json::Value;

/// Long enough for faults to hit running jobs.
const JOB_TIME: Duration = Duration::from_millis(700);
/// Longer than the sender of a group needs for its next job.
const GROUPED_JOB_TIME: Duration = Duration::from_millis(250);

fn main() -> io::Result<()> {
    let variable = |name: &str| env::var(name).unwrap_or_default();
    let page = format!("{} {}", variable("RELEASE"), variable("PASSWORD"));
    if page.contains("broken") {
        return Err(io::Error::other("cannot reach the database"));
    }
    record("start", runtime())?;
    if env::args().any(|word| word == "consume") {
        connect_consumer()?;
        loop {
            thread::park();
        }
    }
    let start_ms = variable("SLEEP_START_MS").parse().unwrap_or(0);
    thread::sleep(Duration::from_millis(start_ms));
    let port: u16 = variable("PORT").parse().map_err(io::Error::other)?;
    let listener = TcpListener::bind(("0.0.0.0", port))?;
    thread::scope(|scope| {
        loop {
            let (stream, _) = listener.accept()?;
            let page = &page;
            scope.spawn(move || serve(&stream, page));
        }
    })
}

fn serve(mut stream: &TcpStream, page: &str) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut length = 0;
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            if reader.read_line(&mut line)? == 0 {
                return Ok(());
            }
            if line.starts_with("GET / ") {
                record_first_call()?;
            }
            if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.trim().parse().map_err(io::Error::other)?;
            }
        }
        let mut body = Vec::new();
        reader.by_ref().take(length).read_to_end(&mut body)?;
        let is_success = work(&serde_json::from_slice(&body).unwrap_or_default())?;
        let status = if is_success {
            "200 OK"
        } else {
            "500 Internal Server Error"
        };
        let head = format!("HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length");
        stream.write_all(format!("{head}: {}\r\n\r\n{page}", page.len()).as_bytes())?;
    }
}

/// Returns whether it has succeeded.
fn work(body: &Value) -> io::Result<bool> {
    if let Some(execution) = body["execution"].as_str() {
        record("notice", execution)?;
    } else if body["number"].is_u64() {
        return run_grouped_job(body);
    } else if let Some(name) = body["job"].as_str() {
        record_first_call()?;
        record("job", name)?;
        thread::sleep(JOB_TIME);
    } else if let Some(slot) = body["time"].as_str() {
        record_first_call()?;
        record("slot", slot)?;
    } else if let Some(ms) = body["ms"].as_u64() {
        thread::sleep(Duration::from_millis(ms));
    }
    Ok(true)
}

fn run_grouped_job(body: &Value) -> io::Result<bool> {
    let begun_ms = now_ms()?;
    record_first_call()?;
    thread::sleep(GROUPED_JOB_TIME);
    let is_success = begun_ms >= u128::from(body["failsUntilMs"].as_u64().unwrap_or(0));
    let result = if is_success { "succeeded" } else { "failed" };
    let group = &body["group"];
    let number = &body["number"];
    let ended_ms = now_ms()?;
    record(
        "run",
        &format!("{group} {number} {begun_ms} {ended_ms} {result}"),
    )?;
    Ok(is_success)
}

fn record_first_call() -> io::Result<()> {
    static HAS_SERVED: AtomicBool = AtomicBool::new(false);
    if HAS_SERVED.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    record("serve", runtime())
}

fn record(kind: &str, name: &str) -> io::Result<()> {
    let now_ms = now_ms()?;
    let Ok(address) = env::var("LIFE_RECORD") else {
        return Ok(());
    };
    TcpStream::connect(address)?.write_all(format!("{now_ms} {kind} {name}\n").as_bytes())
}

fn connect_consumer() -> io::Result<()> {
    let Ok(address) = env::var("LIFE_RECORD") else {
        return Ok(());
    };
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(format!("{} consume {}\n", now_ms()?, runtime()).as_bytes())?;
    let mut error = String::new();
    stream.read_to_string(&mut error)?;
    if error.is_empty() {
        Ok(())
    } else {
        Err(io::Error::other(error))
    }
}

fn now_ms() -> io::Result<u128> {
    Ok(SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_err(io::Error::other)?
        .as_millis())
}

/// What runs this instance, as its file system shows: the image has no shell, and Docker adds a file.
fn runtime() -> &'static str {
    if Path::new("/bin/sh").exists() {
        "process"
    } else if Path::new("/.dockerenv").exists() {
        "docker"
    } else {
        "native"
    }
}
