//! A mock engine: enough of the Docker API to start containers, which are tasks of the test.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The image that the engine has; all others it pulls.
pub(crate) const IMAGE: &str = "present:1";
/// An image whose pull never ends.
pub(crate) const ENDLESS_IMAGE: &str = "endless";

/// How the engine behaves.
#[derive(Debug, Clone, Default)]
pub(crate) struct Behaviour {
    /// Whether the ports that it publishes are this machine's.
    pub(crate) publishes_here: bool,
    /// Connections to a published port that are closed before the function listens.
    pub(crate) early_connections: u32,
    /// The error within its answer to a pull.
    pub(crate) pull_error: String,
    /// The address that its containers have.
    pub(crate) address: String,
    /// Whether a connection to the output of a container lasts until [`MockEngine::end_attachments`]; it ends at once otherwise.
    pub(crate) stays_attached: bool,
    /// The exit code of its containers.
    pub(crate) exit_code: i64,
    /// How long it takes to report an exit.
    pub(crate) exit_delay: Duration,
    /// Whether the events of a container have `oom`, although its state lacks `OOMKilled`.
    pub(crate) has_oom_event: bool,
}

/// The engine's address on its networks. It is also one of this machine, since two engines may use the same address.
const GATEWAY: &str = "127.0.0.1";

/// An engine on a socket of its own, until it is dropped.
#[derive(Debug)]
pub(crate) struct MockEngine {
    directory: tempfile::TempDir,
    state: Arc<State>,
    _serving: JoinSet<()>,
}

#[derive(Debug)]
struct State {
    behaviour: Mutex<Behaviour>,
    networks: Mutex<Vec<Value>>,
    containers: Mutex<Vec<Container>>,
    /// All requests for containers, as they were sent.
    created: Mutex<Vec<Value>>,
    /// The credentials of the last pull, as they were sent.
    credentials: Mutex<String>,
    output: Mutex<Output>,
    ids: AtomicU64,
    endless_pulls: AtomicU64,
    /// The ports of containers that run.
    running: tokio::sync::Mutex<JoinSet<()>>,
}

#[derive(Debug, Clone, Default)]
struct Container {
    id: String,
    name: String,
    body: Value,
}

/// What its containers write.
#[derive(Debug, Default)]
struct Output {
    /// All of it, as the log has it.
    log: Vec<u8>,
    attached: Vec<mpsc::UnboundedSender<Vec<u8>>>,
}

struct Request {
    method: String,
    path: String,
    query: String,
    credentials: String,
    body: Value,
}

impl MockEngine {
    pub(crate) fn start(behaviour: Behaviour) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let listener = UnixListener::bind(socket(directory.path())).expect("a socket");
        let state = Arc::new(State {
            behaviour: Mutex::new(behaviour),
            networks: Mutex::default(),
            containers: Mutex::default(),
            created: Mutex::default(),
            credentials: Mutex::default(),
            output: Mutex::default(),
            ids: AtomicU64::new(1),
            endless_pulls: AtomicU64::new(0),
            running: tokio::sync::Mutex::default(),
        });
        let mut serving = JoinSet::new();
        let shared = Arc::clone(&state);
        serving.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(serve(Arc::clone(&shared), stream));
            }
        });
        Self {
            directory,
            state,
            _serving: serving,
        }
    }

    pub(crate) fn host(&self) -> String {
        format!("unix://{}", socket(self.directory.path()).display())
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn behaviour(&self) -> MutexGuard<'_, Behaviour> {
        self.state.behaviour.lock()
    }

    /// The requests for containers, without those of port checks.
    pub(crate) fn created(&self) -> Vec<Value> {
        let created = self.state.created.lock();
        let is_function = |body: &&Value| body["Entrypoint"] != json!(["/hearth-port-check"]);
        created.iter().filter(is_function).cloned().collect()
    }

    /// How many containers there are.
    pub(crate) fn containers(&self) -> usize {
        self.state.containers.lock().len()
    }

    /// Adds a container that an earlier node started, on the network of this one; returns its id.
    pub(crate) fn add_container(&self) -> String {
        let id = self.state.next_id();
        let container = Container {
            id: id.clone(),
            ..Container::default()
        };
        self.state.containers.lock().push(container);
        id
    }

    /// Adds a network as earlier versions made it: other engines' bridges may have the same name.
    pub(crate) fn add_network(&self, name: &str) {
        let network = json!({
            "Name": name,
            "Id": self.state.next_id(),
            "Options": {"com.docker.network.bridge.name": "lo"},
            "IPAM": {"Config": [{"Gateway": GATEWAY}]},
        });
        self.state.networks.lock().push(network);
    }

    /// Makes its containers write a line.
    pub(crate) fn print(&self, line: &str) {
        let mut output = self.state.output.lock();
        let time = humantime::format_rfc3339_nanos(SystemTime::now());
        output.log.extend(frame(&format!("{time} {line}\n")));
        let piece = frame(&format!("{line}\n"));
        output
            .attached
            .retain(|attached| attached.send(piece.clone()).is_ok());
    }

    /// Ends all connections to the output of its containers, as a restart of the engine does.
    pub(crate) fn end_attachments(&self) {
        self.state.output.lock().attached.clear();
    }

    pub(crate) fn networks(&self) -> usize {
        self.state.networks.lock().len()
    }

    /// How many pulls of [`ENDLESS_IMAGE`] have begun.
    pub(crate) fn endless_pulls(&self) -> u64 {
        self.state.endless_pulls.load(Ordering::Relaxed)
    }

    pub(crate) fn credentials(&self) -> String {
        self.state.credentials.lock().clone()
    }
}

impl State {
    fn next_id(&self) -> String {
        format!("{:064x}", self.ids.fetch_add(1, Ordering::Relaxed))
    }

    async fn answer(&self, request: &Request) -> (u16, Value) {
        let behaviour = self.behaviour.lock().clone();
        let parts = request.path.split('/').skip(1);
        let parts: Vec<&str> = parts.filter(|part| !part.starts_with("v1.")).collect();
        match (request.method.as_str(), parts.as_slice()) {
            ("GET", ["version"]) => (200, json!({"ApiVersion": "1.47", "MinAPIVersion": "1.24"})),
            ("GET", ["info"]) => (200, json!({"NCPU": 2})),
            ("GET", ["images" | "containers", "json"]) => (200, json!([])),
            ("GET", ["images", IMAGE, "json"]) => (200, json!({"Id": "sha256:1"})),
            ("GET", ["images", ..]) => (404, json!({"message": "No such image"})),
            ("POST", ["images", "create"]) if request.query.contains(ENDLESS_IMAGE) => {
                self.endless_pulls.fetch_add(1, Ordering::Relaxed);
                std::future::pending().await
            }
            ("POST", ["images", "create"]) => {
                *self.credentials.lock() = request.credentials.clone();
                let error = behaviour.pull_error;
                (
                    200,
                    json!({"errorDetail": {"message": error}, "error": error}),
                )
            }
            ("GET", ["networks"]) => (200, json!(*self.networks.lock())),
            ("POST", ["networks", "create"]) => {
                let id = self.next_id();
                let mut network = request.body.clone();
                network["Id"] = id.as_str().into();
                network["IPAM"] = json!({"Config": [{"Gateway": GATEWAY}]});
                self.networks.lock().push(network);
                (201, json!({"Id": id, "Warning": ""}))
            }
            ("DELETE", ["networks", name]) => {
                let mut networks = self.networks.lock();
                networks.retain(|network| network["Name"] != *name && network["Id"] != *name);
                (204, Value::Null)
            }
            ("POST", ["containers", "create"]) => {
                let id = self.next_id();
                let body = request.body.clone();
                self.created.lock().push(body.clone());
                let mut options = request.query.split('&');
                let name = options.find_map(|option| option.strip_prefix("name="));
                self.containers.lock().push(Container {
                    id: id.clone(),
                    name: name.unwrap_or_default().to_owned(),
                    body,
                });
                (201, json!({"Id": id, "Warnings": []}))
            }
            ("POST", ["containers", id, "start"]) => self.start(id, &behaviour).await,
            ("POST", ["containers", _, "wait"]) => {
                tokio::time::sleep(behaviour.exit_delay).await;
                (200, json!({"StatusCode": behaviour.exit_code}))
            }
            ("GET", ["containers", id, "json"]) => self.inspect(id, &behaviour),
            ("DELETE", ["containers", name]) => {
                let mut containers = self.containers.lock();
                containers.retain(|container| container.id != *name && container.name != *name);
                (204, Value::Null)
            }
            _ => (
                404,
                json!({"message": format!("{} {}", request.method, request.path)}),
            ),
        }
    }

    /// Publishes the ports of a container; refuses a port that is in use with the engine's message.
    async fn start(&self, id: &str, behaviour: &Behaviour) -> (u16, Value) {
        let Some(container) = self.find(id) else {
            return missing();
        };
        let bindings = &container.body["HostConfig"]["PortBindings"];
        let bindings = bindings.as_object().into_iter().flatten();
        for (_, binding) in bindings.filter(|_| behaviour.publishes_here) {
            let text = |name: &str| binding[0][name].as_str().expect("a binding").to_owned();
            let address = format!("{}:{}", text("HostIp"), text("HostPort"));
            match TcpListener::bind(&address).await {
                Ok(listener) => {
                    let serving = serve_function(listener, behaviour.early_connections);
                    self.running.lock().await.spawn(serving);
                }
                Err(error) => {
                    let message = format!(
                        "driver failed programming external connectivity: listen tcp4 {address}: bind: {error}"
                    );
                    return (500, json!({"message": message}));
                }
            }
        }
        (204, Value::Null)
    }

    fn inspect(&self, id: &str, behaviour: &Behaviour) -> (u16, Value) {
        let Some(container) = self.find(id) else {
            return missing();
        };
        let networks = self.networks.lock();
        let network = networks.first().map(|network| network["Id"].clone());
        let endpoint =
            json!({"IPAddress": behaviour.address, "Gateway": GATEWAY, "NetworkID": network});
        let ports = &container.body["HostConfig"]["PortBindings"];
        let answer = json!({
            "Id": container.id,
            "Image": "sha256:1",
            "State": {"Running": behaviour.exit_code == 0, "ExitCode": behaviour.exit_code},
            "Config": {"Env": container.body["Env"]},
            "NetworkSettings": {"Ports": ports, "Networks": {"n": endpoint}},
        });
        (200, answer)
    }

    fn find(&self, id_or_name: &str) -> Option<Container> {
        let containers = self.containers.lock();
        let mut candidates = containers.iter();
        candidates
            .find(|container| container.id == id_or_name || container.name == id_or_name)
            .cloned()
    }
}

/// A piece of standard output, as the engine sends it.
fn frame(text: &str) -> Vec<u8> {
    let length = u32::try_from(text.len()).expect("a short text");
    [
        &[1, 0, 0, 0][..],
        &length.to_be_bytes()[..],
        text.as_bytes(),
    ]
    .concat()
}

fn missing() -> (u16, Value) {
    (404, json!({"message": "No such container"}))
}

async fn serve(state: Arc<State>, stream: UnixStream) {
    let mut stream = BufReader::new(stream);
    let Some(request) = read(&mut stream).await else {
        return;
    };
    if request.path.ends_with("/events") {
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
        if state.behaviour.lock().has_oom_event {
            let _ = stream.write_all(b"{\"Action\":\"oom\"}\n").await;
        }
        // This ends when the client leaves.
        let _ = stream.read(&mut [0]).await;
        return;
    }
    if request.path.ends_with("/attach") {
        let (attached, mut pieces) = mpsc::unbounded_channel();
        if state.behaviour.lock().stays_attached {
            state.output.lock().attached.push(attached);
        } else {
            drop(attached);
        }
        let upgraded = b"HTTP/1.1 101 UPGRADED\r\nconnection: Upgrade\r\nupgrade: tcp\r\n\r\n";
        let _ = stream.write_all(upgraded).await;
        while let Some(piece) = pieces.recv().await {
            let _ = stream.write_all(&piece).await;
        }
        return;
    }
    if request.path.ends_with("/logs") {
        let log = state.output.lock().log.clone();
        let _ = stream
            .write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n")
            .await;
        let _ = stream.write_all(&log).await;
        return;
    }
    let (status, body) = state.answer(&request).await;
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let head =
        format!("HTTP/1.1 {status} X\r\ncontent-type: application/json\r\nconnection: close\r\n");
    let length = match status {
        204 => String::new(),
        _ => format!("content-length: {}\r\n", body.len()),
    };
    let _ = stream
        .write_all(format!("{head}{length}\r\n{body}").as_bytes())
        .await;
}

async fn read(stream: &mut BufReader<UnixStream>) -> Option<Request> {
    let mut lines = Vec::new();
    let mut length = 0;
    let mut credentials = String::new();
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.ok()? == 0 {
            return None;
        }
        let line = line.trim_end();
        if line.is_empty() {
            break;
        }
        if let Some((name, value)) = line.split_once(": ") {
            match name.to_lowercase().as_str() {
                "content-length" => length = value.parse().ok()?,
                "x-registry-auth" => credentials = value.to_owned(),
                _ => {}
            }
        }
        lines.push(line.to_owned());
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    let mut words = lines.first()?.split(' ');
    let method = words.next()?;
    let target = words.next()?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Some(Request {
        method: method.to_owned(),
        path: path.replace("%3A", ":"),
        query: query.to_owned(),
        credentials,
        body: serde_json::from_slice(&body).unwrap_or_default(),
    })
}

/// A function behind a proxy that accepts connections before the function does.
async fn serve_function(listener: TcpListener, early_connections: u32) {
    for _ in 0..early_connections {
        drop(listener.accept().await);
    }
    let mut connections = JoinSet::new();
    while let Ok((mut stream, _)) = listener.accept().await {
        connections.spawn(async move {
            let mut buffer = [0; 4096];
            while stream.read(&mut buffer).await.is_ok_and(|read| read > 0) {
                let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";
                if stream.write_all(answer).await.is_err() {
                    return;
                }
            }
        });
    }
}

fn socket(directory: &Path) -> PathBuf {
    directory.join("docker.sock")
}

/// A server on this machine with the address of a container: detects who connects to it.
pub(crate) struct UnrelatedServer(TcpListener);

impl UnrelatedServer {
    pub(crate) async fn listen(address: SocketAddr) -> Self {
        Self(TcpListener::bind(address).await.expect("a free port"))
    }

    pub(crate) fn port(&self) -> u16 {
        self.0.local_addr().expect("it is bound").port()
    }

    /// Whether anyone connected before now: connections are accepted in the order in which they arrived.
    pub(crate) async fn was_visited(&self) -> bool {
        let address = self.0.local_addr().expect("it is bound");
        let connection = TcpStream::connect(address).await.expect("it listens");
        let (_, first) = self.0.accept().await.expect("a connection");
        first != connection.local_addr().expect("it is connected")
    }
}
