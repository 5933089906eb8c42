use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;

use proptest::prelude::*;

use super::*;

thread_local! {
    static COMPARISONS: Cell<usize> = const { Cell::new(0) };
}

/// A key that counts its comparisons. All keys below 20 have the same hash.
#[derive(Debug, Clone, Copy)]
struct Key(u32);

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        COMPARISONS.set(COMPARISONS.get() + 1);
        self.0 == other.0
    }
}

impl Eq for Key {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u32(self.0.max(19));
    }
}

#[test]
fn change_of_a_large_map_compares_only_the_keys_of_one_leaf() {
    let mut map = PersistentMap::default();
    for number in 100..10_100 {
        map.insert(Key(number), 0);
    }
    let earlier = map.clone();
    COMPARISONS.set(0);
    map.insert(Key(500), 1);
    assert_eq!(map.changes_since(&earlier).len(), 1);
    assert!(COMPARISONS.get() <= 2 * LEAF_LEN_MAX + 1);
    assert_eq!(earlier.get(&Key(500)), Some(&0));
}

proptest! {
    /// Each step inserts or removes a key. A clone is taken in between.
    #[test]
    fn map_and_its_changes_match_a_model(
        steps in prop::collection::vec((0..200u32, prop::bool::weighted(0.7)), 0..400),
        cloned_at in 0..400usize,
    ) {
        let mut map = PersistentMap::<Key, usize>::default();
        let mut model = BTreeMap::new();
        let mut earlier = map.clone();
        let mut earlier_model = model.clone();
        for (step, (number, is_insert)) in steps.into_iter().enumerate() {
            if step == cloned_at {
                (earlier, earlier_model) = (map.clone(), model.clone());
            }
            if is_insert {
                map.insert(Key(number), step);
                model.insert(number, step);
            } else {
                prop_assert_eq!(map.remove(&Key(number)), model.remove(&number));
            }
            prop_assert_eq!(map.get(&Key(number)), model.get(&number));
        }
        for (map, model) in [(&map, &model), (&earlier, &earlier_model)] {
            let entries: BTreeMap<u32, usize> = map.iter().map(|(key, value)| (key.0, *value)).collect();
            prop_assert_eq!(&entries, model);
            prop_assert_eq!(map.len(), model.len());
        }
        let changes = map.changes_since(&earlier);
        let found: BTreeSet<_> = changes.iter().map(|change| (change.key.0, change.before, change.after)).collect();
        let all = (0..200u32).map(|number| (number, earlier_model.get(&number), model.get(&number)));
        let expected: BTreeSet<_> = all.filter(|(_, before, after)| before != after).collect();
        prop_assert_eq!(changes.len(), expected.len());
        prop_assert_eq!(found, expected);
    }
}
