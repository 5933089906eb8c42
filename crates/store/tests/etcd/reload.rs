//! Endpoints and certificates that change while the store is in use.

use std::fs;

use test_servers::CertificateAuthority;

use super::*;

#[tokio::test]
async fn operations_and_watches_follow_changed_files() {
    let trusted = CertificateAuthority::new("trusted");
    let other = CertificateAuthority::new("other");
    let (server, server_key) = trusted.issue("server");
    let etcd = Etcd::temporary_with_tls(&trusted.ca_file, &server, &server_key);
    let first = Link::to(etcd.address()).await;
    let second = Link::to(etcd.address()).await;
    let url = |link: &Link| format!("https://{}", link.address());
    let endpoints = other.ca_file.with_file_name("endpoints");
    fs::write(&endpoints, url(&first)).unwrap();
    let (certificate, key) = other.issue("client");
    let store = connect(&EtcdSettings {
        endpoints_file: Some(endpoints.clone()),
        ca_file: Some(other.ca_file.clone()),
        cert_file: Some(certificate.clone()),
        key_file: Some(key.clone()),
        operation_timeout: Duration::from_secs(1),
        ..settings([])
    })
    .await;
    store.list("").await.unwrap_err();

    let (valid_certificate, valid_key) = trusted.issue("client");
    fs::copy(&trusted.ca_file, &other.ca_file).unwrap();
    fs::copy(valid_certificate, certificate).unwrap();
    fs::copy(valid_key, key).unwrap();
    until("the new files are used", async || {
        store.list("").await.is_ok()
    })
    .await;
    let mut watched = empty(&store).await;
    let mut watch = store.watch("", watched.revision);
    store.put("a", "1".into(), None).await.unwrap();
    watched.until(&mut watch, &["a"]).await;

    // The first endpoint keeps responding, so the watch becomes stale only if it has moved to the second.
    second.cut();
    fs::write(&endpoints, url(&second)).unwrap();
    until("the watch has left the first endpoint", async || {
        store.staleness() > Duration::from_secs(1) && store.get("a").await.is_err()
    })
    .await;
    second.heal();
    until("the second endpoint answers", async || {
        store.get("a").await.is_ok()
    })
    .await;
    store.put("b", "1".into(), None).await.unwrap();
    watched.until(&mut watch, &["a", "b"]).await;
    assert_eq!((watched.resets, watched.revisions.len()), (0, 2));
}
