//! Caches the digests of base images. Every deployment of a zip function needs one, and registries enforce rate limits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use protocol::{ErrorCode, Failure};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a digest is used without asking the registry.
const FRESH_TTL: Duration = Duration::from_mins(10);
/// How long a cached digest is used while the registry fails.
const STALE_TTL: Duration = Duration::from_hours(24);
/// How long to wait before querying a failing registry again.
const FAILURE_PAUSE: Duration = Duration::from_mins(1);

/// Digests by image reference. The map is bounded, because the settings list all base images.
#[derive(Debug, Default)]
pub(super) struct BaseDigests(parking_lot::Mutex<HashMap<String, Slot>>);

/// Locked during a lookup, so that concurrent deployments share it.
type Slot = Arc<Mutex<Option<CachedDigest>>>;

#[derive(Debug)]
struct CachedDigest {
    digest: String,
    resolved_at: Instant,
    next_lookup: Instant,
}

impl BaseDigests {
    /// Awaits `lookup`, which must have a deadline, unless the digest is known.
    pub(super) async fn resolve(
        &self,
        image: &str,
        lookup: impl Future<Output = Result<String, Failure>>,
    ) -> Result<String, Failure> {
        let slot = Arc::clone(self.0.lock().entry(image.to_owned()).or_default());
        let mut slot = slot.lock().await;
        if let Some(known) = &*slot
            && Instant::now() < known.next_lookup
        {
            return Ok(known.digest.clone());
        }
        let resolved = lookup.await;
        let now = Instant::now();
        let known = match (resolved, slot.take()) {
            (Ok(digest), _) => CachedDigest {
                digest,
                resolved_at: now,
                next_lookup: now + FRESH_TTL,
            },
            (Err(failure), Some(known))
                if failure.code != ErrorCode::ImageNotFound
                    && now < known.resolved_at + STALE_TTL =>
            {
                tracing::warn!(image, error = %failure.message, "base image lookup failed, using its last digest");
                CachedDigest {
                    next_lookup: now + FAILURE_PAUSE,
                    ..known
                }
            }
            (Err(failure), _) => return Err(failure),
        };
        Ok(slot.insert(known).digest.clone())
    }
}

#[cfg(test)]
mod tests {
    use protocol::{Component, Effect};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn digest_is_reused_while_fresh_or_registry_fails() {
        let down = ErrorCode::EngineUnavailable;
        let missing = ErrorCode::ImageNotFound;
        let digests = BaseDigests::default();
        for (step, (pause, answer, expected)) in [
            (Duration::ZERO, Err(down), Err(down)),
            (Duration::ZERO, Ok("a"), Ok("a")),
            (FRESH_TTL / 2, Ok("b"), Ok("a")),
            (FRESH_TTL, Err(down), Ok("a")),
            (Duration::ZERO, Ok("b"), Ok("a")),
            (FAILURE_PAUSE, Ok("b"), Ok("b")),
            (STALE_TTL, Err(down), Err(down)),
            (Duration::ZERO, Ok("c"), Ok("c")),
            (FRESH_TTL, Err(missing), Err(missing)),
        ]
        .into_iter()
        .enumerate()
        {
            tokio::time::advance(pause).await;
            let failure = |code| Failure::new(code, Component::Provider, Effect::Refused, "failed");
            let lookup = std::future::ready(answer.map(str::to_owned).map_err(failure));
            let resolved = digests.resolve("base", lookup).await;
            let resolved = resolved.map_err(|failure| failure.code);
            assert_eq!(resolved, expected.map(str::to_owned), "step {step}");
        }
    }
}
