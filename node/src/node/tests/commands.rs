//! Runs the CLI against a real node in this process, and checks what it decides and suggests after each kind of error.
//!
//! Each failing command runs twice: directly, and through a [`RewordingRelay`]. It must behave the same both times, which
//! it can only do if the node sends a reason or a field. The clock is real, because the CLI starts programs.

mod jobs;
mod relay;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cli::LocalSettings;
use cli::test_client::{CommandOutput, TestClient};
use config::Settings;
use config::settings::{AuthMode, SignUp};
use reqwest::Method;
use serde_json::json;
use tempfile::TempDir;
use test_servers::CertificateAuthority;
use tokio::time::timeout;

use self::relay::RewordingRelay;
use super::cluster::{Cluster, NODE_MEMORY_MB, TIMEOUT};
use super::runtime::{BROKEN_BUILD, MISSING_IMAGE, START_MS};

/// A container CLI that builds and pushes anything, but cannot save an image.
const ENGINE: &str = r#"#!/bin/sh
[ "$1" != save ] || exit 1
while [ $# -gt 0 ]; do
  [ "$1" != --iidfile ] || printf sha256:%064d 0 > "$2"
  shift
done
"#;

const SHOP: &str = "app = 'shop'\n[functions.web]\n";

struct Fixture {
    cluster: Box<Cluster>,
    /// For the config API and the functions API.
    relays: [RewordingRelay; 2],
    direct: TestClient,
    relayed: TestClient,
    dir: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// Starts a node that requires credentials. `--token-file {dir}/token` makes a command the admin's.
    async fn start_with_auth(passwords: bool) -> Self {
        let token = tempfile::NamedTempFile::new().unwrap();
        fs::write(&token, "0123456789abcdef").unwrap();
        let fixture = Self::start_with(|settings| {
            settings.auth.mode = AuthMode::Required;
            settings.auth.admin_token_file = Some(token.path().to_owned());
            settings.auth.sign_up = SignUp::Open;
            settings.auth.passwords = passwords;
        });
        let fixture = fixture.await;
        fs::copy(&token, fixture.dir.path().join("token")).unwrap();
        fixture.write("password", "correct horse battery");
        fixture
    }

    async fn start_with(adjust: impl FnOnce(&mut Settings)) -> Self {
        let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
        cluster.settings_mut(0).cluster.seeds.clear();
        adjust(cluster.settings_mut(0));
        Box::pin(cluster.start_node(0)).await;
        let addresses = cluster.client(0).addresses;
        let relays = [
            RewordingRelay::start(addresses.config).await,
            RewordingRelay::start(addresses.functions).await,
        ];
        let dir = tempfile::tempdir().unwrap();
        let credentials = dir.path().join("credentials.json");
        let fixture = Self {
            direct: TestClient::new(addresses.config, addresses.functions, &credentials),
            relayed: TestClient::new(relays[0].address, relays[1].address, &credentials),
            cluster,
            relays,
            dir,
        };
        fs::create_dir(fixture.dir.path().join("project")).unwrap();
        fixture.write("project/Dockerfile", "FROM scratch");
        fixture.write("engine", ENGINE);
        let engine = fixture.dir.path().join("engine");
        fs::set_permissions(engine, fs::Permissions::from_mode(0o755)).unwrap();
        fixture
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.path().join(name), text).unwrap();
    }

    /// Writes the manifest, and returns the command line that deploys it.
    fn up(&self, manifest: &str, flags: &str) -> String {
        self.write("project/hearth.toml", manifest);
        format!("up {{dir}}/project --engine {{dir}}/engine {flags}")
    }

    async fn run(&self, client: &TestClient, line: &str) -> CommandOutput {
        let line = line.replace("{dir}", self.dir.path().to_str().unwrap());
        timeout(TIMEOUT, client.run(&line)).await.unwrap()
    }

    async fn succeed(&self, line: &str) {
        let output = self.run(&self.direct, line).await;
        assert_eq!(output.code, 0, "{line}: {}", output.err);
    }

    /// Runs a failing command with and without rewording. Both runs must print `expected`, and have the same exit code and
    /// hints. Returns the standard error of the direct run.
    async fn fail(&self, line: &str, expected: &str) -> String {
        let direct = self.run(&self.direct, line).await;
        let reworded_before = self.reworded();
        let relayed = self.run(&self.relayed, line).await;
        assert!(self.reworded() > reworded_before, "{line}: {}", relayed.err);
        for output in [&direct, &relayed] {
            assert_ne!(output.code, 0, "{line}");
            assert!(output.err.contains(expected), "{line}: {}", output.err);
        }
        assert_eq!(direct.code, relayed.code, "{line}");
        assert_eq!(hints(&direct.err), hints(&relayed.err), "{line}");
        direct.err
    }

    fn reworded(&self) -> usize {
        self.relays
            .iter()
            .map(|relay| *relay.reworded.borrow())
            .sum()
    }
}

fn hints(err: &str) -> Vec<&str> {
    err.split("\nhint: ").skip(1).collect()
}

#[tokio::test]
async fn existing_or_missing_record_hints_at_the_update_flag() {
    let node = Fixture::start().await;
    for create in [
        "function register web --image app",
        "schedule create nightly --every 1h --function web",
    ] {
        let update = format!("{create} --update");
        node.fail(&update, "leave out --update").await;
        node.succeed(create).await;
        node.fail(create, "hint: to change it, add --update").await;
    }
    // These responses have the same status and code, but are about another record.
    let line = "function register web --image app --update --on-failure function:nobody";
    assert_eq!(hints(&node.fail(line, "hearth: ").await), [""; 0]);
}

#[tokio::test]
async fn missing_function_or_application_hints_at_the_other_kind() {
    let node = Fixture::start().await;
    node.fail(
        "logs shop",
        "hint: for an application, use `hearth logs --app NAME`",
    )
    .await;
    node.fail(
        "rollback web",
        "hint: for a function, use `hearth rollback web ALIAS`",
    )
    .await;
    node.fail("restart web", "no function or application web")
        .await;
    node.fail("releases shop --space team", " in space team.\n")
        .await;
}

#[tokio::test]
async fn up_waits_for_another_release_only_if_asked() {
    let node = Fixture::start().await;
    let provider = json!({"image": "app", "env": {START_MS: "20000"}});
    let function = json!({"type": "container", "worker": true, "provider": provider});
    let slow = json!({"functions": {"slow": {"function": function}}});
    let path = "spaces/default/applications/shop/releases";
    let client = node.cluster.client(0);
    client.admin(Method::POST, path, Some(slow)).await.unwrap();

    // The node rejects processes, which shows that the command got past the other release without starting a program.
    node.write(
        "project/hearth.toml",
        &format!("{SHOP}process.command = ['./web']"),
    );
    let err = node.fail("up {dir}/project --process", "hearth: ").await;
    assert!(
        !err.contains("waiting") && !err.contains("functions.web"),
        "{err}"
    );

    let mut reworded = node.relays[0].reworded.subscribe();
    let finish_other_release = async {
        reworded.changed().await.unwrap();
        tokio::time::pause();
    };
    let waiting = node.run(&node.relayed, "up {dir}/project --process --wait");
    let (CommandOutput { err, .. }, ()) = tokio::join!(waiting, finish_other_release);
    assert!(
        err.contains("waiting for another release of shop to finish"),
        "{err}"
    );
    assert!(err.contains("hearth.toml:2: functions.web"), "{err}");
}

#[tokio::test]
async fn rejected_application_gets_the_line_of_its_field_and_a_hint() {
    let node = Fixture::start().await;
    let with_domain = format!("{SHOP}domains = ['shop.example']\n");
    node.succeed(&node.up(&with_domain, "--no-invoke")).await;

    let blog = node.up("app = 'blog'\n[functions.web]\n", "");
    let err = node.fail(&blog, "hearth.toml:2: functions.web").await;
    assert!(
        err.contains("give this application its own `space`"),
        "{err}"
    );

    let staging = format!("{with_domain}[environments.staging]\nspace = 'staging'\n");
    let staging = node.up(&staging, "--environment staging");
    let err = node
        .fail(&staging, "hearth.toml:3: functions.web.domains: ")
        .await;
    assert!(
        err.contains("give the environment a domain of its own"),
        "{err}"
    );

    let secrets = "secrets = [{ name = 'db', env = 'A' }, { name = 'key', env = 'B' }]";
    let secrets = node.up(&format!("{SHOP}{secrets}"), "");
    let err = node
        .fail(&secrets, "hearth.toml:3: functions.web.secrets")
        .await;
    let hint = "2 secrets are missing; set them with:\n  hearth secret set db --space default\n  hearth secret set key --space default\n";
    assert_eq!(hints(&err), [hint]);
}

#[tokio::test]
async fn image_that_the_node_lacks_is_sent_or_hints_at_a_registry() {
    let node = Fixture::start().await;
    let function = format!("functionId = '{MISSING_IMAGE}'");
    let application = format!("app = 'shop'\n[functions.{MISSING_IMAGE}]");
    for manifest in [&function, &application] {
        node.fail(&node.up(manifest, ""), " to send it\n").await;
    }
    let pushed = node.up(
        &function,
        &format!("--push registry.example/{MISSING_IMAGE}"),
    );
    node.fail(&pushed, "with --push REGISTRY/NAME").await;
}

#[tokio::test]
async fn rejected_process_hints_at_a_node_that_allows_it() {
    let node = Fixture::start().await;
    node.write(
        "project/hearth.toml",
        "functionId = 'web'\nprocess.command = ['./web']",
    );
    node.fail(
        "up {dir}/project --process",
        "hint: use a node on this machine that allows local commands",
    )
    .await;
}

#[tokio::test]
async fn deploy_and_restart_take_one_start_and_a_broken_version_changes_nothing() {
    let node = Fixture::start().await;
    let instances = &node.cluster.instances;
    instances.track("web");
    let up = |build: &str, flags: &str| {
        let manifest =
            format!("functionId = 'web'\nenv = {{ BUILD = '{build}', {START_MS} = '1' }}");
        node.up(&manifest, flags)
    };
    for (count, build) in [(1, "v1"), (2, "v2")] {
        node.succeed(&up(build, "")).await;
        assert_eq!(instances.started(), count);
    }
    let restarted = node.run(&node.direct, "restart web").await;
    let expected = "restarted web in space default: 1 instance\n";
    assert_eq!(restarted.out, expected, "{}", restarted.err);
    assert_eq!(instances.started(), 3);

    let update = format!("function register web --update --env BUILD={BROKEN_BUILD}");
    for line in [&up(BROKEN_BUILD, ""), &update] {
        node.fail(line, "hint: the previous version stays in service")
            .await;
    }
    let stored = node.run(&node.direct, "function get web").await.out;
    assert!(stored.contains(r#""BUILD":"v2""#), "{stored}");
    node.succeed(&format!("{update} --immediate")).await;
}

#[tokio::test]
async fn restart_of_an_application_replaces_the_instance_of_its_live_version() {
    let node = Fixture::start().await;
    let instances = &node.cluster.instances;
    instances.track("web");
    let manifest = format!(
        "{SHOP}payload = {{ id = 'check', ms = 1 }}\nenv = {{ BUILD = 'v1', {START_MS} = '1' }}"
    );
    node.succeed(&node.up(&manifest, "")).await;
    let started = instances.started();

    let restarted = node.run(&node.direct, "restart --app shop").await;

    assert_eq!(restarted.code, 0, "{}", restarted.err);
    assert!(restarted.out.contains("1 instance"), "{}", restarted.out);
    assert_eq!(instances.started(), started + 1);

    // The instance of the superseded release keeps running for a few seconds.
    node.succeed(&node.up(&manifest.replace("v1", "v2"), ""))
        .await;
    let restarted = node.run(&node.direct, "restart --app shop").await;
    assert!(restarted.out.contains("1 instance"), "{}", restarted.out);
}

#[tokio::test]
async fn failed_release_records_its_field() {
    let node = Fixture::start().await;
    let broken = format!("{SHOP}payload = 1\nenv.BUILD = '{BROKEN_BUILD}'");
    node.fail(&node.up(&broken, ""), "failed, and nothing was switched")
        .await;
    let path = "spaces/default/applications/shop/releases/1";
    let release = node
        .cluster
        .client(0)
        .admin(Method::GET, path, None)
        .await
        .unwrap();
    assert_eq!(release["errorField"], "functions.web.check", "{release}");
}

#[tokio::test]
async fn secret_that_fails_its_check_hints_at_the_immediate_flag() {
    let node = Fixture::start().await;
    node.write("value", "hunter2");
    let set = "secret set db --file {dir}/value";
    node.succeed(set).await;
    node.succeed(&format!(
        "function register web --image app --secret db=env:DB --env BUILD={BROKEN_BUILD} --env {START_MS}=1"
    ))
    .await;
    node.succeed("domain add shop.example web").await;
    node.write("value", "hunter3");
    node.fail(set, "or skip it with --immediate").await;
}

#[tokio::test]
async fn limit_of_zero_is_not_worth_another_try() {
    let node = Fixture::start().await;
    let function = json!({
        "functionId": "web",
        "type": "container",
        "provider": {"image": "app"},
        "limits": {"concurrent": 0},
    });
    let client = node.cluster.client(0);
    client
        .admin(Method::POST, "spaces/default/functions", Some(function))
        .await
        .unwrap();
    let err = node.fail("invoke web", "code rate_limited").await;
    assert_eq!(hints(&err), [""; 0]);
}

#[tokio::test]
async fn member_learns_the_spaces_and_domains_that_are_allowed() {
    let node = Fixture::start_with_auth(true).await;
    let account = "ada@example.com --password-file {dir}/password";
    node.succeed(&format!("user sign-up {account}")).await;
    for client in [&node.direct, &node.relayed] {
        let output = node.run(client, &format!("login {account}")).await;
        assert_eq!(output.code, 0, "{}", output.err);
    }
    // The name of this space is the same in upper case.
    node.fail(
        "list --space 123",
        "`hearth space list` shows the spaces that ada@example.com may read",
    )
    .await;
    let local = node.up(&format!("{SHOP}domains = ['shop.localhost']"), "");
    node.fail(
        &local,
        "hint: a .localhost name works only on your own machine",
    )
    .await;
}

#[tokio::test]
async fn disabled_passwords_hint_at_single_sign_on() {
    let node = Fixture::start_with_auth(false).await;
    let login = "login ada@example.com --password-file {dir}/password";
    node.fail(login, "hint: run `hearth login` without an email")
        .await;
}

#[tokio::test]
async fn rejected_ci_token_hints_at_its_lifetime_or_audience() {
    let mut node = Fixture::start_with_auth(true).await;
    // The node rejects these tokens before it needs the issuer's keys.
    let issuer = format!("http://{}", node.relays[0].address);
    node.succeed(&format!(
        "trust add ci --issuer {issuer} --audience hearth --subject job --token-file {{dir}}/token"
    ))
    .await;
    for (audience, hint) in [
        ("hearth", "hint: the CI service sets the token's lifetime"),
        (
            "other",
            "hint: the token in HEARTH_ID_TOKEN has the audience \"other\"",
        ),
    ] {
        let claims = json!({"iss": issuer, "sub": "job", "aud": audience, "exp": 1});
        let parts = [json!({"alg": "RS256"}), claims, json!("signature")];
        let token = parts
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        node.direct.ci_token = Some(token.clone());
        node.relayed.ci_token = Some(token);
        node.fail("list", hint).await;
    }
}

#[tokio::test]
async fn plain_http_to_a_tls_port_hints_at_unreadable_settings() {
    let authority = CertificateAuthority::new("test");
    let (cert_file, key_file) = authority.issue("node");
    let mut node = Fixture::start_with(|settings| {
        settings.tls.cert_file = Some(cert_file);
        settings.tls.key_file = Some(key_file);
    })
    .await;
    for client in [&mut node.direct, &mut node.relayed] {
        client.local_settings = || LocalSettings::Unreadable("node.toml".into());
    }
    node.fail(
        "list",
        "hint: permission denied for the node's settings in node.toml",
    )
    .await;
}
