//! Caches verified tokens, so that repeated requests skip signature verification.

use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::RwLock;

use crate::VerifiedToken;

/// After this time a token is verified again, since its key may have been withdrawn.
const AGE_MAX_MS: u64 = 60_000;
/// The limit on the total size of cached tokens: about 5,000 typical ones.
const BYTES_MAX: usize = 4 << 20;

/// Verified tokens. The whole cache is cleared when it reaches its age or size limit.
#[derive(Default)]
pub(crate) struct TokenCache(RwLock<Generation>);

type Tokens = HashMap<Box<[u8]>, Arc<VerifiedToken>>;

#[derive(Default)]
struct Generation {
    /// By the URL of the keys that verified them, which is empty for discovered keys. A token names its issuer itself.
    tokens: HashMap<Box<str>, Tokens>,
    bytes: usize,
    begun_ms: u64,
}

impl Generation {
    fn is_current(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.begun_ms) < AGE_MAX_MS
    }
}

impl TokenCache {
    pub(crate) fn find(
        &self,
        jwks_url: Option<&str>,
        token: &[u8],
        now_ms: u64,
    ) -> Option<Arc<VerifiedToken>> {
        let generation = self.0.read();
        generation
            .tokens
            .get(jwks_url.unwrap_or_default())?
            .get(token)
            .filter(|_| generation.is_current(now_ms))
            .cloned()
    }

    pub(crate) fn insert(
        &self,
        jwks_url: Option<&str>,
        token: &[u8],
        verified: Arc<VerifiedToken>,
        now_ms: u64,
    ) {
        let mut generation = self.0.write();
        let has_ended = generation.bytes > BYTES_MAX || !generation.is_current(now_ms);
        let next = Generation {
            begun_ms: now_ms,
            ..Generation::default()
        };
        let ended = has_ended.then(|| std::mem::replace(&mut *generation, next));
        generation.bytes += token.len();
        let url = jwks_url.unwrap_or_default().into();
        let tokens = generation.tokens.entry(url).or_default();
        tokens.insert(token.into(), verified);
        // Release the lock first, so that requests do not wait while the memory is freed.
        drop((generation, ended));
    }
}
