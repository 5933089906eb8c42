//! Sets an alias, or rolls it back.

use std::fmt;
use std::sync::Arc;

use catalog::replacement::Replacement;
use catalog::{AliasPrecondition, Catalog, Error, Registry, VersionError, WrittenRecord};
use protocol::version::Target;
use protocol::{Alias, Version};
use store::Revision;

use super::{Change, ChangeService, overtaken};

/// A new target for an alias.
#[derive(Debug)]
pub struct AliasChange {
    space: String,
    function_id: String,
    name: String,
    /// `None` for a rollback.
    new: Option<Alias>,
    /// The revision that the client expects.
    expected: Option<Revision>,
    must_be_new: bool,
    /// The revision for which the replacements were planned.
    planned_at: Option<Revision>,
}

impl AliasChange {
    /// Creates the alias or, unless it must be new, changes its target.
    pub fn set(alias: Alias, expected: Option<Revision>, must_be_new: bool) -> Self {
        Self {
            space: alias.space.to_string(),
            function_id: alias.function_id.to_string(),
            name: alias.name.to_string(),
            new: Some(alias),
            expected,
            must_be_new,
            planned_at: None,
        }
    }

    /// Points the alias back at its previous version.
    pub fn roll_back(
        space: String,
        function_id: String,
        name: String,
        expected: Option<Revision>,
    ) -> Self {
        Self {
            space,
            function_id,
            name,
            new: None,
            expected,
            must_be_new: false,
            planned_at: None,
        }
    }

    /// Waits until the registry has a version that another node may just have published, because its start would be skipped.
    async fn wait_for_version(
        &self,
        catalog: &Catalog,
        alias: &Alias,
        version: Version,
    ) -> Result<(), Error> {
        let is_known = |registry: &Registry| {
            let known = registry.version(&alias.space, &alias.function_id, version);
            known.is_some()
        };
        if !is_known(&catalog.registry().get()) {
            let stored = catalog.stored_version(&self.space, &self.function_id, version.number());
            if let Some(stored) = stored.await? {
                catalog.wait_until_applied(stored.revision, is_known).await;
            }
        }
        Ok(())
    }
}

impl Change for AliasChange {
    type Stored = WrittenRecord<Alias>;

    async fn replacements(&mut self, service: &ChangeService) -> Result<Vec<Replacement>, Error> {
        let catalog = service.catalog();
        let old = match catalog
            .alias(&self.space, &self.function_id, &self.name)
            .await
        {
            Ok(old)
                if !self.must_be_new
                    && self
                        .expected
                        .is_none_or(|expected| expected == old.revision) =>
            {
                old
            }
            // The alias is new, or `store` will reject the change.
            Ok(_) | Err(Error::Version(VersionError::AliasNotFound { .. })) => {
                return Ok(Vec::new());
            }
            Err(error) => return Err(error),
        };
        let mut new = Alias::clone(self.new.as_ref().unwrap_or(&old.record));
        if self.new.is_none() && !new.roll_back() {
            return Ok(Vec::new());
        }
        for version in Vec::from_iter(new.versions()) {
            self.wait_for_version(catalog, &new, version).await?;
        }
        self.planned_at = Some(old.revision);
        Ok(replacements(&catalog.registry().get(), &old.record, &new))
    }

    async fn store(self, service: &ChangeService, has_waited: bool) -> Result<Self::Stored, Error> {
        let catalog = service.catalog();
        let mut expected = self.expected;
        if has_waited && expected.is_none() {
            let current = catalog.alias(&self.space, &self.function_id, &self.name);
            let current = current.await?;
            // A client that timed out may have sent the same change twice.
            let is_repeated =
                (self.new.as_ref()).is_some_and(|new| new.target == current.record.target);
            if Some(current.revision) != self.planned_at && !is_repeated {
                return Err(overtaken(&self));
            }
            expected = Some(current.revision);
        }
        if let Some(alias) = self.new {
            let expected = match expected {
                _ if self.must_be_new => AliasPrecondition::Absent,
                Some(revision) => AliasPrecondition::At(revision),
                None => AliasPrecondition::Any,
            };
            return catalog.set_alias(alias, expected).await;
        }
        let stored = catalog.roll_back(&self.space, &self.function_id, &self.name, expected);
        Ok(WrittenRecord {
            stored: stored.await?,
            is_new: false,
        })
    }
}

impl fmt::Display for AliasChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "alias {}:{} in space {}",
            self.function_id, self.name, self.space
        )
    }
}

/// Each version whose share of an alias's calls grows takes over that share.
fn replacements(registry: &Registry, old: &Alias, new: &Alias) -> Vec<Replacement> {
    let record = |version: Option<Version>| registry.callee(&new.space, &new.function_id, version);
    let old_shares = shares(old.target.as_ref());
    let old_records = old_shares
        .iter()
        .filter_map(|(version, _)| record(*version));
    let replaces: Vec<_> = old_records.map(|old| old.key).collect();
    let mut new_shares = shares(new.target.as_ref());
    new_shares.retain(|(version, share)| {
        !(old_shares.iter())
            .any(|(old_version, old_share)| old_version == version && old_share >= share)
    });
    let replacements = new_shares.into_iter().filter_map(|(version, share)| {
        Some(Replacement {
            share,
            // The old versions of a split keep some of their calls.
            may_stop_first: share >= 1.0,
            ..Replacement::new(
                Arc::clone(&record(version)?.function),
                replaces.iter().copied(),
            )
        })
    });
    replacements.collect()
}

/// The share of calls for each version of a target. `None` stands for the current record.
fn shares(target: Option<&Target>) -> Vec<(Option<Version>, f64)> {
    let Some(target) = target else {
        return vec![(None, 1.0)];
    };
    let rest = 1.0 - target.weights.values().sum::<f64>();
    let mut shares = target.weights.clone();
    *shares.entry(target.version).or_default() += rest;
    if let Some(canary) = &target.canary {
        shares.entry(canary.version).or_default();
    }
    shares
        .into_iter()
        .map(|(version, share)| (Some(version), share))
        .collect()
}
