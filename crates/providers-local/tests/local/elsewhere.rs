//! Engines that are remote or restart, and registries that refuse: the provider against a mock engine.

use std::assert_matches;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use config::settings::{
    ContainersSettings, DockerSettings, LambdaSettings, LimitsSettings, LogsSettings,
    RegistrySettings, Secret,
};
use futures_util::StreamExt;
use protocol::{Function, Generation, NodeId};
use providers::output::Line;
use providers::{AnswerLimits, Error, FoundInstance, Launch, Outputs};
use providers_local::docker::Docker;
use providers_local::{Callers, Lambda, SecretDirs, Setup};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::mock_engine::{Behaviour, ENDLESS_IMAGE, IMAGE, MockEngine, UnrelatedServer};
use super::program::{eventually, function, invocation, spec};

/// A node's provider; its tasks end with it.
struct Node {
    docker: Docker,
    outputs: Outputs,
    _listeners: mpsc::Receiver<TcpListener>,
    _stop: DropGuard,
}

fn node(engine: &MockEngine, settings: DockerSettings) -> Node {
    let (sender, listeners) = mpsc::channel(4);
    let stop = CancellationToken::new();
    let node = NodeId::random();
    let outputs = Outputs::new(&LogsSettings::default(), "n1");
    let docker = Docker::connect(Setup {
        settings: DockerSettings {
            host: Some(engine.host()),
            firewall: false,
            ..settings
        },
        containers: ContainersSettings {
            spare_sandboxes: 0,
            ..ContainersSettings::default()
        },
        packages: None,
        blocked: providers_local::BlockedDestinations::default(),
        outbound: None,
        firewall_failures: tokio::sync::watch::Sender::default(),
        stop_grace: Duration::from_secs(1),
        answer_limits: AnswerLimits::new(&LimitsSettings::default()),
        cluster: "mock".into(),
        secrets: SecretDirs::open(Path::new("/dev/shm"), &node),
        node,
        generation: Generation(1),
        data_dir: engine.directory().to_owned(),
        outputs: outputs.clone(),
        callers: Callers::new(SocketAddr::from(([127, 0, 0, 1], 1)), sender),
        lambda: Lambda::new(&LambdaSettings::default()),
        tasks: TaskTracker::new(),
        stop: stop.clone(),
    });
    Node {
        docker,
        outputs,
        _listeners: listeners,
        _stop: stop.drop_guard(),
    }
}

fn container(contract: &str, image: &str, port: u16) -> Arc<Function> {
    function(json!({
        "functionId": "f",
        "type": "container",
        "provider": {"image": image, "contract": contract, "port": port},
    }))
}

/// An engine whose containers have an address that an unrelated server has on this machine.
async fn remote_engine(publishes_here: bool) -> (MockEngine, UnrelatedServer, u16) {
    let unrelated = UnrelatedServer::listen(SocketAddr::from(([127, 0, 0, 77], 0))).await;
    let engine = MockEngine::start(Behaviour {
        publishes_here,
        address: "127.0.0.77".into(),
        ..Behaviour::default()
    });
    let port = unrelated.port();
    (engine, unrelated, port)
}

#[tokio::test]
async fn an_engine_elsewhere_is_refused_before_anyone_is_connected_to() {
    let (engine, unrelated, port) = remote_engine(false).await;
    let node = node(&engine, DockerSettings::default());
    for contract in ["http", "lambda"] {
        let function = container(contract, IMAGE, port);
        let refused = node.docker.start(spec(&function)).await.unwrap_err();
        assert_matches!(
            &refused,
            Error::EngineUnavailable { why } if why.contains("docker.host"),
            "{contract}: {refused}"
        );
    }
    let function = container("http", IMAGE, port);
    let found = FoundInstance {
        id: engine.add_container().parse().unwrap(),
        space: function.space.clone(),
        function_id: function.function_id.clone(),
        key: function.instance_key(|_| None),
        generation: Generation(1),
        is_adoptable: true,
        created_at: SystemTime::now(),
    };
    let refused = node.docker.adopt(&found, function).await.unwrap_err();
    assert!(refused.to_string().contains("docker.host"), "{refused}");
    assert!(engine.created().is_empty(), "{:?}", engine.created());
    assert!(!unrelated.was_visited().await);
}

#[tokio::test]
async fn a_bridge_of_the_same_name_and_address_proves_nothing() {
    let (engine, unrelated, port) = remote_engine(false).await;
    engine.add_network("hearth-mock");
    let node = node(&engine, DockerSettings::default());
    let function = container("http", IMAGE, port);
    let refused = node.docker.start(spec(&function)).await.unwrap_err();
    assert!(refused.to_string().contains("docker.host"), "{refused}");
    assert_eq!(engine.networks(), 1, "the network of the check is removed");
    assert!(!unrelated.was_visited().await);
}

#[tokio::test]
async fn a_run_on_a_remote_engine_does_not_get_the_url_of_its_node() {
    let (engine, unrelated, port) = remote_engine(false).await;
    let node = node(&engine, DockerSettings::default());
    let function = container("stdio", IMAGE, port);
    let call = invocation(&function, "hello");
    let (_, reply) = node.docker.run(spec(&function), &call).await;
    reply.unwrap();
    let created = engine.created();
    let env = created[0]["Env"].to_string();
    assert!(
        !env.contains("HEARTH_URL") && !env.contains("HEARTH_TOKEN"),
        "{env}"
    );
    assert!(!unrelated.was_visited().await);
}

#[tokio::test]
async fn functions_are_called_at_loopback_if_the_engine_publishes_ports_there() {
    let (engine, unrelated, port) = remote_engine(true).await;
    // The engine's proxy listens before the function does.
    engine.behaviour().early_connections = 3;
    let node = node(&engine, DockerSettings::default());
    let function = container("http", IMAGE, port);
    let launched = node.docker.start(spec(&function)).await.unwrap();
    let call = invocation(&function, "hello");
    let reply = launched.invoke.invoke(&function, &call).await.unwrap();
    assert_eq!(reply.body.expect_whole().as_ref(), b"hello");
    let binding = &engine.created()[0]["HostConfig"]["PortBindings"][format!("{port}/tcp")][0];
    assert_eq!(binding["HostIp"], "127.0.0.1");
    // Only the function's container is left: that of the port check is gone.
    assert_eq!(engine.containers(), 1);
    assert!(!unrelated.was_visited().await);
}

#[tokio::test]
async fn lines_written_while_the_engine_restarts_are_stored_once() {
    let (engine, _unrelated, port) = remote_engine(true).await;
    engine.behaviour().stays_attached = true;
    let settings = DockerSettings {
        retry_interval: Duration::from_millis(10),
        ..DockerSettings::default()
    };
    let node = node(&engine, settings);
    let function = container("http", IMAGE, port);
    node.docker.start(spec(&function)).await.unwrap();
    let mut expected = Vec::new();
    for number in 0..1_000 {
        let line = format!("line {number}");
        engine.print(&line);
        expected.push(line);
        if number % 50 == 49 {
            engine.end_attachments();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let stored = eventually("the last line is stored", || async {
        let space = &function.space;
        let id = &function.function_id;
        let lines = node.outputs.read(space, id, false);
        let texts = lines.map(|line| serde_json::from_slice::<Line>(&line.unwrap()).unwrap().text);
        let texts: Vec<String> = texts.collect().await;
        (texts.last() == expected.last()).then_some(texts)
    })
    .await;
    assert_eq!(stored, expected);
}

#[tokio::test]
async fn final_and_temporary_errors_of_a_pull_are_distinguished() {
    let engine = MockEngine::start(Behaviour::default());
    let node = node(&engine, DockerSettings::default());
    let function = container("http", "registry.test/missing:1", 8080);
    for (message, is_final) in [
        (
            "manifest for registry.test/missing:1 not found: manifest unknown",
            true,
        ),
        ("pull access denied for registry.test/missing", true),
        (
            "toomanyrequests: You have reached your pull rate limit.",
            false,
        ),
        (
            "received unexpected HTTP status: 503 Service Unavailable",
            false,
        ),
    ] {
        engine.behaviour().pull_error = message.into();
        let failed = node.docker.start(spec(&function)).await.unwrap_err();
        assert!(failed.to_string().contains(message), "{failed}");
        let is_not_found = matches!(failed, Error::ImageNotFound { .. });
        assert_eq!(is_not_found, is_final, "{failed:?}");
        assert!(
            is_final || matches!(failed, Error::EngineUnavailable { .. }),
            "{failed:?}"
        );
    }
}

#[tokio::test]
async fn slow_pull_outlives_its_start_and_delays_no_other_image() {
    let engine = MockEngine::start(Behaviour {
        pull_error: "manifest unknown".into(),
        ..Behaviour::default()
    });
    let node = node(&engine, DockerSettings::default());
    let slow = container("http", ENDLESS_IMAGE, 8080);
    let other = container("http", "registry.test/missing:1", 8080);
    tokio::select! {
        started = node.docker.start(spec(&slow)) => panic!("the start ended: {started:?}"),
        () = eventually("the pull begins", || async { (engine.endless_pulls() == 1).then_some(()) }) => {}
    }
    // The first start was dropped, as at its timeout. The next one waits for the same pull.
    tokio::select! {
        biased;
        started = node.docker.start(spec(&slow)) => panic!("the start ended: {started:?}"),
        started = node.docker.start(spec(&other)) => {
            assert_matches!(started, Err(Error::ImageNotFound { .. }));
        }
    }
    assert_eq!(engine.endless_pulls(), 1);
}

#[tokio::test]
async fn the_engine_can_read_any_password() {
    let engine = MockEngine::start(Behaviour {
        pull_error: "manifest unknown".into(),
        ..Behaviour::default()
    });
    // In plain base64 these give `+` and `/`, wherever they stand.
    let password = "~~~???>>>";
    let registry = RegistrySettings {
        user: "u".into(),
        password: Secret::new(password),
    };
    let settings = DockerSettings {
        registries: [("docker.io".to_owned(), registry)].into(),
        ..DockerSettings::default()
    };
    let node = node(&engine, settings);
    let function = container("http", "team/private:1", 8080);
    node.docker.start(spec(&function)).await.unwrap_err();
    let sent = URL_SAFE.decode(engine.credentials()).unwrap();
    let sent: Value = serde_json::from_slice(&sent).unwrap();
    assert_eq!(sent["password"], password);
    assert_eq!(sent["serveraddress"], "https://index.docker.io/v1/");
}

/// Runs a `stdio` function with a time limit of a second, and returns its error.
async fn failed_run(behaviour: Behaviour) -> String {
    let engine = MockEngine::start(behaviour);
    let node = node(&engine, DockerSettings::default());
    let function = function(json!({
        "functionId": "f",
        "type": "container",
        "provider": {"image": IMAGE, "contract": "stdio"},
        "limits": {"timeoutMs": 1000},
    }));
    let call = invocation(&function, "");
    let (_, outcome) = node.docker.run(spec(&function), &call).await;
    outcome.unwrap_err().to_string()
}

#[tokio::test]
async fn memory_kill_that_is_reported_after_the_exit_is_named() {
    for has_oom_event in [true, false] {
        let behaviour = Behaviour {
            exit_code: 137,
            has_oom_event,
            ..Behaviour::default()
        };
        let error = failed_run(behaviour).await;
        assert!(error.contains("exit code 137"), "{error}");
        assert_eq!(error.contains("limits.memoryMb"), has_oom_event, "{error}");
    }
}

#[tokio::test]
async fn late_report_of_an_exit_is_no_timeout() {
    let behaviour = Behaviour {
        exit_code: 7,
        exit_delay: Duration::from_millis(1200),
        ..Behaviour::default()
    };
    assert_eq!(
        failed_run(behaviour).await,
        "the function failed: exit code 7"
    );
}
