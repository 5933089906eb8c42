//! The errors of the binary if it cannot start with its settings, and what it can start without.

use std::process::{Command, Output, Stdio};
use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::{NodeOptions, Sandbox, until};
use nix::sys::signal::Signal;
use reqwest::Method;

/// Fault points, where a process kills itself, are only for the tests of the queue.
#[test]
fn release_binary_has_no_fault_points() {
    let has = |text: &str| {
        let options = ["--text", "--quiet", "--fixed-strings", text];
        let mut grep = Command::new("grep");
        let found = grep.args(options).arg(hearth().get_program()).status();
        match found.expect("grep runs").code() {
            Some(0) => true,
            Some(1) => false,
            other => panic!("grep ended with {other:?}"),
        }
    };
    let sources = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../crates/queue/src/delivery.rs"
    );
    let text = std::fs::read_to_string(sources).expect("read a source");
    let named = text.split("fault_point!(\"").skip(1);
    let named: Vec<_> = named.filter_map(|rest| rest.split('"').next()).collect();
    assert!(named.len() > 3, "{named:?}");
    let found: Vec<_> = named.iter().filter(|name| has(name)).collect();
    assert!(found.is_empty(), "{found:?}");
    assert!(
        has("hearth_queue_drift"),
        "the search finds texts of the queue"
    );
}

#[test]
fn invalid_setting_exits_64_with_key_value_and_expectation() {
    let dir = tempfile::tempdir().expect("make a directory");
    let short = dir.path().join("short-secret");
    std::fs::write(&short, "too short").expect("write a file");
    let short = short.to_str().expect("temporary directories are UTF-8");

    check(
        &[("HEARTH_LISTEN__FUNCTIONS", "nonsense")],
        &[],
        &["listen.functions", "nonsense"],
    );
    check(&[("HEARTH_NODE__NOPE", "1")], &[], &["node.nope"]);
    check(&[("HEARTH_NOPE__NAME", "x")], &[], &["nope"]);
    check(
        &[("HEARTH_NODE__DRAIN_TIMEOUT", "soon")],
        &[],
        &["node.drain_timeout", "soon"],
    );
    check(
        &[("HEARTH_LOGS__FORMAT", "xml")],
        &[],
        &["logs.format", "xml", "json"],
    );
    check(
        &[("HEARTH_CLUSTER__PHI_THRESHOLD", "-1")],
        &[],
        &["cluster.phi_threshold", "-1"],
    );
    check(
        &[],
        &["--peer-listen", "nonsense"],
        &["listen.peer", "nonsense"],
    );
    check(&[], &["--name", "two words"], &["node.name", "two words"]);
    check(
        &[],
        &["--etcd", "not a url"],
        &["store.etcd.endpoints", "not a url"],
    );
    check(
        &[],
        &["--cluster-secret-file", short],
        &["cluster.secret_file", "32"],
    );
    check(
        &[],
        &["--cluster-secret-file", "/nonexistent"],
        &["cluster.secret_file", "/nonexistent"],
    );
    check(
        &[],
        &["--auth", "sometimes"],
        &["auth.mode", "sometimes", "required"],
    );
    check(
        &[],
        &["--tls-cert-file", short],
        &["tls.key_file", "not set"],
    );
    check(
        &[],
        &["--tls-cert-file", short, "--tls-key-file", short],
        &["tls.cert_file", short, "a certificate as PEM"],
    );
}

#[test]
fn unloadable_plugin_exits_64_with_reason() {
    let dir = tempfile::tempdir().expect("make a directory");
    let text = dir.path().join("text.wasm");
    std::fs::write(&text, "no module").expect("write a file");
    let text = text.to_str().expect("temporary directories are UTF-8");
    check(
        &[],
        &["--plugin", "/nonexistent.wasm"],
        &[
            "plugins.load.0.path is \"/nonexistent.wasm\"",
            "it cannot be read: No such file",
        ],
    );
    check(
        &[],
        &["--plugin", text],
        &["plugins.load.0.path", "not a supported WebAssembly module"],
    );
    check(
        &[(
            "HEARTH_PLUGINS__LOAD",
            "[{path=\"/a/x.wasm\"}, {path=\"/b/x.wasm\"}]",
        )],
        &[],
        &["plugins.load.1.name", "\"x\"", "no other plugin"],
    );
    check(
        &[(
            "HEARTH_PLUGINS__LOAD",
            "[{path=\"/a/x.wasm\", on_failure=\"pray\"}]",
        )],
        &[],
        &["plugins.load.0.on_failure", "pray", "refuse, continue"],
    );
}

#[test]
fn binding_beyond_loopback_without_auth_is_refused() {
    for flag in ["--functions-listen", "--events-listen", "--config-listen"] {
        check(
            &[],
            &[flag, "0.0.0.0:0"],
            &["0.0.0.0", "127.0.0.1", "--auth required"],
        );
    }
}

#[test]
fn effective_settings_are_printed_without_secrets() {
    let output = run(hearth()
        .args(["settings", "--name", "shown"])
        .env("HEARTH_STORE__ETCD__USER", "somebody")
        .env("HEARTH_STORE__ETCD__PASSWORD", "hunter2hunter2")
        .env("HEARTH_NODE__DRAIN_DELAY", "7s"));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{output:?}");
    assert!(text.contains("shown") && text.contains("7s"), "{text}");
    assert!(
        text.contains("<redacted>") && !text.contains("hunter2"),
        "{text}"
    );
}

#[test]
fn help_names_the_commands() {
    let output = run(hearth().arg("--help"));
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{output:?}");
    for command in ["node", "dev", "settings", "function", "cluster"] {
        assert!(text.contains(command), "{command} is not in:\n{text}");
    }
}

#[test]
fn port_in_use_is_named_with_its_option() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let busy = taken.local_addr().expect("its address");
    let listeners = [
        "--functions-listen",
        "--events-listen",
        "--config-listen",
        "--peer-listen",
    ];
    let inner = "--set listen.inner_port";
    for option in listeners.into_iter().chain([inner]) {
        let dir = tempfile::tempdir().expect("make a directory");
        let mut command = hearth();
        command.args(["node", "--data-dir"]).arg(dir.path());
        let port = |of: &str| if of == option { busy.port() } else { 0 };
        for listener in listeners {
            command.arg(format!("{listener}=127.0.0.1:{}", port(listener)));
        }
        command.arg(format!("--set=listen.inner_port={}", port(inner)));
        let output = run(&mut command);
        let errors = errors_of(&output);
        assert_eq!(output.status.code(), Some(69), "{errors}");
        for expected in [
            format!("{busy}: address already in use"),
            format!("choose another port with {option}"),
        ] {
            assert!(errors.contains(&expected), "{expected}: {errors}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_in_use_is_refused() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let dir = sandbox.node(0).data_dir();

    let mut command = hearth();
    command
        .args(["node", "--data-dir"])
        .arg(&dir)
        .args(["--functions-listen", "127.0.0.1:0"]);
    command.args([
        "--events-listen",
        "127.0.0.1:0",
        "--config-listen",
        "127.0.0.1:0",
    ]);
    command.args(["--peer-listen", "127.0.0.1:0"]);
    let output = tokio::task::spawn_blocking(move || run(&mut command))
        .await
        .expect("it ran");

    let errors = errors_of(&output);
    assert!(!output.status.success(), "{errors}");
    assert!(errors.contains(dir.to_str().expect("UTF-8")), "{errors}");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_of_a_running_node_is_refused() {
    let sandbox = Sandbox::builder().nodes(1).start().await;
    let second = sandbox.add_node(NodeOptions {
        data_dir: Some(sandbox.node(0).data_dir()),
        ..NodeOptions::default()
    });
    assert!(!second.exited(Duration::from_secs(30)).await.success());
    assert!(second.log().contains("is in use by another node"));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_starts_and_reports_missing_store_and_engine() {
    let sandbox = Sandbox::builder().nodes(1).start().await;
    let options = NodeOptions {
        store_url: Some("http://127.0.0.1:9".into()),
        ..NodeOptions::default()
    };
    let node = sandbox.add_node(options);

    until("its status answers", Duration::from_secs(20), || async {
        node.try_config(Method::GET, "/v1/status", None)
            .await
            .is_ok_and(|answer| answer.status == 200)
    })
    .await;
    let ready = node.config(Method::GET, "/v1/ready", None).await;
    assert_eq!(ready.status, 503, "{ready:?}");
    until("its log names both", Duration::from_secs(20), || async {
        let log = node.log();
        log.contains("127.0.0.1:9") && log.contains("/nonexistent/docker.sock")
    })
    .await;
    node.term();
    assert!(
        node.exited(Duration::from_secs(40)).await.success(),
        "it can be stopped in that state"
    );
}

/// Runs `hearth node` with invalid settings, checks its exit code and error message, and returns the message.
#[track_caller]
fn check(env: &[(&str, &str)], flags: &[&str], parts: &[&str]) -> String {
    let dir = tempfile::tempdir().expect("make a directory");
    let mut command = hearth();
    command
        .arg("node")
        .arg("--data-dir")
        .arg(dir.path())
        .envs(env.iter().copied())
        .args(flags);
    let output = run(&mut command);
    let errors = errors_of(&output);
    assert_eq!(
        output.status.code(),
        Some(64),
        "{env:?} {flags:?}: {errors}"
    );
    for part in parts {
        assert!(
            errors.contains(part),
            "{env:?} {flags:?}: {part} is not in: {errors}"
        );
    }
    errors
}

/// Runs a command that should end by itself, for 20 s at most.
#[track_caller]
fn run(command: &mut Command) -> Output {
    let child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let id = nix::unistd::Pid::from_raw(i32::try_from(child.id()).expect("process ids are small"));
    let (done, ended) = std::sync::mpsc::channel();
    let watch = std::thread::spawn(move || {
        if ended.recv_timeout(Duration::from_secs(20)).is_err() {
            let _ = nix::sys::signal::kill(id, Signal::SIGKILL);
        }
    });
    let output = child.wait_with_output().expect("read its output");
    let _ = done.send(());
    watch.join().expect("the watch does not panic");
    output
}

fn errors_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
