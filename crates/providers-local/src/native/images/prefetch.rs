//! Fetches an image that no start needs yet. Such a fetch uses only space that pruning would leave alone, or the two would
//! undo each other's work.

use std::collections::HashMap;
use std::time::Duration;

use protocol::Space;
use protocol::function::ContainerProvider;
use support::Backoff;
use tokio::time::{Instant, sleep};

use super::Images;
use crate::containers::disk::{self, IDLE_IMAGES_FACTOR, IMAGE_IDLE_TIME};
use crate::containers::registry::PULL_TIME_MAX;

/// The pauses between fetches of one image, whether they failed or the image was evicted since.
const PAUSES: Backoff = Backoff::capped(Duration::from_secs(30), IMAGE_IDLE_TIME);
/// How often a running fetch reads the free disk space.
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The recent fetches, by image.
#[derive(Debug, Default)]
pub(super) struct Attempts(HashMap<String, Attempt>);

#[derive(Debug)]
struct Attempt {
    next_at: Instant,
    pauses: Backoff,
}

impl Images {
    /// See [`crate::Launch::prefetch_image`].
    pub(in crate::native) async fn prefetch(&self, space: &Space, provider: &ContainerProvider) {
        let Some(digest) = &provider.digest else {
            return;
        };
        // The lease marks the image as used, so that images of old releases are evicted first. On a nearly full disk, it
        // ages like any other.
        if self.is_disk_short() || self.lease_for(space, digest).is_some() {
            return;
        }
        // The unpacked size is not known yet, so half of the limit is left for it.
        let settings = &self.0.settings;
        let has_capacity =
            self.0.store.bytes_used_within(IMAGE_IDLE_TIME) < settings.image_disk_max.as_u64() / 2;
        let key = images::private_id(space.as_str(), digest);
        if !has_capacity || !self.0.prefetches.lock().try_begin(key, Instant::now()) {
            return;
        }
        let image = &provider.image;
        // Unlike the fetch of a start, this one stops when it is dropped. A start reuses the layers that it has finished.
        let fetched = tokio::select! {
            fetched = Box::pin(self.try_cluster_first(space, image, digest)) => {
                fetched.map_err(|error| error.to_string())
            }
            () = self.wait_for_disk_shortage() => Err("the disk has too little free space".to_owned()),
            () = sleep(PULL_TIME_MAX) => Err(format!("it took longer than {PULL_TIME_MAX:?}")),
        };
        match &fetched {
            Ok(_) => tracing::info!(%space, image, "image prefetched"),
            Err(error) => tracing::warn!(%space, image, error, "image prefetch failed"),
        }
        self.collect().await;
    }

    /// Whether pruning has begun to evict idle images.
    fn is_disk_short(&self) -> bool {
        disk::shortage(&self.0.dir, self.0.disk_reserve, IDLE_IMAGES_FACTOR).is_some()
    }

    async fn wait_for_disk_shortage(&self) {
        while !self.is_disk_short() {
            sleep(DISK_CHECK_INTERVAL).await;
        }
    }
}

impl Attempts {
    /// Records a fetch, unless the previous one of this image is too recent.
    fn try_begin(&mut self, key: String, now: Instant) -> bool {
        self.0
            .retain(|_, attempt| now < attempt.next_at + IMAGE_IDLE_TIME);
        let attempt = self.0.entry(key).or_insert(Attempt {
            next_at: now,
            pauses: PAUSES,
        });
        let is_due = attempt.next_at <= now;
        if is_due {
            attempt.next_at = now + attempt.pauses.next_pause();
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_that_stays_missing_is_fetched_about_once_an_hour() {
        let mut attempts = Attempts::default();
        let start = Instant::now();
        let is_fetched = |minute: &u64| {
            attempts.try_begin("web".into(), start + Duration::from_secs(minute * 60))
        };
        let minutes: Vec<_> = (0..24 * 60).filter(is_fetched).collect();
        assert_eq!(minutes[..2], [0, 1]);
        assert!((16..60).contains(&minutes.len()), "{minutes:?}");

        assert!(attempts.try_begin("other".into(), start + Duration::from_hours(2 * 24)));
        assert_eq!(attempts.0.len(), 1, "the old entry is forgotten");
    }
}
