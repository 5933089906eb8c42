//! The node's chain of AWS credentials. Every source is a file of the test or its server, `clients/aws_credentials.py`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::program::{self, library};
use cluster_tests::{Answer, Builder, NodeOptions, Record, Sandbox, eventually, until};
use serde_json::json;
use tempfile::TempDir;

const BOUND: Duration = Duration::from_secs(30);

const CONFIG: &str = r#"
[profile assumed]
role_arn = arn:aws:iam::123456789012:role/r
source_profile = base
[profile own]
role_arn = arn:aws:iam::123456789012:role/r
source_profile = own
[profile login]
login_session = arn:aws:iam::123456789012:user/me
[profile process]
credential_process = echo '{"Version": 1, "AccessKeyId": "process", "SecretAccessKey": "issued-secret"}'
[profile sso]
sso_session = team
sso_account_id = 123456789012
sso_role_name = r
[sso-session team]
sso_region = eu-west-1
sso_start_url = https://sso.invalid/start
"#;

/// Named by the SHA-1 of the session's name.
const SSO_CACHE: &str = ".aws/sso/cache/d25187dc137f35c88bc80ec8c3ffbdb17b5eb873.json";

/// Named by the SHA-256 of the session's ARN.
const LOGIN_CACHE: &str =
    ".aws/login/cache/286187707741fc2ccb93cf9e56dbd0ee0a16208feed5fbc8ae1baa86d44c283f.json";

const LOGIN_TOKEN: &str = r#"{
    "accessToken": {"accessKeyId": "login-1", "secretAccessKey": "issued-secret",
        "sessionToken": "token-login-1", "accountId": "123456789012", "expiresAt": "2099-01-01T00:00:00Z"},
    "tokenType": "aws_sigv4", "refreshToken": "r", "idToken": "i", "clientId": "c", "dpopKey": "k"
}"#;

struct Sources {
    url: String,
    home: TempDir,
    _server: Process,
    _ports: Ports,
}

impl Sources {
    async fn start() -> Self {
        let home = TempDir::new().expect("a directory");
        for cache in [".aws/sso/cache", ".aws/login/cache"] {
            fs::create_dir_all(home.path().join(cache)).expect("a directory");
        }
        for (path, text) in [
            (".aws/config", CONFIG),
            (
                ".aws/credentials",
                "[base]\naws_access_key_id=base\naws_secret_access_key=issued-secret\n",
            ),
            (
                SSO_CACHE,
                r#"{"accessToken": "sso-token", "expiresAt": "2099-01-01T00:00:00Z"}"#,
            ),
            (LOGIN_CACHE, LOGIN_TOKEN),
            (
                "keys",
                "[own]\naws_access_key_id=base\naws_secret_access_key=issued-secret\n",
            ),
            ("token", "file-token"),
        ] {
            fs::write(home.path().join(path), text).expect("a file");
        }
        let ports = Ports::reserve();
        let port = ports.take();
        let mut command = Command::new(library("venv/bin/python"));
        command
            .arg(program::path("aws_credentials.py"))
            .arg(port.to_string());
        let server = Process::spawn("credentials", command, &home.path().join("log"));
        let sources = Self {
            url: format!("http://127.0.0.1:{port}"),
            home,
            _server: server,
            _ports: ports,
        };
        sources.requests().await;
        sources
    }

    /// How many requests for credentials the server got.
    async fn requests(&self) -> u32 {
        let client = cluster_tests::client();
        let url = format!("{}/requests", self.url);
        eventually("the server responds", BOUND, || async {
            client.get(&url).send().await?.json::<u32>().await
        })
        .await
    }

    /// Starts a node with these variables, for which this server is the metadata service and all of AWS.
    async fn node(&self, builder: Builder, variables: &str) -> Sandbox {
        let variables = format!(
            "HOME=$HOME AWS_EC2_METADATA_SERVICE_ENDPOINT=$URL AWS_EC2_METADATA_DISABLED=false AWS_ENDPOINT_URL=$URL \
             AWS_ENDPOINT_URL_STS=$URL AWS_ENDPOINT_URL_SSO=$URL AWS_ENDPOINT_URL_SSO_OIDC=$URL \
             HEARTH_LOGS__LEVEL=info,aws_config=trace,aws_smithy_runtime=trace {variables}"
        );
        let home = self.home.path().display().to_string();
        let env = variables.split_whitespace().map(|variable| {
            let (name, value) = variable.split_once('=').expect("NAME=VALUE");
            (
                name.to_owned(),
                value.replace("$URL", &self.url).replace("$HOME", &home),
            )
        });
        let with_default_files = "env -u AWS_CONFIG_FILE -u AWS_SHARED_CREDENTIALS_FILE";
        let options = NodeOptions {
            env: env.collect(),
            wrapper: with_default_files.split(' ').map(str::to_owned).collect(),
            ..NodeOptions::default()
        };
        let sandbox = builder.embedded().node(options).start().await;
        let stream = json!({"streamName": "s", "region": "eu-west-1"});
        sandbox
            .register(&Record::remote("stream", "awskinesis", &stream).timeout_ms(30_000))
            .await;
        sandbox
    }
}

/// Makes the node call AWS. The result is the key that it signed with.
async fn call(sandbox: &Sandbox) -> Answer {
    sandbox.node(0).invoke("stream", json!({})).await
}

/// Each row adds a source that takes precedence over those before it.
#[tokio::test(flavor = "multi_thread")]
async fn each_source_is_used_in_order_and_only_on_demand() {
    let sources = Sources::start().await;
    let mut variables = String::new();
    for (source, added) in [
        ("instance", ""),
        (
            "container",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=$URL/container AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=$HOME/token",
        ),
        (
            "web",
            "AWS_WEB_IDENTITY_TOKEN_FILE=$HOME/token AWS_ROLE_ARN=arn:aws:iam::123456789012:role/r",
        ),
        ("base", "AWS_PROFILE=base"),
        ("process", "AWS_PROFILE=process"),
        ("sso", "AWS_PROFILE=sso"),
        (
            "login",
            "AWS_PROFILE=login HEARTH_AWS__CREDENTIALS_FILE=$HOME/missing",
        ),
        (
            "assumed",
            "HEARTH_AWS__PROFILE=assumed HEARTH_AWS__CREDENTIALS_FILE=$HOME/.aws/credentials",
        ),
        (
            "assumed",
            "HEARTH_AWS__PROFILE=own HEARTH_AWS__CREDENTIALS_FILE=~/keys",
        ),
        (
            "variable",
            "AWS_ACCESS_KEY_ID=variable AWS_SECRET_ACCESS_KEY=issued-secret",
        ),
    ] {
        variables = format!("{variables} {added}");
        let before = sources.requests().await;
        let sandbox = sources.node(Sandbox::builder(), &variables).await;
        assert_eq!(sources.requests().await, before, "{source} was asked early");
        let key = call(&sandbox).await.result();
        assert!(
            key.as_str().is_some_and(|key| key.starts_with(source)),
            "{source}: {key}"
        );
        assert_eq!(call(&sandbox).await.result(), key, "{source} is not cached");
        let log = sandbox.node(0).log();
        // The first line is the command with its variables.
        assert!(
            !log.lines()
                .skip(1)
                .any(|line| line.contains("issued-secret")),
            "{source}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn temporary_credentials_are_renewed_without_a_refusal() {
    let sources = Sources::start().await;
    let sandbox = sources
        .node(
            Sandbox::builder(),
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=$URL/short",
        )
        .await;
    until("the second key is used", BOUND, || async {
        call(&sandbox).await.body.contains("short-2")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn role_of_the_machine_is_not_asked_for_when_it_must_not_be_used() {
    let sources = Sources::start().await;
    let open = Sandbox::builder;
    for (builder, variables, expected) in [
        (open().auth_required(), "", "(aws.spaces)"),
        (
            open(),
            "AWS_EC2_METADATA_DISABLED=true",
            "this node has no credentials",
        ),
        (
            open(),
            "AWS_PROFILE=typo",
            "expected a profile with credentials",
        ),
        (
            open(),
            "HEARTH_AWS__CREDENTIALS_FILE=$HOME/.aws/credentials",
            "in profile [default] (aws.profile)",
        ),
    ] {
        let answer = call(&sources.node(builder, variables).await).await;
        assert!(answer.body.contains(expected), "{answer:?}");
        assert_eq!(sources.requests().await, 0, "{expected}");
    }
}
