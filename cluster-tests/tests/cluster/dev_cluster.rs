//! `hearth dev --nodes 3`: its output, failover, restarts, and what it leaves behind.

use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::process::{Process, with_environment};
use cluster_tests::{client, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_mins(1);
const READY: &str = "The cluster is ready.";

/// A project directory, and a block of ports for its cluster.
struct Project {
    dir: TempDir,
    first_port: u16,
    _ports: Ports,
}

impl Project {
    fn new() -> Self {
        let ports = Ports::reserve();
        Self {
            dir: tempfile::tempdir().expect("make a directory"),
            first_port: ports.take(),
            _ports: ports,
        }
    }

    fn address(&self, offset: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + offset)
    }

    fn command(&self) -> Command {
        let mut command = hearth();
        command.current_dir(&self.dir).args(["dev", "--nodes", "3"]);
        command.args(["--docker-host", "unix:///nonexistent/docker.sock"]);
        for (offset, listener) in (0..).zip(["functions", "events", "config", "peer"]) {
            command.arg(format!("--{listener}-listen={}", self.address(offset)));
        }
        command.env("DEV_CLUSTER_TEST", self.dir.path());
        command
    }

    fn spawn(&self, command: Command) -> Process {
        Process::spawn("hearth dev", command, &self.dir.path().join("output"))
    }

    fn process_id(&self, name: &str) -> Option<i32> {
        let file = self.dir.path().join(format!(".hearth/cluster/{name}.pid"));
        std::fs::read_to_string(file).ok()?.trim().parse().ok()
    }

    fn kill9(&self, name: &str) {
        let id = self.process_id(name).expect("there is a PID file");
        kill(Pid::from_raw(id), Signal::SIGKILL).expect("kill the process");
    }

    async fn expect_serving(&self, nodes: &[u16]) {
        let client = client();
        for node in nodes {
            let url = format!("http://{}/invoke", self.address((node - 1) * 10));
            eventually(&format!("n{node} serves"), WAIT_MAX, || async {
                match send(client.post(&url).json(&json!({"function_name": "cat"}))).await {
                    Ok(answer) if answer.is_ok() => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
        }
    }

    async fn expect_no_processes(&self) {
        let marker = format!("DEV_CLUSTER_TEST={}", self.dir.path().display());
        eventually("no process is left", WAIT_MAX, || async {
            let left = with_environment(&marker).join("\n");
            left.is_empty().ok_or(left)
        })
        .await;
    }
}

async fn expect_output(dev: &Process, text: &str) {
    eventually(&format!("it prints {text:?}"), WAIT_MAX, || async {
        let log = dev.log();
        log.contains(text).ok_or(log)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_survives_kills_and_restarts_on_request() {
    let project = Project::new();
    let dev = project.spawn(project.command());
    expect_output(&dev, READY).await;
    assert!(dev.log().lines().count() < 15, "{}", dev.log());

    let second = project.command().output().expect("run hearth");
    let error = String::from_utf8_lossy(&second.stderr);
    assert!(error.contains("another `hearth dev`"), "{second:?}");
    let id = project.process_id("n2").expect("there is a PID file");
    assert!(dev.log().contains(&format!("n2    {id} ")), "{}", dev.log());

    let mut register = hearth();
    register.arg(format!("--api=http://{}", project.address(2)));
    register.args("function register cat --process --contract stdio -- cat".split(' '));
    let registered = register.output().expect("run hearth");
    assert!(registered.status.success(), "{registered:?}");
    project.expect_serving(&[1, 2, 3]).await;

    for name in ["n1", "etcd"] {
        project.kill9(name);
        let advice = format!("To bring {name} back, run: kill -USR1 {}", dev.id());
        expect_output(&dev, &advice).await;
        assert_eq!(project.process_id(name), None);
        project.expect_serving(&[2, 3]).await;
    }
    dev.signal(Signal::SIGUSR1);
    expect_output(&dev, "Restarting etcd, n1.").await;
    expect_output(&dev, "n1 is ready again").await;
    project.expect_serving(&[1]).await;

    project.kill9("n3");
    expect_output(&dev, "n3 was killed by SIGKILL").await;
    dev.signal(Signal::SIGINT);
    assert!(dev.exited(WAIT_MAX).await.success(), "{}", dev.log());
    project.expect_no_processes().await;
    assert_eq!(project.process_id("dev"), None);
    let log = std::fs::read_to_string(project.dir.path().join(".hearth/cluster/n3.log"));
    let log = log.expect("read the log");
    assert!(log.contains("draining"), "n3 did not clean up: {log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn light_dev_cluster_survives_a_kill_before_it_is_ready() {
    let project = Project::new();
    let dev = project.spawn(project.command());
    eventually("n2 has started", WAIT_MAX, || async {
        project.process_id("n2").ok_or_else(|| dev.log())
    })
    .await;
    project.kill9("n2");
    expect_output(&dev, "n2 was killed by SIGKILL").await;
    dev.signal(Signal::SIGUSR1);
    expect_output(&dev, READY).await;
    expect_output(&dev, "n2 is ready again").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_shows_why_a_node_did_not_start() {
    let project = Project::new();
    let _taken = TcpListener::bind(project.address(10)).expect("bind the port of n2");
    let dev = project.spawn(project.command());
    assert_eq!(dev.exited(WAIT_MAX).await.code(), Some(1));
    expect_output(&dev, "n2 exited with code 69").await;
    expect_output(&dev, "address already in use").await;
    project.expect_no_processes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_passes_flags_on_and_dies_with_its_supervisor() {
    let project = Project::new();
    std::fs::write(project.dir.path().join("token"), "t".repeat(32)).expect("write a file");
    let mut command = project.command();
    command.args(["--auth", "required", "--admin-token-file", "token"]);
    let dev = project.spawn(command);
    expect_output(&dev, READY).await;
    let url = format!("http://{}/v1/spaces/default/functions", project.address(12));
    let response = client().get(url).send().await.expect("n2 responds");
    assert_eq!(response.status(), 401);
    dev.kill9();
    project.expect_no_processes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_without_etcd_says_that_its_nodes_share_a_process() {
    let project = Project::new();
    let mut command = project.command();
    command.env("PATH", "/nonexistent");
    let dev = project.spawn(command);
    expect_output(&dev, "To try failover, install etcd").await;
    expect_output(&dev, &format!("n3    {} ", dev.id())).await;
    assert!(!dev.log().contains("INFO"), "{}", dev.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn light_admin_of_a_dev_cluster_is_recovered_without_naming_a_directory() {
    let project = Project::new();
    let config = project.dir.path().join("config");
    let mut command = project.command();
    command.args(["--auth", "required"]);
    command.env("XDG_CONFIG_HOME", &config);
    let dev = project.spawn(command);
    expect_output(&dev, READY).await;

    std::fs::write(project.dir.path().join("password"), "remembered").expect("write a file");
    let mut recover = hearth();
    recover.current_dir(&project.dir);
    recover.env("XDG_CONFIG_HOME", &config);
    recover.args("--dev admin recover ada@example.com --password-file password".split(' '));
    let recovered = recover.output().expect("run hearth");
    assert!(recovered.status.success(), "{recovered:?}");
}
