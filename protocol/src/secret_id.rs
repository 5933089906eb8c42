//! Ids of cluster secrets, which do not reveal the secrets.

use sha2::{Digest, Sha256};

/// The number of hex digits of an id: enough that no two secrets of a cluster share one.
const DIGITS: usize = 16;

/// The ID of a cluster secret: the first 16 hex digits of the SHA-256 of the cluster ID and the trimmed secret. The ID
/// reveals nothing unless the secret is guessable.
pub fn secret_id(cluster_id: &str, secret: &[u8]) -> String {
    let mut hash = Sha256::new_with_prefix(b"hearth cluster secret id\0");
    hash.update((cluster_id.len() as u64).to_be_bytes());
    hash.update(cluster_id);
    hash.update(secret.trim_ascii());
    let mut id = hex::encode(hash.finalize());
    id.truncate(DIGITS);
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_id_depends_only_on_cluster_and_secret() {
        let id = secret_id("hearth", b"one secret");
        assert_eq!(id.len(), DIGITS);
        assert_eq!(id, secret_id("hearth", b" one secret\n"));
        assert_ne!(id, secret_id("hearth", b"one secrets"));
        assert_ne!(id, secret_id("hearth1", b"one secret"));
        // Ids must match those of older nodes.
        assert_eq!(secret_id("", b""), "122f5bb36273227d");
    }
}
