//! Pulls from a registry that is busy, breaks connections and lets tokens expire.

use std::assert_matches;
use std::collections::{HashMap, VecDeque};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::registry::{HOST, connect, enable_loopback};
use super::support::*;
use crate::{Credentials, Error, Image, Store};

const TAG: &str = "/v2/app/manifests/1";

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Status(u16),
    /// Sends half of the body.
    Cut,
    /// Sends the whole body, even if a range was requested.
    Whole,
}

/// A registry with a token service and one image.
#[derive(Default)]
struct Script {
    bodies: HashMap<String, Vec<u8>>,
    /// For the next requests of a path.
    faults: HashMap<String, VecDeque<Fault>>,
    /// Paths and first bytes.
    requests: Vec<(String, usize)>,
}

fn blob_path(blob: &[u8]) -> String {
    format!("/v2/app/blobs/{}", digest(blob))
}

async fn serve(layers: &[&[u8]], faults: &[(&str, &[Fault])]) -> Arc<Mutex<Script>> {
    enable_loopback().await;
    let mut script = Script::default();
    let config = config(&architecture(), layers);
    for blob in layers.iter().copied().chain([config.as_slice()]) {
        script.bodies.insert(blob_path(blob), blob.to_vec());
    }
    script.bodies.insert(TAG.into(), manifest(&config, layers));
    script
        .bodies
        .insert("/token".into(), br#"{"token":"granted"}"#.to_vec());
    for (path, faults) in faults {
        script
            .faults
            .insert((*path).to_owned(), faults.iter().copied().collect());
    }
    let script = Arc::new(Mutex::new(script));
    let listener = TcpListener::bind(HOST).unwrap();
    let shared = Arc::clone(&script);
    std::thread::spawn(move || {
        for connection in listener.incoming() {
            answer(&shared, &connection.unwrap());
        }
    });
    script
}

fn answer(script: &Mutex<Script>, mut connection: &TcpStream) {
    let mut reader = BufReader::new(connection);
    let mut head = String::new();
    while reader.read_line(&mut head).unwrap_or(0) > 2 {}
    let path = head.split([' ', '?']).nth(1).unwrap_or_default();
    let range = head
        .lines()
        .find_map(|line| line.strip_prefix("range: bytes="));
    let first: usize = range.map_or(0, |range| range.trim_end_matches('-').parse().unwrap());
    let mut script = script.lock();
    script.requests.push((path.to_owned(), first));
    let fault = script.faults.get_mut(path).and_then(VecDeque::pop_front);
    let is_allowed = path == "/token" || head.contains("Bearer granted");
    let (status, body): (u16, &[u8]) = match (fault, script.bodies.get(path)) {
        (Some(Fault::Status(status)), _) => (status, &[]),
        _ if !is_allowed => (401, &[]),
        (_, None) => (404, &[]),
        (_, Some(body)) if first == 0 || fault == Some(Fault::Whole) => (200, body.as_slice()),
        (_, Some(body)) => (206, &body[first..]),
    };
    let len = body.len();
    let challenge = format!("www-authenticate: Bearer realm=\"http://{HOST}/token\"");
    let response = format!(
        "HTTP/1.1 {status} \r\n{challenge}\r\nlocation: {path}\r\ncontent-length: {len}\r\nconnection: close\r\n\r\n"
    );
    let sent = if fault == Some(Fault::Cut) {
        len / 2
    } else {
        len
    };
    let _ = connection.write_all(&[response.as_bytes(), &body[..sent]].concat());
}

async fn pull(store: &Store, dir: &Path) -> Result<Arc<Image>, Error> {
    let registry = connect(dir, "1", Credentials::Anonymous).await?;
    store.pull(&registry).await
}

/// The first byte of each request for a blob.
fn offsets(script: &Mutex<Script>, blob: &[u8]) -> Vec<usize> {
    let script = script.lock();
    let path = blob_path(blob);
    let requests = script.requests.iter().filter(|(other, _)| *other == path);
    requests.map(|(_, first)| *first).collect()
}

#[test]
fn pull_survives_temporary_faults_and_continues_downloads() {
    isolated(async |dir| {
        let [a, b, c] = ["a", "b", "c"].map(|name| Tar::new().file(name, name).bytes());
        let faults: [(&str, &[Fault]); 6] = [
            ("/v2/", &[Fault::Status(503)]),
            ("/token", &[Fault::Status(429)]),
            (TAG, &[Fault::Status(429), Fault::Status(401)]),
            (&blob_path(&a), &[Fault::Cut]),
            (
                &blob_path(&b),
                &[Fault::Status(307), Fault::Cut, Fault::Whole],
            ),
            (&blob_path(&c), &[Fault::Status(401), Fault::Status(502)]),
        ];
        let script = serve(&[&a, &b, &c], &faults).await;
        let image = pull(&open(dir), dir).await.unwrap();
        let files: Vec<_> = image.layers.iter().flat_map(list).collect();
        assert_eq!(files, ["a", "b", "c"]);
        assert_eq!(offsets(&script, &a), [0, a.len() / 2]);
    });
}

#[test]
fn manifest_with_another_digest_or_excessive_size_is_refused() {
    isolated(async |dir| {
        let script = serve(&[], &[]).await;
        let pinned = digest(b"other");
        for (body, expected) in [
            (b"{}".to_vec(), "does not match its digest"),
            (vec![b' '; 5 << 20], "expected at most"),
        ] {
            let path = format!("/v2/app/manifests/{pinned}");
            script.lock().bodies.insert(path, body);
            let registry = connect(dir, &format!("1@{pinned}"), Credentials::Anonymous).await;
            check_error(registry.unwrap().resolve().await, expected);
        }
    });
}

#[test]
fn busy_token_service_is_no_refusal_and_finished_layers_stay() {
    isolated(async |dir| {
        let [a, b] = ["a", "b"].map(|name| Tar::new().file(name, name).bytes());
        // The token expires during the pull, and then the service is down.
        let mut outage = [Fault::Status(503); 6];
        outage[0] = Fault::Whole;
        let faults: [(&str, &[Fault]); 2] =
            [("/token", &outage), (&blob_path(&b), &[Fault::Status(401)])];
        let script = serve(&[&a, &b], &faults).await;
        let store = open(dir);
        let failed = pull(&store, dir).await;
        assert_matches!(failed, Err(Error::Unavailable(_)));
        store.collect().await.unwrap();
        pull(&store, dir).await.unwrap();
        assert_eq!(offsets(&script, &a), [0]);
    });
}
