//! Secrets are encrypted before they are stored, and cannot be deleted while a function or version uses them.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::{
    Domain, Function, FunctionId, PublishedVersion, Record, RoutedWorkload, SecretName,
    SecretRecord, Space, Workload,
};
use rand::distr::{Alphanumeric, SampleString};
use store::retry::ContentionError;
use store::{Entry, Revision, retry_on_conflict};
use support::clock::now_ms;
use vault::Plaintext;

use crate::records::describe;
use crate::registry::{RegisteredFunction, Registry, Role};
use crate::secret_guards::ANY_SECRET;
use crate::{
    Catalog, Change, Error, Guarded, Index, PreviousSecrets, Rules, Versioned, WrittenRecord,
    guards,
};

/// The maximum number of functions listed in an error.
const NAMED_MAX: usize = 5;

/// What must be true of a stored secret for a new value to be stored.
#[derive(Debug, Clone)]
pub enum SecretPrecondition {
    /// Create the secret or replace it.
    Any,
    /// The secret must not exist.
    Absent,
    /// The secret must have one of these versions.
    Version(Vec<String>),
}

impl SecretPrecondition {
    /// Compares the version of the stored secret, which is `None` if there is no readable one.
    ///
    /// # Errors
    /// [`Error::Exists`], [`Error::Changed`].
    pub fn check(&self, name: &SecretName, stored: Option<&String>) -> Result<(), Error> {
        match self {
            Self::Absent if stored.is_some() => Err(Error::Exists {
                noun: SecretRecord::NOUN,
                id: name.to_string(),
            }),
            Self::Version(expected) if stored.is_none_or(|stored| !expected.contains(stored)) => {
                Err(Error::changed::<SecretRecord>(name))
            }
            Self::Any | Self::Absent | Self::Version(_) => Ok(()),
        }
    }
}

/// The number of letters and digits in a generated secret, which gives 190 random bits.
const GENERATED_LEN: usize = 32;

impl Guarded for SecretRecord {}

impl Rules for SecretRecord {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }

    async fn check_delete(
        (space, name): (&str, &str),
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        let domains = crate::domains::using_secret(catalog, (space, name), change);
        refuse_if_used(name, &domains.await?)?;
        for guarded in [name, ANY_SECRET] {
            let needs_key = guards::needs(space, guarded);
            let pins_key = guards::pins(space, guarded);
            let (needs, pins) =
                tokio::try_join!(catalog.store.get(&needs_key), catalog.store.get(&pins_key))?;
            if let Some(needs) = &needs {
                let functions = catalog
                    .secrets()
                    .functions_naming(space, name, needs.revision);
                refuse_if_used(name, &functions.await?)?;
            }
            if let Some(pins) = &pins {
                let versions = catalog
                    .secrets()
                    .versions_naming(space, name, pins.revision);
                refuse_if_used(name, &versions.await?)?;
            }
            let guards: [(String, Option<Entry>); 2] = [(needs_key, needs), (pins_key, pins)];
            for (key, guard) in guards {
                change.require_unchanged(key.clone(), guard.as_ref());
                if guarded == name {
                    change.delete(key);
                }
            }
        }
        // A change with merged guards relies on this instead of requiring each secret.
        change.touch([guards::count::<Self>(space)]);
        Ok(())
    }
}

/// Encrypts and stores secrets, and finds the functions that use them.
#[derive(Debug, Clone, Copy)]
pub struct Secrets<'a> {
    pub(crate) catalog: &'a Catalog,
}

impl Secrets<'_> {
    /// Authorizes and encrypts a new value. Returns its record without storing it.
    ///
    /// # Errors
    /// Fails if the value is empty or too large, or if the caller lacks the admin rights that the secret requires.
    pub async fn seal(
        self,
        space: &Space,
        name: &SecretName,
        value: &Plaintext,
    ) -> Result<SecretRecord, Error> {
        self.catalog.authorize_secret(space, name)?;
        let bytes = value.expose().len();
        let max = self.catalog.secrets.value_max.as_u64();
        if bytes == 0 || bytes as u64 > max {
            return Err(Error::SecretSize { bytes, max });
        }
        let mut secret = without_value(space, name);
        secret.set_sealed(
            &self
                .catalog
                .vault
                .key()
                .await?
                .seal(&secret.key(), value.expose()),
        );
        Ok(secret)
    }

    /// Allows servers and workers to keep the old values until their replacements are running.
    pub fn allow_gradual_change(self, secrets: &mut [SecretRecord]) {
        let registry = self.catalog.registry.load();
        let known = registry.table::<SecretRecord>();
        for secret in secrets {
            let current = known.get(secret.space.as_str(), secret.name.as_str());
            secret.follows = current.map(|current| current.record.version.clone());
        }
    }

    /// Atomically stores records from [`Self::seal`], which must have distinct names. Functions that use them get new
    /// instances.
    ///
    /// # Errors
    /// Fails without storing anything if the caller is not authorized, a stored secret is not as `expected`, or the
    /// space would exceed its quota.
    pub async fn save(
        self,
        space: &Space,
        secrets: &[SecretRecord],
        expected: &SecretPrecondition,
    ) -> Result<Vec<WrittenRecord<SecretRecord>>, Error> {
        let names: Vec<_> = secrets.iter().map(|secret| secret.name.as_str()).collect();
        retry_on_conflict!(describe::<SecretRecord>(&names.join(", ")), {
            let mut change = Change::default();
            let mut written = Vec::new();
            let now_ms = now_ms();
            for secret in secrets {
                // A privileged function may have started using the secret during the trial.
                self.catalog.authorize_secret(space, &secret.name)?;
                let key = secret.key();
                let before = self.catalog.store.get(&key).await?;
                let mut secret = SecretRecord {
                    created_at_ms: now_ms,
                    updated_at_ms: now_ms,
                    ..secret.clone()
                };
                let old = before.as_ref().and_then(Versioned::<SecretRecord>::read);
                expected.check(&secret.name, old.as_ref().map(|old| &old.record.version))?;
                if let Some(old) = old {
                    secret.created_at_ms = old.record.created_at_ms;
                    let previous = PreviousSecrets(self.catalog).carry_over(&old.record, &secret);
                    secret.previous = previous.await?;
                }
                change.require_unchanged(key.clone(), before.as_ref());
                change.rewrite::<SecretRecord>(key, before.as_ref(), secret.encode(None));
                written.push((secret, before.is_none()));
            }
            let new = written.iter().filter(|(_, is_new)| *is_new).count();
            self.require_quota(space, new, &mut change).await?;
            if let Some(revision) = self.catalog.commit(change).await? {
                self.catalog.applied::<SecretRecord>(revision).await;
                let written = written.into_iter().map(|(secret, is_new)| WrittenRecord {
                    stored: Versioned::new(secret, revision),
                    is_new,
                });
                return Ok(written.collect());
            }
        })
    }

    /// Gives each of these secrets a random value, unless it exists. Returns the names of the new ones. A dry run needs a
    /// staged catalog, and leaves the values empty, because sealing the first secret stores the cluster's data key.
    ///
    /// # Errors
    /// Fails if the store does not confirm that the new secrets are absent, or if the space would exceed its quota.
    pub async fn generate_missing<'n>(
        self,
        space: &Space,
        names: &[&'n SecretName],
        is_dry_run: bool,
    ) -> Result<Vec<&'n SecretName>, Error> {
        let mut change = Change::default();
        let mut generated = Vec::new();
        for &name in names {
            let key = SecretRecord::key_of(space.as_str(), name.as_str());
            if self.catalog.store.get(&key).await?.is_some() {
                continue;
            }
            let mut secret = if is_dry_run {
                without_value(space, name)
            } else {
                let value = Alphanumeric.sample_string(&mut rand::rng(), GENERATED_LEN);
                self.seal(space, name, &value.into_bytes().into()).await?
            };
            secret.created_at_ms = now_ms();
            secret.updated_at_ms = secret.created_at_ms;
            change.require_unchanged(key.clone(), None);
            change.rewrite::<SecretRecord>(key, None, secret.encode(None));
            generated.push(name);
        }
        if generated.is_empty() {
            return Ok(generated);
        }
        self.require_quota(space, generated.len(), &mut change)
            .await?;
        match self.catalog.commit(change).await? {
            Some(_) => Ok(generated),
            None => Err(ContentionError(format!("the secrets of space {space}")).into()),
        }
    }

    async fn require_quota(
        self,
        space: &Space,
        new: usize,
        change: &mut Change,
    ) -> Result<(), Error> {
        let Some(others) = new.checked_sub(1) else {
            return Ok(());
        };
        let limit = self.catalog.secrets.per_space_max;
        let room = (limit.saturating_sub(others), "secrets.per_space_max");
        let mut outcome = self
            .catalog
            .require_capacity::<SecretRecord>(space, room, change)
            .await;
        if let Err(Error::Full { max, .. }) = &mut outcome {
            *max = limit;
        }
        outcome
    }

    /// Lists the live functions on which these secrets must be tried, according to this node's registry.
    pub fn functions_to_check(self, secrets: &[SecretRecord]) -> Vec<Arc<Function>> {
        let registry = self.catalog.registry.load();
        let mut found = BTreeMap::new();
        for secret in secrets {
            let space = secret.space.as_str();
            let name = secret.name.as_str();
            let mut users = registry.functions.naming(space, name);
            users.extend(registry.versions.naming(space, name));
            let live = users
                .into_iter()
                .filter_map(|user| registry.in_service(&secret.space, &user.function.function_id));
            let checked = live
                .map(|registered| &registered.function)
                .filter(|function| function.has_secret(name) && needs_trial(function, &registry));
            found.extend(
                checked.map(|function| (function.function_id.clone(), Arc::clone(function))),
            );
        }
        found.into_values().collect()
    }

    /// Lists the records and versions that use these secrets and get new calls, according to this node's registry.
    pub fn records_using(self, secrets: &[SecretRecord]) -> Vec<Arc<RegisteredFunction>> {
        let registry = self.catalog.registry.load();
        let mut found = BTreeMap::new();
        for secret in secrets {
            let space = secret.space.as_str();
            let name = secret.name.as_str();
            let mut users = registry.functions.naming(space, name);
            users.extend(registry.versions.naming(space, name));
            users.retain(|user| registry.role(user) != Role::Superseded);
            found.extend(users.into_iter().map(|user| (user.key, Arc::clone(user))));
        }
        found.into_values().collect()
    }

    /// Lists all secrets in the cluster as `SPACE/NAME`.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn names(self) -> Result<Vec<String>, Error> {
        let entries = self.catalog.store.list(SecretRecord::PREFIX).await?.entries;
        let names = entries
            .iter()
            .filter_map(|entry| entry.key.strip_prefix(SecretRecord::PREFIX));
        Ok(names.map(str::to_owned).collect())
    }

    /// Rotates the key that encrypts secrets.
    ///
    /// # Errors
    /// Fails if the cluster secret is being rotated, or the store is unavailable.
    pub async fn rotate_data_key(self) -> Result<(), Error> {
        Ok(self.catalog.vault.rotate().await?)
    }

    /// Lists the functions that use a secret, according to this node's registry.
    pub fn functions_using(self, secret: &SecretRecord) -> Vec<FunctionId> {
        let registry = self.catalog.registry.load();
        let space = secret.space.as_str();
        let name = secret.name.as_str();
        let functions = registry.functions.naming(space, name).into_iter();
        functions
            .map(|registered| registered.function.function_id.clone())
            .collect()
    }

    /// Like [`Self::functions_using`], but lists only workers and functions with volumes.
    pub fn residents_using(self, secret: &SecretRecord) -> Vec<FunctionId> {
        let registry = self.catalog.registry.load();
        let mut ids = self.functions_using(secret);
        ids.retain(|id| {
            let live = registry.in_service(&secret.space, id);
            live.is_some_and(|registered| Workload::of(&registered.function).is_resident())
        });
        ids
    }

    /// The functions that name a secret, as of the revision of its guard or later.
    async fn functions_naming(
        self,
        space: &str,
        name: &str,
        guard: Revision,
    ) -> Result<Vec<String>, Error> {
        let naming = self
            .catalog
            .naming::<Function>(space, name, guard, |registry| &registry.functions);
        Ok(naming
            .await?
            .iter()
            .map(|stored| stored.record.function_id.to_string())
            .collect())
    }

    /// The versions that name a secret, as `function:version`, as of the revision of their guard or later.
    async fn versions_naming(
        self,
        space: &str,
        name: &str,
        guard: Revision,
    ) -> Result<Vec<String>, Error> {
        let shown = |function: &Function| {
            let version = function.version.filter(|_| function.has_secret(name))?;
            Some(format!("{}:{version}", function.function_id))
        };
        if self.catalog.reaches_versions(guard).await {
            let registry = self.catalog.registry.load();
            let versions = registry.versions.naming(space, name).into_iter();
            let versions = versions.map(|found| &*found.function);
            let of_registered = versions.filter(|function| {
                let current = registry.function(&function.space, &function.function_id);
                current.is_some()
            });
            return Ok(of_registered.filter_map(shown).collect());
        }
        let all = self.catalog.list_stored::<PublishedVersion>(space).await?;
        let shown = all.iter().filter_map(|found| shown(&found.record.function));
        Ok(shown.collect())
    }
}

/// A new version of a secret, which has no value yet.
fn without_value(space: &Space, name: &SecretName) -> SecretRecord {
    SecretRecord {
        space: space.clone(),
        name: name.clone(),
        version: format!("{:032x}", rand::random::<u128>()),
        follows: None,
        previous: None,
        sealed: String::new(),
        created_at_ms: 0,
        updated_at_ms: 0,
    }
}

/// Whether a new secret value must be tried on an extra instance of the function.
fn needs_trial(function: &Function, registry: &Registry) -> bool {
    let mut domains = registry.table::<Domain>().of_space(function.space.as_str());
    let has_domain = domains.any(|domain| domain.record.function_id == function.function_id);
    RoutedWorkload::of(function, has_domain).needs_secret_trial()
}

fn refuse_if_used(name: &str, users: &[String]) -> Result<(), Error> {
    if users.is_empty() {
        return Ok(());
    }
    let mut named = users[..users.len().min(NAMED_MAX)].join(", ");
    if users.len() > NAMED_MAX {
        named.push_str(&format!(" and {} more", users.len() - NAMED_MAX));
    }
    Err(Error::in_use::<SecretRecord>(format!(
        "Secret \"{name}\" cannot be deleted because it's used by: {named}."
    )))
}
