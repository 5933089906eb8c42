//! A known recovery key, and the decryption of backups with it.

use std::path::Path;

use reqwest::Method;
use serde_json::json;

use crate::Node;

const RECOVERY_KEY: &str = "the-recovery-key-of-all-test-clusters";

/// Gives a cluster the known recovery key, so that backups can be scheduled.
///
/// # Panics
/// When the cluster has another key.
pub async fn set_key(node: &Node) {
    let body = json!({"password": RECOVERY_KEY});
    let path = "/v1/cluster/backups/password";
    let answer = node.config(Method::PUT, path, Some(&body)).await;
    assert_eq!(answer.status, 204, "{answer:?}");
}

/// Writes the known recovery key into a directory, and returns the option that passes it to `hearth cluster recover`.
///
/// # Panics
/// When the file cannot be written.
pub fn key_option(dir: &Path) -> String {
    let file = dir.join("recovery.key");
    std::fs::write(&file, format!("{RECOVERY_KEY}\n")).expect("write the recovery key");
    format!("--recovery-key-file={}", file.display())
}

/// Decrypts a file of a backup, given the content of its `key.age`.
///
/// # Panics
/// When the backup has another key, or is damaged.
pub fn decrypt(key_file: &[u8], file: &[u8]) -> Vec<u8> {
    let passphrase = age::scrypt::Identity::new(RECOVERY_KEY.into());
    let identity = age::decrypt(&passphrase, key_file).expect("the recovery key opens key.age");
    let identity = String::from_utf8_lossy(&identity).parse::<age::x25519::Identity>();
    age::decrypt(&identity.expect("key.age has an identity"), file).expect("decrypt the file")
}
