//! What a function can and cannot reach from its container: the host, the engine, other functions.

use cluster_tests::engine::PrivateEngine;
use cluster_tests::namespace::Network;
use cluster_tests::ports::Ports;
use cluster_tests::record::image;
use cluster_tests::{Builder, NodeOptions, Record, Sandbox};
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// A secret of another function.
const NEEDLE: &str = "needle-4f1c9a07";

/// Shell variables for the host's address on the containers' network (`G`) and the node's port there (`P`).
const GATEWAY: &str = "B=/busybox; A=${HEARTH_URL#http://}; G=${A%:*}; P=${A##*:};";

async fn sandbox(firewall: &str) -> (Sandbox, &'static str) {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .containers()
        .auth_required()
        .env("HEARTH_DOCKER__FIREWALL", firewall)
        .start()
        .await;
    let image = sandbox.engine().shell_image(sandbox.dir()).await;
    (sandbox, image)
}

/// Runs a script as a function, and returns what it printed.
async fn run(sandbox: &Sandbox, image: &str, id: &str, script: &str) -> String {
    let script = format!("{GATEWAY} {script}");
    let record = Record::shell(id, image, &script).timeout_ms(60_000);
    sandbox.register(&record).await;
    let answer = sandbox.node(0).invoke(id, Value::Null).await;
    assert!(answer.is_ok(), "{answer:?}\n{}", sandbox.node(0).log());
    let printed = answer.result().as_str().map(str::to_owned);
    printed.unwrap_or_else(|| panic!("{answer:?} is no text"))
}

/// A shell command that checks a port: it prints `open`, or `closed` after two seconds.
fn look(host: &str, port: &str) -> String {
    format!(
        "$B timeout 2 $B nc {host} {port} </dev/null >/dev/null 2>&1 && echo open || echo closed;"
    )
}

/// Listens on every address of this machine, like an etcd or a peer could, and closes accepted connections.
async fn open_port() -> (u16, tokio::task::JoinSet<()>) {
    let listener = TcpListener::bind("0.0.0.0:0").await.expect("a port");
    let port = listener.local_addr().expect("it is bound").port();
    let mut serving = tokio::task::JoinSet::new();
    serving.spawn(async move { while listener.accept().await.is_ok() {} });
    (port, serving)
}

/// The non-loopback addresses of this machine, which a function could guess.
fn addresses() -> Vec<String> {
    let output = std::process::Command::new("ip")
        .args(["-4", "-o", "address"])
        .output();
    let output = output.expect("ip comes with make deps").stdout;
    let lines = String::from_utf8_lossy(&output).into_owned();
    let address = |line: &str| {
        Some(
            line.split_whitespace()
                .nth(3)?
                .split('/')
                .next()?
                .to_owned(),
        )
    };
    let found = lines.lines().filter_map(address);
    found
        .filter(|address| !address.starts_with("127."))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_reach_only_the_node_on_their_host() {
    let (port, _serving) = open_port().await;
    let port = port.to_string();
    for (firewall, expected) in [("false", "open"), ("true", "closed")] {
        let (sandbox, image) = sandbox(firewall).await;
        let script = look("$G", &port);
        let printed = run(&sandbox, image, "gateway", &script).await;
        assert_eq!(printed.trim(), expected, "firewall = {firewall}");
        let own = run(&sandbox, image, "own", &look("$G", "$P")).await;
        assert_eq!(own.trim(), "open", "firewall = {firewall}");
        if firewall == "true" {
            // At once, as each takes its whole timeout.
            let in_background = |host: &String| format!("({}) &", look(host, &port));
            let scripts = addresses().iter().map(in_background).collect::<String>() + " wait";
            let printed = run(&sandbox, image, "others", &scripts).await;
            assert!(
                !printed.is_empty() && !printed.contains("open"),
                "{printed}"
            );
            // That holds for all ports, such as those of peers and the config API.
            let log = sandbox.node(0).log();
            assert!(
                log.contains("can reach only the node on this machine"),
                "{log}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_reach_host_ports_listed_in_settings() {
    let (port, _serving) = open_port().await;
    let (other, _other) = open_port().await;
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .containers()
        .env("HEARTH_DOCKER__HOST_PORTS", &port.to_string())
        .start()
        .await;
    let image = sandbox.engine().shell_image(sandbox.dir()).await;
    let scripts = [port, other].map(|port| look("$G", &port.to_string()));
    let printed = run(&sandbox, image, "ports", &scripts.concat()).await;
    assert_eq!(
        printed.split_whitespace().collect::<Vec<_>>(),
        ["open", "closed"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_can_not_reach_engine_or_other_functions() {
    let (sandbox, image) = sandbox("true").await;
    let hello = Record::container("hello", "hello")
        .env("SECRET", NEEDLE)
        .min(1);
    sandbox.register_warm(&hello, json!({})).await;
    let containers = sandbox.containers_of("hello").await;
    let network = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
    let inspect = ["inspect", "--format", network, &containers[0].id];
    let address = sandbox.engine().docker(&inspect).await;
    let address = address.trim();

    let sockets = run(
        &sandbox,
        image,
        "sockets",
        "$B find / -type s 2>/dev/null; echo none",
    )
    .await;
    assert_eq!(sockets.trim(), "none");
    let own = look("$G", "$P");
    let other = run(
        &sandbox,
        image,
        "instance",
        &format!("{own} {}", look(address, "8080")),
    )
    .await;
    assert_eq!(
        other.split_whitespace().collect::<Vec<_>>(),
        ["open", "closed"]
    );
    // The first search finds a value in its own process, which proves that the second one works.
    let search = format!(
        "X=SECRET={NEEDLE}- $B sh -c '/busybox grep -rls SECRET={NEEDLE}- /proc/[0-9]*/environ' | $B head -1; echo others:; \
         for DIR in /*; do case $DIR in /proc|/sys|/dev) ;; *) $B grep -rls SECRET={NEEDLE} $DIR;; esac; done; \
         $B grep -ls SECRET={NEEDLE} /proc/[0-9]*/environ; echo end"
    );
    let found = run(&sandbox, image, "search", &search).await;
    let (own, others) = found.split_once("others:").expect("both were searched");
    assert!(own.contains("/environ"), "{found}");
    assert_eq!(others.trim(), "end", "{found}");
    let processes = run(&sandbox, image, "processes", "$B ps -o args").await;
    assert!(!processes.contains("hello"), "{processes}");
    let rights = run(
        &sandbox,
        image,
        "rights",
        "$B grep -E 'CapEff|CapBnd|NoNewPrivs' /proc/self/status",
    )
    .await;
    // For files with capabilities, an engine grants NET_BIND_SERVICE, and the native runtime's bounding set has it and NET_RAW.
    let rights = rights
        .replace("0400", "0000")
        .replace("CapBnd:\t0000000000002400", "CapBnd:\t0000000000000000");
    for line in [
        "CapEff:\t0000000000000000",
        "CapBnd:\t0000000000000000",
        "NoNewPrivs:\t1",
    ] {
        assert!(rights.contains(line), "{line} in {rights}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_need_own_token_and_have_no_config_api() {
    let (sandbox, image) = sandbox("true").await;
    sandbox.register(&Record::container("hello", "hello")).await;
    let ask = |token: &str, rest: &str| {
        format!("$B wget -S -q -O - {token} {rest} 2>&1 | $B grep -m1 -E 'HTTP/1.1|timed out';")
    };
    let own = r#"--header "authorization: Bearer $HEARTH_TOKEN""#;
    let body = r#"--header 'content-type: application/json' --post-data '{"function_name":"hello"}' $HEARTH_URL/invoke"#;
    let functions = "$HEARTH_URL/v1/spaces/default/functions";
    for (id, script, expected) in [
        ("calls", ask(own, body), "HTTP/1.1 200"),
        ("strange", ask("", body), "HTTP/1.1 401"),
        ("config", ask(own, functions), "HTTP/1.1 404"),
        ("nobody", ask("", functions), "HTTP/1.1 401"),
    ] {
        let printed = run(&sandbox, image, id, &script).await;
        assert!(printed.contains(expected), "{id}: {printed}");
    }
}

/// A node in another network namespace than the test.
fn apart() -> (Network, Builder) {
    let ports = Ports::reserve();
    let network = Network::create(ports.number(), 1);
    let node = NodeOptions {
        place: Some(network.place(0)),
        ..NodeOptions::default()
    };
    let builder = Sandbox::builder()
        .node(node)
        .auth_required()
        .etcd_on(&network.root_address().to_string(), ports)
        .embedded();
    (network, builder)
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_in_other_network_namespace_runs_only_isolated_functions() {
    let (_network, builder) = apart();
    let sandbox = builder.containers().start().await;
    let node = sandbox.node(0);
    for (id, record) in [
        ("called", Record::container("called", "hello")),
        ("asking", Record::container("asking", "lambda").lambda()),
        ("closed", Record::container("closed", "hello").no_network()),
    ] {
        sandbox.register(&record).await;
        let refused = node.invoke(id, json!({})).await;
        assert_eq!(refused.status, 503, "{refused:?}");
        assert!(
            format!("{refused:?}").contains("docker.host"),
            "{refused:?}"
        );
    }
    let image = sandbox.engine().shell_image(sandbox.dir()).await;
    let script = r#"/busybox echo "told: ${HEARTH_URL-nothing}""#;
    let record = Record::shell("run", image, script).timeout_ms(60_000);
    sandbox.register(&record).await;
    let answer = node.invoke("run", Value::Null).await;
    assert_eq!(answer.result(), "told: nothing\n", "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lambda_functions_run_without_iptables_rules_of_engine() {
    let (network, builder) = apart();
    let work = tempfile::tempdir().expect("make a directory");
    let namespace = network.place(0).namespace;
    let engine = PrivateEngine::start_in(
        &work.path().join("engine"),
        &[&image("lambda")],
        Some(namespace),
        "--iptables=false",
    )
    .await;
    let sandbox = builder.engine(engine.engine()).start().await;
    sandbox
        .register(&Record::container("asking", "lambda").lambda())
        .await;
    let answer = sandbox.node(0).invoke("asking", json!({})).await;
    assert!(answer.is_ok(), "{answer:?}\n{}", sandbox.node(0).log());
    let log = sandbox.node(0).log();
    assert!(
        log.contains("can reach only the node on this machine"),
        "{log}"
    );
}
