//! Limits each space's orders for new hosts, so that one space cannot exhaust the CA's shared rate limits. No I/O.
//!
//! The limits are fractions of those at <https://letsencrypt.org/docs/rate-limits/>. Renewals are exempt.

use std::collections::BTreeMap;

use protocol::certificate::CertificateStatus;
use serde::{Deserialize, Serialize};

/// A quarter of the 300 orders that an account may make in three hours.
pub(crate) const FIRST_ORDERS_MAX: usize = 75;
const ORDERS_WINDOW_MS: u64 = 3 * 60 * 60 * 1000;
/// Half of the 50 certificates that a registered domain may get in a week.
pub(crate) const SHARED_HOSTS_MAX: usize = 25;
const SHARED_WINDOW_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// How the reason of a [`Wait`] begins.
const WAIT_PREFIX: &str = "the order waits: ";

/// A space's recent orders for new hosts. Kept even after their domains are deleted.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Ledger {
    orders_at_ms: Vec<u64>,
    /// The time of the last order for each host whose base domain another space used too.
    shared_hosts: BTreeMap<String, u64>,
}

/// Why an order is delayed, and until when.
#[derive(Debug)]
pub(crate) struct Wait {
    pub(crate) reason: String,
    pub(crate) until_ms: u64,
}

impl Ledger {
    /// `None` if a first order for the host may begin.
    pub(crate) fn wait(&self, host: &str, now_ms: u64) -> Option<Wait> {
        let times = self.orders_at_ms.iter().copied();
        let orders = full_until(times, FIRST_ORDERS_MAX, ORDERS_WINDOW_MS);
        let base = base_domain(host);
        let others = self.shared_hosts.iter();
        let others =
            others.filter(|(other, _)| other.as_str() != host && base_domain(other) == base);
        let shared = full_until(
            others.map(|(_, at_ms)| *at_ms),
            SHARED_HOSTS_MAX,
            SHARED_WINDOW_MS,
        );
        let until_ms = orders.max(shared).filter(|until_ms| *until_ms > now_ms)?;
        let reason = if shared > orders {
            format!(
                "{WAIT_PREFIX}a space may order certificates for {SHARED_HOSTS_MAX} new hosts a week below {base}, which other spaces use too"
            )
        } else {
            format!(
                "{WAIT_PREFIX}a space may make {FIRST_ORDERS_MAX} orders for new hosts in 3 hours"
            )
        };
        Some(Wait { reason, until_ms })
    }

    /// Adds an order, and drops those that no longer count.
    pub(crate) fn record(&mut self, host: &str, is_shared: bool, now_ms: u64) {
        self.prune(now_ms);
        self.orders_at_ms.push(now_ms);
        if is_shared {
            self.shared_hosts.insert(host.to_owned(), now_ms);
        }
    }

    /// Whether all recorded orders have left their windows.
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        let mut rest = self.clone();
        rest.prune(now_ms);
        rest.orders_at_ms.is_empty() && rest.shared_hosts.is_empty()
    }

    fn prune(&mut self, now_ms: u64) {
        self.orders_at_ms
            .retain(|at_ms| now_ms.saturating_sub(*at_ms) < ORDERS_WINDOW_MS);
        self.shared_hosts
            .retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < SHARED_WINDOW_MS);
    }
}

/// Describes the space limit that delays a host's order. `None` if the order is not delayed, or if one has also failed.
pub fn awaited_limit(status: &CertificateStatus) -> Option<&str> {
    status.error.as_deref()?.strip_prefix(WAIT_PREFIX)
}

/// Estimates the registered domain without the list of public suffixes: two labels, or three for names like `shop.co.uk`.
pub(crate) fn base_domain(host: &str) -> &str {
    const SECOND_LEVELS: [&str; 9] = ["ac", "co", "com", "edu", "go", "gov", "ne", "net", "org"];
    let mut labels = host.rsplit('.');
    let has_long_suffix = labels.next().is_some_and(|top| top.len() == 2)
        && labels
            .next()
            .is_some_and(|second| SECOND_LEVELS.contains(&second));
    let dot = host
        .rmatch_indices('.')
        .nth(1 + usize::from(has_long_suffix));
    dot.map_or(host, |(index, _)| &host[index + 1..])
}

/// Returns when the sliding window drops below `count_max` entries, or `None` if there are fewer entries in total.
fn full_until(
    times_ms: impl Iterator<Item = u64>,
    count_max: usize,
    window_ms: u64,
) -> Option<u64> {
    let mut times_ms: Vec<_> = times_ms.collect();
    times_ms.sort_unstable();
    let index = times_ms.len().checked_sub(count_max)?;
    Some(times_ms[index].saturating_add(window_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_domain_has_one_label_before_the_suffix() {
        for (host, expected) in [
            ("localhost", "localhost"),
            ("shop.dev", "shop.dev"),
            ("a.b.shop.dev", "shop.dev"),
            ("www.shop.de", "shop.de"),
            ("www.shop.co.uk", "shop.co.uk"),
        ] {
            assert_eq!(base_domain(host), expected);
        }
    }

    #[test]
    fn weekly_limit_counts_each_shared_host_once() {
        let mut ledger = Ledger::default();
        ledger.record("h0.shop.dev", true, 0);
        for number in 0..SHARED_HOSTS_MAX {
            let host = format!("h{number}.shop.dev");
            assert!(ledger.wait(&host, 5).is_none());
            ledger.record(&host, true, 5);
        }
        let end_ms = 5 + SHARED_WINDOW_MS;
        assert_eq!(ledger.wait("new.shop.dev", 6).unwrap().until_ms, end_ms);
        assert!(ledger.wait("h0.shop.dev", 6).is_none());
        assert!(ledger.wait("own.dev", 6).is_none());
        assert!(ledger.wait("new.shop.dev", end_ms).is_none());
        assert!(!ledger.is_expired(end_ms - 1) && ledger.is_expired(end_ms));
    }
}
