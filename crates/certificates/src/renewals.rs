//! Polls the CA for early renewal requests, which precede revocations, and stores the renewal time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use protocol::certificate::AcmeSettings;
use store::{Precondition, Revision};
use support::with_jitter;
use tokio::time::{Instant, sleep};

use crate::authority::AuthorityError;
use crate::records::{CertificateRecord, issued_key};
use crate::service::Inner;

/// A node asks about at most one certificate in this time.
const INTERVAL: Duration = Duration::from_secs(1);
/// The polling interval per certificate, unless the CA specifies one. The bounds follow RFC 9773, section 4.3.2.
const LOOKUP_PAUSE: Duration = Duration::from_hours(6);
const LOOKUP_PAUSE_MIN: Duration = Duration::from_mins(1);
const LOOKUP_PAUSE_MAX: Duration = Duration::from_hours(24);
const FAILURE_PAUSE: Duration = Duration::from_hours(1);
/// The minimum age for an early renewal. Prevents an order loop if a CA reports every certificate as due.
pub(crate) const AGE_MIN_MS: u64 = 6 * 60 * 60 * 1000;

/// Polls the CA until the future is dropped.
pub(crate) async fn run(inner: &Inner) {
    let mut schedule = BTreeMap::new();
    loop {
        sleep(with_jitter(INTERVAL)).await;
        if let Some(lookup) = next_lookup(inner, &mut schedule) {
            let pause = lookup.run(inner).await;
            schedule.insert(lookup.certificate_id, Instant::now() + pause);
        }
    }
}

/// Returns the most overdue lookup, and prunes replaced certificates from `schedule`, which holds each next lookup
/// time.
fn next_lookup(inner: &Inner, schedule: &mut BTreeMap<String, Instant>) -> Option<Lookup> {
    if inner.records.read().settings.is_none() || !inner.is_current() {
        return None;
    }
    let hosts = inner.args.hosts.all()?;
    let records = inner.records.read();
    let now_ms = inner.now_ms();
    let now = Instant::now();
    let mut earlier = std::mem::take(schedule);
    let candidates = hosts.iter().filter_map(|(space, host)| {
        let of = records.of(space, host);
        let stored = of.current_issued().filter(|_| !of.needs_order(now_ms))?;
        let certificate = stored.certificate.as_ref()?;
        let id = certificate.renewal_id.as_ref()?;
        if certificate.is_expired(now_ms) {
            return None;
        }
        let at = earlier.remove(id).unwrap_or(now);
        schedule.insert(id.clone(), at);
        (at <= now).then_some((at, host, id, stored, certificate))
    });
    let (_, host, id, stored, certificate) = candidates.min_by_key(|candidate| candidate.0)?;
    Some(Lookup {
        host: host.clone(),
        certificate_id: id.clone(),
        settings: records.settings.as_ref()?.0.clone(),
        value: stored.value.clone(),
        revision: stored.revision,
        begins_at_ms: certificate.begins_at_ms,
        renews_at_ms: certificate.renews_at_ms(),
    })
}

/// A renewal query for one certificate, with its record.
struct Lookup {
    host: String,
    certificate_id: String,
    settings: AcmeSettings,
    value: Bytes,
    revision: Revision,
    begins_at_ms: u64,
    /// The default renewal time, without the CA's advice.
    renews_at_ms: u64,
}

impl Lookup {
    /// Returns the pause until the next lookup of the certificate.
    async fn run(&self, inner: &Inner) -> Duration {
        let host = self.host.as_str();
        let authority = &inner.args.authority;
        let answer = authority.renewal_advice(&self.settings, &self.certificate_id);
        let advice = match answer.await {
            Ok(Some(advice)) => advice,
            Ok(None) => return LOOKUP_PAUSE_MAX,
            Err(AuthorityError::Throttled { retry_after, .. }) => {
                // Sleep here to delay the lookups for all other certificates too.
                sleep(retry_after.clamp(LOOKUP_PAUSE_MIN, LOOKUP_PAUSE_MAX)).await;
                return Duration::ZERO;
            }
            Err(error) => {
                tracing::debug!(host, %error, "renewal window not read");
                return FAILURE_PAUSE;
            }
        };
        if let Some(value) = self.changed_record(&advice.window_ms) {
            let key = issued_key(host);
            let unchanged = Precondition::At(self.revision);
            if let Err(error) = inner.args.store.put(&key, value, Some(unchanged)).await {
                tracing::debug!(host, %error, "renewal time not stored");
                return LOOKUP_PAUSE_MIN;
            }
            tracing::info!(host, "certificate renewal rescheduled by the authority");
        }
        let pause = advice.retry_after.unwrap_or(LOOKUP_PAUSE);
        pause.clamp(LOOKUP_PAUSE_MIN, LOOKUP_PAUSE_MAX)
    }

    /// Returns the record with its renewal time adjusted to the window, or `None` if nothing changes.
    fn changed_record(&self, window_ms: &Range<u64>) -> Option<Bytes> {
        let mut record: CertificateRecord = serde_json::from_slice(&self.value).ok()?;
        let issued_at_ms = record.issued_at_ms.unwrap_or(self.begins_at_ms);
        let allowed_ms = issued_at_ms.saturating_add(AGE_MIN_MS)..self.renews_at_ms;
        let chosen = choose_time(window_ms, &allowed_ms, record.renews_at_ms);
        if chosen == record.renews_at_ms {
            return None;
        }
        record.renews_at_ms = chosen;
        Some(protocol::stored::rewrite(&self.value, &record).into())
    }
}

/// Picks a random time in `window`, clamped to `allowed`. Returns `None` if the window starts too late. Keeps a stored
/// time that fits, so that nodes agree.
fn choose_time(window: &Range<u64>, allowed: &Range<u64>, stored: Option<u64>) -> Option<u64> {
    let start = window.start.max(allowed.start);
    if start >= allowed.end {
        return None;
    }
    let times = start..window.end.clamp(start + 1, allowed.end);
    let kept = stored.filter(|time| times.contains(time));
    Some(kept.unwrap_or_else(|| rand::random_range(times)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_time_is_in_the_window_and_allowed() {
        for (window, stored, expected) in [
            (150..151, None, Some(150)),
            (120..180, Some(130), Some(130)),
            (150..151, Some(130), Some(150)),
            (0..10, None, Some(100)),
            (199..300, None, Some(199)),
            (200..300, Some(130), None),
        ] {
            let chosen = choose_time(&window, &(100..200), stored);
            assert_eq!(chosen, expected, "{window:?}");
        }
    }
}
