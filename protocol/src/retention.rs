//! The rule for records that all spaces keep within one limit: the space that has most loses first, beginning with its oldest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Values by owner, which is a space, and by key. A smaller key is older. Each change takes logarithmic time.
#[derive(Debug)]
pub struct Retained<O, K, V> {
    parts: BTreeMap<O, Part<K, V>>,
    by_len: BTreeSet<Rank<O, K>>,
    by_bytes: BTreeSet<Rank<O, K>>,
    len: usize,
    bytes: u64,
}

/// The values of one owner, each with its size.
#[derive(Debug)]
struct Part<K, V> {
    values: BTreeMap<K, (V, u64)>,
    bytes: u64,
}

/// How much an owner has, and its oldest key. The greatest loses next: of two that have as much, the one with the older value.
type Rank<O, K> = (u64, Reverse<K>, O);

impl<O: Ord + Clone, K: Ord + Copy, V> Retained<O, K, V> {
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

    /// Removes the value that has to go next; `None` when the rest is within both limits.
    pub fn pop_excess(&mut self, len_max: usize, bytes_max: u64) -> Option<V> {
        let ranks = if self.bytes > bytes_max {
            &self.by_bytes
        } else if self.len > len_max {
            &self.by_len
        } else {
            return None;
        };
        let (_, Reverse(oldest), owner) = ranks.last()?.clone();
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

    fn change<T>(&mut self, owner: &O, change: impl FnOnce(&mut Part<K, V>) -> T) -> T {
        let part = self.parts.entry(owner.clone()).or_insert_with(|| Part {
            values: BTreeMap::new(),
            bytes: 0,
        });
        if let Some((by_len, by_bytes)) = part.ranks(owner) {
            self.by_len.remove(&by_len);
            self.by_bytes.remove(&by_bytes);
        }
        self.len -= part.values.len();
        self.bytes -= part.bytes;
        let result = change(part);
        self.len += part.values.len();
        self.bytes += part.bytes;
        if let Some((by_len, by_bytes)) = part.ranks(owner) {
            self.by_len.insert(by_len);
            self.by_bytes.insert(by_bytes);
        } else {
            self.parts.remove(owner);
        }
        result
    }
}

/// Selects the values that do not fit the limits. Each comes with its owner and its size, oldest first.
pub fn excess<O: Ord + Clone, V>(
    values: impl IntoIterator<Item = (O, V, u64)>,
    len_max: usize,
    bytes_max: u64,
) -> Vec<V> {
    let mut retained = Retained::default();
    for (index, (owner, value, bytes)) in values.into_iter().enumerate() {
        retained.insert(&owner, index, value, bytes);
    }
    std::iter::from_fn(|| retained.pop_excess(len_max, bytes_max)).collect()
}

impl<K: Ord + Copy, V> Part<K, V> {
    /// Its ranks by number and by size; `None` if it is empty.
    fn ranks<O: Clone>(&self, owner: &O) -> Option<(Rank<O, K>, Rank<O, K>)> {
        let (oldest, _) = self.values.first_key_value()?;
        let rank = |amount| (amount, Reverse(*oldest), owner.clone());
        Some((rank(self.values.len() as u64), rank(self.bytes)))
    }
}

impl<O, K, V> Default for Retained<O, K, V> {
    fn default() -> Self {
        Self {
            parts: BTreeMap::new(),
            by_len: BTreeSet::new(),
            by_bytes: BTreeSet::new(),
            len: 0,
            bytes: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a value of that owner: a capital one has 10 bytes, another 1. `expected` has the indexes that are dropped.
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
        let mut retained = Retained::default();
        retained.insert(&"a", 1, "old", 5);
        retained.insert(&"a", 1, "new", 7);
        assert_eq!((retained.len, retained.bytes), (1, 7));
        assert_eq!(retained.remove(&"b", 1), None);
        assert_eq!(retained.remove(&"a", 1), Some("new"));
        assert_eq!((retained.len, retained.bytes), (0, 0));
        assert!(retained.parts.is_empty());
        assert!(retained.by_len.is_empty() && retained.by_bytes.is_empty());
    }
}
