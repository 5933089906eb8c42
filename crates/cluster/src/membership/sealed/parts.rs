//! Splits a gossip message into parts that need no IP fragments, and joins them again.
//!
//! ```text
//! index u8 | count u8 | bytes of the message
//! ```
//!
//! The parts of a message are sealed with consecutive counters, so the counter less the index identifies the message.

use super::seal::OVERHEAD_BYTES;

/// The largest datagram that is sent. It fits the smallest MTU of IPv6, 1,280 bytes, with the headers of IP and UDP.
pub(super) const SENT_BYTES_MAX: usize = 1200;

/// Maximum payload of a sent datagram.
pub(super) const PAYLOAD_BYTES_MAX: usize = SENT_BYTES_MAX - OVERHEAD_BYTES;

/// Maximum UDP payload over IPv4. chitchat fills a message up to this size.
///
/// Every message lists all nodes, and a restarted node appears twice for half of `cluster.dead_node_grace`. Above about
/// 1,400 entries, the list no longer fits, so gossip fails and the nodes stop.
pub(super) const DATAGRAM_BYTES_MAX: usize = 65_507;

/// The most bytes of a message that one part carries.
pub(super) const PART_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 2;

/// Maximum number of parts per message.
pub(super) const PARTS_MAX: usize = DATAGRAM_BYTES_MAX.div_ceil(PART_BYTES_MAX);

/// Splits a message of up to [`DATAGRAM_BYTES_MAX`] bytes into datagram payloads.
pub(super) fn split(message: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let parts = message.chunks(PART_BYTES_MAX);
    let count = u8::try_from(parts.len()).expect("a message fits a datagram");
    (0..count)
        .zip(parts)
        .map(move |(index, part)| [&[index, count], part].concat())
}

/// Reassembles a sender's newest message from parts that arrive in any order.
#[derive(Debug, Default)]
pub(super) struct Reassembly {
    /// The counter of its first part.
    first: u64,
    parts: Vec<Option<Vec<u8>>>,
}

/// The result of adding a part.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReassemblyOutcome {
    /// The part completed this message.
    Complete(Vec<u8>),
    /// Other parts are missing.
    Pending,
    /// This message, or the one it replaced, can never be completed. Gossip resends the lost data.
    Incomplete,
    /// The payload is not a valid part.
    Malformed,
}

impl Reassembly {
    /// Adds a datagram's payload. The caller passes each counter at most once.
    pub(super) fn add(&mut self, counter: u64, payload: &[u8]) -> ReassemblyOutcome {
        let [index, count, bytes @ ..] = payload else {
            return ReassemblyOutcome::Malformed;
        };
        let Some(first) = counter.checked_sub(u64::from(*index)) else {
            return ReassemblyOutcome::Malformed;
        };
        let index = usize::from(*index);
        let count = usize::from(*count);
        if index >= count || count > PARTS_MAX || bytes.len() > PART_BYTES_MAX {
            return ReassemblyOutcome::Malformed;
        }
        if first < self.first {
            return ReassemblyOutcome::Incomplete;
        }
        let is_new = first > self.first || self.parts.is_empty();
        let has_replaced = is_new && !self.parts.is_empty();
        if is_new {
            (self.first, self.parts) = (first, vec![None; count]);
        } else if count != self.parts.len() {
            return ReassemblyOutcome::Malformed;
        }
        self.parts[index] = Some(bytes.to_vec());
        if self.parts.iter().all(Option::is_some) {
            ReassemblyOutcome::Complete(self.parts.drain(..).flatten().flatten().collect())
        } else if has_replaced {
            ReassemblyOutcome::Incomplete
        } else {
            ReassemblyOutcome::Pending
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn lost_part_loses_only_its_message() {
        let lost = vec![1; 3000];
        let next = vec![2; 2000];
        let parts: Vec<_> = split(&lost).chain(split(&next)).collect();
        let mut reassembly = Reassembly::default();
        assert_eq!(reassembly.add(0, &parts[0]), ReassemblyOutcome::Pending);
        assert_eq!(reassembly.add(2, &parts[2]), ReassemblyOutcome::Pending);
        assert_eq!(reassembly.add(4, &parts[4]), ReassemblyOutcome::Incomplete);
        assert_eq!(reassembly.add(1, &parts[1]), ReassemblyOutcome::Incomplete);
        assert_eq!(
            reassembly.add(3, &parts[3]),
            ReassemblyOutcome::Complete(next)
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn parts_are_joined_in_any_order(len in 1..=DATAGRAM_BYTES_MAX, order: [u8; PARTS_MAX]) {
            let message: Vec<u8> = (0..=250).cycle().take(len).collect();
            let mut parts: Vec<_> = (7..).zip(split(&message)).collect();
            parts.sort_by_key(|(_, part)| order[usize::from(part[0])]);
            let mut reassembly = Reassembly::default();
            let mut added: Vec<_> = parts.iter().map(|(counter, part)| reassembly.add(*counter, part)).collect();
            prop_assert_eq!(added.pop(), Some(ReassemblyOutcome::Complete(message)));
            prop_assert!(added.iter().all(|added| *added == ReassemblyOutcome::Pending));
        }

        #[test]
        fn any_parts_are_read_without_a_panic(
            parts in proptest::collection::vec((0_u64..8, proptest::collection::vec(0_u8..5, 0..4)), 0..60),
        ) {
            let mut reassembly = Reassembly::default();
            for (counter, payload) in parts {
                reassembly.add(counter, &payload);
                prop_assert!(reassembly.parts.len() <= PARTS_MAX);
            }
        }
    }
}
