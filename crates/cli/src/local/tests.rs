use std::cell::RefCell;
use std::fs;

use tempfile::TempDir;

use super::*;
use crate::testing::node::{Authority, FakeNode};
use crate::testing::{Outcome, Server, run_adjusted};

thread_local! {
    static SETTINGS: RefCell<LocalSettings> = RefCell::default();
}

/// A machine with the files of a node, and with a user's config directory.
struct Machine {
    dir: TempDir,
    /// Stands for 127.0.0.1:4001.
    default: FakeNode,
}

impl Machine {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            default: FakeNode::start(None),
        }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let file = self.dir.path().join(name);
        fs::write(&file, text).unwrap();
        file
    }

    fn settings_of(&self, node: &FakeNode) -> LocalNode {
        LocalNode {
            addresses: serde_json::from_value(node.addresses()).unwrap(),
            ca_file: None,
            cert_files: Vec::new(),
            token_file: None,
            data_dir: self.dir.path().to_owned(),
            overrides_default: true,
            overrides_context: false,
        }
    }

    /// Starts a node, and points the current context `c` at it.
    fn start_context(&self) -> FakeNode {
        let node = FakeNode::start(None);
        let url = &node.url;
        let add = format!(
            "context add c --api {url} --functions-api {url} --events-api {url} --space team"
        );
        for line in [add.as_str(), "context use c"] {
            let outcome = self.run_with(LocalSettings::Missing, &self.default.url, line);
            assert_eq!(outcome.code, 0, "{line}: {}", outcome.err);
        }
        node
    }

    fn run(&self, node: &LocalNode, line: &str) -> Outcome {
        let settings = LocalSettings::Found(Box::new(node.clone()));
        self.run_with(settings, &self.default.url, line)
    }

    fn run_with(&self, settings: LocalSettings, default: &str, line: &str) -> Outcome {
        SETTINGS.set(settings);
        run_adjusted(line, "password123", false, |options| {
            options.api = default.parse().unwrap();
            options.functions_api = default.parse().unwrap();
            options.credentials_file = Some(self.dir.path().join("credentials.json"));
            options.read_local_settings = Some(|| SETTINGS.with_borrow(LocalSettings::clone));
        })
    }
}

#[test]
fn managed_node_needs_no_options_and_its_token_goes_nowhere_else() {
    let machine = Machine::new();
    let authority = Authority::new("cluster");
    let node = FakeNode::start(Some(&authority.issue("127.0.0.1", None)));
    node.respond("/api/v1/admin/recover", serde_json::json!({"message": "m"}));
    machine.write("node-id", "");
    let local = LocalNode {
        ca_file: Some(machine.write("ca.pem", &authority.pem())),
        token_file: Some(machine.write("token", "local")),
        ..machine.settings_of(&node)
    };
    let elsewhere = format!("--api {} space list", machine.default.url);
    for line in [
        "space list",
        elsewhere.as_str(),
        "admin recover a@b.c --password-file -",
        "login a@b.c --password-file -",
        "space list",
    ] {
        let outcome = machine.run(&local, line);
        assert_eq!(outcome.code, 0, "{line}: {}", outcome.err);
    }
    let expected = [
        "GET /v1/spaces Bearer local",
        "POST /api/v1/admin/recover -",
        "POST /api/v1/users/login -",
        "GET /v1/spaces/default/executions?limit=1 Bearer t",
        "GET /v1/spaces Bearer t",
    ];
    assert_eq!(node.take_requests(), expected);
    assert_eq!(machine.default.take_requests(), ["GET /v1/spaces -"]);
}

#[test]
fn refusal_names_the_login_and_the_admin_token_of_the_machine() {
    let machine = Machine::new();
    let tokens = r#"{"token":"t","refreshToken":"r","expiresInSeconds":900}"#;
    let node = Server::new(&[
        ("201 Created", &[], tokens),
        ("200 OK", &[], r#"{"executions":[]}"#),
        ("403 Forbidden", &[], r#"{"error":"needs an admin"}"#),
    ]);
    let url = &node.url;
    let file = machine.write("token", "local");
    let with_token = format!("--token-file {}", file.display());
    let addresses = serde_json::json!({"api": url, "functionsApi": url, "eventsApi": url});
    let local = LocalNode {
        addresses: serde_json::from_value(addresses).unwrap(),
        token_file: Some(file),
        ..machine.settings_of(&machine.default)
    };
    assert_eq!(machine.run(&local, "login a@b.c --password-file -").code, 0);
    for (line, names_login, names_token) in [
        ("cluster".to_owned(), true, true),
        ("user me".to_owned(), true, false),
        (
            format!("--api {url} --functions-api {url} cluster"),
            true,
            false,
        ),
        (format!("{with_token} cluster"), false, false),
    ] {
        let Outcome { code, err, .. } = machine.run(&local, &line);
        let found = (
            code,
            err.contains("login of a@b.c"),
            err.contains(&with_token),
        );
        assert_eq!(found, (77, names_login, names_token), "{line}: {err}");
    }
    let last = node.requests().pop().unwrap();
    assert_eq!(last.header("authorization"), Some("Bearer local"));
}

#[test]
fn node_without_authority_must_present_the_certificate_of_its_settings() {
    let machine = Machine::new();
    let authority = Authority::new("company");
    let identity = authority.issue("node.example", None);
    let node = FakeNode::start(Some(&identity));
    let local = LocalNode {
        cert_files: vec![machine.write("node.pem", &identity.pem)],
        ..machine.settings_of(&node)
    };
    let outcome = machine.run(&local, "space list");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    node.present(&authority.issue("127.0.0.1", None));
    assert_eq!(machine.run(&local, "space list").code, 69);
}

#[test]
fn development_node_at_the_default_address_goes_before_a_service() {
    let machine = Machine::new();
    let service = FakeNode::start(None);
    let local = LocalNode {
        overrides_default: false,
        ..machine.settings_of(&service)
    };
    assert_eq!(machine.run(&local, "space list").code, 0);
    assert_eq!(service.take_requests(), [""; 0]);
    let no_response = serde_json::Value::Null;
    machine.default.respond("/v1/status", no_response);
    assert_eq!(machine.run(&local, "space list").code, 0);
    assert_eq!(service.take_requests(), ["GET /v1/spaces -"]);
}

#[test]
fn unreadable_settings_of_a_node_with_tls_are_named() {
    let body =
        r#"{"errors":[{"message":"this listener speaks HTTPS: begin the URL with https://"}]}"#;
    let node = Server::new(&[("400 Bad Request", &["x-hearth-reason: tls_required"], body)]);
    let settings = LocalSettings::Unreadable("/etc/hearth/node.toml".into());
    let outcome = Machine::new().run_with(settings, &node.url, "ready");
    for part in ["/etc/hearth/node.toml", "sudo", "hearth context add"] {
        assert!(outcome.err.contains(part), "{}", outcome.err);
    }
}

#[test]
fn selected_managed_node_goes_before_the_current_context_only() {
    let machine = Machine::new();
    let node = FakeNode::start(None);
    let _remote = machine.start_context();
    let service = machine.settings_of(&node);
    let selected = LocalNode {
        overrides_context: true,
        ..service.clone()
    };
    assert_eq!(machine.run(&service, "space list").code, 0);
    assert_eq!(machine.run(&selected, "--context c space list").code, 0);
    assert_eq!(node.take_requests(), [""; 0]);
    node.respond(
        "/v1/spaces/default/functions",
        serde_json::json!({"functions": []}),
    );
    assert_eq!(machine.run(&selected, "list").code, 0);
    assert_eq!(node.take_requests(), ["GET /v1/spaces/default/functions -"]);
}

#[test]
fn unusable_selected_file_is_refused_unless_another_cluster_is_named() {
    let machine = Machine::new();
    let run = |line: &str| {
        let settings = LocalSettings::Unusable {
            file: "one/node.toml".into(),
            cause: "no such file".to_owned(),
        };
        machine.run_with(settings, &machine.default.url, line)
    };
    let outcome = run("space list");
    assert_eq!(outcome.code, 64);
    assert!(
        outcome.err.contains("one/node.toml: no such file"),
        "{}",
        outcome.err
    );
    let remote = machine.start_context();
    assert_eq!(run("space list").code, 64);
    assert_eq!(machine.default.take_requests(), [""; 0]);
    assert_eq!(remote.take_requests(), [""; 0]);
    let named = format!("--api {} space list", remote.url);
    for line in ["--context c space list", named.as_str(), "context list"] {
        assert_eq!(run(line).code, 0, "{line}");
    }
}
