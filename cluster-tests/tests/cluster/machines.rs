//! Clusters that `hearth cluster init` and `join` set up, on loopback. `tests/system/machines.rs` has those in network namespaces.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use cluster_tests::api::{https_client, send};
use cluster_tests::machines::{
    Machine, PRINT_SECRET, Site, Traffic, WAIT_MAX, assert_answers, deploy, wait_healthy,
    wait_survived,
};
use cluster_tests::{Etcd, Node, Record, until};
use reqwest::Method;
use reqwest::tls::TlsInfo;
use serde_json::json;

const MACHINES: &str = "/v1/cluster/machines";

fn function() -> Record {
    Record::command("password", ["sh", "-c", PRINT_SECRET]).stdio()
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_machine_is_replaced_and_locked_out_without_losing_events() {
    let site = Site::loopback();
    let [first, second, third, new] = site.machines();
    let token = first.init(&[]).await;
    first.start().await;
    tokio::join!(second.join(&token), third.join(&token));
    wait_healthy(&[&first, &second, &third]).await;
    let hook = deploy(&site, &first, &function()).await;
    assert_answers(&[&first, &second, &third]).await;
    assert_only_admins_manage_machines(&second.node()).await;

    let old_authority = first.read("ca.pem");
    let saved = site.dir();
    for name in ["node.pem", "node.key"] {
        fs::copy(first.file("data/cluster").join(name), saved.join(name)).unwrap();
    }
    let keys = second.etcdctl(Some(saved)).await.assert_ok();
    assert!(keys.contains("/functions/default/password"), "{keys}");

    let traffic = Traffic::start(&[&first, &second, &third]);
    let (anonymous, ()) = tokio::join!(third.etcdctl(None), async {
        traffic.wait_for_more().await;
        first.destroy().await;
        wait_survived(&[&second, &third]).await;
    });
    assert!(!anonymous.is_ok(), "{anonymous}");
    let printed = second.cluster(&["remove", "n1"]).await.assert_ok();
    assert!(
        printed.contains("it could read all stored secrets"),
        "{printed}"
    );
    assert!(
        printed.contains("Two machines cannot tolerate a failure"),
        "{printed}"
    );

    let (by_second, by_third, ()) = tokio::join!(
        second.etcdctl(Some(saved)),
        third.etcdctl(Some(saved)),
        async {
            new.join(&third.cluster(&["token"]).await.assert_ok()).await;
            wait_healthy(&[&second, &third, &new]).await;
        }
    );
    assert!(!by_second.is_ok(), "{by_second}");
    assert!(!by_third.is_ok(), "{by_third}");
    println!("{}", traffic.finish(&hook).await);

    let own = new.file("data/cluster");
    for machine in [&second, &third, &new] {
        machine.etcdctl(Some(own.as_path())).await.assert_ok();
        assert_ne!(machine.read("ca.pem"), old_authority);
        presented_certificate(machine, &old_authority).await;
    }
    assert_answers(&[&second, &third, &new]).await;
    let listed = new.cluster(&["machines"]).await.assert_ok();
    let is_voter = |line: &&str| line.contains("voter") && line.contains("healthy");
    assert_eq!(listed.lines().filter(is_voter).count(), 3, "{listed}");
    assert_admin_token_is_replaced(site.dir(), [&second, &third, &new]).await;
}

async fn assert_admin_token_is_replaced(site: &Path, machines: [&Machine; 3]) {
    let old = fs::read_to_string(site.join("admin-token")).expect("the site has a copy");
    let new = machines[0]
        .cluster(&["rotate-admin-token"])
        .await
        .assert_ok();
    for node in machines.map(Machine::node) {
        until("the new token works", WAIT_MAX, || async {
            status(&node, &Method::GET, MACHINES, Some(new.as_str())).await == 200
        })
        .await;
        assert_eq!(
            status(&node, &Method::GET, MACHINES, Some(old.trim())).await,
            401
        );
    }
}

async fn assert_only_admins_manage_machines(node: &Node) {
    let login = json!({"email": "ada@example.com", "password": "password123"});
    let post = |path: &str| send(node.client().post(node.functions_url(path)).json(&login));
    let sign_up = post("/api/v1/users").await.expect("the node answers");
    assert_eq!(sign_up.status, 403, "{sign_up:?}");
    let mut user = login.clone();
    user["role"] = json!("member");
    let created = node.config(Method::POST, "/v1/users", Some(&user)).await;
    assert!(created.status < 300, "{created:?}");
    let session = post("/api/v1/users/login").await;
    let session = session.expect("the node answers").json();
    let token = session["token"].as_str().expect("a session has a token");
    for (method, path) in [
        (Method::GET, MACHINES),
        (Method::DELETE, "/v1/cluster/machines/n3"),
        (Method::GET, "/v1/cluster/tokens"),
        (Method::POST, "/v1/cluster/tokens"),
        (Method::DELETE, "/v1/cluster/tokens/01234567"),
        (Method::POST, "/v1/cluster/rotation"),
        (Method::POST, "/v1/cluster/admin-token"),
    ] {
        assert_eq!(
            status(node, &method, path, None).await,
            401,
            "{method} {path}"
        );
        assert_eq!(
            status(node, &method, path, Some(token)).await,
            403,
            "{method} {path}"
        );
    }
    assert_eq!(
        status(node, &Method::GET, "/v1/cluster/authority", None).await,
        200
    );
}

async fn status(node: &Node, method: &Method, path: &str, token: Option<&str>) -> u16 {
    let mut request = node.client().request(method.clone(), node.config_url(path));
    if let Some(token) = token {
        request = request.bearer_auth(token);
    }
    send(request).await.expect("the node answers").status
}

/// The certificate that a new client gets, which trusts only this authority.
async fn presented_certificate(machine: &Machine, authority: &str) -> Vec<u8> {
    let request = https_client(authority).get(machine.node().config_url("/v1/status"));
    let response = request.send().await.expect("the client trusts the node");
    let tls = response.extensions().get::<TlsInfo>().expect("it is TLS");
    tls.peer_certificate().expect("a server has one").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_input_changes_neither_machine_nor_cluster() {
    let site = Site::loopback();
    let elsewhere = Site::loopback();
    let [first, second, third] = site.machines();
    let [stopped, stranger] = elsewhere.machines();
    // The nodes of these two clusters never run. The token of the second names the address of the first machine.
    let stopped_token = stopped.init(&[]).await;
    let same_port = format!("machine.port={}", first.address().port());
    let stranger_token = stranger.init(&["--set", &same_port]).await;
    let token = first.init(&[]).await;
    first.start().await;
    wait_healthy(&[&first]).await;
    let settings = first.read("node.toml");

    let no_node = [stopped_token.as_str()];
    tokio::join!(
        assert_refused(&third, "join", &no_node, 69, "check that the node runs"),
        async {
            bad_tokens_are_refused(&first, &second, &token, &stranger_token).await;
            bad_options_are_refused(&second, &token, &stopped_token).await;
        }
    );
    let outcome = first.set_up("join", &[&stopped_token]).await;
    outcome.assert_fails(1, "belongs to another cluster");
    let outcome = first.set_up("recover", &[]).await;
    outcome.assert_fails(1, "the cluster works");
    let outcome = first.cluster(&["remove", "n1"]).await;
    outcome.assert_fails(1, "n1 cannot remove itself");
    let outcome = first.cluster(&["remove", "n9"]).await;
    outcome.assert_fails(1, "the cluster has no machine");
    assert_eq!(
        first.init(&[]).await,
        token,
        "a repeat prints the same token"
    );
    assert_eq!(first.read("node.toml"), settings);
    assert_eq!(listed_names(&first).await, ["n1"]);

    let file = site.dir().join("join-token");
    fs::write(&file, format!("{token}\n")).unwrap();
    second
        .set_up("join", &[file.to_str().unwrap()])
        .await
        .assert_ok();
    third
        .set_up_with_input("join", &[], &file)
        .await
        .assert_ok();
    let settings = second.read("node.toml");
    second
        .set_up_with_input("join", &["-"], &file)
        .await
        .assert_ok();
    let outcome = second.set_up("init", &[]).await;
    outcome.assert_fails(1, "in a cluster already");
    assert_eq!(second.read("node.toml"), settings);
    assert_eq!(listed_names(&first).await, ["n1", "n2", "n3"]);
}

async fn bad_tokens_are_refused(first: &Machine, new: &Machine, token: &str, foreign: &str) {
    let orphaned = token_of_former_admin(&first.node()).await;
    let revoked = first.cluster(&["token"]).await.assert_ok();
    first
        .cluster(&["token", "revoke", &revoked])
        .await
        .assert_ok();
    let expired = first
        .cluster(&["token", "--expires-in", "1s"])
        .await
        .assert_ok();
    let id = |token: &str| {
        token
            .split('-')
            .nth(1)
            .expect("a token has an ID")
            .to_owned()
    };
    until("the token expires", WAIT_MAX, || async {
        let listed = first.cluster(&["token", "list"]).await.assert_ok();
        assert!(listed.contains(&id(token)), "{listed}");
        !listed.contains(&id(&expired)) && !listed.contains(&id(&orphaned))
    })
    .await;
    assert_refused(new, "join", &[], 64, "this is not a join token").await;
    for (bad, code, text) in [
        (&token[..token.len() - 8], 64, "the token is incomplete"),
        (expired.as_str(), 77, "the token expired at"),
        (revoked.as_str(), 77, "it was revoked"),
        (orphaned.as_str(), 77, "its creator has lost access"),
        (foreign, 77, "does not match the cluster's CA"),
    ] {
        assert_refused(new, "join", &[bad], code, text).await;
    }
}

async fn token_of_former_admin(node: &Node) -> String {
    let login = json!({"email": "bob@example.com", "password": "password123"});
    let mut admin = login.clone();
    admin["role"] = json!("admin");
    let user = node.config(Method::POST, "/v1/users", Some(&admin)).await;
    let token_of = async |request| {
        let answer = send(request).await.expect("the node answers").json();
        answer["token"].as_str().expect("a token").to_owned()
    };
    let log_in = node
        .client()
        .post(node.functions_url("/api/v1/users/login"));
    let session = token_of(log_in.json(&login)).await;
    let create = node.client().post(node.config_url("/v1/cluster/tokens"));
    let token = token_of(create.bearer_auth(session)).await;
    let path = format!(
        "/v1/users/{}?confirm=true",
        user.json()["id"].as_str().expect("an id")
    );
    let demotion = json!({"role": "member"});
    node.config(Method::PATCH, &path, Some(&demotion)).await;
    token
}

async fn bad_options_are_refused(new: &Machine, token: &str, stopped_token: &str) {
    let no_etcd = format!("machine.etcd_program={}", new.file("no-etcd").display());
    for (setting, code, text) in [
        (no_etcd.as_str(), 69, "apt install etcd-server"),
        ("queue.permitz=1", 64, "queue.permitz"),
        ("machine.port=many", 64, "machine.port"),
        ("machine.port", 64, "expected KEY=VALUE"),
    ] {
        assert_refused(new, "init", &["--set", setting], code, text).await;
        assert_refused(new, "join", &[token, "--set", setting], code, text).await;
    }
    assert_refused(
        new,
        "join",
        &[token, "--name", "n1"],
        1,
        "the name n1 is in use",
    )
    .await;
    assert_refused(new, "recover", &[], 64, "is not in a cluster").await;

    // With the token of a cluster that does not run, nobody connects to this address even if the check fails.
    let foreign = "192.0.2.1";
    let text = "expected an address of this machine";
    assert_refused(new, "init", &["--advertise", foreign], 64, text).await;
    assert_refused(
        new,
        "join",
        &[stopped_token, "--advertise", foreign],
        64,
        text,
    )
    .await;

    let _listener = TcpListener::bind(new.address()).expect("the port is reserved");
    let text = format!("cannot listen at {}", new.address());
    assert_refused(new, "init", &[], 1, &text).await;
    assert_refused(new, "join", &[token], 1, &text).await;
}

async fn assert_refused(machine: &Machine, verb: &str, words: &[&str], code: i32, text: &str) {
    let outcome = machine.set_up(verb, words).await;
    outcome.assert_fails(code, text);
    for name in ["node.toml", "ca.pem", "admin-token", "data/cluster"] {
        assert!(!machine.file(name).exists(), "{name} is left by {outcome}");
    }
}

async fn listed_names(machine: &Machine) -> Vec<String> {
    let list = machine.list().await.expect("the node answers");
    list.machines
        .into_iter()
        .map(|member| member.name)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_fails_if_the_shared_etcd_has_lost_its_records() {
    let etcd = Etcd::temporary().await;
    let site = Site::loopback();
    let [machine] = site.machines();
    machine.init(&["--etcd", &etcd.url()]).await;
    etcd.etcdctl(&["del", "--prefix", "hearth"]).await;
    let outcome = machine.set_up("recover", &[]).await;
    outcome.assert_fails(1, "has no records of this cluster");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_on_shared_etcd_outlast_renewal_rotation_and_removal() {
    let etcd = Etcd::temporary().await;
    let site = Site::loopback().set("machine.certificate_lifetime=10s");
    let [first, second] = site.machines();
    let token = first.init(&["--etcd", &etcd.url()]).await;
    first
        .set_up("init", &["--etcd", &etcd.url()])
        .await
        .assert_ok();
    let other = Etcd::temporary().await.url();
    let repeated = first.set_up("init", &["--etcd", &other]).await;
    repeated.assert_fails(1, "already set up with another etcd");
    first.start().await;
    second.join(&token).await;
    wait_healthy(&[&first, &second]).await;
    assert!(first.list().await.unwrap().is_etcd_shared);
    assert!(!first.file("data/etcd").exists());
    let hook = deploy(&site, &second, &function()).await;
    assert_answers(&[&first, &second]).await;
    let traffic = Traffic::start(&[&first]);

    let authority = first.read("ca.pem");
    let before = presented_certificate(&first, &authority).await;
    until("the certificate is renewed", WAIT_MAX, || async {
        presented_certificate(&first, &authority).await != before
    })
    .await;

    let secret = first.read("data/cluster/secret");
    second.cluster(&["rotate-secret"]).await.assert_ok();
    for machine in [&first, &second] {
        assert!(!machine.read("data/cluster/secret").contains(&secret));
        assert_ne!(machine.read("ca.pem"), authority);
    }

    let printed = first.cluster(&["remove", "n2"]).await.assert_ok();
    assert!(
        printed.contains("credentials of the shared etcd"),
        "{printed}"
    );
    assert_eq!(second.node().exited(WAIT_MAX).await.code(), Some(0));
    assert!(second.node().log().contains("node drained"));
    let again = second.spawn();
    assert_eq!(again.exited(WAIT_MAX).await.code(), Some(64));
    assert!(again.log_tail(5).contains("was removed from its cluster"));

    let report = traffic.finish(&hook).await;
    assert!(report.failed_calls.is_empty(), "{:#?}", report.failed_calls);
    presented_certificate(&first, &authority).await;
    assert_eq!(listed_names(&first).await, ["n1"]);
}
