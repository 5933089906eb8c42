//! Rules for functions. Every record that a function refers to must exist, its image is resolved once, and it cannot be
//! deleted while another record depends on it.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use protocol::function::check_alias_clash;
use protocol::function::{DeliverySpec, Provider};
use protocol::workflow::{running_prefix, version_prefix};
use protocol::{Destination, Function, FunctionUrl, Record, SecretRecord, Subscription};
use tokio::time::Instant;

use crate::access::{AccessRules, Privilege};
use crate::registry::Registry;
use crate::{
    Catalog, Change, DeletedFunction, Error, Guarded, Index, Previous, Rules, Versioned,
    alias_targets, archives, domains, event_sources, event_types, guards, schedules, subscriptions,
};

/// Precedes the field of a template in the error about an unknown secret.
pub const IN_TEMPLATE: &str = "a reference in ";

impl Catalog {
    /// The functions of a space, as this node's registry has them.
    pub fn known_functions(&self, space: &protocol::Space) -> Vec<std::sync::Arc<Function>> {
        let known = Function::index(&self.registry.get()).in_space(space.as_str());
        known.into_iter().map(|stored| stored.record).collect()
    }
}

impl Guarded for Function {
    fn guards(&self) -> Vec<String> {
        let names: BTreeSet<_> = self.secret_names().collect();
        let needs = names
            .into_iter()
            .map(|name| guards::needs(self.space.as_str(), name));
        needs.collect()
    }
}

impl Rules for Function {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        &registry.functions
    }

    async fn prepare(&mut self, catalog: &Catalog) -> Result<(), Error> {
        if catalog.is_staged {
            return Ok(());
        }
        let is_privileged = catalog.access.is_privileged(self);
        if let Provider::Container(container) = &mut self.provider {
            let digest = catalog
                .images()
                .resolve(&self.space, &container.image, is_privileged);
            container.digest = Some(digest.await?);
        }
        Ok(())
    }

    /// Rechecks image access, because a new command or environment could read an image that the space may no longer
    /// use.
    async fn check_adjusted(
        &self,
        previous: Option<&Self>,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        match &self.provider {
            Provider::Container(container)
                if previous.is_none_or(|previous| previous.provider != self.provider) =>
            {
                let sent = catalog.images().uploaded_digests(&self.space).await?;
                if self
                    .image_digest()
                    .is_some_and(|digest| sent.contains(digest))
                {
                    return Ok(());
                }
                catalog
                    .images()
                    .check_access(&self.space, &container.image)
                    .await
            }
            _ => Ok(()),
        }
    }

    fn grants(&self, previous: Option<&Self>, rules: &AccessRules) -> Option<Privilege> {
        rules.granted_by_function(self, previous)
    }

    fn exceeds_member_limit(&self, previous: Option<&Self>) -> Option<Privilege> {
        Privilege::of_timeouts(self, previous)
    }

    fn inherit_state(&mut self, previous: &Self) {
        self.inherit_pause(previous);
    }

    fn fill_defaults(&mut self, previous: Option<&Self>) {
        self.apply_defaults(previous);
    }

    async fn check(
        &self,
        previous: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        // This node may store a function that only other nodes can run.
        if matches!(self.provider, Provider::Process(_)) && !catalog.cluster.allows_processes() {
            return Err(Error::ProcessesOff);
        }
        if self.concurrent_per_group().is_some() && !catalog.cluster.has_durable_queue() {
            return Err(Error::QueueNotDurable);
        }
        let before = previous.and_then(Previous::record);
        Box::pin(catalog.require_isolation_if_new(self, before)).await?;
        // A release can move names between its functions, so it checks them together.
        if self.has_private_name() && !catalog.is_staged {
            for other in catalog.known_functions(&self.space) {
                check_alias_clash(self, &other)
                    .map_err(|why| crate::staging::refused(protocol::ErrorCode::Conflict, why.0))?;
            }
        }
        let space = self.space.as_str();
        let id = self.function_id.as_str();
        // Otherwise, running workflows would send their next checkpoints to AWS.
        if before.is_some_and(Self::is_durable)
            && !self.is_durable()
            && catalog
                .has_workflows(&version_prefix(space, id, None))
                .await?
        {
            return Err(Error::in_use::<Self>(format!(
                "Function {id} must stay durable because it has running workflows: wait for them, or stop them."
            )));
        }
        for (field, named) in destinations(self).filter(|(_, named)| *named != id) {
            let unknown = Error::UnknownDestination {
                field,
                id: named.to_owned(),
            };
            change.require(Self::key_of(space, named), unknown);
        }
        let aliases: Vec<_> = self.destination_aliases().collect();
        for (field, named, alias) in aliases {
            let field = format!("{field}.alias");
            alias_targets::require_alias(catalog, space, (named, alias), &field, change).await?;
        }
        for (field, name) in secret_fields(self) {
            let unknown = Error::UnknownSecret {
                field,
                name: name.to_owned(),
            };
            change.require(SecretRecord::key_of(space, name), unknown);
        }
        archives::require_package(catalog, self, before, change).await?;
        catalog
            .volumes()
            .check_function(self, before, change)
            .boxed()
            .await?;
        if previous.is_none() {
            catalog.require_no_versions(space, id, change).await?;
            if let Some(quotas) = &catalog.quotas
                && let Some((max, setting)) = quotas.functions_max(&self.space).await?
            {
                let max = usize::try_from(max).unwrap_or(usize::MAX);
                let limit = (max, setting);
                catalog
                    .require_capacity::<Self>(&self.space, limit, change)
                    .await?;
            }
        }
        Ok(())
    }

    /// Waits for its secrets, which another node may have just set.
    async fn wait_until_usable(&self, catalog: &Catalog) {
        if catalog.is_staged || self.secret_names().next().is_none() {
            return;
        }
        let has_secrets = |registry: &Registry| {
            let known = registry.table::<SecretRecord>();
            let mut names = self.secret_names();
            let space = self.space.as_str();
            names.all(|name| known.get(space, name).is_some())
        };
        let until = Instant::now() + catalog.apply_timeout;
        catalog.registry.wait_until(until, has_secrets).await;
    }

    async fn check_delete(
        (space, id): (&str, &str),
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        let keys = [
            guards::uses(space, id),
            guards::authorizes(space, id),
            guards::fires(space, id),
        ];
        let [uses, authorizes, fires] = &keys;
        let own_key = Self::key_of(space, id);
        let (own, uses, authorizes, fires) = tokio::try_join!(
            catalog.store.get(&own_key),
            catalog.store.get(uses),
            catalog.store.get(authorizes),
            catalog.store.get(fires),
        )?;
        if let Some(uses) = &uses
            && let Some(user) =
                subscriptions::user_of_function(catalog, space, id, uses.revision).await?
        {
            return Err(Error::in_use::<Self>(why_subscribed(id, &user)));
        }
        if let Some(authorizes) = &authorizes
            && let Some(event_type) =
                event_types::authorized_type(catalog, space, id, authorizes.revision).await?
        {
            return Err(Error::in_use::<Self>(format!(
                "Function {id} cannot be deleted because is used as an authorizer for {event_type} event type."
            )));
        }
        if let Some(fires) = &fires
            && let Some(schedule) =
                schedules::schedule_for(catalog, space, id, fires.revision).await?
        {
            return Err(Error::in_use::<Self>(format!(
                "Function cannot be deleted because schedule {schedule} uses it."
            )));
        }
        if catalog.has_workflows(&running_prefix(space, id)).await? {
            return Err(Error::in_use::<Self>(format!(
                "Function {id} cannot be deleted because it has running workflows: wait for them, or stop them."
            )));
        }
        for (key, guard) in keys.into_iter().zip([uses, authorizes, fires]) {
            change.require_unchanged(key.clone(), guard.as_ref());
            change.delete(key);
        }
        domains::require_no_domain(catalog, (space, id), None, change).await?;
        if let Some(stored) = own.as_ref().and_then(Versioned::<Self>::read) {
            catalog
                .volumes()
                .mark_dropped(&stored.record, None, change)
                .boxed()
                .await?;
        }
        change.delete(FunctionUrl::key_of(space, id));
        DeletedFunction::add_to(change, space, id);
        event_sources::delete_mappings_with(catalog, space, id, change).await?;
        catalog.delete_versions_with(space, id, change).await
    }

    async fn delete_remaining((space, id): (&str, &str), catalog: &Catalog) -> Result<(), Error> {
        catalog.delete_orphaned_versions(space, id).await
    }
}

/// The functions among the destinations of a function, with the fields that name them.
fn destinations(function: &Function) -> impl Iterator<Item = (&'static str, &str)> {
    let set = function.delivery.as_ref();
    let all = set.into_iter().flat_map(DeliverySpec::destinations);
    all.filter_map(|(field, destination)| match destination {
        Destination::Function(id, _) => Some((field, id.as_str())),
        _ => None,
    })
}

/// The secrets of a function, with the fields that name them.
fn secret_fields(function: &Function) -> Vec<(String, &str)> {
    let mut fields = Vec::new();
    for (index, secret) in function.secrets().iter().enumerate() {
        let field = format!("provider.secrets[{index}].name");
        fields.push((field, secret.name.as_str()));
    }
    for (field, text) in function.texts() {
        let names = text.secret_names();
        fields.extend(names.map(|name| (format!("{IN_TEMPLATE}{field}"), name)));
    }
    for (header, name) in function.header_secrets() {
        fields.push((format!("provider.headers.{header}.secret"), name.as_str()));
    }
    fields
}

/// Why a function that a subscription names cannot be deleted.
fn why_subscribed(id: &str, subscription: &Subscription) -> String {
    if subscription.function_id.as_str() == id {
        "Function cannot be deleted because it's subscribed to a least one event.".into()
    } else {
        format!(
            "Function {id} cannot be deleted because it's used as an authorizer for subscription {}.",
            subscription.subscription_id
        )
    }
}
