//! Setting etcd's endpoints as a list or through a file.

use super::{QueueBackend, load};

const FILE: &str = "store.etcd.endpoints_file = \"endpoints\"\n";
const LIST: &str = "store.etcd.endpoints = [\"http://a:2379\"]\n";

#[test]
fn file_of_endpoints_selects_etcd_for_store_and_queue() {
    let settings = load(FILE, &[], &[]).unwrap();
    assert!(settings.store.etcd.is_used());
    assert_eq!(settings.queue.backend, Some(QueueBackend::Etcd));
    assert!(!load("", &[], &[]).unwrap().store.etcd.is_used());
}

#[test]
fn list_and_file_of_endpoints_exclude_each_other() {
    let error = load(&[FILE, LIST].concat(), &[], &[]).unwrap_err();
    assert_eq!(error.key, "store.etcd.endpoints_file");
}

#[test]
fn peers_are_expected_with_etcd_and_a_shared_secret() {
    let secret = "cluster.secret_file = \"secret\"\n";
    for (lines, expected) in [
        ([FILE, secret], true),
        ([LIST, secret], true),
        ([LIST, ""], false),
        (["", secret], false),
    ] {
        let settings = load(&lines.concat(), &[], &[]).unwrap();
        assert_eq!(settings.expects_peers(), expected, "{lines:?}");
    }
}
