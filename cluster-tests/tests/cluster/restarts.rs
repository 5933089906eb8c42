//! What clients and workers notice when a node restarts, above all one without a peer.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::fs;
use std::io::{IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use cluster_tests::load::assert_all_ok;
use cluster_tests::{Load, Node, NodeOptions, Record, Sandbox, Targets, until};
use futures_util::future::join;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use reqwest::Method;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde_json::json;
use tempfile::TempDir;

/// Shorter than the 24 s for which a node without a peer would wait for work that does not finish.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Starts a node without a peer, and the function `hello`.
async fn single_node(options: NodeOptions) -> (Sandbox, Node) {
    let builder = Sandbox::builder().node(options).embedded();
    let sandbox = builder
        .env("HEARTH_NODE__DRAIN_DELAY", "10ms")
        .start()
        .await;
    sandbox.register(&Record::process("hello", "hello")).await;
    let node = sandbox.node(0);
    (sandbox, node)
}

async fn wait_for_file(file: &Path) {
    let what = format!("{} exists", file.display());
    until(&what, WAIT_MAX, || async { file.exists() }).await;
}

async fn assert_keeps_serving(node: &Node) {
    let load = Load::start(Targets::Balanced(vec![node.clone()]), 2, "hello", |_| {
        json!({})
    });
    load.more(200, WAIT_MAX).await;
    assert_all_ok(&load.stop().await);
    assert!(node.is_ready().await);
}

fn hang_up(node: &Node) {
    kill(Pid::from_raw(node.process_id()), Signal::SIGHUP).expect("send a signal");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_serves_while_it_waits_for_a_call_but_not_for_a_dashboard() {
    let (sandbox, node) = single_node(NodeOptions::default()).await;
    let dir = sandbox.dir();
    let script = "cd $DIR; touch started; until [ -e gate ]; do sleep 0.05; done";
    let held = Record::command("held", ["sh", "-c", script]).stdio();
    let held = held.env("DIR", dir.to_str().unwrap()).timeout_ms(60_000);
    sandbox.register(&held).await;
    let url = node.config_url("/v1/spaces/default/functions/hello/logs?follow=true");
    let logs = node.request(Method::GET, &url).send().await.unwrap();
    assert_eq!(logs.status(), 200);
    let url = node.config_url("/v1/cluster/live");
    let activity = node.request(Method::GET, &url).send().await.unwrap();
    assert_eq!(activity.status(), 200);

    let restart = async {
        wait_for_file(&dir.join("started")).await;
        node.term();
        until("it drains", WAIT_MAX, || async {
            node.log().contains("draining")
        })
        .await;
        assert_keeps_serving(&node).await;
        fs::write(dir.join("gate"), "").unwrap();
    };
    let (answer, ()) = join(node.invoke("held", json!({})), restart).await;
    assert!(answer.is_ok(), "{answer:?}");
    assert!(node.exited(WAIT_MAX / 2).await.success());
    assert!(logs.bytes().await.is_ok(), "the stream ends cleanly");
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_serves_while_it_waits_for_an_event_stream() {
    let (sandbox, node) = single_node(NodeOptions::default()).await;
    let record = Record::command("events", [env!("CARGO_BIN_EXE_stream")])
        .env("SIGNS", sandbox.dir().to_str().unwrap())
        .event_format("raw")
        .timeout_ms(60_000);
    sandbox.register(&record).await;
    let route =
        json!({"event": "http", "method": "GET", "path": "/events", "functionId": "events"});
    sandbox.subscribe(&route).await;
    let request = node.request(Method::GET, &node.events_url("/events"));
    let events = request.send().await.unwrap();

    node.term();
    assert_keeps_serving(&node).await;
    fs::write(sandbox.dir().join("go"), "").unwrap();
    assert_eq!(events.text().await.unwrap(), "data: 1\n\ndata: 2\n\n");
    assert!(node.exited(WAIT_MAX).await.success());
}

/// Sends SIGTERM to a node with a worker. Once `meanwhile` has finished, the worker calls `hello` and submits a job.
async fn stopping_worker_reaches_its_node(sandbox: &Sandbox, meanwhile: impl Future<Output = ()>) {
    let script = r#"cd $DIR
        call() {
            curl -s -o /dev/null -w '%{http_code} ' -H "authorization: Bearer $HEARTH_TOKEN" "$@" \
                -d '{"function_name":"hello"}' $HEARTH_URL/invoke >>statuses
        }
        finish() {
            touch stopping
            until [ -e gate ]; do sleep 0.05; done
            call; call -H 'prefer: respond-async'; exit
        }
        trap finish TERM
        touch started
        while :; do sleep 0.05; done"#;
    let dir = sandbox.dir();
    let node = sandbox.node(0);
    let record = Record::command("tasks", ["sh", "-c", script])
        .env("DIR", dir.to_str().unwrap())
        .limit("stopTimeoutSeconds", json!(60));
    let mut worker = record.json().clone();
    worker["worker"] = json!(true);
    let path = "/v1/spaces/default/functions";
    let answer = node.config(Method::POST, path, Some(&worker)).await;
    assert_eq!(answer.status, 201, "{answer:?}");
    wait_for_file(&dir.join("started")).await;

    node.term();
    wait_for_file(&dir.join("stopping")).await;
    meanwhile.await;
    fs::write(dir.join("gate"), "").unwrap();
    assert!(node.exited(WAIT_MAX).await.success());
    assert_eq!(
        fs::read_to_string(dir.join("statuses")).unwrap(),
        "200 202 "
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn light_single_node_serves_clients_and_its_stopping_worker() {
    let (sandbox, node) = single_node(NodeOptions::default()).await;
    stopping_worker_reaches_its_node(&sandbox, assert_keeps_serving(&node)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn light_node_with_a_peer_serves_its_stopping_worker_after_its_clients() {
    let peer = NodeOptions {
        is_process_denied: true,
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder().nodes(1).node(peer).start().await;
    sandbox.register(&Record::process("hello", "hello")).await;
    let address = sandbox.node(0).functions_address();
    let refused = until("clients are refused", WAIT_MAX, || async {
        TcpStream::connect(address).is_err()
    });
    stopping_worker_reaches_its_node(&sandbox, refused).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hangup_drains_the_node() {
    let options = NodeOptions {
        // The tests may run under nohup.
        wrapper: vec!["env".to_owned(), "--default-signal=HUP".to_owned()],
        ..NodeOptions::default()
    };
    let (_sandbox, node) = single_node(options).await;
    hang_up(&node);
    assert!(node.exited(WAIT_MAX).await.success());
}

/// Plays the part of systemd: receives notifications, stores sockets, and passes them to the node's next process.
struct ServiceManager {
    dir: TempDir,
    notifications: UnixDatagram,
    stored: Vec<OwnedFd>,
}

impl ServiceManager {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let notifications = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        notifications.set_read_timeout(Some(WAIT_MAX)).unwrap();
        fs::write(dir.path().join("prelude"), "").unwrap();
        // If the tests run in a service, the node asks whether that has a stop job.
        let systemctl = dir.path().join("systemctl");
        fs::write(&systemctl, "#!/bin/sh\n").unwrap();
        fs::set_permissions(systemctl, fs::Permissions::from_mode(0o755)).unwrap();
        Self {
            dir,
            notifications,
            stored: Vec::new(),
        }
    }

    fn options(&self) -> NodeOptions {
        let dir = self.dir.path().display();
        let script = format!(
            r#"export NOTIFY_SOCKET={dir}/notify PATH={dir}:$PATH; . {dir}/prelude; exec "$@""#
        );
        NodeOptions {
            wrapper: ["bash", "-c", &script, "-"].map(str::to_owned).to_vec(),
            ..NodeOptions::default()
        }
    }

    /// Handles notifications up to the first that begins with `last`, and returns the rest of that one.
    fn handle_until(&mut self, last: &str) -> String {
        loop {
            let mut text = [0; 256];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(16))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let buffers = &mut [IoSliceMut::new(&mut text)];
            let flags = RecvFlags::CMSG_CLOEXEC;
            let received = recvmsg(&self.notifications, buffers, &mut control, flags);
            let length = received.expect("the node notifies").bytes;
            let text = String::from_utf8_lossy(&text[..length]);
            if text == "FDSTOREREMOVE=1\nFDNAME=listener\n" {
                self.stored.clear();
            }
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(sockets) = message {
                    assert_eq!(text, "FDSTORE=1\nFDNAME=listener\n");
                    // Above the numbers at which the node expects them.
                    let moved = sockets.map(|socket| fcntl_dupfd_cloexec(socket, 100).unwrap());
                    self.stored.extend(moved);
                }
            }
            if let Some(rest) = text.strip_prefix(last) {
                return rest.trim_end().to_owned();
            }
        }
    }

    /// Stops the node as for a restart.
    async fn stop(&mut self, node: &Node) {
        node.term();
        self.handle_until("FDSTORE=1");
        assert!(node.exited(WAIT_MAX).await.success());
    }

    /// Starts the node with the stored sockets, after a shell command that may change its arguments.
    fn start(&mut self, node: &Node, command: &str) {
        let count = self.stored.len();
        let mut prelude = format!("{command}\nexport LISTEN_PID=$$ LISTEN_FDS={count}\n");
        for (socket, number) in self.stored.iter().zip(3..) {
            fcntl_setfd(socket, FdFlags::empty()).unwrap();
            rustix::io::ioctl_fionbio(socket, false).unwrap();
            prelude.push_str(&format!("exec {number}<&{}-\n", socket.as_raw_fd()));
        }
        fs::write(self.dir.path().join("prelude"), prelude).unwrap();
        node.restart();
        self.handle_until("READY=1");
        assert!(self.stored.is_empty(), "a stop would leave the ports open");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_wait_while_systemd_restarts_a_single_node() {
    let mut systemd = ServiceManager::new();
    let (sandbox, node) = single_node(systemd.options()).await;
    let files = Record::command("files", ["ls", "-l", "/proc/self/fd/"]).stdio();
    sandbox.register(&files).await;
    hang_up(&node);

    systemd.stop(&node).await;
    let inode = |socket| rustix::fs::fstat(socket).unwrap().st_ino;
    let inodes: Vec<_> = systemd.stored.iter().map(inode).collect();
    let mut client = TcpStream::connect(node.functions_address()).expect("the port stays open");
    client.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let body = r#"{"function_name":"files"}"#;
    let head = "POST /invoke HTTP/1.1\r\nhost: localhost\r\nconnection: close";
    write!(
        client,
        "{head}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    systemd.start(&node, "");

    let mut response = String::new();
    client.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    assert!(response.contains(" 1 -> "), "{response}");
    for inode in inodes {
        let name = format!("socket:[{inode}]");
        assert!(!response.contains(&name), "an instance has a listener");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn systemd_is_asked_to_wait_for_a_long_drain_timeout() {
    let mut systemd = ServiceManager::new();
    let options = NodeOptions {
        env: vec![("HEARTH_NODE__DRAIN_TIMEOUT".to_owned(), "2h".to_owned())],
        ..systemd.options()
    };
    let (_sandbox, node) = single_node(options).await;

    node.term();
    let micros = systemd.handle_until("EXTEND_TIMEOUT_USEC=");
    let extension = Duration::from_micros(micros.parse().unwrap());
    assert!(extension > Duration::from_hours(2), "{extension:?}");
    assert!(node.exited(WAIT_MAX).await.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_addresses_take_effect_although_systemd_has_the_old_sockets() {
    let mut systemd = ServiceManager::new();
    let (_sandbox, node) = single_node(systemd.options()).await;
    systemd.stop(&node).await;

    // The peer listener needs the port that the stored socket of the events listener occupies.
    let events = node.events_address();
    let peer = node.peer_address();
    let swap = format!(
        r#"set -- "${{@/{events}/SWAP}}"; set -- "${{@/{peer}/{events}}}"; set -- "${{@/SWAP/{peer}}}""#
    );
    systemd.start(&node, &swap);
    let request = node.request(Method::GET, &format!("http://{peer}/"));
    let response = request.send().await.unwrap();
    assert_eq!(response.headers()["x-hearth-api"], "events");
}
