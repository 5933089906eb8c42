//! Prepares records for copying to another store, which has different revisions.
//!
//! Order matters because the oldest subscription that matches a request wins, and age is measured in revisions.

use std::collections::BTreeMap;

use protocol::{Record, Subscription};
use serde_json::value::RawValue;
use store::Entry;

use crate::registry::subscriptions::created_at;

/// Strips revisions from record values and splits the records into groups. Commit the groups in order, and never mix
/// two groups in one commit.
pub fn commit_groups(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let mut others = Vec::new();
    let mut by_age: BTreeMap<_, Vec<Entry>> = BTreeMap::new();
    for entry in entries {
        if entry.key.starts_with(Subscription::PREFIX) {
            let group = by_age.entry(created_at(&entry)).or_default();
            group.push(without_created(entry));
        } else {
            others.push(entry);
        }
    }
    std::iter::once(others)
        .chain(by_age.into_values())
        .collect()
}

/// Removes the `created` field, so that the subscription's age becomes its revision in the new store.
fn without_created(mut entry: Entry) -> Entry {
    let fields = serde_json::from_slice::<BTreeMap<String, Box<RawValue>>>(&entry.value);
    if let Ok(mut fields) = fields
        && fields.remove("created").is_some()
    {
        let value = serde_json::to_vec(&fields).expect("a record has string keys only");
        entry.value = value.into();
    }
    entry
}

#[cfg(test)]
mod tests {
    use store::Revision;

    use super::*;

    fn entry(key: &str, value: &'static str, revision: u64) -> Entry {
        Entry {
            key: key.to_owned(),
            value: value.into(),
            revision: Revision(revision),
        }
    }

    #[test]
    fn subscriptions_are_grouped_by_age_and_lose_their_revision() {
        let function = entry("functions/a/f", r#"{"created":1}"#, 9);
        let younger = entry("subscriptions/a/x", "{}", 700);
        let twin = entry("subscriptions/a/y", "damaged", 700);
        let updated = entry("subscriptions/b/x", r#"{"created":500,"n":1.50}"#, 900);
        let all = vec![function.clone(), younger.clone(), twin.clone(), updated];
        let oldest = entry("subscriptions/b/x", r#"{"n":1.50}"#, 900);
        assert_eq!(
            commit_groups(all),
            [vec![function], vec![oldest], vec![younger, twin]]
        );
    }
}
