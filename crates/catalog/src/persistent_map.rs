//! A persistent hash map for snapshots. Cloning is O(1), an update copies one path of the trie, and comparing two
//! related maps skips the subtrees that they share.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{BuildHasher, Hash};
use std::sync::{Arc, LazyLock};

use foldhash::fast::RandomState;

/// The bits of a hash that each level of the trie uses.
const BITS: u32 = 4;
const BRANCH_LEN: usize = 1 << BITS;
/// The maximum number of entries in a leaf, unless their hashes collide.
const LEAF_LEN_MAX: usize = 8;

/// Shared by all maps, so that a key has the same path in each.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

/// An unordered map that shares unchanged entries with its clones.
#[derive(Clone)]
pub struct PersistentMap<K, V> {
    root: Node<K, V>,
    len: usize,
}

/// An entry that was added, replaced or removed.
#[derive(Debug)]
pub struct Difference<'a, K, V> {
    /// The entry's key.
    pub key: &'a K,
    /// The value in the earlier map.
    pub before: Option<&'a V>,
    /// The value in the later map.
    pub after: Option<&'a V>,
}

#[derive(Clone)]
enum Node<K, V> {
    Empty,
    Leaf(Arc<[Slot<K, V>]>),
    Branch(Arc<[Node<K, V>; BRANCH_LEN]>),
}

#[derive(Clone)]
struct Slot<K, V> {
    hash: u64,
    /// Compared by pointer to detect unchanged entries.
    pair: Arc<(K, V)>,
}

impl<K, V> PersistentMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Finds the value of a key.
    #[inline]
    pub fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let slot = self.root.find(hash_of(key), 0, key)?;
        Some(&slot.pair.1)
    }

    /// Whether the map contains `key`.
    pub fn contains_key<Q>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.get(key).is_some()
    }

    /// All entries.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.root.slots().map(|slot| (&slot.pair.0, &slot.pair.1))
    }

    /// All keys.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// All values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Clone + Hash + Eq, V: Clone> PersistentMap<K, V> {
    /// Adds an entry, or replaces it.
    pub fn insert(&mut self, key: K, value: V) {
        let slot = Slot {
            hash: hash_of(&key),
            pair: Arc::new((key, value)),
        };
        self.len += usize::from(self.root.insert(slot, 0));
    }

    /// Removes an entry, and returns its value.
    pub fn remove<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let hash = hash_of(key);
        // Avoid copying a path if the key is missing.
        self.root.find(hash, 0, key)?;
        let slot = self.root.remove(hash, 0, key)?;
        self.len -= 1;
        Some(Arc::unwrap_or_clone(slot.pair).1)
    }

    /// The entries that were inserted or removed since an earlier clone. Values are not compared: an entry that was inserted
    /// again counts, and so do all entries of an unrelated map.
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> Vec<Difference<'a, K, V>> {
        let mut changes = Vec::new();
        self.root.compare(&earlier.root, 0, &mut changes);
        changes
    }
}

impl<K, V> Default for PersistentMap<K, V> {
    fn default() -> Self {
        Self {
            root: Node::Empty,
            len: 0,
        }
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for PersistentMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

/// In each function, `shift` is the number of bits of a hash that the levels above the node have used.
impl<K, V> Node<K, V> {
    #[inline]
    fn find<Q>(&self, hash: u64, mut shift: u32, key: &Q) -> Option<&Slot<K, V>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let mut node = self;
        loop {
            match node {
                Self::Empty => return None,
                Self::Leaf(slots) => return slots.iter().find(|slot| slot.has(hash, key)),
                Self::Branch(children) => node = &children[child_of(hash, shift)],
            }
            shift += BITS;
        }
    }

    fn slots(&self) -> impl Iterator<Item = &Slot<K, V>> {
        let mut pending = vec![self];
        let leaves = std::iter::from_fn(move || {
            loop {
                match pending.pop()? {
                    Self::Empty => {}
                    Self::Leaf(slots) => return Some(slots.iter()),
                    Self::Branch(children) => pending.extend(children.iter()),
                }
            }
        });
        leaves.flatten()
    }
}

impl<K: Clone + Eq, V: Clone> Node<K, V> {
    /// Returns whether the key is new.
    fn insert(&mut self, slot: Slot<K, V>, shift: u32) -> bool {
        let mut slots = match self {
            Self::Empty => Vec::new(),
            Self::Leaf(slots) => slots.to_vec(),
            Self::Branch(children) => {
                let child = &mut Arc::make_mut(children)[child_of(slot.hash, shift)];
                return child.insert(slot, shift + BITS);
            }
        };
        let len_before = slots.len();
        slots.retain(|other| !other.has::<K>(slot.hash, &slot.pair.0));
        slots.push(slot);
        let is_new = slots.len() > len_before;
        if slots.len() <= LEAF_LEN_MAX || shift >= u64::BITS {
            *self = Self::Leaf(slots.into());
        } else {
            *self = Self::Branch(Arc::new(std::array::from_fn(|_| Self::Empty)));
            for slot in slots {
                self.insert(slot, shift);
            }
        }
        is_new
    }

    fn remove<Q>(&mut self, hash: u64, shift: u32, key: &Q) -> Option<Slot<K, V>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let (removed, is_empty) = match self {
            Self::Empty => return None,
            Self::Leaf(slots) => {
                let index = slots.iter().position(|slot| slot.has(hash, key))?;
                let mut rest = slots.to_vec();
                let removed = rest.swap_remove(index);
                *slots = rest.into();
                (removed, slots.is_empty())
            }
            Self::Branch(children) => {
                let children = Arc::make_mut(children);
                let removed = children[child_of(hash, shift)].remove(hash, shift + BITS, key)?;
                let is_empty = children.iter().all(|child| matches!(child, Self::Empty));
                (removed, is_empty)
            }
        };
        if is_empty {
            *self = Self::Empty;
        }
        Some(removed)
    }

    fn compare<'a>(
        &'a self,
        earlier: &'a Self,
        shift: u32,
        changes: &mut Vec<Difference<'a, K, V>>,
    ) {
        match (self, earlier) {
            (Self::Empty, Self::Empty) => {}
            (Self::Leaf(after), Self::Leaf(before)) if Arc::ptr_eq(after, before) => {}
            (Self::Branch(after), Self::Branch(before)) if Arc::ptr_eq(after, before) => {}
            (Self::Branch(after), Self::Branch(before)) => {
                for (after, before) in after.iter().zip(before.iter()) {
                    after.compare(before, shift + BITS, changes);
                }
            }
            _ => {
                for after in self.slots() {
                    let before = earlier.find::<K>(after.hash, shift, &after.pair.0);
                    if before.is_none_or(|before| !Arc::ptr_eq(&before.pair, &after.pair)) {
                        changes.push(Difference {
                            key: &after.pair.0,
                            before: before.map(|before| &before.pair.1),
                            after: Some(&after.pair.1),
                        });
                    }
                }
                for before in earlier.slots() {
                    if self.find::<K>(before.hash, shift, &before.pair.0).is_none() {
                        changes.push(Difference {
                            key: &before.pair.0,
                            before: Some(&before.pair.1),
                            after: None,
                        });
                    }
                }
            }
        }
    }
}

impl<K, V> Slot<K, V> {
    #[inline]
    fn has<Q>(&self, hash: u64, key: &Q) -> bool
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        self.hash == hash && <K as Borrow<Q>>::borrow(&self.pair.0) == key
    }
}

#[inline]
fn hash_of<Q: Hash + ?Sized>(key: &Q) -> u64 {
    HASHER.hash_one(key)
}

#[inline]
fn child_of(hash: u64, shift: u32) -> usize {
    usize::from((hash >> shift).to_le_bytes()[0]) % BRANCH_LEN
}

#[cfg(test)]
mod tests;
