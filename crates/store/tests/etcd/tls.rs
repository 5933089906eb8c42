//! TLS with a CA and certificates that the test creates.

use test_servers::CertificateAuthority;

use super::*;

#[tokio::test]
async fn tls_works_with_an_authority_and_a_client_certificate() {
    let trusted = CertificateAuthority::new("trusted");
    let (server, server_key) = trusted.issue("server");
    let (client, client_key) = trusted.issue("client");
    let etcd = Etcd::temporary_with_tls(&trusted.ca_file, &server, &server_key);

    let right = EtcdSettings {
        ca_file: Some(trusted.ca_file.clone()),
        cert_file: Some(client),
        key_file: Some(client_key),
        ..settings([etcd.url()])
    };
    let store = EtcdStore::connect(&right, "test").await.unwrap();
    until("the server answers", async || store.list("").await.is_ok()).await;
    let mut watched = WatchedRecords::new(store.list("").await.unwrap());
    let mut watch = store.watch("", watched.revision);
    store.put("a", "1".into(), None).await.unwrap();
    watched.until(&mut watch, &["a"]).await;

    let no_certificate = EtcdSettings {
        cert_file: None,
        key_file: None,
        ..right.clone()
    };
    let short = Duration::from_millis(500);
    let refused = EtcdStore::connect(
        &EtcdSettings {
            operation_timeout: short,
            ..no_certificate
        },
        "test",
    )
    .await
    .unwrap();
    refused.get("a").await.unwrap_err();
    let other = CertificateAuthority::new("other");
    let wrong = EtcdSettings {
        ca_file: Some(other.ca_file.clone()),
        operation_timeout: short,
        ..right.clone()
    };
    let refused = EtcdStore::connect(&wrong, "test").await.unwrap();
    refused.get("a").await.unwrap_err();
    let missing = EtcdSettings {
        ca_file: Some(trusted.ca_file.with_file_name("none")),
        ..right
    };
    let error = EtcdStore::connect(&missing, "test").await.unwrap_err();
    assert!(error.to_string().contains("none: No such file"), "{error}");
}
