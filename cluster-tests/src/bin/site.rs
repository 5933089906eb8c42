//! The programs of a test application. Tests control and observe them through files in the directory `STATE`.
//!
//! - The argument `work` runs a worker, which fails if `RELEASE` is `broken` and exits once the file `exit-PID` exists.
//! - The argument `migrate` runs a release command, which exits once the file `go` exists.
//! - The default is a web server whose pages identify its release and process. See [`Site::respond`].

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;
use std::{env, process, thread};

use serde_json::{Value, json};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Long enough for a call on another instance to overlap.
const EXCLUSIVE_TIME: Duration = Duration::from_millis(300);

/// Long enough for the requests of a burst to overlap.
const SLOW_TIME: Duration = Duration::from_millis(50);

struct Site {
    state: PathBuf,
    release: String,
    pid: u32,
}

fn main() -> io::Result<()> {
    let site = &Site {
        state: variable("STATE")?.into(),
        release: variable("RELEASE")?,
        pid: process::id(),
    };
    match env::args().nth(1).as_deref() {
        Some("work") => site.work(),
        Some("migrate") => {
            site.note("migrating", &site.release)?;
            site.wait_for("go");
            site.note("migrated", &site.release)
        }
        _ => {
            let port: u16 = variable("PORT")?.parse().map_err(io::Error::other)?;
            let listener = TcpListener::bind(("127.0.0.1", port))?;
            thread::scope(|scope| {
                loop {
                    let (stream, _) = listener.accept()?;
                    scope.spawn(move || site.serve(&stream));
                }
            })
        }
    }
}

impl Site {
    /// Notes `PID RELEASE OTHERS` in `copies`, where the last is the number of earlier copies that still run.
    fn work(&self) -> io::Result<()> {
        let earlier = fs::read_to_string(self.state.join("copies")).unwrap_or_default();
        let pids = earlier.lines().filter_map(|line| line.split(' ').next());
        // The environment of a zombie is empty, and another program may have got the id.
        let own = format!("STATE={}\0", self.state.display());
        let running = pids.filter_map(|pid| fs::read(format!("/proc/{pid}/environ")).ok());
        let others = running
            .filter(|variables| String::from_utf8_lossy(variables).contains(&own))
            .count();
        self.note("copies", &format!("{} {} {others}", self.pid, self.release))?;
        if self.release == "broken" {
            return Err(io::Error::other("cannot reach the broker"));
        }
        self.wait_for(&format!("exit-{}", self.pid));
        Ok(())
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let mut head = String::new();
            let mut body = Vec::new();
            while !head.ends_with("\r\n\r\n") {
                if reader.read_line(&mut head)? == 0 {
                    return Ok(());
                }
            }
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut content = reader.by_ref().take(length.unwrap_or(0));
            content.read_to_end(&mut body)?;
            let payload = serde_json::from_slice(&body).unwrap_or_default();
            stream.write_all(self.respond(&head, &payload)?.as_bytes())?;
        }
    }

    fn respond(&self, head: &str, payload: &Value) -> io::Result<String> {
        let mut page = json!({"release": self.release, "pid": self.pid});
        let mut status = 200;
        match head.split(' ').nth(1).unwrap_or_default() {
            "/healthz" => status = self.health(head)?,
            "/password" => page["password"] = variable("PASSWORD")?.into(),
            "/hang" => {
                self.note(&format!("sick-{}", self.pid), "")?;
                self.hold()?;
            }
            "/upload" => return Ok(response(200, "server-timing: db;dur=1", "<html>")),
            "/slow" => thread::sleep(SLOW_TIME),
            "/wait" => self.hold()?,
            "/wait-and-call" => {
                self.hold()?;
                page["api"] = release_of_api()?;
            }
            "/same-release" if release_of_api()? != page["release"] => status = 500,
            _ if payload["exclusive"] == true => page["alone"] = self.run_exclusive()?.into(),
            _ => {}
        }
        let fields = "content-type: application/json";
        Ok(response(status, fields, &page.to_string()))
    }

    /// Fails while the file `sick` or `sick-PID` exists, and notes its process in `refused` then. Also fails if two secrets differ.
    fn health(&self, head: &str) -> io::Result<u16> {
        let of_visitor = ["host: site.example.com", "x-forwarded-proto: https"];
        if !of_visitor
            .iter()
            .all(|header| head.lines().any(|line| line == *header))
        {
            return Ok(400);
        }
        if env::var("PASSWORD").ok() != env::var("USER_OF_PASSWORD").ok() {
            return Ok(500);
        }
        if self.exists("sick") || self.exists(&format!("sick-{}", self.pid)) {
            self.note("refused", &self.pid.to_string())?;
            return Ok(503);
        }
        Ok(200)
    }

    /// Notes its process in `waiting`, and waits for the file `go`.
    fn hold(&self) -> io::Result<()> {
        self.note("waiting", &self.pid.to_string())?;
        self.wait_for("go");
        Ok(())
    }

    /// Takes some time, and returns whether no other such call was running when it began.
    fn run_exclusive(&self) -> io::Result<bool> {
        let lock = self.state.join("lock");
        let is_alone = fs::create_dir(&lock).is_ok();
        thread::sleep(EXCLUSIVE_TIME);
        if is_alone {
            fs::remove_dir(lock)?;
        }
        Ok(is_alone)
    }

    fn note(&self, name: &str, line: &str) -> io::Result<()> {
        let path = self.state.join(name);
        let mut file = File::options().append(true).create(true).open(path)?;
        file.write_all(format!("{line}\n").as_bytes())
    }

    fn exists(&self, name: &str) -> bool {
        self.state.join(name).exists()
    }

    fn wait_for(&self, name: &str) {
        while !self.exists(name) {
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Calls the function `api` without a qualifier. Returns its release, or the node's error.
fn release_of_api() -> io::Result<Value> {
    let url = variable("HEARTH_URL")?;
    let token = variable("HEARTH_TOKEN")?;
    let address = url.trim_start_matches("http://").trim_end_matches('/');
    let body = r#"{"function_name":"api","payload":{}}"#;
    let request = format!(
        "POST /invoke HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(address)?;
    let mut answer = String::new();
    stream.write_all(request.as_bytes())?;
    stream.read_to_string(&mut answer)?;
    let (_, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    let answer: Value = serde_json::from_str(body)?;
    Ok(answer.pointer("/result/release").unwrap_or(&answer).clone())
}

fn response(status: u16, fields: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status} x\r\n{fields}\r\ncontent-length: {length}\r\n\r\n{body}")
}

fn variable(name: &str) -> io::Result<String> {
    env::var(name).map_err(|error| io::Error::other(format!("{name}: {error}")))
}
