//! Caches checked credentials by their hash, so that the next call with one costs only a lookup.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::HashMap;
use parking_lot::Mutex;

use crate::Caller;
use crate::records::Millis;

/// With so many shards, concurrent callers rarely wait for the same lock.
const SHARDS: usize = 16;

/// The SHA-256 of a credential.
pub(crate) type Digest = [u8; 32];

/// A credential that was valid when it was checked.
#[derive(Debug, Clone)]
pub(crate) struct VerifiedCredential {
    pub(crate) caller: Caller,
    pub(crate) expires_at_ms: Millis,
    /// Cleared by the watch when a record that the check depended on has changed.
    pub(crate) is_current: Arc<AtomicBool>,
}

impl VerifiedCredential {
    fn is_valid(&self, now_ms: Millis) -> bool {
        self.is_current.load(Ordering::Acquire) && now_ms < self.expires_at_ms
    }
}

/// The checked credentials.
#[derive(Debug)]
pub(crate) struct Cache {
    shards: [Mutex<HashMap<Digest, VerifiedCredential>>; SHARDS],
    shard_len_max: usize,
}

impl Cache {
    pub(crate) fn new(len_max: usize) -> Self {
        Self {
            shards: Default::default(),
            shard_len_max: len_max.div_ceil(SHARDS),
        }
    }

    /// The caller with this credential, if it was checked and is still valid.
    pub(crate) fn find(&self, digest: &Digest, now_ms: Millis) -> Option<Caller> {
        let mut shard = self.shard(digest);
        let checked = shard.get(digest)?;
        if checked.is_valid(now_ms) {
            return Some(checked.caller.clone());
        }
        shard.remove(digest);
        None
    }

    pub(crate) fn insert(&self, digest: Digest, checked: VerifiedCredential, now_ms: Millis) {
        let mut shard = self.shard(&digest);
        if shard.len() >= self.shard_len_max {
            shard.retain(|_, checked| checked.is_valid(now_ms));
        }
        if shard.len() >= self.shard_len_max {
            // Evict half of the shard, so that the next inserts need no scan.
            let mut nth = 0_usize;
            shard.retain(|_, _| {
                nth += 1;
                nth.is_multiple_of(2)
            });
        }
        shard.insert(digest, checked);
    }

    fn shard(
        &self,
        digest: &Digest,
    ) -> parking_lot::MutexGuard<'_, HashMap<Digest, VerifiedCredential>> {
        let shard = &self.shards[usize::from(digest[0]) % SHARDS];
        shard.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(expires_at_ms: Millis) -> VerifiedCredential {
        VerifiedCredential {
            caller: Caller::operator(),
            expires_at_ms,
            is_current: Arc::new(AtomicBool::new(true)),
        }
    }

    fn digest(number: u32) -> Digest {
        let mut digest = [0; 32];
        digest[..4].copy_from_slice(&number.to_le_bytes());
        digest
    }

    #[test]
    fn expired_or_revoked_credential_is_not_found() {
        let cache = Cache::new(100);
        cache.insert(digest(1), checked(1_000), 0);
        let revoked = checked(1_000);
        cache.insert(digest(2), revoked.clone(), 0);
        assert!(cache.find(&digest(1), 999).is_some());
        assert!(cache.find(&digest(1), 1_000).is_none());
        assert!(cache.find(&digest(2), 0).is_some());
        revoked.is_current.store(false, Ordering::Release);
        assert!(cache.find(&digest(2), 0).is_none());
    }

    #[test]
    fn cache_stays_within_its_bound() {
        let cache = Cache::new(64);
        for number in 0..10_000 {
            cache.insert(digest(number), checked(u64::MAX), 0);
            assert!(cache.find(&digest(number), 0).is_some());
        }
        let held: usize = cache.shards.iter().map(|shard| shard.lock().len()).sum();
        assert!(held <= 64, "{held}");
    }
}
