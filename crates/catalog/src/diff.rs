//! Describes the differences between records, for release plans and access checks.

use std::collections::BTreeSet;

use protocol::application::RecordChange;
use serde::Serialize;
use serde_json::{Value, json};

pub fn record_change(
    action: &str,
    kind: &str,
    name: &str,
    fields: impl IntoIterator<Item = String>,
) -> RecordChange {
    RecordChange {
        action: action.to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        fields: fields.into_iter().collect(),
    }
}

/// The paths of the fields in which two records differ, two levels deep.
pub fn changed_fields<R: Serialize>(before: &R, after: &R) -> BTreeSet<String> {
    let before = json!(before);
    let after = json!(after);
    let mut fields = BTreeSet::new();
    for outer in changed_keys(&before, &after) {
        let inner = changed_keys(&before[outer.as_str()], &after[outer.as_str()]);
        // Without this, removing authentication from a route would look the same as adding it.
        if ["jwt", "authorizerId", "basicAuth"].contains(&outer.as_str())
            && after.get(&outer).is_none()
        {
            fields.insert(format!("{outer} removed"));
        }
        if inner.is_empty() {
            fields.insert(outer);
        } else {
            fields.extend(inner.iter().map(|inner| format!("{outer}.{inner}")));
        }
    }
    fields
}

fn changed_keys(before: &Value, after: &Value) -> Vec<String> {
    let objects = [before, after].into_iter().filter_map(Value::as_object);
    let keys = objects.flat_map(serde_json::Map::keys);
    let changed = keys.filter(|key| before.get(key.as_str()) != after.get(key.as_str()));
    changed.cloned().collect()
}
