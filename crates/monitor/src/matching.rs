//! Explains which subscriptions match an event. Matching uses the same index as real events, and this module only adds
//! the reasons.

use std::collections::HashSet;

use catalog::Registry;
use protocol::subscription::{Method, OneOrMany};
use protocol::{Space, Subscription};

use crate::api::{EventMatch, EventMatches, EventProbe};

/// Compares an event with all subscriptions of a space.
pub fn explain(registry: &Registry, space: &Space, event: &EventProbe) -> EventMatches {
    let index = &registry.subscriptions;
    let name = event.event_type.as_str();
    let path = event.path();
    let answering = index.sync_route(Some(space), name, "POST", path);
    let routed: HashSet<_> = index
        .subscribers(Some(space), name, path)
        .chain(index.async_subscribers(Some(space), name, "POST", path))
        .map(|subscription| &subscription.subscription_id)
        .chain(
            answering
                .iter()
                .map(|matched| &matched.subscription.subscription_id),
        )
        .collect();
    let compare = |subscription: &Subscription| EventMatch {
        subscription_id: subscription.subscription_id.to_string(),
        event_type: subscription.event.as_str().to_owned(),
        function_id: subscription.function_id.clone(),
        mismatch: match routed.contains(&subscription.subscription_id) {
            _ if subscription.is_system() => {
                Some("it is for events of the gateway itself".to_owned())
            }
            true => filter_mismatch(subscription, event),
            false => Some(route_mismatch(subscription, event)),
        },
    };
    let mut subscriptions: Vec<_> = index
        .of_space(space)
        .map(|known| compare(&known.subscription))
        .collect();
    subscriptions.sort_by_key(|compared| compared.mismatch.is_some());
    EventMatches { subscriptions }
}

fn route_mismatch(subscription: &Subscription, event: &EventProbe) -> String {
    let method = subscription
        .method
        .filter(|method| subscription.is_typed() && *method != Method::Post);
    if subscription.is_http() || subscription.event.is_invoke() {
        "it is for requests, not for emitted events".to_owned()
    } else if !subscription.event.matches(&event.event_type) {
        format!(
            "the type is {}, expected {}",
            event.event_type,
            subscription.event.as_str()
        )
    } else if let Some(method) = method {
        format!("the method is POST, expected {method}")
    } else {
        format!(
            "the path is {}, expected {}",
            event.path(),
            subscription.path
        )
    }
}

fn filter_mismatch(subscription: &Subscription, event: &EventProbe) -> Option<String> {
    subscription
        .filter
        .iter()
        .flatten()
        .find_map(|(name, wanted)| {
            let wanted = match wanted {
                OneOrMany::One(value) => std::slice::from_ref(value),
                OneOrMany::Many(values) => values,
            };
            let value = event.attribute(name);
            let is_accepted = wanted.iter().any(|wanted| Some(wanted.as_str()) == value);
            (!is_accepted).then(|| {
                format!(
                    "{name} is {}, the filter expects {}",
                    value.unwrap_or("not set"),
                    wanted.join(" or ")
                )
            })
        })
}

impl EventProbe {
    /// The size limit of each field, because every mismatch message may quote one.
    const TEXT_BYTES_MAX: usize = 1_024;

    /// Validates the fields.
    ///
    /// # Errors
    /// Returns a message that names the invalid field.
    pub fn check(&self) -> Result<(), String> {
        let attributes = self
            .attributes
            .iter()
            .flatten()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let mut texts = [
            ("eventType", self.event_type.as_str()),
            ("path", self.path()),
        ]
        .into_iter()
        .chain(attributes);
        match texts.find(|(_, text)| !(1..=Self::TEXT_BYTES_MAX).contains(&text.len())) {
            Some((name, text)) => Err(format!(
                "{name} has {} bytes, expected 1 to {}",
                text.len(),
                Self::TEXT_BYTES_MAX
            )),
            None if !self.path().starts_with('/') => Err(format!(
                "path is {:?}, expected one that begins with /",
                self.path()
            )),
            None => Ok(()),
        }
    }

    fn path(&self) -> &str {
        self.path.as_deref().unwrap_or("/")
    }

    fn attribute(&self, name: &str) -> Option<&str> {
        match name {
            "type" => Some(&self.event_type),
            _ => self.attributes.as_ref()?.get(name).map(String::as_str),
        }
    }
}
