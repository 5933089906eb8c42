//! Decides whose subscriptions get an event.

use protocol::application::LIVE_ALIAS;
use protocol::{Space, Subscription};

use super::Registry;

/// The subscriptions that a lookup may find.
#[derive(Debug, Clone, Copy)]
pub enum SpaceScope<'a> {
    /// The subscriptions of all spaces, as for system events.
    All,
    /// The subscriptions of one space.
    Named(&'a Space),
    /// A client's event names no space. As in Event Gateway, it reaches all spaces. However, it belongs to
    /// `default`, so it does not reach the applications of other spaces, such as staging and production.
    Unnamed(&'a Registry),
}

impl Registry {
    /// The scope of a client's event or request, which may have named its space.
    pub fn scope<'a>(&'a self, named: Option<&'a Space>) -> SpaceScope<'a> {
        named.map_or(SpaceScope::Unnamed(self), SpaceScope::Named)
    }
}

impl SpaceScope<'_> {
    /// Whether a subscription of one of the scope's spaces gets the event.
    pub(super) fn admits(self, subscription: &Subscription) -> bool {
        let Self::Unnamed(registry) = self else {
            return true;
        };
        let Subscription {
            space,
            function_id,
            alias,
            ..
        } = subscription;
        // An application owns a function before it subscribes it, whereas its list of subscriptions may be loaded after them.
        alias
            .as_ref()
            .is_none_or(|alias| alias.as_str() != LIVE_ALIAS)
            || *space == Space::default_space()
            || registry.application_of(space, function_id).is_none()
    }
}

impl<'a> From<Option<&'a Space>> for SpaceScope<'a> {
    fn from(space: Option<&'a Space>) -> Self {
        space.map_or(Self::All, Self::Named)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use protocol::application::Application;
    use serde_json::json;
    use store::Revision;

    use super::*;
    use crate::Versioned;
    use crate::registry::Table;

    /// Applications in `staging` and `default`, and a function of its own with the same alias in `legacy`.
    fn registry() -> Registry {
        let subscriptions = ["staging", "default", "legacy"]
            .into_iter()
            .flat_map(|space| {
                [
                    json!({"event": "order.placed"}),
                    json!({"type": "async", "eventType": "order.paid"}),
                    json!({"event": "http", "method": "GET", "path": "/orders"}),
                ]
                .map(|mut fields| {
                    fields["functionId"] = json!("ship");
                    fields["alias"] = json!(LIVE_ALIAS);
                    Subscription::parse(space, fields.to_string().as_bytes()).unwrap()
                })
            });
        let mut registry = crate::testing::registry([], subscriptions);
        let mut applications = Table::<Application>::default();
        for space in ["staging", "default"] {
            let record = json!({"space": space, "name": "shop", "functions": {"ship": 1}});
            applications.insert(Versioned {
                record: Arc::new(serde_json::from_value(record).unwrap()),
                revision: Revision(1),
            });
        }
        registry.tables.set(applications);
        registry
    }

    fn spaces<'a>(found: impl Iterator<Item = &'a Arc<Subscription>>) -> Vec<&'a str> {
        found.map(|found| found.space.as_str()).collect()
    }

    #[test]
    fn event_without_a_space_reaches_no_application_of_another_space() {
        let registry = registry();
        let index = &registry.subscriptions;
        let staging = "staging".parse().unwrap();
        for (named, expected) in [
            (None, &["default", "legacy"][..]),
            (Some(&staging), &["staging"]),
        ] {
            let scope = registry.scope(named);
            assert_eq!(
                spaces(index.subscribers(scope, "order.placed", "/")),
                expected
            );
            let typed = index.async_subscribers(scope, "order.paid", "POST", "/");
            assert_eq!(spaces(typed), expected);
            // Staging has the oldest route.
            let route = index.http_route(scope, "GET", "/orders").unwrap();
            assert_eq!(route.subscription.space.as_str(), expected[0]);
        }
    }
}
