//! Streams with other settings, and access to NATS: users, tokens, keys, TLS.

use std::path::PathBuf;

use config::settings::Secret;
use test_servers::CertificateAuthority;

use super::*;

async fn assert_accepts(options: Options) {
    let queue = open(options).await;
    queue
        .enqueue(conformance::deliveries("f", 1))
        .await
        .unwrap();
    assert_eq!(queue.stats().waiting, 1);
}

/// The queue opens, as the user may be added to NATS later, but it accepts nothing.
async fn assert_refuses(mut options: Options) {
    options.settings.operation_timeout = Duration::from_millis(500);
    let queue = open(options).await;
    let refused = queue.enqueue(conformance::deliveries("f", 1)).await;
    assert!(refused.is_err(), "{refused:?}");
}

/// Creates a stream by hand.
async fn create_stream(nats: &Nats, config: serde_json::Value) {
    let client = async_nats::connect(nats.url()).await.unwrap();
    let subject = format!("$JS.API.STREAM.CREATE.{}", config["name"].as_str().unwrap());
    let answer = client
        .request(subject, config.to_string().into())
        .await
        .unwrap();
    let answer: serde_json::Value = serde_json::from_slice(&answer.payload).unwrap();
    assert!(answer["error"].is_null(), "{answer}");
}

#[tokio::test]
async fn a_stream_that_is_something_else_is_named_with_its_field() {
    let nats = Nats::temporary().await;
    let held = serde_json::json!({
        "name": "hearth-c-held", "subjects": ["hearth.c.held.>"], "retention": "limits", "storage": "memory",
        "num_replicas": 1, "max_msgs_per_subject": 1, "discard": "new",
    });
    create_stream(&nats, held).await;
    let error = refused(options(&nats.url(), "c")).await.to_string();
    for part in [
        "hearth-c-held",
        "storage",
        "memory",
        "file",
        "nats stream rm",
    ] {
        assert!(error.contains(part), "{error}");
    }
}

/// The limits of a stream are changed to those of the settings, and its records stay.
#[tokio::test]
async fn stream_limits_are_updated() {
    let nats = Nats::temporary().await;
    let with_len_max = |len_max| {
        let mut options = options(&nats.url(), "c");
        options.settings.len_max = len_max;
        options
    };
    let queue = open(with_len_max(1)).await;
    queue
        .enqueue(conformance::deliveries("f", 1))
        .await
        .unwrap();
    queue
        .enqueue(conformance::deliveries("f", 1))
        .await
        .unwrap_err();
    drop(queue);
    let queue = open(with_len_max(10)).await;
    queue
        .enqueue(conformance::deliveries("f", 1))
        .await
        .unwrap();
    assert_eq!(queue.stats().waiting, 2);
}

#[tokio::test]
async fn replicas_that_nats_does_not_keep_are_refused() {
    let nats = Nats::temporary().await;
    let mut options = options(&nats.url(), "c");
    options.settings.replicas = Some(3);
    let error = refused(options).await.to_string();
    // An old server is refused for its version, and a single one cannot have replicas.
    assert!(error.contains("replicas"), "{error}");
}

/// Accounts of hosted services require a limit for every stream, and allow little.
#[tokio::test]
async fn accounts_with_limits_work_and_name_what_is_too_much() {
    let account = |limits: &str| {
        format!(
            "accounts {{ OURS {{ users: [{{ user: ours, password: x }}], jetstream {{ max_bytes_required: true, {limits} }} }} }}\n\
             no_auth_user: ours"
        )
    };
    let nats = Nats::temporary_with(&account("max_file: 128M, max_streams: 3")).await;
    assert_accepts(options(&nats.url(), "c")).await;
    for limits in [
        "max_file: 10M",
        "max_file: 128M, disk_max_stream_bytes: 10M",
    ] {
        let nats = Nats::temporary_with(&account(limits)).await;
        let error = refused(options(&nats.url(), "c")).await.to_string();
        for part in [
            "hearth-c-held",
            "67108864 bytes",
            "queue.jetstream.bytes_max",
        ] {
            assert!(error.contains(part), "{limits}: {error}");
        }
    }
}

/// Such an account has no room for the limit of the stream `nodes`, which has none if an earlier version created it.
#[tokio::test]
async fn account_of_the_size_of_held_and_dead_letters_works_with_an_older_stream() {
    let limits = "jetstream { max_file: 69206016 }";
    let account = format!(
        "accounts {{ OURS {{ users: [{{ user: ours, password: x }}], {limits} }} }}\nno_auth_user: ours"
    );
    let nats = Nats::temporary_with(&account).await;
    let nodes = serde_json::json!({
        "name": "hearth-c-nodes", "subjects": ["hearth.c.node.*"], "retention": "limits", "storage": "file",
        "num_replicas": 1, "max_msgs_per_subject": 1, "discard": "old", "max_age": 3_600_000_000_000_u64, "max_bytes": -1,
    });
    create_stream(&nats, nodes).await;
    assert_accepts(options(&nats.url(), "c")).await;

    let nats = Nats::temporary_with(&account).await;
    let error = refused(options(&nats.url(), "c")).await.to_string();
    assert!(
        error.contains("hearth-c-nodes") && error.contains("1048576 bytes"),
        "{error}"
    );
    assert!(!error.contains("queue."), "{error}");
}

#[tokio::test]
async fn stream_of_dead_letters_keeps_its_size_if_the_account_allows_no_more() {
    let account = "accounts { OURS { users: [{ user: ours, password: x }], jetstream { max_file: 128M } } }\nno_auth_user: ours";
    let nats = Nats::temporary_with(account).await;
    drop(open(options(&nats.url(), "c")).await);
    let mut larger = options(&nats.url(), "c");
    larger.dead_bytes_max = 256 << 20;
    assert_accepts(larger).await;
}

#[tokio::test]
async fn users_and_passwords_work() {
    let nats = Nats::temporary_with(r#"authorization { user: "hearth", password: "right" }"#).await;
    let with = |password: &str| {
        let mut options = options(&nats.url(), "c");
        options.settings.user = Some("hearth".into());
        options.settings.password = Some(Secret::new(password));
        options
    };
    assert_refuses(with("wrong")).await;
    assert_accepts(with("right")).await;
}

#[tokio::test]
async fn tokens_work() {
    let nats = Nats::temporary_with(r#"authorization { token: "right" }"#).await;
    let with = |token: &str| {
        let mut options = options(&nats.url(), "c");
        options.settings.token = Some(Secret::new(token));
        options
    };
    assert_refuses(with("wrong")).await;
    assert_accepts(with("right")).await;
}

#[tokio::test]
async fn nkeys_work() {
    let seed = "SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY";
    let user = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4";
    let nats =
        Nats::temporary_with(&format!("authorization {{ users: [{{ nkey: {user} }}] }}")).await;
    let with = |seed: &str| {
        let mut options = options(&nats.url(), "c");
        options.settings.nkey = Some(Secret::new(seed));
        options
    };
    assert_refuses(with(
        "SUANQDPB2RUOE4ETUA26CNX7FUKE5ZZKFCQIIW63OX225F2CO7UEXTM7ZY",
    ))
    .await;
    assert_accepts(with(seed)).await;
}

#[tokio::test]
async fn unusable_creds_file_is_named() {
    let nats = Nats::temporary().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("user.creds");
    let with = || {
        let mut options = options(&nats.url(), "c");
        options.settings.creds_file = Some(file.clone());
        options
    };
    let error = refused(with()).await.to_string();
    assert!(
        error.contains("queue.jetstream.creds_file") && error.contains("No such file"),
        "{error}"
    );
    std::fs::write(&file, "nothing of the kind").unwrap();
    let error = refused(with()).await.to_string();
    assert!(
        error.contains("queue.jetstream.creds_file") && error.contains("user.creds"),
        "{error}"
    );
}

#[tokio::test]
async fn tls_url_does_not_require_tls_of_other_servers() {
    let nats = Nats::temporary().await;
    let mut options = options(&nats.url(), "c");
    // This URL fails, because the server offers no TLS.
    let with_tls = nats.url().replace("nats://", "tls://");
    options.settings.servers.push(with_tls);
    assert_accepts(options).await;
}

#[tokio::test]
async fn tls_works_with_an_authority_and_a_client_certificate() {
    let ours = CertificateAuthority::new("ours");
    let ca_file = &ours.ca_file;
    let (server, server_key) = ours.issue("server");
    let (client, client_key) = ours.issue("client");
    let tls = format!(
        "tls {{ cert_file: {server:?}, key_file: {server_key:?}, ca_file: {ca_file:?}, verify: true }}"
    );
    let nats = Nats::temporary_with(&tls).await;
    let with = |ca_file: &PathBuf, has_certificate: bool| {
        let mut options = options(&nats.url(), "c");
        options.settings.ca_file = Some(ca_file.clone());
        options.settings.cert_file = has_certificate.then(|| client.clone());
        options.settings.key_file = has_certificate.then(|| client_key.clone());
        options
    };
    assert_accepts(with(ca_file, true)).await;
    assert_refuses(with(ca_file, false)).await;
    let other = CertificateAuthority::new("other");
    assert_refuses(with(&other.ca_file, true)).await;
    let error = refused(with(&ca_file.with_file_name("none"), true))
        .await
        .to_string();
    assert!(
        error.contains("none") && error.contains("No such file"),
        "{error}"
    );
}
