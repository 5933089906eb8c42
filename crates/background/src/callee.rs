//! Resolves the function version that a queued delivery calls, and its delivery settings.

use std::borrow::Cow;
use std::sync::Arc;

use catalog::Registry;
use protocol::function::DeliverySpec;
use protocol::{
    AliasName, Component, Effect, ErrorCode, Failure, Function, FunctionId, Qualifier, Space,
    Version,
};
use queue::{Delivery, DeliveryId};

/// The target of a delivery, resolved against one registry snapshot.
pub(crate) struct Callee {
    /// The function's current record, whose limits of rate and concurrency apply to all versions.
    pub(crate) current: Arc<Function>,
    /// The record of the version to call.
    pub(crate) function: Arc<Function>,
    /// `None` for the current record.
    pub(crate) version: Option<Version>,
}

impl Callee {
    /// Resolves the target of a delivery. Fails if this node does not know the function or alias.
    pub(crate) fn of(registry: &Registry, delivery: &Delivery) -> Result<Self, Failure> {
        let target = (&delivery.function_id, delivery.alias.as_ref());
        Self::resolve(registry, &delivery.space, target, delivery.id)
    }

    /// Resolves a function or alias. A weighted alias picks its version from the delivery ID, so that the retry
    /// settings, the call and the notifications all use the same version.
    ///
    /// # Errors
    /// Fails if this node does not know the function or alias.
    pub(crate) fn resolve(
        registry: &Registry,
        space: &Space,
        (id, alias): (&FunctionId, Option<&AliasName>),
        delivery: DeliveryId,
    ) -> Result<Self, Failure> {
        let version = match alias {
            Some(alias) => {
                let qualifier = Qualifier::Alias(alias.clone());
                registry.resolve(space, id, &qualifier, |_| None, draw(delivery))?
            }
            None => None,
        };
        let record = |version: Option<Version>| match registry.at(space, id, version) {
            Some(registered) => Ok(Arc::clone(&registered.function)),
            None => Err(Failure::new(
                ErrorCode::FunctionNotFound,
                Component::Gateway,
                Effect::Refused,
                format!("function {id} is not registered in space {space}"),
            )),
        };
        Ok(Self {
            current: record(None)?,
            function: record(version)?,
            version,
        })
    }
}

/// The alias of a delivery as a qualifier.
pub(crate) fn alias_of(delivery: &Delivery) -> Option<Qualifier> {
    delivery.alias.clone().map(Qualifier::Alias)
}

/// Returns the first delivery settings that apply: the qualifier's (set through the Lambda API), the version's, or the
/// current record's.
pub(crate) fn delivery_settings<'a>(
    registry: &'a Registry,
    current: &'a Function,
    qualifier: Option<&Qualifier>,
    version: Option<Version>,
) -> Option<Cow<'a, DeliverySpec>> {
    let published = version
        .filter(|_| qualifier.is_none_or(|named| current.qualified_delivery(named).is_none()))
        .and_then(|version| registry.version(&current.space, &current.function_id, version));
    match published {
        Some(registered) => registered.function.delivery_of(None),
        None => current.delivery_of(qualifier),
    }
}

/// Maps a delivery ID to a uniform number in `0.0..1.0`. The last bytes of an ID are random or part of a hash.
fn draw(delivery: DeliveryId) -> f64 {
    let [.., high, middle, low] = delivery.into_bytes();
    f64::from(u32::from_be_bytes([0, high, middle, low])) / f64::from(1_u32 << 24)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_of_random_ids_are_spread_evenly() {
        let draws = (0..10_000).map(|_| draw(DeliveryId::random()));
        let below = draws.filter(|number| *number < 0.25).count();
        assert!((2_200..2_800).contains(&below), "{below}");
        assert!(draw(DeliveryId::from_bytes([0xff; 16])) < 1.0);
    }
}
