//! `hearth dev` in a function's directory: deploys the function, and its next version when a file has changed.

use std::path::Path;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::images::Image;
use cluster_tests::node::hearth;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::{Engine, client, eventually, program};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::process::Command;

/// How long a step may take on a busy machine.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// A node of `hearth dev`.
struct Dev {
    process: Process,
    functions: String,
}

impl Dev {
    /// Starts it in a directory for the space `staging`, on free ports and with the engine at `docker_host`.
    fn start(dir: &Path, ports: &Ports, log: &Path, docker_host: &str) -> Self {
        Self::start_with(dir, ports, log, &["--docker-host", docker_host])
    }

    fn start_with(dir: &Path, ports: &Ports, log: &Path, flags: &[&str]) -> Self {
        let functions = format!("127.0.0.1:{}", ports.take());
        let mut command = hearth();
        command.current_dir(dir).args(["dev", "--space", "staging"]);
        command.args(flags);
        command.args(["--set", &format!("cluster.id={}", cluster_id(ports))]);
        command.args(["--functions-listen", &functions]);
        for flag in ["--events-listen", "--config-listen", "--peer-listen"] {
            let address = format!("127.0.0.1:{}", ports.take());
            command.args([flag, &address]);
        }
        Self {
            process: Process::spawn("hearth dev", command, log),
            functions,
        }
    }

    /// Waits until the function `greet` answers with this result.
    async fn answers(&self, expected: Value) {
        let client = client();
        let url = format!("http://{}/invoke", self.functions);
        let body = json!({ "function_name": "greet", "payload": "Ada", "space": "staging" });
        eventually(&format!("greet answers {expected}"), WAIT_MAX, || async {
            match send(client.post(&url).json(&body)).await {
                Ok(answer) if answer.is_ok() && answer.result() == expected => Ok(()),
                Ok(answer) => Err(answer.summary()),
                Err(lost) => Err(format!("{lost:?}")),
            }
        })
        .await;
    }

    async fn logs(&self, text: &str) {
        let is_logged = || async {
            let log = self.process.log();
            log.contains(text).ok_or(log)
        };
        eventually(&format!("it prints {text:?}"), WAIT_MAX, is_logged).await;
    }
}

fn cluster_id(ports: &Ports) -> String {
    format!("t{}-{}", std::process::id(), ports.number())
}

/// Replaces a text in a file, as a user does in an editor.
fn edit(path: &Path, from: &str, to: &str) {
    let text = std::fs::read_to_string(path).expect("read a file");
    assert!(text.contains(from), "{}: {text}", path.display());
    std::fs::write(path, text.replace(from, to)).expect("write a file");
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_serves_changed_function() {
    let work = tempfile::tempdir().expect("make a directory");
    let mut new = Command::from(hearth());
    new.args(["new", "--lang", "python", "greet"])
        .current_dir(work.path());
    program::stdout_of("hearth new", new).await;
    let dir = work.path().join("greet");
    let ports = Ports::reserve();
    let dev = Dev::start(
        &dir,
        &ports,
        &work.path().join("dev.log"),
        "unix:///nonexistent/docker.sock",
    );
    dev.answers(json!({ "hello": "Ada" })).await;

    dev.logs("deployed; waiting for changes").await;
    edit(&dir.join("main.py"), "hello", "welcome");
    dev.answers(json!({ "welcome": "Ada" })).await;

    // After a failure the old version answers, and the next change is deployed.
    edit(&dir.join("hearth.toml"), "memoryMb = 128", "memoryMb = 1");
    dev.logs("not deployed: `hearth up` failed").await;
    dev.answers(json!({ "welcome": "Ada" })).await;
    edit(&dir.join("main.py"), "welcome", "goodbye");
    edit(&dir.join("hearth.toml"), "memoryMb = 1", "memoryMb = 128");
    dev.answers(json!({ "goodbye": "Ada" })).await;

    dev.process.signal(Signal::SIGTERM);
    let log = || dev.process.log();
    assert!(dev.process.exited(WAIT_MAX).await.success(), "{}", log());
    assert!(dir.join(".hearth/store.redb").is_file(), "{}", log());
    assert!(dir.join(".hearth/.gitignore").is_file());
}

/// It has no `process` table, so `--process` runs its `command`.
const GREETER: &str = r#"app = "greeter"
[defaults]
secrets = [{ name = "greeting", env = "GREETING" }]
[functions.greet]
contract = "stdio"
command = ["sh", "-c", "echo greeting someone >&2; printf $GREETING"]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn dev_continues_after_a_missing_secret_is_set_and_shows_output() {
    let work = tempfile::tempdir().expect("make a directory");
    let dir = work.path().join("project");
    std::fs::create_dir(&dir).expect("make a directory");
    std::fs::write(dir.join("hearth.toml"), GREETER).expect("write a file");
    let ports = Ports::reserve();
    let log = work.path().join("dev.log");
    let dev = Dev::start_with(
        &dir,
        &ports,
        &log,
        &[
            "--process",
            "--docker-host",
            "unix:///nonexistent/docker.sock",
        ],
    );
    dev.logs("not deployed").await;
    assert!(
        dev.process.log().contains("hearth --dev secret set"),
        "{}",
        dev.process.log()
    );

    let secrets = work.path().join("secrets.env");
    std::fs::write(&secrets, "greeting=hello").expect("write a file");
    let mut import = Command::from(hearth());
    import
        .args(["--dev", "secret", "import", "--space", "staging"])
        .arg(secrets)
        .current_dir(&dir);
    // `--dev` must not use this address, where nothing listens.
    import.env("HEARTH_API", format!("http://127.0.0.1:{}", ports.take()));
    program::stdout_of("hearth secret import", import).await;
    dev.answers(json!("hello")).await;
    dev.logs("greeting someone").await;
    assert!(!dev.process.log().contains("INFO"), "{}", dev.process.log());

    edit(
        &dir.join("hearth.toml"),
        r#"["sh","#,
        r#"["no-such-shell","#,
    );
    dev.logs(r#"the program "no-such-shell" was not found"#)
        .await;
    dev.answers(json!("hello")).await;
}

/// Its release command counts the releases in Redis, and `greet` answers with that number.
const COUNTER: &str = r#"app = "counter"
[functions.db]
image.from = "hearth-test-redis:latest"
worker = true
port = 6379
env.RELEASE = "first"
volumes.data = { path = "/data", sizeMb = 32 }

[functions.greet]
image.from = "hearth-test-redis:latest"
contract = "stdio"
needs = ["db"]
env.RELEASE = "first"
release = ["redis-cli", "-h", "db.internal", "incr", "releases"]
command = ["redis-cli", "-h", "db.internal", "get", "releases"]
"#;

#[tokio::test(flavor = "multi_thread")]
async fn dev_has_private_names_and_keeps_volumes() {
    let engine = Engine::suite();
    let ports = Ports::reserve();
    Image::Redis.load(&engine).await;
    let work = tempfile::tempdir().expect("make a directory");
    let dir = work.path();
    let cluster = cluster_id(&ports);
    std::fs::write(dir.join("hearth.toml"), COUNTER).expect("write a file");
    let stop = async |dev: Dev, signal| {
        dev.process.signal(signal);
        assert!(
            dev.process.exited(WAIT_MAX).await.success(),
            "{}",
            dev.process.log()
        );
        assert_eq!(engine.containers(&cluster).await, []);
    };

    let dev = Dev::start(dir, &ports, &dir.join("first.log"), engine.host());
    dev.logs("greet has VOLUME /data").await;
    dev.logs("deployed; waiting for changes").await;
    dev.answers(json!("1\n")).await;
    edit(&dir.join("hearth.toml"), "first", "second");
    dev.logs("release 2 of counter is live").await;
    dev.answers(json!("2\n")).await;
    stop(dev, Signal::SIGTERM).await;

    let dev = Dev::start(dir, &ports, &dir.join("second.log"), engine.host());
    dev.logs("nothing changed").await;
    dev.answers(json!("2\n")).await;
    stop(dev, Signal::SIGINT).await;
    engine.remove_all(&cluster);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_show_data_directory_of_project() {
    let work = tempfile::tempdir().expect("make a directory");
    let root = work.path().canonicalize().expect("it exists");
    let dir = root.join("src");
    std::fs::create_dir(&dir).expect("make a directory");
    std::fs::write(root.join("hearth.toml"), "").expect("write a file");
    let check = async |expected: &str| {
        let mut command = Command::from(hearth());
        command.arg("settings").current_dir(&dir);
        let settings = program::stdout_of("hearth settings", command).await;
        let expected = format!("data_dir = \"{expected}\"");
        assert!(settings.contains(&expected), "{expected}: {settings}");
    };
    check(&root.join(".hearth").display().to_string()).await;
    // The first release made it where the node was started.
    std::fs::create_dir(dir.join("hearth-data")).expect("make a directory");
    check("hearth-data").await;
}
