use serde_json::{Value, json};

use super::*;

const SHORT: &str = "functionId = \"Shop.Orders\"\n";

fn parse(text: &str) -> Result<Manifest, Error> {
    match Project::parse(Path::new("/home/ada"), "hearth.toml".to_owned(), text, None)? {
        Project::Function(manifest) => Ok(*manifest),
        Project::Application(_) => panic!("{text} is an application"),
    }
}

fn invoked_with(payload: Value) -> Option<VersionCheck> {
    Some(VersionCheck::Invoke(payload))
}

fn space() -> Space {
    "team".parse().unwrap()
}

/// The record that is sent for a file.
fn record(text: &str, runs: Artifact<'_>) -> Value {
    let manifest = parse(text).unwrap();
    serde_json::from_slice(&manifest.record(&space(), runs).unwrap()).unwrap()
}

/// Expects that a file is rejected, with a message that contains all of these texts.
#[track_caller]
fn check_bad(text: &str, expected: &[&str]) {
    let failure = parse(text).expect_err(text);
    let message = failure.to_string();
    let line = text.lines().count().max(1);
    assert!(
        message.contains(&format!("hearth.toml:{line}: ")),
        "{message}"
    );
    for expected in expected {
        assert!(message.contains(expected), "{text}: {message}");
    }
}

#[test]
fn the_shortest_file_is_an_id() {
    assert_eq!(
        record(SHORT, Artifact::Image("hearth/shop-orders:1")),
        json!({
            "space": "team", "functionId": "Shop.Orders", "type": "container",
            "provider": {"image": "hearth/shop-orders:1", "env": {}}, "metadata": {"madeBy": "hearth up"},
        })
    );
    let manifest = parse(SHORT).unwrap();
    assert_eq!(manifest.image_name().unwrap(), "hearth/shop-orders");
    assert_eq!(manifest.dockerfile(), "Dockerfile");
    assert_eq!(manifest.version_check(), Some(VersionCheck::Starts));
}

const LONG: &str = r#"
functionId = "greet"
contract = "http"
port = 9000
eventFormat = "raw"
payload = { name = "Ada", tags = ["a", 1, 2.5, true] }
secrets = [{ name = "db", env = "DB" }]

[env]
LEVEL = "info"

[image]
name = "registry.example.com:5000/team/greet"
dockerfile = "docker/Dockerfile"

[process]
build = ["make"]
command = ["bin/greet", "--fast"]
env = { HOST = "127.0.0.1", LEVEL = "debug" }

[limits]
memoryMb = 64
rate = { perSecond = 5 }

[scaling]
min = 1

[delivery]
idempotent = true

[sandbox]
readOnlyRoot = true

[placement]
disk = "ssd"

[metadata]
team = "shop"
"#;

#[test]
fn manifest_covers_every_record_field() {
    let expected = |type_name: &str, provider: Value| {
        json!({
            "space": "team", "functionId": "greet", "type": type_name, "provider": provider, "eventFormat": "raw",
            "limits": {"memoryMb": 64, "rate": {"perSecond": 5}}, "scaling": {"min": 1},
            "delivery": {"idempotent": true}, "sandbox": {"readOnlyRoot": true}, "placement": {"disk": "ssd"},
            "metadata": {"team": "shop", "madeBy": "hearth up"},
        })
    };
    let container = json!({
        "image": "i", "contract": "http", "port": 9000, "env": {"LEVEL": "info"}, "secrets": [{"name": "db", "env": "DB"}],
    });
    assert_eq!(
        record(LONG, Artifact::Image("i")),
        expected("container", container)
    );
    // The command runs in the function's directory, not in the node's.
    let process = json!({
        "command": ["sh", "-c", "cd \"$0\" && exec \"$@\"", "/home/ada", "bin/greet", "--fast"],
        "contract": "http", "env": {"LEVEL": "debug", "HOST": "127.0.0.1", "FUNCTION_BUILD": "now"},
        "secrets": [{"name": "db", "env": "DB"}],
    });
    let sent = record(LONG, Artifact::Process("now"));
    assert_eq!(sent, expected("process", process));
    assert!(is_ours(&sent));
    let manifest = parse(LONG).unwrap();
    let image = manifest.image_name().unwrap();
    assert_eq!(image, "registry.example.com:5000/team/greet");
    assert_eq!(manifest.dockerfile(), "docker/Dockerfile");
    let payload = json!({"name": "Ada", "tags": ["a", 1, 2.5, true]});
    assert_eq!(manifest.version_check(), invoked_with(payload));
}

#[test]
fn durable_is_a_flag_or_a_table_and_selects_the_contract() {
    let sent = |line: &str| {
        let record = record(&format!("{SHORT}{line}"), Artifact::Image("a:1"));
        json!([record["durable"], record["provider"]["contract"]])
    };
    assert_eq!(sent("durable = true"), json!([true, "lambda"]));
    assert_eq!(sent("durable = false"), json!([null, null]));
    let table = json!([{"retentionDays": 3}, "lambda"]);
    assert_eq!(sent("durable.retentionDays = 3"), table);
    for (lines, expected) in [
        (
            "durable = 1",
            "durable is 1, expected true, false or a table",
        ),
        ("durable.retentionDays = 91", "durable.retentionDays is 91"),
        (
            "durable.retentionDay = 1",
            "the nearest is \"retentionDays\"",
        ),
        (
            "contract = 'http'\ndurable = true",
            "the contract \"lambda\"",
        ),
    ] {
        check_bad(&format!("{SHORT}{lines}"), &[expected]);
    }
}

#[test]
fn foreign_record_is_recognised() {
    for other in [
        json!({}),
        json!({"metadata": {"madeBy": "hand"}}),
        json!({"metadata": null}),
    ] {
        assert!(!is_ours(&other), "{other}");
    }
}

#[test]
fn invalid_manifest_values_are_named_with_their_location() {
    let check = |line: &str, expected: &[&str]| check_bad(&format!("{SHORT}{line}"), expected);
    check_bad("", &["missing field `functionId`"]);
    check_bad("functionId = \"a b\"", &["letters, digits", "a b"]);
    check_bad("functionId = 7", &["functionId is 7, expected"]);
    check(
        "limit = 7",
        &["limit: unknown field; the nearest is \"limits\""],
    );
    check("[limits", &["line 2"]);
    check(
        "contract = \"grpc\"",
        &["contract is \"grpc\", expected", "\"http\""],
    );
    check("port = 70000", &["port is 70000, expected", "1 to 65535"]);
    check("port = 0", &[": port is 0, expected 1 to 65535"]);
    check("env = { A = 1 }", &["env.A is 1, expected a string"]);
    check(
        "env = { HEARTH_URL = \"x\" }",
        &[": env has \"HEARTH_URL\""],
    );
    check("limits = 7", &["limits is 7, expected a table"]);
    check(
        "limits = { memoryMb = 1 }",
        &["limits.memoryMb is 1, expected 6 to"],
    );
    check(
        "limits = { memory = 1 }",
        &["limits.memory: unknown field; the nearest is \"memoryMb\""],
    );
    check("limits = { cpus = inf }", &["limits.cpus is inf, expected"]);
    check(
        "scaling = { max = 0 }",
        &["scaling.max is 0, expected 1 to 10000"],
    );
    check(
        "eventFormat = \"xml\"",
        &["eventFormat is \"xml\", expected"],
    );
    check(
        "payload = [1979-05-27]",
        &["payload[0] is 1979-05-27, expected"],
    );
    check("payload.a = nan", &["payload.a is nan, expected"]);
    check(
        "image = { name = \"Greet\" }",
        &["image.name is \"Greet\", expected"],
    );
    check(
        "image = { tag = \"1\" }",
        &["image.tag: unknown field, expected one of name, "],
    );
    check(
        "process = { command = [''] }",
        &["process.command is empty, expected a program"],
    );
    check(
        "process = { command = \"x\" }",
        &["process.command is \"x\", expected an array"],
    );
    check("secrets = [{}]", &["secrets"]);
    check("secrets = [\"db\"]", &["such as [{ name = \"db\", env = "]);
    check("health = \"up\"", &["health is \"up\", expected a path"]);
    check("domains = []", &["domains is set, but only an application"]);
}

#[test]
fn without_a_command_there_is_no_process() {
    let manifest = parse(SHORT).unwrap();
    manifest.check().unwrap();
    let failure = manifest.process().unwrap_err();
    assert!(failure.message.contains("process is missing"), "{failure}");
}

#[test]
fn images_are_named_as_engines_want() {
    let made = |id: &str, expected: &str| assert_eq!(image_part(id), expected, "{id}");
    made("hello", "hello");
    made("Shop..Orders_", "shop-orders");
    made("-", "function");
    let check = |name: &str, is_valid: bool| assert_eq!(is_image_name(name), is_valid, "{name}");
    check("hello", true);
    check("team/hello.v2_x", true);
    check("localhost:5000/hello", true);
    check("hello:1", false);
    check("localhost:5000", false);
    check("registry:x/hello", false);
    check("team//hello", false);
    check("-hello", false);
    check("team/hello-", false);
    check("Hello", false);
    check("", false);
}

#[test]
fn file_of_a_windows_editor_has_the_same_values() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(FILE);
    let text = "\u{FEFF}script = '''\r\none\r\ntwo'''\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), utf16.as_slice()] {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(read_values(&file).unwrap()["script"], "one\ntwo");
    }
}

#[test]
fn local_command_falls_back_only_to_a_command_that_stands_alone() {
    for (lines, expected) in [
        ("command = ['app']", Some("app")),
        ("command = ['app']\nprocess.build = ['make']", Some("app")),
        (
            "command = ['app']\nprocess.command = ['local']",
            Some("local"),
        ),
        ("command = ['app']\nentrypoint = ['init']", None),
        ("command = ['app']\nimage.from = 'postgres:17'", None),
        ("", None),
    ] {
        let mut manifest = parse(&format!("{SHORT}{lines}")).unwrap();
        assert_eq!(
            manifest.process().is_ok(),
            expected == Some("local"),
            "{lines}"
        );
        manifest.fall_back_to_command();
        let command = manifest
            .process()
            .ok()
            .map(|process| json!(process.command));
        assert_eq!(command, expected.map(|program| json!([program])), "{lines}");
    }
}
