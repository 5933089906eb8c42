//! For tests: a server with canned responses that records its requests, and functions that run a command against it.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::Parser;
use parking_lot::Mutex;

use crate::command::{Command, execute};
use crate::console::Console;
use crate::options::Options;

pub(crate) mod node;
pub(crate) mod shop;

/// The command line of the binary, without the subcommands that run a node.
#[derive(Debug, Parser)]
#[command(name = "hearth", r#defer = crate::customize_help)]
pub(crate) struct Hearth {
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Parses a command line. Spaces separate words; `␣` stands for a space in a word.
pub(crate) fn parse(line: &str) -> Result<Hearth, clap::Error> {
    let words = line.split_whitespace().map(|word| word.replace('␣', " "));
    Hearth::try_parse_from(std::iter::once("hearth".to_owned()).chain(words))
}

/// The result of a run of the command.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: u8,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Outcome {
    /// The exit code and both streams, for a snapshot.
    pub(crate) fn transcript(&self) -> String {
        let Self { code, out, err } = self;
        format!("exit code {code}\n--- stdout\n{out}--- stderr\n{err}")
    }
}

/// Asserts that the command succeeded and printed exactly this.
#[track_caller]
pub(crate) fn check_ok(outcome: &Outcome, out: &str) {
    assert_eq!(
        (outcome.code, outcome.out.as_str()),
        (0, out),
        "{}",
        outcome.err
    );
}

/// Runs a command line against the given base URL of both APIs.
pub(crate) fn run_against(url: &str, line: &str, input: &str, is_terminal: bool) -> Outcome {
    let line = format!("--api {url} --functions-api {url} {line}");
    run_line(&line, input, is_terminal)
}

/// Runs a command line as it is.
pub(crate) fn run_line(line: &str, input: &str, is_terminal: bool) -> Outcome {
    run_adjusted(line, input, is_terminal, |_| {})
}

/// Runs a command line after adjusting its parsed options.
pub(crate) fn run_adjusted(
    line: &str,
    input: &str,
    is_terminal: bool,
    adjust: impl FnOnce(&mut Options),
) -> Outcome {
    support::tls::install_provider();
    let Hearth {
        mut options,
        command,
    } = parse(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    adjust(&mut options);
    // The user who runs the tests may be logged in and have contexts.
    let nowhere = || std::env::temp_dir().join("hearth-cli-test-without-config/credentials.json");
    options.credentials_file.get_or_insert_with(nowhere);
    let mut out = Vec::new();
    let mut err = Vec::new();
    let mut input = input.as_bytes();
    let mut console = Console {
        out: &mut out,
        err: &mut err,
        input: &mut input,
        is_terminal,
        is_watched: false,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let code = runtime.block_on(execute(&options, &command, &mut console));
    Outcome {
        code,
        out: String::from_utf8(out).unwrap(),
        err: String::from_utf8(err).unwrap(),
    }
}

/// A request that the server received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Request {
    /// Method and target, such as `GET /v1/cluster`.
    pub(crate) line: String,
    /// Header lines, names in lower case.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Request {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(found, _)| found == name)
            .map(|(_, value)| value.as_str())
    }
}

/// A server on its own port. It sends the next response to each connection, and repeats the last one.
pub(crate) struct Server {
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Server {
    /// Responds with a status line such as `200 OK`, header lines and a body.
    pub(crate) fn new(answers: &[(&str, &[&str], &str)]) -> Self {
        Self::raw(
            answers
                .iter()
                .map(|(status, headers, body)| {
                    let headers: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
                    let length = body.len();
                    format!("HTTP/1.1 {status}\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n{body}")
                })
                .collect(),
        )
    }

    /// Responds with these bytes and closes the connection. For an empty response, it keeps the connection open and sends nothing.
    pub(crate) fn raw(answers: Vec<String>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&requests);
        thread::spawn(move || {
            let mut silent = Vec::new();
            for (at, stream) in listener.incoming().enumerate() {
                let mut stream = stream.unwrap();
                // Otherwise a client that connects and sends nothing would block the test.
                stream
                    .set_read_timeout(Some(Duration::from_secs(10)))
                    .unwrap();
                let Some(request) = read_request(&stream) else {
                    continue;
                };
                kept.lock().push(request);
                match answers[at.min(answers.len() - 1)].as_str() {
                    "" => silent.push(stream),
                    response => stream.write_all(response.as_bytes()).unwrap(),
                }
            }
        });
        Self { url, requests }
    }

    /// Runs a command line against this server.
    pub(crate) fn run(&self, line: &str) -> Outcome {
        run_against(&self.url, line, "", false)
    }

    /// The requests so far.
    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().clone()
    }

    /// Returns the last request, and asserts that all earlier ones were `GET`s.
    pub(crate) fn last_request(&self) -> Request {
        let mut requests = self.requests();
        let last = requests.pop().expect("a request");
        assert!(
            requests
                .iter()
                .all(|request| request.line.starts_with("GET ")),
            "{requests:?}"
        );
        last
    }

    /// The only request.
    pub(crate) fn request(&self) -> Request {
        let requests = self.requests();
        assert_eq!(requests.len(), 1, "{requests:?}");
        requests[0].clone()
    }
}

fn read_request(stream: impl Read) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader
        .read_line(&mut line)
        .ok()
        .filter(|count| *count > 0)?;
    let line = line.trim_end().trim_end_matches(" HTTP/1.1").to_owned();
    let mut headers = Vec::new();
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).ok()?;
        match header.trim_end().split_once(':') {
            Some((name, value)) => headers.push((name.to_lowercase(), value.trim().to_owned())),
            None => break,
        }
    }
    let mut request = Request {
        line,
        headers,
        body: String::new(),
    };
    let length = request
        .header("content-length")
        .map_or(0, |value| value.parse().unwrap());
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    request.body = String::from_utf8_lossy(&body).into_owned();
    Some(request)
}
