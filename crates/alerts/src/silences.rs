//! Validates and stores silences.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::SilenceId;
use protocol::silence::{AlertSelector, NewSilence, SILENCE_SECONDS_MAX, Silence};
use store::retry::STORE_TIMEOUT;
use store::{Entry, Precondition, Store, unless_conflict};

use crate::Error;

pub(crate) const SILENCES_MAX: usize = 100;
const REASON_CHARS_MAX: usize = 200;

/// The silences in the config store.
#[derive(Debug)]
pub(crate) struct SilenceStore(pub(crate) Arc<dyn Store>);

/// The names that a new silence may use. With a misspelled one, it would mute nothing.
#[derive(Debug)]
pub(crate) struct KnownNames {
    pub(crate) alerts: BTreeSet<String>,
    pub(crate) checks: BTreeSet<String>,
    pub(crate) nodes: BTreeSet<String>,
}

impl SilenceStore {
    /// Lists the silences, including expired ones. Fails quickly during an outage.
    pub(crate) async fn list(&self) -> Result<Vec<Silence>, Error> {
        let listing = self.0.list_within(Silence::PREFIX, STORE_TIMEOUT).await?;
        Ok(listing.entries.iter().flat_map(Entry::decode).collect())
    }

    /// Adds a silence, and deletes the expired ones.
    pub(crate) async fn add(
        &self,
        new: NewSilence,
        created_by: String,
        now_ms: u64,
    ) -> Result<Silence, Error> {
        let (active, expired): (Vec<_>, Vec<_>) = self
            .list()
            .await?
            .into_iter()
            .partition(|silence| silence.is_active(now_ms));
        if active.len() >= SILENCES_MAX {
            return Err(Error::TooManySilences);
        }
        let expired = expired.iter().map(|silence| Silence::key_of(&silence.id));
        self.0.delete_in_batches(expired.collect()).await?;
        let id = format!("{:08x}", rand::random::<u32>());
        let silence = Silence {
            id: id.parse().expect("it has 8 hexadecimal digits"),
            selector: new.selector,
            reason: new.reason,
            created_by,
            expires_at_ms: now_ms + new.duration_seconds * 1000,
        };
        let key = Silence::key_of(&silence.id);
        let value = serde_json::to_vec(&silence).expect("a silence has no maps");
        self.0
            .put(&key, value.into(), Some(Precondition::Absent))
            .await?;
        Ok(silence)
    }

    pub(crate) async fn remove(&self, id: &SilenceId) -> Result<(), Error> {
        let key = Silence::key_of(id);
        let deleted = self.0.delete(&key, Some(Precondition::Present)).await;
        match unless_conflict(deleted)? {
            Some(_) => Ok(()),
            None => Err(Error::SilenceNotFound(id.clone())),
        }
    }
}

pub(crate) fn validate(new: &NewSilence, known: &KnownNames) -> Result<(), Error> {
    let selector = &new.selector;
    if *selector == AlertSelector::default() {
        return Err(Error::invalid(
            "selector",
            format_args!("empty"),
            "an alert, check, node or space",
        ));
    }
    if !(1..=SILENCE_SECONDS_MAX).contains(&new.duration_seconds) {
        let expected = format!("1 to {SILENCE_SECONDS_MAX} (seven days)");
        return Err(Error::invalid(
            "durationSeconds",
            new.duration_seconds,
            expected,
        ));
    }
    if let Some(reason) = &new.reason
        && (reason.chars().count() > REASON_CHARS_MAX || reason.contains(char::is_control))
    {
        let expected = format!("one line of at most {REASON_CHARS_MAX} characters");
        return Err(Error::invalid("reason", reason, expected));
    }
    if let Some(id) = &selector.alert
        && !known.alerts.contains(id)
    {
        return Err(Error::invalid(
            "selector.alert",
            id,
            "the ID of a recent alert, as shown in its message",
        ));
    }
    for (field, name, names) in [
        ("selector.check", &selector.check, &known.checks),
        ("selector.node", &selector.node, &known.nodes),
    ] {
        if let Some(name) = name
            && !names.contains(name)
        {
            let names = Vec::from_iter(names.iter().map(String::as_str)).join(", ");
            return Err(Error::invalid(field, name, format!("one of: {names}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::{Value, from_value, json};
    use store::MemoryStore;

    use super::*;

    fn new(selector: &Value, seconds: u64) -> NewSilence {
        from_value(json!({"selector": selector, "durationSeconds": seconds})).unwrap()
    }

    #[test]
    #[rustfmt::skip]
    fn invalid_silence_names_the_field_and_what_was_expected() {
        let known = KnownNames { alerts: ["5d41".into()].into(), checks: ["disk".into()].into(), nodes: ["n1".into(), "n2".into()].into() };
        let valid = json!({"alert": "5d41", "check": "disk", "node": "n1", "space": "shop"});
        validate(&new(&valid, SILENCE_SECONDS_MAX), &known).unwrap();
        for (silence, expected) in [
            (new(&json!({}), 1), "selector is empty, expected"),
            (new(&valid, 0), "durationSeconds is 0, expected 1 to 604800"),
            (new(&valid, u64::MAX), "durationSeconds is 18"),
            (new(&json!({"alert": "5d"}), 1), r#"selector.alert is "5d""#),
            (new(&json!({"check": ""}), 1), r#"selector.check is "", expected one of: disk"#),
            (new(&json!({"node": "N1"}), 1), r#"selector.node is "N1", expected one of: n1, n2"#),
            (NewSilence { reason: Some("a\nb".into()), ..new(&valid, 1) }, r#"reason is "a\nb""#),
        ] {
            let error = validate(&silence, &known).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn expired_silences_are_deleted_and_do_not_count_towards_the_limit() {
        let silences = SilenceStore(Arc::new(MemoryStore::new()));
        let request = new(&json!({"check": "disk"}), 1);
        let add = |now_ms| silences.add(request.clone(), String::new(), now_ms);
        let mut silence = add(0).await.unwrap();
        for number in 1..SILENCES_MAX {
            silence.id = format!("{number:08x}").parse().unwrap();
            let value = serde_json::to_vec(&silence).unwrap().into();
            silences
                .0
                .put(&Silence::key_of(&silence.id), value, None)
                .await
                .unwrap();
        }
        assert_matches!(add(999).await, Err(Error::TooManySilences));
        let added = add(1000).await.unwrap();
        assert_eq!(silences.list().await.unwrap(), [added]);
    }
}
