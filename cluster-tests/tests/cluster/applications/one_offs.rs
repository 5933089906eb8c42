//! Instances outside a function's pool: the commands of `hearth run` and `hearth exec`, and the trial of a new secret.

use std::process::{Command, Output, Stdio};

use cluster_tests::commands::{self, run_with_input};
use cluster_tests::node::hearth;
use cluster_tests::process::with_environment;
use cluster_tests::{NodeOptions, Record, Sandbox, until};
use reqwest::Method;
use serde_json::{Value, json};

use super::{Site, WAIT_MAX};

#[tokio::test(flavor = "multi_thread")]
async fn command_runs_here_or_on_a_peer_and_ends_with_its_client() {
    let labelled = NodeOptions {
        env: vec![("HEARTH_NODE__LABELS__DISK".into(), "ssd".into())],
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder()
        .node(NodeOptions::default())
        .node(labelled)
        .start()
        .await;
    let other = sandbox.node(0);
    let own = sandbox.node(1);
    let owner = format!("{}/command/", sandbox.dir().display());
    let record = Record::command("web", ["false"])
        .env("RELEASE", "one")
        .env("OWNER", &owner);
    let record = sandbox.record(&record.on_nodes_with("disk", "ssd"));
    let made = own
        .config(Method::POST, "/v1/spaces/default/functions", Some(&record))
        .await;
    assert_eq!(made.status, 201, "{made:?}");
    sandbox.wait_known("web").await;
    for node in [&own, &other] {
        commands::check(node, "run", "web").await;
    }
    check_exec_on_peer(&sandbox).await;

    let mut client = hearth();
    client.args([
        "--api",
        &other.config_url(""),
        "run",
        "web",
        "--",
        "sleep",
        "600",
    ]);
    let mut client = client.stdin(Stdio::piped()).spawn().unwrap();
    let sleeps = || {
        with_environment(&owner)
            .iter()
            .any(|line| line.contains("sleep"))
    };
    until("the command runs", WAIT_MAX, || async { sleeps() }).await;
    client.kill().unwrap();
    client.wait().unwrap();
    until("the command is killed", WAIT_MAX, || async { !sleeps() }).await;

    for (id, body, status, expected) in [
        ("web", json!({"command": []}), 400, "names no program"),
        ("web", json!({"command": "ls"}), 400, "expected a sequence"),
        ("shop", json!({"command": ["ls"]}), 404, "shop"),
    ] {
        let path = format!("/v1/spaces/default/functions/{id}/run");
        let answer = other.config(Method::POST, &path, Some(&body)).await;
        assert!(
            answer.status == status && answer.body.contains(expected),
            "{answer:?}"
        );
    }
}

/// Starts two nodes with a write timeout of one second. The function `web` runs only on the second.
async fn start_impatient_nodes() -> Sandbox {
    let node = |disk: &str| NodeOptions {
        env: vec![
            ("HEARTH_NODE__LABELS__DISK".into(), disk.into()),
            ("HEARTH_LIMITS__WRITE_TIMEOUT".into(), "1s".into()),
        ],
        ..NodeOptions::default()
    };
    let builder = Sandbox::builder().node(node("hdd")).node(node("ssd"));
    let sandbox = Box::pin(builder.start()).await;
    let record = sandbox.record(&Record::command("web", ["false"]).on_nodes_with("disk", "ssd"));
    let functions = "/v1/spaces/default/functions";
    let made = sandbox
        .node(1)
        .config(Method::POST, functions, Some(&record))
        .await;
    assert_eq!(made.status, 201, "{made:?}");
    sandbox.wait_known("web").await;
    sandbox
}

/// Runs a pipeline against both nodes at once, and checks the byte count that it prints. `run` stands for
/// Enters a process on the labelled node, through the other node.
async fn check_exec_on_peer(sandbox: &Sandbox) {
    let node = sandbox.node(0);
    let record = Record::process("hello", "hello").env("RELEASE", "one");
    let mut record = sandbox.record(&record.on_nodes_with("disk", "ssd"));
    record["healthCommand"] = json!(["sh", "-c", "test $PORT"]);
    let path = "/v1/spaces/default/functions";
    let made = node.config(Method::POST, path, Some(&record)).await;
    assert_eq!(made.status, 201, "{made:?}");
    sandbox.wait_known("hello").await;
    let early = run_with_input(&node, &["exec", "hello", "--", "true"], b"");
    let error = String::from_utf8_lossy(&early.stderr);
    assert!(error.contains("has no running instance"), "{early:?}");
    let answer = node.invoke("hello", json!({})).await;
    assert!(answer.is_ok(), "{answer:?}");
    commands::check(&node, "exec", "hello").await;
}

/// `hearth run web --`.
fn check_pipeline(sandbox: &Sandbox, pipeline: &str, bytes: u32) {
    let script = format!(r#"run() {{ "$program" --api "$api" run web -- "$@"; }}; {pipeline}"#);
    let running = [0, 1].map(|index| {
        let mut shell = Command::new("bash");
        shell.args(["-o", "pipefail", "-c", &script]);
        shell
            .env_clear()
            .env("PATH", std::env::var_os("PATH").expect("PATH is set"));
        shell.env("HOME", sandbox.dir());
        shell.env("program", hearth().get_program());
        shell.env("api", sandbox.node(index).config_url(""));
        shell.env("bytes", bytes.to_string());
        shell
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        shell.spawn().expect("bash starts")
    });
    for output in running.map(|shell| shell.wait_with_output().expect("bash ends")) {
        let counted = String::from_utf8_lossy(&output.stdout).trim().parse();
        assert!(
            output.status.success() && counted == Ok(bytes),
            "{output:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn export_waits_for_a_reader_that_pauses_beyond_the_write_timeout() {
    let sandbox = start_impatient_nodes().await;
    check_pipeline(
        &sandbox,
        "run head -c $bytes /dev/zero | (sleep 4; wc -c)",
        8 << 20,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn long_slow_statement_and_late_reader_lose_no_bytes() {
    let sandbox = start_impatient_nodes().await;
    let import = "head -c $bytes /dev/zero | run sh -c 'sleep 45; wc -c'";
    check_pipeline(&sandbox, import, 32 << 20);
    // The command exits at once. Its output waits in the sockets, while input keeps arriving.
    let export =
        "run head -c $bytes /dev/zero < <(while echo; do sleep 1; done) | (sleep 25; wc -c)";
    check_pipeline(&sandbox, export, 1 << 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_ends_when_its_user_loses_access() {
    let builder = Sandbox::builder().nodes(1).embedded().auth_required();
    let sandbox = Box::pin(builder.start()).await;
    let node = sandbox.node(0);
    let client = sandbox.client();
    let record = sandbox.record(&Record::command("web", ["false"]));
    let functions = "/v1/spaces/default/functions";
    let made = node.config(Method::POST, functions, Some(&record)).await;
    assert_eq!(made.status, 201, "{made:?}");
    let login = json!({"email": "ada@example.com", "password": "password123"});
    let mut admin = login.clone();
    admin["role"] = json!("admin");
    let user = node.config(Method::POST, "/v1/users", Some(&admin)).await;
    let user: Value = serde_json::from_str(&user.body).unwrap();
    let tokens = client.post(node.functions_url("/api/v1/users/login"));
    let tokens = tokens.json(&login).send().await.unwrap();
    let tokens: Value = tokens.json().await.unwrap();

    let run = client.post(node.config_url(&format!("{functions}/web/run")));
    let run = run.bearer_auth(tokens["token"].as_str().unwrap());
    let running = run
        .json(&json!({"command": ["sleep", "600"]}))
        .send()
        .await
        .unwrap();
    assert_eq!(running.status(), 200);
    let path = format!("/v1/users/{}?confirm=true", user["id"].as_str().unwrap());
    let demotion = json!({"role": "member"});
    let demoted = node.config(Method::PATCH, &path, Some(&demotion)).await;
    assert_eq!(demoted.status, 200, "{demoted:?}");
    let ended = tokio::time::timeout(WAIT_MAX, running.text()).await;
    let output = ended.unwrap().unwrap();
    assert!(output.contains("access was revoked"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_is_stored_only_if_an_instance_passes_with_it() {
    let site = Site::start(1).await;
    let secret = |words: &[&str], input: &str| {
        run_with_input(&site.node, &[&["secret"], words].concat(), input.as_bytes())
    };
    let refused = |output: Output, expected: &str| {
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(expected),
            "{output:?}"
        );
    };
    let stored = async || {
        site.node
            .config(Method::GET, "/v1/spaces/default/secrets", None)
            .await
            .body
    };
    let serves = async |password: &str| {
        until("the value reaches the site", WAIT_MAX, || async {
            site.page("/password").await["password"] == password
        })
        .await;
    };
    assert!(
        secret(&["import", "-"], "user=a\nexport password='a'\nunused=\n")
            .status
            .success()
    );
    let mut web = site.server("one");
    web["function"]["health"] = json!("/healthz");
    web["function"]["provider"]["secrets"] = json!([{"name": "password", "env": "PASSWORD"}, {"name": "user", "env": "USER_OF_PASSWORD"}]);
    site.deploy(json!({"web": web})).await;
    site.wait_served("one").await;
    let page = site.page("/password").await;
    let secrets = stored().await;

    refused(
        secret(&["set", "password", "--file", "-"], "b"),
        "GET /healthz answered 500",
    );
    refused(
        secret(&["import", "-"], "new=1\nuser=b\npassword=c"),
        "function web fails",
    );
    refused(secret(&["import", "-"], "new=1\nuser"), "standard input:2:");
    assert_eq!(
        (site.page("/password").await, stored().await),
        (page, secrets)
    );
    site.wait_processes("web", "one", 1).await;

    assert!(
        secret(&["import", "-"], "user=b\r\npassword=b\r\n")
            .status
            .success()
    );
    serves("b").await;
    let shown = run_with_input(
        &site.node,
        &["run", "web", "--", "printenv", "PASSWORD"],
        b"",
    );
    assert_eq!(shown.stdout, b"b\n", "{shown:?}");

    for name in ["user", "password"] {
        assert!(
            secret(&["set", name, "--force", "--file", "-"], "c")
                .status
                .success()
        );
    }
    until("the forced value reaches the site", WAIT_MAX, || async {
        super::visit(&site.node, "/password")
            .await
            .body
            .contains(r#""password":"c""#)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_go_to_the_space_of_the_application_in_the_directory() {
    let site = Site::start(1).await;
    let manifest = "app = \"site\"\nspace = \"team\"\n[functions.web]\n";
    std::fs::write(site.state.join("hearth.toml"), manifest).unwrap();
    std::fs::write(site.state.join(".env"), "KEY=1").unwrap();
    for (options, space) in [(&[][..], "team"), (&["--space", "other"], "other")] {
        let mut command = hearth();
        command.args([
            "--api",
            &site.node.config_url(""),
            "secret",
            "import",
            ".env",
        ]);
        let output = command
            .args(options)
            .current_dir(&site.state)
            .output()
            .unwrap();
        assert_eq!(
            output.stdout,
            format!("set KEY in space {space}\n").as_bytes(),
            "{output:?}"
        );
    }
}
