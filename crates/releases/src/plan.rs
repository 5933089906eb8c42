//! Compares a release with what is stored, and stages the differences with the catalog's ordinary operations.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use catalog::staging::{Staging, changed_fields, conflict, is_unchanged, record_change, refused};
use catalog::{AliasPrecondition, Catalog, Change, Error, Rules, Versioned, guards};
use futures_util::FutureExt;
use protocol::application::{
    Application, ApplicationClaim, LIVE_ALIAS, RecordChange, Release, ReleasedFunction, live_alias,
};
use protocol::version::Target;
use protocol::{
    Alias, ApplicationName, Domain, ErrorCode, Function, FunctionId, PublishedVersion, Reason,
    Record, ScheduleRecord, Space, Subscription, Version,
};
use store::{Entry, LARGE_OPERATIONS_MAX, Transaction};

use crate::Releases;
use crate::releases::in_field;

/// The maximum number of writes, and of preconditions, in one step of a release. The remainder of the store's limit is
/// reserved for the application's own records.
const OPERATIONS_MAX: usize = LARGE_OPERATIONS_MAX - 48;

/// A snapshot of the applications in a space, used to decide which one owns a record.
#[derive(Debug)]
pub(crate) struct Ownership {
    pub(crate) application: Application,
    /// `None` for a new application.
    pub(crate) entry: Option<Entry>,
    pub(crate) others: Vec<Application>,
    /// Whether the application may adopt records that have no owner.
    replace: bool,
    /// Changes whenever an application in the space acquires records.
    guard: Option<Entry>,
}

/// A kind of record that calls a function of an application.
pub(crate) trait Trigger: Rules {
    /// The name of this kind in a [`RecordChange`].
    const KIND: &'static str;

    /// The IDs of the triggers that an application owns.
    fn owned(application: &Application) -> &BTreeSet<String>;

    /// The triggers that a release defines for a function.
    fn wanted(function: &ReleasedFunction) -> &[Self];

    /// A human-readable name for the record.
    fn label(&self) -> String {
        self.id().to_string()
    }

    /// Copies the fields that an update preserves from the stored record. Fields that the live release has set in
    /// `released` return to their defaults instead.
    fn inherit(&mut self, _stored: &Self, _released: Option<&Self>) {}

    /// Keeps the authentication of `stored` that somebody added by hand, and that `released` therefore lacks.
    fn keep_manual_guards(&mut self, _stored: &Self, _released: &Self) {}
}

impl Trigger for Domain {
    const KIND: &'static str = "domain";

    fn owned(application: &Application) -> &BTreeSet<String> {
        &application.domains
    }

    fn wanted(function: &ReleasedFunction) -> &[Self] {
        &function.domains
    }

    fn inherit(&mut self, stored: &Self, released: Option<&Self>) {
        let mut kept = stored.clone();
        if let Some(released) = released {
            kept.buffer.take_if(|_| released.buffer.is_some());
            kept.timeout_scope
                .take_if(|_| released.timeout_scope.is_some());
        }
        self.apply_defaults(Some(&kept));
    }

    fn keep_manual_guards(&mut self, stored: &Self, released: &Self) {
        if released.jwt.is_none() && self.jwt.is_none() {
            self.jwt.clone_from(&stored.jwt);
        }
        if released.authorizer_id.is_none() && self.authorizer_id.is_none() {
            self.authorizer_id.clone_from(&stored.authorizer_id);
        }
        if released.basic_auth.is_none() && self.basic_auth.is_none() {
            self.basic_auth.clone_from(&stored.basic_auth);
        }
    }
}

impl Trigger for Subscription {
    const KIND: &'static str = "subscription";

    fn owned(application: &Application) -> &BTreeSet<String> {
        &application.subscriptions
    }

    fn wanted(function: &ReleasedFunction) -> &[Self] {
        &function.subscriptions
    }

    fn keep_manual_guards(&mut self, stored: &Self, released: &Self) {
        if released.jwt.is_none() && self.jwt.is_none() {
            self.jwt.clone_from(&stored.jwt);
        }
        if released.authorizer_id.is_none() && self.authorizer_id.is_none() {
            self.authorizer_id.clone_from(&stored.authorizer_id);
        }
    }

    fn label(&self) -> String {
        match self.http_method() {
            Some(method) => format!("{method} {}", self.path),
            None => format!("{} to {}", self.event, self.function_id),
        }
    }
}

impl Trigger for ScheduleRecord {
    const KIND: &'static str = "schedule";

    fn owned(application: &Application) -> &BTreeSet<String> {
        &application.schedules
    }

    fn wanted(function: &ReleasedFunction) -> &[Self] {
        &function.schedules
    }
}

impl Ownership {
    pub(crate) async fn read(
        catalog: &Catalog,
        (space, name): (&Space, &ApplicationName),
        replace: bool,
    ) -> Result<Self, Error> {
        let guard = guards::count::<Application>(space.as_str());
        let mut owners = Self {
            application: Application::new(space.clone(), name.clone()),
            entry: None,
            others: Vec::new(),
            replace,
            guard: catalog.store().get(&guard).await?,
        };
        let prefix = Application::prefix_of(space.as_str());
        for entry in catalog.store().list(&prefix).await?.entries {
            let found = match Versioned::<Application>::expect(&entry) {
                Ok(stored) => Application::clone(&stored.record),
                // Without `replace`, a release takes over no record, so it need not know what another application owns.
                Err(_) if !replace && entry.key != owners.application.key() => continue,
                Err(error) => return Err(error.into()),
            };
            if found.name == *name {
                (owners.application, owners.entry) = (found, Some(entry));
            } else {
                owners.others.push(found);
            }
        }
        Ok(owners)
    }

    /// Adds the application's next state to `change`, which conflicts if any application has acquired records in the
    /// meantime.
    pub(crate) fn store(&self, next: &Application, change: &mut Change) {
        let guard = guards::count::<Application>(next.space.as_str());
        change.require_unchanged(guard.clone(), self.guard.as_ref());
        change.touch([guard]);
        change.replace(self.entry.as_ref(), next);
    }

    /// Checks that the application may write a record. Returns whether it already owns the record.
    fn require_free<R: Record>(
        &self,
        label: &str,
        exists: bool,
        is_owner: impl Fn(&Application) -> bool,
    ) -> Result<bool, Error> {
        let noun = R::NOUN;
        let is_own = is_owner(&self.application);
        let owner = self.others.iter().find(|other| is_owner(other));
        let why = match owner {
            Some(other) => format!("{noun} \"{label}\" belongs to application {}.", other.name),
            None if exists && !is_own && !self.replace => format!(
                "{noun} \"{label}\" exists and belongs to no application: take it over with `replace` (hearth up --replace)."
            ),
            None => return Ok(is_own),
        };
        let is_function_taken = owner.is_some() && noun == Function::NOUN;
        Err(conflict(
            is_function_taken.then_some(Reason::FunctionTaken),
            why,
        ))
    }
}

/// Stages one step of a release in memory, without writing to the store.
pub(crate) struct Planner {
    /// A staged catalog, which sees the changes made so far.
    pub(crate) catalog: Catalog,
    staging: Arc<Staging>,
}

impl Planner {
    /// Starts a step on top of `base`, which may be the catalog of the previous step.
    pub(crate) fn new(base: &Catalog) -> Self {
        let (catalog, staging) = base.stage();
        Self { catalog, staging }
    }

    pub(crate) fn transaction(&self) -> Transaction {
        self.staging.transaction()
    }

    /// Creates the function if it is missing, because its versions cannot run otherwise. Sets `wanted.version` to a
    /// matching stored version, if any. Returns how the function differs from `before`, its live state.
    pub(crate) async fn stage_function(
        &self,
        owners: &Ownership,
        before: Option<&ReleasedFunction>,
        wanted: &mut ReleasedFunction,
        claim: &mut ApplicationClaim,
    ) -> Result<Option<RecordChange>, Error> {
        let function_id = wanted.record.function_id.clone();
        let space = owners.application.space.as_str();
        let id = function_id.as_str();
        let current = self.catalog.read::<Function>(space, id).await?;
        let is_own = owners.require_free::<Function>(id, current.is_some(), |application| {
            application.has_function(id)
        })?;
        let restored = wanted.version.take();
        let Some(current) = current else {
            // The function's destinations may not exist yet.
            let mut record = wanted.current_record();
            record.delivery = None;
            self.catalog.create(record).boxed().await?;
            claim.leftovers.insert(function_id.clone());
            return Ok(Some(record_change("create", "function", id, Vec::new())));
        };
        if !is_own {
            claim.adopting.insert(function_id.clone());
        }
        let mut fields = changed_fields(&current.without_pause(), &wanted.current_record());
        let live = owners.application.functions.get(id).copied();
        for version in [live, restored] {
            let Some(version) = version else { continue };
            let version_id = PublishedVersion::id_of(id, version);
            let Some(mut published) = self
                .catalog
                .read::<PublishedVersion>(space, &version_id)
                .await?
            else {
                continue;
            };
            if is_unchanged(&published, &wanted.record) {
                wanted.version = Some(version);
                break;
            }
            if Some(version) == live {
                published.function.version = None;
                fields.extend(changed_fields(&published.function, &wanted.record));
            }
        }
        let is_in_service = wanted.version.is_some() && wanted.version == live;
        if is_in_service && live_target(&self.catalog, space, id).await? != live.map(Target::all_to)
        {
            fields.insert("alias".to_owned());
        }
        if has_new_command(before, wanted) {
            fields.insert("release".to_owned());
        }
        if has_new_check(before, wanted) {
            fields.insert("check".to_owned());
        }
        if before.is_some_and(|before| before.temporary != wanted.temporary) {
            fields.insert("temporary".to_owned());
        }
        let differs = !is_in_service || !fields.is_empty();
        Ok(differs.then(|| record_change("update", "function", id, fields)))
    }

    /// Assigns volumes to the functions of a release. The volumes remain even if the release fails.
    pub(crate) async fn stage_volumes(
        &self,
        release: &Release,
    ) -> Result<Vec<RecordChange>, Error> {
        self.catalog
            .volumes()
            .claim_release(release, |id, error| in_field(id, "function", error))
            .await
    }

    /// Publishes the missing versions of a release, restricted to the function `only` if that is set.
    pub(crate) async fn stage_versions(
        &self,
        release: &mut Release,
        only: Option<&FunctionId>,
    ) -> Result<(), Error> {
        for (id, wanted) in &mut release.functions {
            if wanted.version.is_none() && only.is_none_or(|only| only == id) {
                let published = self
                    .catalog
                    .publish_for(release.number, &wanted.record)
                    .boxed();
                let published = published.await;
                wanted.version = Some(published.map_err(|error| in_field(id, "function", error))?);
            }
        }
        Ok(())
    }

    /// Stages the switch to a release, without deleting functions. Returns the changes to its triggers.
    pub(crate) async fn stage_switch(
        &self,
        owners: &Ownership,
        release: &Release,
    ) -> Result<Vec<RecordChange>, Error> {
        let space = &release.space;
        for (id, version) in release.versions() {
            let set = set_live(&self.catalog, space, &id, version).boxed().await;
            set.map_err(|error| in_field(&id, "function", error))?;
        }
        for (id, wanted) in &release.functions {
            let record = wanted.current_record();
            let current = self
                .catalog
                .read::<Function>(space.as_str(), id.as_str())
                .await?;
            if current.map(Function::without_pause).as_ref() != Some(&record) {
                let updated = self.catalog.update(record, None).boxed().await;
                updated.map_err(|error| in_field(id, "function", error))?;
            }
        }
        let live = live_release(&self.catalog, &owners.application).await?;
        let live = live.as_ref();
        let domains = self.stage_triggers::<Domain>(owners, live, release);
        let mut changes = domains.boxed().await?;
        let subscriptions = self.stage_triggers::<Subscription>(owners, live, release);
        changes.extend(subscriptions.boxed().await?);
        let schedules = self.stage_triggers::<ScheduleRecord>(owners, live, release);
        changes.extend(schedules.boxed().await?);
        Ok(changes)
    }

    /// Deletions come first, since their paths may conflict with new ones.
    async fn stage_triggers<R: Trigger>(
        &self,
        owners: &Ownership,
        live: Option<&Release>,
        release: &Release,
    ) -> Result<Vec<RecordChange>, Error> {
        let space = release.space.as_str();
        let kept = ids_of::<R>(release);
        let mut changes = Vec::new();
        for id in R::owned(&owners.application).difference(&kept) {
            let stored = self.catalog.read::<R>(space, id).await?;
            let label = stored.map_or_else(|| id.clone(), |record| record.label());
            self.catalog.delete_if_present::<R>(space, id).await?;
            changes.push(record_change("delete", R::KIND, &label, Vec::new()));
        }
        let field = format!("{}s", R::KIND);
        let mut released = BTreeMap::new();
        for function in live.iter().flat_map(|live| live.functions.values()) {
            released.extend(
                R::wanted(function)
                    .iter()
                    .map(|record| (record.key(), record)),
            );
        }
        for (id, function) in &release.functions {
            for wanted in R::wanted(function) {
                let staged = self
                    .stage_trigger(owners, released.get(&wanted.key()).copied(), wanted)
                    .await;
                changes.extend(staged.map_err(|error| in_field(id, &field, error))?);
            }
        }
        Ok(changes)
    }

    async fn stage_trigger<R: Trigger>(
        &self,
        owners: &Ownership,
        released: Option<&R>,
        wanted: &R,
    ) -> Result<Option<RecordChange>, Error> {
        let space = wanted.space().as_str();
        let record_id = wanted.id();
        let label = wanted.label();
        let id: &str = record_id.borrow();
        let stored = self.catalog.read::<R>(space, id).await?;
        let is_own = owners.require_free::<R>(&label, stored.is_some(), |application| {
            R::owned(application).contains(id)
        })?;
        let mut wanted = wanted.clone();
        let Some(stored) = stored else {
            self.catalog.create(wanted).boxed().await?;
            return Ok(Some(record_change("create", R::KIND, &label, Vec::new())));
        };
        wanted.inherit(&stored, released);
        if let Some(released) = released {
            wanted.keep_manual_guards(&stored, released);
        }
        let fields = changed_fields(&stored, &wanted);
        if !fields.is_empty() {
            let updated = self.catalog.update(wanted.clone(), None).boxed().await;
            // A route cannot be updated to call another function, so recreate it.
            if matches!(updated, Err(Error::Identity { .. })) {
                self.catalog.delete_if_present::<R>(space, id).await?;
                self.catalog.create(wanted).boxed().await?;
            } else {
                updated?;
            }
        }
        let differs = !is_own || !fields.is_empty();
        Ok(differs.then(|| record_change("update", R::KIND, &label, fields)))
    }
}

/// Reads the release that is in service.
pub(crate) async fn live_release(
    catalog: &Catalog,
    application: &Application,
) -> Result<Option<Release>, Error> {
    let Some(number) = application.live else {
        return Ok(None);
    };
    let id = Release::id_of(application.name.as_str(), number);
    catalog.read(application.space.as_str(), &id).await
}

pub(crate) fn has_new_command(
    before: Option<&ReleasedFunction>,
    wanted: &ReleasedFunction,
) -> bool {
    before.is_some_and(|before| {
        before.command != wanted.command || before.uses_entrypoint != wanted.uses_entrypoint
    })
}

/// A missing check does not count as a change, because clients omit it to skip it once.
pub(crate) fn has_new_check(before: Option<&ReleasedFunction>, wanted: &ReleasedFunction) -> bool {
    wanted.check.is_some() && before.is_some_and(|before| before.check != wanted.check)
}

/// The ids of the records of a kind that a release names.
pub(crate) fn ids_of<R: Trigger>(release: &Release) -> BTreeSet<String> {
    let records = release.functions.values().flat_map(R::wanted);
    records.map(|record| record.id().to_string()).collect()
}

/// The functions of an application that a release no longer names.
pub(crate) fn dropped_functions(application: &Application, release: &Release) -> Vec<FunctionId> {
    let ids = application.functions.keys();
    let dropped = ids.filter(|id| !release.functions.contains_key(id.as_str()));
    dropped.cloned().collect()
}

/// Points a function's `live` alias at a version.
pub(crate) async fn set_live(
    catalog: &Catalog,
    space: &Space,
    id: &FunctionId,
    version: Version,
) -> Result<(), Error> {
    let target = Some(Target::all_to(version));
    if live_target(catalog, space.as_str(), id.as_str()).await? != target {
        let alias = Alias {
            space: space.clone(),
            function_id: id.clone(),
            name: live_alias(),
            description: None,
            target,
            previous: None,
        };
        catalog.set_alias(alias, AliasPrecondition::Any).await?;
    }
    Ok(())
}

/// Reads the target of a function's `live` alias.
pub(crate) async fn live_target(
    catalog: &Catalog,
    space: &str,
    id: &str,
) -> Result<Option<Target>, Error> {
    let alias_id = Alias::id_of(id, LIVE_ALIAS);
    let alias = catalog.read::<Alias>(space, &alias_id).await?;
    Ok(alias.and_then(|alias| alias.target))
}

impl Releases {
    /// Converts a staged transaction to a change, unless it exceeds the store's operation limit.
    pub(crate) fn check_size(&self, transaction: Transaction) -> Result<Change, Error> {
        let count = self.catalog.operation_count(&transaction);
        if count > OPERATIONS_MAX {
            let why = format!(
                "the release needs {count} operations in one store transaction, expected at most \
                 {OPERATIONS_MAX}: each new or changed function needs about 4 and each other record 2 to 4, so \
                 deploy the changes in parts"
            );
            return Err(refused(ErrorCode::InvalidRequest, why));
        }
        Ok(Change {
            transaction,
            ..Change::default()
        })
    }
}
