//! Detects deleted functions by comparing registry snapshots. Their local state is deleted, so that a new function with
//! the same ID does not inherit it.

use std::collections::BTreeSet;
use std::sync::Arc;

use catalog::Index;
use catalog::registry::{FunctionChanges, RegisteredFunction, Registry};
use protocol::application::Application;
use protocol::{FunctionId, Space};

use super::{Action, name_of};

#[derive(Debug, Default)]
pub(super) struct KnownFunctions {
    registry: Registry,
    /// The records of the pools taken over at an executor restart. Cleared when the first registry arrives.
    inherited: Vec<Arc<RegisteredFunction>>,
}

impl KnownFunctions {
    /// Starts with the functions and versions that had pools before the executor restarted.
    pub(super) fn new(inherited: Vec<Arc<RegisteredFunction>>) -> Self {
        Self {
            registry: Registry::default(),
            inherited,
        }
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Whether an application or an alias has changed.
    pub(super) fn has_other_releases_than(&self, registry: &Registry) -> bool {
        let revisions = |registry: &Registry| {
            (
                registry.table::<Application>().revision(),
                registry.aliases_revision,
            )
        };
        revisions(&self.registry) != revisions(registry)
    }

    pub(super) fn contains(&self, space: &Space, id: &FunctionId) -> bool {
        let mut inherited = self.inherited.iter().map(|registered| &registered.function);
        self.registry.function(space, id).is_some()
            || inherited.any(|function| function.space == *space && function.function_id == *id)
    }

    /// Returns what has changed since the last registry, and an action for each function that is gone.
    pub(super) fn on_registry(&mut self, registry: &Registry) -> (FunctionChanges, Vec<Action>) {
        let mut changes = registry.function_changes_since(&self.registry);
        changes.removed.append(&mut self.inherited);
        let earlier = std::mem::replace(&mut self.registry, registry.clone());
        let is_listed = earlier.functions_listed_at != registry.functions_listed_at;
        let gone = changes.removed.iter().filter(|old| is_gone(old, registry));
        let gone: BTreeSet<_> = gone.map(|old| name_of(old)).collect();
        let forget = |(space, id): (Space, FunctionId)| Action::Forget {
            keeps_logs: is_listed
                || registry.function(&space, &id).is_some()
                || is_in_release(&earlier, &space, &id)
                || is_in_release(registry, &space, &id),
            name: (space, id),
        };
        (changes, gone.into_iter().map(forget).collect())
    }
}

/// Whether a release that is under way replaces or removes a function.
fn is_in_release(registry: &Registry, space: &Space, id: &FunctionId) -> bool {
    let mut applications = registry.table::<Application>().of_space(space.as_str());
    applications.any(|stored| {
        let application = &stored.record;
        application.claim.as_ref().is_some_and(|claim| {
            claim.release.is_some()
                && (claim.leftovers.contains(id) || application.functions.contains_key(id))
        })
    })
}

/// The type name of webhooks, whose local state is tied to their URL.
const HTTP: &str = "http";

/// Whether a function was deleted, or replaced by one that shares only the id, such as one of another type or a webhook with
/// another URL. A published version is not the current record of its function, and says nothing about that.
fn is_gone(old: &RegisteredFunction, registry: &Registry) -> bool {
    let function = &old.function;
    let type_name = old.function.type_name();
    let newest = registry.function(&function.space, &function.function_id);
    let same_type = newest.filter(|newest| newest.function.type_name() == type_name);
    function.version.is_none()
        && same_type.is_none_or(|newest| type_name == HTTP && newest.key != old.key)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::{registered, registry};

    fn webhook(url: &str) -> Value {
        json!({"type": "http", "provider": {"url": url}})
    }

    /// How many functions are forgotten when one record replaces another, or none does.
    fn forgotten(old: &Value, new: Option<&Value>) -> usize {
        let mut known = KnownFunctions::default();
        let (_, actions) = known.on_registry(&registry(&[&registered("f", old)]));
        assert!(actions.is_empty());
        let new = new.map(|new| registered("f", new));
        let (_, actions) = known.on_registry(&registry(&new.iter().collect::<Vec<_>>()));
        assert!(
            actions.iter().all(
                |action| matches!(action, Action::Forget { name, .. } if name.1.as_str() == "f")
            )
        );
        actions.len()
    }

    #[test]
    fn state_is_forgotten_when_function_is_deleted_or_replaced() {
        let process = json!({});
        assert_eq!(forgotten(&process, None), 1);
        assert_eq!(forgotten(&process, Some(&webhook("http://a"))), 1);
        assert_eq!(forgotten(&webhook("http://a"), Some(&process)), 1);
        assert_eq!(
            forgotten(&webhook("http://a"), Some(&webhook("http://b"))),
            1
        );
        let larger = json!({"limits": {"memoryMb": 7}});
        assert_eq!(forgotten(&process, Some(&larger)), 0);
        let slower =
            json!({"type": "http", "provider": {"url": "http://a"}, "limits": {"timeoutMs": 7}});
        assert_eq!(forgotten(&webhook("http://a"), Some(&slower)), 0);
    }

    #[test]
    fn logs_stay_unless_a_user_deletes_the_function_or_its_application() {
        let release = json!({"lease": "l", "release": 1, "leftovers": ["f"]});
        let other_release = json!({"lease": "l", "release": 1, "leftovers": ["g"]});
        let deletion = json!({"lease": "l", "leftovers": ["f"]});
        for (claim, is_listed, expected) in [
            (Value::Null, false, false),
            (Value::Null, true, true),
            (release, false, true),
            (other_release, false, false),
            (deletion, false, false),
        ] {
            let application = json!({"space": "default", "name": "shop", "claim": claim});
            let application: Application = serde_json::from_value(application).unwrap();
            let mut before = registry(&[&registered("f", &json!({}))]);
            before.insert::<Application>(catalog::Versioned {
                record: Arc::new(application),
                revision: store::Revision(1),
            });
            let mut after = registry(&[]);
            after.functions_listed_at = is_listed.then(tokio::time::Instant::now);
            let mut known = KnownFunctions::default();
            known.on_registry(&before);
            let (_, actions) = known.on_registry(&after);
            assert!(
                matches!(actions[..], [Action::Forget { keeps_logs, .. }] if keeps_logs == expected),
                "{claim} {is_listed}"
            );
        }
    }

    #[test]
    fn logs_stay_when_a_webhook_gets_another_url_or_type() {
        for new in [webhook("http://b"), json!({})] {
            let mut known = KnownFunctions::default();
            known.on_registry(&registry(&[&registered("f", &webhook("http://a"))]));
            let (_, actions) = known.on_registry(&registry(&[&registered("f", &new)]));
            assert!(
                matches!(actions[..], [Action::Forget { keeps_logs, .. }] if keeps_logs),
                "{new}"
            );
        }
    }

    #[test]
    fn restarted_executor_knows_functions_with_pools() {
        let known = registered("f", &json!({}));
        let mut known = KnownFunctions::new(vec![known]);
        assert_eq!(known.on_registry(&registry(&[])).1.len(), 1);
    }
}
