//! Fair eviction for records that share one limit across spaces: the space that uses the most is evicted from first,
//! oldest record first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Values by owner, which is a space, and by key. A smaller key is older. Each change takes logarithmic time.
#[derive(Debug)]
pub struct RetentionIndex<O, K, V> {
    parts: BTreeMap<O, OwnerValues<K, V>>,
    by_len: BTreeSet<Rank<O, K>>,
    by_bytes: BTreeSet<Rank<O, K>>,
    /// The owner that changed last. It is kept out of both rankings, because it is likely to change again.
    unranked: Option<O>,
    len: usize,
    bytes: u64,
}

/// The values of one owner, each with its size.
#[derive(Debug)]
struct OwnerValues<K, V> {
    values: BTreeMap<K, (V, u64)>,
    bytes: u64,
}

/// An owner's usage and oldest key. The highest rank is evicted next, and ties go to the older value.
type Rank<O, K> = (u64, Reverse<K>, O);

impl<O: Ord + Clone, K: Ord + Copy, V> RetentionIndex<O, K, V> {
    /// Adds a value that counts for this many bytes.
    pub fn insert(&mut self, owner: &O, key: K, value: V, bytes: u64) {
        self.change(owner, |part| {
            let replaced = part.values.insert(key, (value, bytes));
            part.bytes += bytes;
            part.bytes -= replaced.map_or(0, |(_, bytes)| bytes);
        });
    }

    /// Removes a value.
    pub fn remove(&mut self, owner: &O, key: K) -> Option<V> {
        self.change(owner, |part| {
            let (value, bytes) = part.values.remove(&key)?;
            part.bytes -= bytes;
            Some(value)
        })
    }

    /// Evicts the next value; `None` once both limits are met.
    pub fn pop_excess(&mut self, len_max: usize, bytes_max: u64) -> Option<V> {
        let unranked = || self.ranks(self.unranked.as_ref()?);
        let (ranks, unranked) = if self.bytes > bytes_max {
            (&self.by_bytes, unranked().map(|(_, by_bytes)| by_bytes))
        } else if self.len > len_max {
            (&self.by_len, unranked().map(|(by_len, _)| by_len))
        } else {
            return None;
        };
        let (_, Reverse(oldest), owner) = ranks.last().cloned().max(unranked)?;
        self.remove(&owner, oldest)
    }

    /// The number of values, and their bytes.
    pub fn size(&self) -> (usize, u64) {
        (self.len, self.bytes)
    }

    /// The values of an owner, oldest first.
    pub fn of(&self, owner: &O) -> impl DoubleEndedIterator<Item = &V> {
        let part = self.parts.get(owner).into_iter();
        part.flat_map(|part| part.values.values().map(|(value, _)| value))
    }

    fn change<T>(&mut self, owner: &O, change: impl FnOnce(&mut OwnerValues<K, V>) -> T) -> T {
        self.unrank(owner);
        let part = self
            .parts
            .entry(owner.clone())
            .or_insert_with(|| OwnerValues {
                values: BTreeMap::new(),
                bytes: 0,
            });
        self.len -= part.values.len();
        self.bytes -= part.bytes;
        let result = change(part);
        self.len += part.values.len();
        self.bytes += part.bytes;
        if part.values.is_empty() {
            self.parts.remove(owner);
        }
        result
    }

    /// Removes an owner from the rankings, and reinserts the previously unranked one.
    fn unrank(&mut self, owner: &O) {
        if self.unranked.as_ref() == Some(owner) {
            return;
        }
        let previous = self.unranked.replace(owner.clone());
        if let Some((by_len, by_bytes)) = previous.and_then(|previous| self.ranks(&previous)) {
            self.by_len.insert(by_len);
            self.by_bytes.insert(by_bytes);
        }
        if let Some((by_len, by_bytes)) = self.ranks(owner) {
            self.by_len.remove(&by_len);
            self.by_bytes.remove(&by_bytes);
        }
    }

    /// An owner's ranks by number and by size; `None` if it has no value.
    fn ranks(&self, owner: &O) -> Option<(Rank<O, K>, Rank<O, K>)> {
        let part = self.parts.get(owner)?;
        let (oldest, _) = part.values.first_key_value()?;
        let rank = |amount| (amount, Reverse(*oldest), owner.clone());
        Some((rank(part.values.len() as u64), rank(part.bytes)))
    }
}

/// Selects the values to evict. `values` yields `(owner, value, size)`, oldest first.
pub fn excess<O: Ord + Clone, V>(
    values: impl IntoIterator<Item = (O, V, u64)>,
    len_max: usize,
    bytes_max: u64,
) -> Vec<V> {
    let mut retained = RetentionIndex::default();
    for (index, (owner, value, bytes)) in values.into_iter().enumerate() {
        retained.insert(&owner, index, value, bytes);
    }
    std::iter::from_fn(|| retained.pop_excess(len_max, bytes_max)).collect()
}

impl<O, K, V> Default for RetentionIndex<O, K, V> {
    fn default() -> Self {
        Self {
            parts: BTreeMap::new(),
            by_len: BTreeSet::new(),
            by_bytes: BTreeSet::new(),
            unranked: None,
            len: 0,
            bytes: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Each letter is one value of that owner, with 10 bytes if upper case and 1 otherwise. `expected` lists the
    /// evicted indexes.
    fn check(values: &str, len_max: usize, bytes_max: u64, expected: &[usize]) {
        let sized = values.char_indices().map(|(index, letter)| {
            let bytes = if letter.is_uppercase() { 10 } else { 1 };
            (letter.to_ascii_lowercase(), index, bytes)
        });
        assert_eq!(excess(sized, len_max, bytes_max), expected, "{values}");
    }

    #[test]
    fn owner_with_most_loses_its_oldest() {
        check("abbb", 4, 99, &[]);
        check("abbb", 2, 99, &[1, 2]);
        check("abc", 1, 99, &[0, 1]);
        check("aabbbb", 2, 99, &[2, 3, 0, 4]);
        check("aaaBB", 99, 13, &[3]);
        check("aaaBB", 3, 13, &[3, 0]);
        check("aB", 99, 5, &[1]);
        check("ab", 0, 0, &[0, 1]);
    }

    #[test]
    fn removed_values_leave_nothing() {
        let mut retained = RetentionIndex::default();
        retained.insert(&"a", 1, "old", 5);
        retained.insert(&"a", 1, "new", 7);
        assert_eq!((retained.len, retained.bytes), (1, 7));
        assert_eq!(retained.remove(&"b", 1), None);
        assert_eq!(retained.remove(&"a", 1), Some("new"));
        assert_eq!((retained.len, retained.bytes), (0, 0));
        assert!(retained.parts.is_empty());
        assert!(retained.by_len.is_empty() && retained.by_bytes.is_empty());
    }

    /// Finds the next key to evict by brute force. `all` maps keys to `(owner, size)`.
    fn next_to_go(
        all: &BTreeMap<usize, (u8, u64)>,
        len_max: usize,
        bytes_max: u64,
    ) -> Option<usize> {
        let is_too_large = all.values().map(|(_, bytes)| bytes).sum::<u64>() > bytes_max;
        let amount = |owner: u8| -> u64 {
            let own = all.values().filter(|(other, _)| *other == owner);
            own.map(|(_, bytes)| if is_too_large { *bytes } else { 1 })
                .sum()
        };
        let next = all.keys().min_by_key(|key| Reverse(amount(all[key].0)));
        next.copied()
            .filter(|_| is_too_large || all.len() > len_max)
    }

    proptest! {
        #[test]
        fn rule_holds_in_any_order_of_changes(changes in vec((0..4_u8, 0..12_u64, 0..60_usize), 0..60)) {
            let mut retained = RetentionIndex::default();
            let mut all = BTreeMap::new();
            for (key, (owner, bytes, removed)) in changes.into_iter().enumerate() {
                retained.insert(&owner, key, key, bytes);
                all.insert(key, (owner, bytes));
                if let Some((owner, _)) = all.remove(&removed) {
                    prop_assert_eq!(retained.remove(&owner, removed), Some(removed));
                }
                while let Some(expected) = next_to_go(&all, 8, 45) {
                    prop_assert_eq!(retained.pop_excess(8, 45), Some(expected));
                    all.remove(&expected);
                }
                prop_assert_eq!(retained.pop_excess(8, 45), None);
            }
        }
    }
}
