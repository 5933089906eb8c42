//! Rewrites a stored record without losing fields that a later version added.
//!
//! A field is unknown if it is in the stored JSON but does not survive deserializing and reserializing. Unknown fields
//! are kept as long as their parent object exists.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Encodes a replacement for `stored`, preserving its unknown fields. `stored` is empty for a new record.
pub fn rewrite<T: Serialize + DeserializeOwned>(stored: &[u8], next: &T) -> Vec<u8> {
    keep_unknown::<T>(stored, encode(next))
}

/// Adds the unknown fields of `stored` to the encoded record that replaces it.
pub fn keep_unknown<T: Serialize + DeserializeOwned>(stored: &[u8], next: Vec<u8>) -> Vec<u8> {
    with_unknown::<T>(stored, &next).unwrap_or(next)
}

/// `None` if there is nothing to add, or a record is unreadable.
fn with_unknown<T: Serialize + DeserializeOwned>(stored: &[u8], next: &[u8]) -> Option<Vec<u8>> {
    let known_part = |json: &[u8]| Some(encode(&serde_json::from_slice::<T>(json).ok()?));
    let known = known_part(stored).filter(|known| known != stored)?;
    let [stored, known, merged] =
        [stored, &known, next].map(|json| serde_json::from_slice(json).ok());
    let mut merged = merged?;
    merge(&stored?, &known?, &mut merged);
    let merged = encode(&merged);
    // A field that is read but never written, such as an earlier spelling, must not undo the change.
    (known_part(&merged)? == known_part(next)?).then_some(merged)
}

/// Copies what `stored` has beyond `known` into `next`.
fn merge(stored: &Value, known: &Value, next: &mut Value) {
    match (stored, known, next) {
        (Value::Object(stored), Value::Object(known), Value::Object(next)) => {
            // If the function's type changed, the old provider's unknown fields no longer apply.
            let is_same_type = known.get("type") == next.get("type");
            for (name, value) in stored {
                match (known.get(name), next.get_mut(name)) {
                    (None, None) => drop(next.insert(name.clone(), value.clone())),
                    (Some(known), Some(next)) if is_same_type || name != "provider" => {
                        merge(value, known, next);
                    }
                    _ => {}
                }
            }
        }
        (Value::Array(stored), Value::Array(known), Value::Array(next))
            if stored.len() == known.len() && stored != known =>
        {
            merge_items(stored, known, next);
        }
        _ => {}
    }
}

/// Merges each array item with an equal stored item at any position, or else with the item that it replaced in place.
fn merge_items(stored: &[Value], known: &[Value], next: &mut [Value]) {
    let equal = |item| known.iter().position(|known| known == item);
    let origins: Vec<_> = next.iter().map(equal).collect();
    let is_same_len = known.len() == next.len();
    for (index, item) in next.iter_mut().enumerate() {
        let in_place = (is_same_len && !origins.contains(&Some(index))).then_some(index);
        if let Some(origin) = origins[index].or(in_place) {
            merge(&stored[origin], &known[origin], item);
        }
    }
}

/// Encodes a record, whose maps have string keys only, as JSON.
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("a record has string keys only")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;
    use crate::Function;

    fn function(mut fields: Value) -> Value {
        let record = json!({"space": "default", "functionId": "f", "type": "process", "provider": {"command": ["a"]}});
        for (name, value) in record.as_object().unwrap() {
            let fields = fields.as_object_mut().unwrap();
            fields.entry(name).or_insert_with(|| value.clone());
        }
        fields
    }

    #[track_caller]
    fn check(stored: Value, next: Value, expected: Value) {
        let next = Function::deserialize(function(next)).unwrap();
        let written = rewrite(&encode(&function(stored)), &next);
        let written: Value = serde_json::from_slice(&written).unwrap();
        assert_eq!(written, function(expected));
    }

    #[test]
    fn unknown_fields_stay_at_every_depth() {
        check(
            json!({"new": [1], "limits": {"memoryMb": 64, "new": 2}, "delivery": {"onFailure": {"event": "a", "new": 3}}}),
            json!({"limits": {"timeoutMs": 5}, "delivery": {"onFailure": {"event": "b"}}}),
            json!({"new": [1], "limits": {"timeoutMs": 5, "new": 2}, "delivery": {"onFailure": {"event": "b", "new": 3}}}),
        );
    }

    #[test]
    fn removed_object_takes_its_unknown_fields_along() {
        let stored = json!({"limits": {"new": 2}, "metadata": {"a": "1", "b": "2"}});
        let next = json!({"metadata": {"b": "2"}});
        check(stored, next.clone(), next);
    }

    #[test]
    fn provider_of_another_type_inherits_nothing() {
        check(
            json!({"provider": {"command": ["a"], "new": 1}, "limits": {"new": 2}}),
            json!({"type": "http", "provider": {"url": "http://a"}, "limits": {}}),
            json!({"type": "http", "provider": {"url": "http://a"}, "limits": {"new": 2}}),
        );
    }

    #[test]
    fn unknown_fields_follow_their_item_of_a_list() {
        let with = |secrets| json!({"provider": {"command": ["a"], "secrets": secrets}});
        let stored = || {
            with(json!([{"name": "a", "env": "A", "new": 1}, {"name": "b", "env": "B", "new": 2}]))
        };
        check(
            stored(),
            with(json!([{"name": "b", "env": "B"}, {"name": "c", "env": "C"}])),
            with(json!([{"name": "b", "env": "B", "new": 2}, {"name": "c", "env": "C"}])),
        );
        check(
            stored(),
            with(json!([{"name": "a", "env": "X"}, {"name": "b", "env": "B"}])),
            with(json!([{"name": "a", "env": "X", "new": 1}, {"name": "b", "env": "B", "new": 2}])),
        );
    }

    #[test]
    fn earlier_spelling_does_not_undo_a_change() {
        #[derive(Serialize, Deserialize)]
        struct Renamed {
            #[serde(alias = "old", skip_serializing_if = "Option::is_none")]
            new: Option<u32>,
        }
        assert_eq!(rewrite(br#"{"old":1}"#, &Renamed { new: None }), b"{}");
    }

    #[test]
    fn missing_or_unreadable_record_adds_nothing() {
        let next = Function::deserialize(function(json!({}))).unwrap();
        for stored in ["", "{", r#"{"new":1}"#] {
            assert_eq!(rewrite(stored.as_bytes(), &next), encode(&next));
        }
    }
}
