//! Searches node logs for sessions and leases that were lost because the machine was overloaded, without an injected
//! fault.

use std::time::{Duration, UNIX_EPOCH};

use super::{Cause, Line, millis};

/// Parts of the log messages about lost sessions and leases.
const LOST_MESSAGES: [&str; 3] = [
    "lost its session",
    "delivery leases expired",
    "another node took over deliveries",
];

/// The periods around such messages in which a success may not have reached the queue. `timeout` is that of sessions and leases.
pub(super) fn troubles(log: &str, timeout: Duration) -> Vec<Line> {
    let timeout = millis(timeout);
    let lines = log
        .lines()
        .filter(|line| LOST_MESSAGES.iter().any(|message| line.contains(message)));
    let times = lines.filter_map(|line| {
        let time = humantime::parse_rfc3339(line.split_whitespace().next()?).ok()?;
        let time = time.duration_since(UNIX_EPOCH).ok()?;
        u64::try_from(time.as_millis()).ok()
    });
    let troubles = times.map(|at_ms| Line::Trouble {
        from_ms: at_ms.saturating_sub(timeout),
        until_ms: at_ms + timeout,
        cause: Cause::Session,
    });
    troubles.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_sessions_are_found_in_node_log() {
        let log = "--- HEARTH_QUEUE__BACKEND=etcd hearth node
            2026-11-28T02:30:15.237606Z  INFO queue: the queue in etcd has a session
            2026-11-28T02:30:24.248718Z  WARN queue: the queue in etcd lost its session: why";
        let at_ms = 1_795_833_024_248;
        let expected = Line::Trouble {
            from_ms: at_ms - 2_000,
            until_ms: at_ms + 2_000,
            cause: Cause::Session,
        };
        assert_eq!(troubles(log, Duration::from_secs(2)), [expected]);
    }
}
