//! Clients connect when they are first used, so these tests need no server.

use std::fs;

use tempfile::NamedTempFile;
use test_servers::CertificateAuthority;
use tokio::time::timeout;

use super::*;
use crate::etcd::Members;

const A: &str = "http://127.0.0.1:1";
const B: &str = "http://127.0.0.1:2";
const C: &str = "http://127.0.0.1:3";
const PATIENCE: Duration = Duration::from_secs(10);

fn listing(endpoints: &[&str]) -> (NamedTempFile, EtcdSettings) {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, endpoints.join("\n")).unwrap();
    let settings = EtcdSettings {
        endpoints_file: Some(file.path().to_owned()),
        ..EtcdSettings::default()
    };
    (file, settings)
}

#[tokio::test]
async fn changed_list_keeps_other_clients_and_prefers_the_first() {
    let (file, settings) = listing(&[A, B]);
    let mut reloader = Reloader::new(&settings).await.unwrap();
    let before = reloader.clients.load_full();
    before.preferred.store(1, Ordering::Relaxed);
    reloader.reload().await.unwrap();
    assert!(Arc::ptr_eq(&before, &reloader.clients.load_full()));

    fs::write(&file, format!(" {C}\r\n\n{B}\n")).unwrap();
    reloader.reload().await.unwrap();
    let after = reloader.clients.load_full();
    assert_eq!((after.all.len(), after.all[0].url.as_str()), (2, C));
    assert_eq!(after.preferred.load(Ordering::Relaxed), 0);
    assert!(Arc::ptr_eq(&after.all[1], &before.all[1]));
    assert!(before.all[0].retired.is_cancelled());
    assert!(!before.all[1].retired.is_cancelled());
}

#[tokio::test]
async fn invalid_list_keeps_the_clients() {
    let (file, settings) = listing(&[A]);
    let mut reloader = Reloader::new(&settings).await.unwrap();
    let before = reloader.clients.load_full();
    for (content, expected) in [
        ("\n", "store.etcd.endpoints_file is empty"),
        ("127.0.0.1:2", "expected a URL such as"),
        ("https://127.0.0.1:2", "store.etcd.ca_file is not set"),
    ] {
        fs::write(&file, content).unwrap();
        let error = reloader.reload().await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    drop(file);
    let error = reloader.reload().await.unwrap_err();
    assert!(error.contains("No such file"), "{error}");
    assert!(Arc::ptr_eq(&before, &reloader.clients.load_full()));
    assert!(!before.all[0].retired.is_cancelled());
}

#[tokio::test]
async fn certificate_is_taken_only_with_its_key_and_an_authority() {
    let authority = CertificateAuthority::new("authority");
    let (certificate, key) = authority.issue("first");
    let (next_certificate, next_key) = authority.issue("next");
    let settings = EtcdSettings {
        endpoints: vec!["https://127.0.0.1:1".into(), "https://127.0.0.1:2".into()],
        ca_file: Some(authority.ca_file.clone()),
        cert_file: Some(certificate.clone()),
        key_file: Some(key.clone()),
        ..EtcdSettings::default()
    };
    let mut reloader = Reloader::new(&settings).await.unwrap();
    let before = reloader.clients.load_full();
    before.preferred.store(1, Ordering::Relaxed);

    for file in [&authority.ca_file, &certificate, &key] {
        let content = fs::read(file).unwrap();
        fs::write(file, "").unwrap();
        let error = reloader.reload().await.unwrap_err();
        assert!(error.contains("store.etcd.ca_file"), "{error}");
        fs::write(file, content).unwrap();
    }
    fs::copy(next_certificate, certificate).unwrap();
    reloader.reload().await.unwrap_err();
    assert!(Arc::ptr_eq(&before, &reloader.clients.load_full()));

    fs::copy(next_key, key).unwrap();
    reloader.reload().await.unwrap();
    let after = reloader.clients.load_full();
    assert_eq!(after.preferred.load(Ordering::Relaxed), 1);
    assert!(before.all.iter().all(|old| old.retired.is_cancelled()));
    assert!(after.all.iter().all(|new| !new.retired.is_cancelled()));
}

#[tokio::test]
async fn running_operation_continues_at_the_first_new_endpoint() {
    let (file, mut settings) = listing(&[A]);
    settings.operation_timeout = PATIENCE * 2;
    let members = Members::new(&settings).await.unwrap();
    let mut attempts = members.attempts();
    let first = attempts.next().await.unwrap().member;
    fs::write(&file, [B, C].join("\n")).unwrap();
    timeout(PATIENCE, first.retired()).await.unwrap();
    assert_eq!(attempts.next().await.unwrap().member.url, B);
    assert_eq!(attempts.next().await.unwrap().member.url, C);
    attempts.answered();
    assert_eq!(members.at(members.preferred()).url, C);
}

#[tokio::test(start_paused = true)]
async fn task_runs_only_for_files_and_ends_with_the_members() {
    let fixed = crate::etcd::testing::settings([A.to_owned()]);
    let members = Members::new(&fixed).await.unwrap();
    assert_eq!(Arc::strong_count(&members.clients), 1);

    let (_file, settings) = listing(&[A]);
    let members = Members::new(&settings).await.unwrap();
    let clients = Arc::downgrade(&members.clients);
    assert_eq!(clients.strong_count(), 2);
    drop(members);
    // The paused clock advances only when no other task can run.
    sleep(RELOAD_INTERVAL).await;
    assert_eq!(clients.strong_count(), 0);
}
