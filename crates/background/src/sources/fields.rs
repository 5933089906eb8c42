//! Parses only the JSON fields that filters refer to. As in AWS's matcher, other fields are skipped whatever they
//! contain.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::Pattern;

/// The maximum nesting depth of a parsed field. Each level rescans its text.
const DEPTH_MAX: usize = 32;

/// Reads the JSON text of the field at a dotted path, or of the whole event. Keys with dots become nested objects.
///
/// Returns `None` if the text is not JSON, or if a named field cannot be represented, is too deep or is ambiguous.
pub(super) fn read(json: &str, path: Option<&str>, filters: &[Pattern]) -> Option<Value> {
    let raw: &RawValue = serde_json::from_str(json).ok()?;
    read_value(raw.get(), path, filters, DEPTH_MAX)
}

fn read_value(
    json: &str,
    path: Option<&str>,
    filters: &[Pattern],
    levels_left: usize,
) -> Option<Value> {
    if !json.starts_with(['[', '{']) {
        return serde_json::from_str(json).ok();
    }
    let levels_left = levels_left.checked_sub(1)?;
    if json.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(json).ok()?;
        let items = items
            .into_iter()
            .map(|item| read_value(item.get(), path, filters, levels_left));
        return items.collect::<Option<Vec<_>>>().map(Value::Array);
    }
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
    let mut object = Map::new();
    for (key, member) in members {
        let name = path.map_or_else(|| key.clone(), |path| format!("{path}.{key}"));
        if filters.iter().any(|filter| filter.names(&name)) {
            let value = read_value(member.get(), Some(&name), filters, levels_left)?;
            insert(&mut object, &key, value)?;
        }
    }
    Some(Value::Object(object))
}

/// Adds a value under a dotted key. Fails if two keys lead to the same field, unless both values are objects.
fn insert(object: &mut Map<String, Value>, key: &str, value: Value) -> Option<()> {
    if let Some((first, rest)) = key.split_once('.') {
        let inner = object
            .entry(first)
            .or_insert_with(|| Value::Object(Map::new()));
        return insert(inner.as_object_mut()?, rest, value);
    }
    let Some(present) = object.get_mut(key) else {
        object.insert(key.to_owned(), value);
        return Some(());
    };
    let (Value::Object(present), Value::Object(added)) = (present, value) else {
        return None;
    };
    added
        .into_iter()
        .try_for_each(|(key, value)| insert(present, &key, value))
}
