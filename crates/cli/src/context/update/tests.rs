use std::fs;
use std::net::TcpListener;

use serde_json::{Value, json};

use crate::api::Certificates;
use crate::testing::node::{Authority, FakeNode};
use crate::testing::{Outcome, parse, run_line};

const LOGIN: &str = "login a@b.c --password-file -";
const ADDRESSES: &str = "/v1/cluster/addresses";
const AUTHORITY: &str = "/v1/cluster/authority";

/// A user's config directory.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Creates a user whose current context points to this node.
    fn with_context(node: &FakeNode, options: &str) -> Self {
        let home = Self::new();
        home.succeed(&format!("context add c --api {} {options}", node.url));
        home.succeed("context use c");
        home
    }

    fn run(&self, line: &str) -> Outcome {
        let file = self.0.path().join("credentials.json");
        let line = format!("--credentials-file {} {line}", file.display());
        run_line(&line, "password123", false)
    }

    #[track_caller]
    fn succeed(&self, line: &str) -> Outcome {
        let outcome = self.run(line);
        assert_eq!(outcome.code, 0, "{line}: {}", outcome.err);
        outcome
    }

    fn context(&self) -> Value {
        serde_json::from_str(&self.succeed("context show --json").out).unwrap()
    }
}

fn hash(pem: &str) -> String {
    Certificates::parse(pem.as_bytes()).unwrap().hash().unwrap()
}

/// Two nodes, and a user who has logged in through the first.
fn cluster() -> (FakeNode, FakeNode, Home) {
    let first = FakeNode::start(None);
    let second = FakeNode::start(None);
    let nodes = json!({"nodes": [first.addresses(), second.addresses()]});
    first.respond(ADDRESSES, nodes.clone());
    second.respond(ADDRESSES, nodes);
    let home = Home::with_context(&first, "");
    home.succeed(&format!("--context c {LOGIN}"));
    first.take_requests();
    (first, second, home)
}

#[test]
fn config_api_alone_leads_to_the_other_apis() {
    let config = FakeNode::start(None);
    let other = FakeNode::start(None);
    let mut addresses = other.addresses();
    addresses["api"] = json!(config.url);
    config.respond("/v1/addresses", addresses);
    other.respond("/", json!({}));
    let home = Home::new();
    for line in [LOGIN, "user me", "space list", "emit a.b"] {
        home.succeed(&format!("--api {} {line}", config.url));
    }
    let expected = [
        "GET /v1/addresses -",
        "GET /v1/spaces Bearer t",
        "GET /v1/addresses -",
    ];
    assert_eq!(config.take_requests(), expected);
    let expected = [
        "POST /api/v1/users/login -",
        "GET /v1/spaces/default/executions?limit=1 Bearer t",
        "GET /api/v1/users/me Bearer t",
        "POST / Bearer t",
    ];
    assert_eq!(other.take_requests(), expected);
}

#[test]
fn wrong_address_is_reported_instead_of_trying_default_ports() {
    let node = FakeNode::start(None);
    node.respond("/v1/addresses", Value::Null);
    let outcome = Home::new().run(&format!("--api {} {LOGIN}", node.url));
    assert_eq!(outcome.code, 69);
    let expected = format!("config API at {}", node.url);
    assert!(outcome.err.contains(&expected), "{}", outcome.err);
}

#[tokio::test]
async fn node_that_reports_no_addresses_is_taken_to_have_the_default_ports() {
    support::tls::install_provider();
    let node = crate::testing::Server::new(&[("401 Unauthorized", &[], "{}")]);
    let hearth = parse(&format!("--api {} logout", node.url)).unwrap();
    let mut options = hearth.options.with_context(None);
    crate::api::discover(&mut options).await.unwrap();
    assert_eq!(options.functions_api.port(), Some(3000));
    assert_eq!(options.events_api.port(), Some(4000));

    let hearth = parse("--api https://node.example:4001 logout").unwrap();
    let options = hearth.options.with_context(None);
    assert_eq!(options.functions_api.as_str(), "https://node.example:3000/");
}

#[test]
fn login_stays_valid_on_the_next_node_which_is_remembered() {
    let (first, second, home) = cluster();
    home.succeed("space list");
    assert_eq!(first.take_requests(), ["GET /v1/spaces Bearer t"]);
    let first_url = first.url.clone();
    drop(first);
    let moved = home.succeed(LOGIN);
    assert!(moved.err.contains(&first_url), "{}", moved.err);
    second.take_requests();
    assert_eq!(home.succeed("space list --json").err, "");
    home.succeed("user me");
    let expected = ["GET /v1/spaces Bearer t", "GET /api/v1/users/me Bearer t"];
    assert_eq!(second.take_requests(), expected);
    let console = home.succeed("console").out;
    assert!(console.starts_with(&second.url), "{console}");

    let second_url = second.url.clone();
    drop(second);
    let outcome = home.run("space list");
    assert_eq!(outcome.code, 69);
    for part in [first_url.as_str(), second_url.as_str(), "the context c"] {
        assert!(outcome.err.contains(part), "{}", outcome.err);
    }
}

#[test]
fn only_a_read_is_repeated_after_it_has_arrived() {
    let (first, second, home) = cluster();
    first.respond("/v1/spaces/default/functions/f", Value::Null);
    let outcome = home.run("function delete f");
    assert_eq!(outcome.code, 69, "{}", outcome.err);
    assert_eq!(second.take_requests(), [""; 0]);
    first.respond("/v1/spaces", Value::Null);
    home.succeed("space list");
    assert_eq!(second.take_requests()[0], "GET /v1/spaces Bearer t");
}

#[test]
fn upload_goes_to_a_node_that_responds() {
    let (first, second, home) = cluster();
    drop(first);
    second.respond("/v1/images", json!({"images": []}));
    home.succeed("image import - --json");
    let expected = ["GET /v1/status Bearer t", "POST /v1/images Bearer t"];
    assert_eq!(second.take_requests()[..2], expected);
}

#[test]
fn named_node_of_the_context_is_used_alone() {
    let (first, second, home) = cluster();
    let line = format!("--api {} user me", second.url);
    home.succeed(&line);
    assert_eq!(second.take_requests(), ["GET /api/v1/users/me Bearer t"]);
    drop(second);
    assert_eq!(home.run(&line).code, 69);
    assert_eq!(first.take_requests(), [""; 0]);
}

#[test]
fn silent_machine_is_skipped_within_the_timeout() {
    let authority = Authority::new("cluster");
    let identity = authority.issue("127.0.0.1", None);
    let first = FakeNode::start(Some(&identity));
    let last = FakeNode::start(Some(&identity));
    // Nothing accepts connections on this listener, so no handshake completes.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", silent.local_addr().unwrap());
    let silent_node = json!({"api": url, "functionsApi": url, "eventsApi": url});
    let plain = FakeNode::start(None);
    let nodes = json!({"nodes": [silent_node, plain.addresses(), last.addresses()]});
    first.respond(ADDRESSES, nodes);
    first.respond(AUTHORITY, json!({"certificate": authority.pem()}));
    let home = Home::with_context(&first, &format!("--ca-hash {}", hash(&authority.pem())));
    home.succeed(LOGIN);
    drop(first);
    home.succeed("space list --timeout 4s");
    assert_eq!(last.take_requests()[0], "GET /v1/spaces Bearer t");
    assert_eq!(plain.take_requests(), [""; 0]);
}

#[test]
fn authority_is_trusted_only_with_its_hash() {
    let real = Authority::new("real");
    let other = Authority::new("other");
    let node = FakeNode::start(Some(&other.issue("127.0.0.1", None)));
    let home = Home::new();
    let token = home.0.path().join("token");
    fs::write(&token, "secret").unwrap();
    let line = format!(
        "context add c --api {} --ca-hash {} --token-file {}",
        node.url,
        hash(&real.pem()),
        token.display()
    );
    let refuse = |expected: &str| {
        let outcome = home.run(&line);
        assert_ne!(outcome.code, 0);
        assert!(outcome.err.contains(expected), "{}", outcome.err);
        assert!(!home.0.path().join("contexts.json").exists());
    };
    refuse("does not have its own CA");
    for (certificate, expected) in [
        (other.pem(), "does not have the hash"),
        ([real.pem(), other.pem()].concat(), "does not have the hash"),
        (real.pem(), "invalid peer certificate"),
    ] {
        node.respond(AUTHORITY, json!({"certificate": certificate}));
        refuse(expected);
    }
    assert_eq!(node.take_requests(), ["GET /v1/cluster/authority -"; 4]);
    node.present(&real.issue("127.0.0.1", None));
    home.succeed(&line);
    home.succeed("--context c space list");
    assert_eq!(home.run(&line.replace("https:", "http:")).code, 64);
    assert!(parse("context add c --ca-hash sha256:12").is_err());
}

#[test]
fn replaced_authority_is_adopted_and_the_old_one_dropped() {
    let old = Authority::new("old");
    let (new, cross_signed) = old.successor("new");
    let node = FakeNode::start(Some(&old.issue("127.0.0.1", None)));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), old.pem()).unwrap();
    let home = Home::with_context(&node, &format!("--ca-file {}", file.path().display()));
    drop(file);
    let trusted = || hash(home.context()["authority"].as_str().unwrap());

    // As behind a proxy: the reported authority does not verify the connection.
    node.respond(AUTHORITY, json!({"certificate": new.pem()}));
    home.succeed(LOGIN);
    assert_eq!(trusted(), hash(&old.pem()));

    node.present(&new.issue("127.0.0.1", Some(cross_signed)));
    home.succeed(LOGIN);
    assert_eq!(trusted(), hash(&new.pem()));
    node.present(&old.issue("127.0.0.1", None));
    assert_eq!(home.run("space list").code, 69);
}

#[test]
fn changed_ca_file_goes_before_its_stored_copy() {
    let old = Authority::new("old");
    let new = Authority::new("new");
    let node = FakeNode::start(Some(&old.issue("127.0.0.1", None)));
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), old.pem()).unwrap();
    let home = Home::with_context(&node, &format!("--ca-file {}", file.path().display()));
    fs::write(file.path(), "").unwrap();
    assert_eq!(home.run("space list").code, 64);
    fs::write(file.path(), new.pem()).unwrap();
    assert_eq!(home.run("space list").code, 69);
    node.present(&new.issue("127.0.0.1", None));
    home.succeed("space list");
    drop(file);
    home.succeed("space list");
}

#[test]
fn context_through_a_tunnel_learns_no_nodes() {
    let tunnel = FakeNode::start(None);
    let foreign = FakeNode::start(None);
    tunnel.respond(ADDRESSES, json!({"nodes": [foreign.addresses()]}));
    let home = Home::with_context(&tunnel, "");
    home.succeed(LOGIN);
    drop(tunnel);
    assert_eq!(home.run("space list").code, 69);
    assert_eq!(foreign.take_requests(), [""; 0]);
}

#[test]
fn nodes_are_kept_while_they_overlap_the_known_ones() {
    let (first, second, home) = cluster();
    let third = FakeNode::start(None);
    let foreign = FakeNode::start(None);
    for (reported, kept) in [
        (vec![second.addresses(), third.addresses()], 2),
        (vec![third.addresses()], 1),
        (vec![foreign.addresses()], 0),
    ] {
        first.respond(ADDRESSES, json!({"nodes": reported}));
        home.succeed(LOGIN);
        assert_eq!(home.context()["nodes"].as_array().map_or(0, Vec::len), kept);
    }
}

#[test]
fn ready_neither_fails_over_nor_changes_the_context() {
    let (first, second, home) = cluster();
    first.respond("/v1/ready", Value::Null);
    second.respond("/v1/ready", json!({"ready": true}));
    let before = home.context();
    assert_eq!(home.run("--context c ready").code, 69);
    assert_eq!(second.take_requests(), [""; 0]);
    assert_eq!(home.context(), before);

    first.respond("/v1/spaces", Value::Null);
    home.succeed("space list");
    let moved = home.context();
    assert_ne!(moved["lastNode"], before["lastNode"]);
    assert_eq!(home.run("ready").code, 69);
    home.succeed(&format!("--api {} ready", second.url));
    assert_eq!(home.context(), moved);
}

#[test]
fn login_for_both_addresses_of_a_known_node_is_sent() {
    let (_first, second, home) = cluster();
    let named = format!("--api {0} --functions-api {0}", second.url);
    home.succeed(&format!("--context= {named} {LOGIN}"));
    second.take_requests();
    home.succeed(&format!("{named} space list"));
    assert_eq!(second.take_requests(), ["GET /v1/spaces Bearer t"]);
}

#[test]
fn another_port_of_the_same_host_is_asked_for_its_addresses() {
    let (first, _second, home) = cluster();
    let other = FakeNode::start(None);
    other.respond("/", json!({}));
    let user_me = format!("--api {} user me", other.url);
    home.succeed(&user_me);
    home.succeed(&format!("--api {} emit a.b", other.url));
    let requests = other.take_requests();
    assert_eq!(
        requests[..2],
        ["GET /v1/addresses -", "GET /api/v1/users/me -"]
    );
    assert!(requests[3].starts_with("POST / "), "{requests:?}");
    other.respond("/v1/addresses", Value::Null);
    assert_eq!(home.run(&user_me).code, 69);
    assert_eq!(first.take_requests(), [""; 0]);

    other.respond("/v1/addresses", json!({}));
    home.succeed(&user_me);
    assert_eq!(first.take_requests(), ["GET /api/v1/users/me Bearer t"]);
}

#[test]
fn refreshed_login_is_not_sent_to_another_config_api() {
    let node = FakeNode::start(None);
    let other = FakeNode::start(None);
    let expired = json!({"token": "t", "refreshToken": "r", "expiresInSeconds": 0});
    node.respond("/api/v1/users/login", expired.clone());
    node.respond("/api/v1/users/refresh", expired);
    let home = Home::with_context(&node, "");
    home.succeed(LOGIN);
    let addresses = format!("--api {} --functions-api {}", other.url, node.url);
    home.succeed(&format!("{addresses} space list"));
    assert_eq!(other.take_requests(), ["GET /v1/spaces -"]);
}

#[test]
fn expired_login_of_a_stopped_node_does_not_affect_another_on_its_host() {
    let node = FakeNode::start(None);
    let other = FakeNode::start(None);
    let expired = json!({"token": "t", "refreshToken": "r", "expiresInSeconds": 0});
    node.respond("/api/v1/users/login", expired.clone());
    node.respond("/api/v1/users/refresh", expired);
    let home = Home::with_context(&node, "");
    home.succeed(LOGIN);
    drop(node);
    home.succeed(&format!("--api {} space list", other.url));
    let expected = ["GET /v1/addresses -", "GET /v1/spaces -"];
    assert_eq!(other.take_requests(), expected);
}
