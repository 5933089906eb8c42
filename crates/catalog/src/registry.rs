//! The [`Registry`], a node's immutable in-memory copy of the cluster's records, which every call reads.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::schedule::Plan;
use protocol::subscription::EventType;
use protocol::{
    EventTypeRecord, Function, FunctionId, InstanceKey, Record, ScheduleRecord, SecretRecord,
    Space, Volume,
};
use store::Revision;
use tokio::time::Instant;

mod applications;
mod changes;
mod cors;
mod disk;
mod domains;
pub mod follow;
mod records;
mod releases;
mod replica;
mod space_map;
mod space_scope;
pub mod subscriptions;
mod switches;
mod table;
pub(crate) mod tables;
pub(crate) mod versions;
mod volumes;

use crate::Versioned;
pub use changes::FunctionChanges;
pub use cors::CorsIndex;
pub use domains::{ClosedCause, ClosedRecord, DomainIndex, HostDomains};
pub use releases::Role;
pub use space_scope::SpaceScope;
pub use subscriptions::{Matched, Subscribed, Subscriptions};
pub use switches::Switches;
pub use table::{Indexed, Table};
pub use tables::Tables;
pub use versions::{QualifierError, VersionIndex, Versions};

/// A snapshot of the cluster's records as of a store revision. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Registry {
    /// The newest revision of the store that it was built from.
    pub revision: Revision,
    /// Whether the records were loaded from the store or the disk snapshot. Until then, a missing record means nothing.
    pub is_loaded: bool,
    /// The functions.
    pub functions: Table<Function>,
    /// When a full listing last replaced the functions. A function missing from a listing was not necessarily deleted,
    /// because the store may have been restored.
    pub functions_listed_at: Option<Instant>,
    /// The subscriptions.
    pub subscriptions: Subscriptions,
    /// The CORS configurations.
    pub cors: CorsIndex,
    /// The domains, by host.
    pub domains: DomainIndex,
    /// The revision as of which the versions of functions are complete.
    pub versions_revision: Revision,
    /// The revision as of which the aliases are complete.
    pub aliases_revision: Revision,
    /// The versions and aliases, by function.
    pub versions: VersionIndex,
    /// All other kinds of records; see [`Registry::table`].
    pub tables: Tables,
    /// The recent switches between releases.
    pub switches: Switches,
}

/// A function with everything that a warm call needs precomputed.
#[derive(Debug, Clone)]
pub struct RegisteredFunction {
    /// The record.
    pub function: Arc<Function>,
    /// The function's instance key.
    pub key: InstanceKey,
    /// The function's encrypted secrets, as far as this node knows them.
    pub secrets: Vec<Versioned<SecretRecord>>,
    /// The volumes that the function mounts and owns, sorted by name.
    pub volumes: Vec<Versioned<Volume>>,
    /// The release that published it, if it is a version of an application.
    pub release: Option<u64>,
    /// The revision of its last change.
    pub revision: Revision,
}

/// A schedule with its parsed plan.
#[derive(Debug, Clone)]
pub struct RegisteredSchedule {
    /// The record.
    pub schedule: Arc<ScheduleRecord>,
    /// When the schedule fires.
    pub plan: Plan,
    /// The revision of its last change.
    pub revision: Revision,
}

impl Indexed for Function {
    const GAUGE: &'static str = "gateway_functions_total";
    type Entry = Arc<RegisteredFunction>;

    fn index(stored: Versioned<Self>) -> Option<Arc<RegisteredFunction>> {
        Some(Arc::new(RegisteredFunction {
            key: stored.record.instance_key(|_| None),
            secrets: Vec::new(),
            volumes: Vec::new(),
            release: None,
            function: stored.record,
            revision: stored.revision,
        }))
    }

    fn stored(entry: &Arc<RegisteredFunction>) -> Versioned<Self> {
        Versioned {
            record: Arc::clone(&entry.function),
            revision: entry.revision,
        }
    }

    fn references(&self) -> Vec<&str> {
        self.secret_names().collect()
    }
}

impl Indexed for ScheduleRecord {
    const GAUGE: &'static str = "hearth_schedules";
    type Entry = Arc<RegisteredSchedule>;

    fn index(stored: Versioned<Self>) -> Option<Arc<RegisteredSchedule>> {
        let plan = stored.record.plan().inspect_err(|error| {
            let key = stored.record.key();
            tracing::error!(%key, %error, "a schedule in the store cannot be read");
        });
        Some(Arc::new(RegisteredSchedule {
            plan: plan.ok()?,
            schedule: stored.record,
            revision: stored.revision,
        }))
    }

    fn stored(entry: &Arc<RegisteredSchedule>) -> Versioned<Self> {
        Versioned {
            record: Arc::clone(&entry.schedule),
            revision: entry.revision,
        }
    }

    fn references(&self) -> Vec<&str> {
        self.function_id.iter().map(FunctionId::as_str).collect()
    }
}

impl Indexed for EventTypeRecord {
    const GAUGE: &'static str = "gateway_eventtypes_total";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }

    fn references(&self) -> Vec<&str> {
        self.authorizer_id.iter().map(FunctionId::as_str).collect()
    }
}

impl Indexed for SecretRecord {
    const GAUGE: &'static str = "hearth_secrets";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }
}

impl Registry {
    /// Finds a function.
    pub fn function(&self, space: &Space, id: &FunctionId) -> Option<&Arc<RegisteredFunction>> {
        self.functions.get(space.as_str(), id.as_str())
    }

    /// Returns a function without volumes as it will be registered once it and the `new_secrets` are stored.
    pub fn preview(
        &self,
        function: &Function,
        new_secrets: &[SecretRecord],
    ) -> Arc<RegisteredFunction> {
        let space = &function.space;
        let find = |name: &str| {
            let new = (new_secrets.iter())
                .find(|secret| secret.space == *space && secret.name.as_str() == name);
            let new = new.map(|secret| Versioned::new(secret.clone(), self.revision));
            new.or_else(|| {
                self.table::<SecretRecord>()
                    .get(space.as_str(), name)
                    .cloned()
            })
        };
        let names: BTreeSet<&str> = function.instance_secret_names().collect();
        let secrets: Vec<_> = names.into_iter().filter_map(find).collect();
        let key = function.instance_key(|name| {
            let secret = secrets.iter().find(|secret| secret.record.name == *name)?;
            Some(secret.record.version.as_str())
        });
        let current = self.at(space, &function.function_id, function.version);
        Arc::new(RegisteredFunction {
            function: Arc::new(function.clone()),
            key,
            secrets,
            volumes: Vec::new(),
            release: current.and_then(|current| current.release),
            revision: self.revision,
        })
    }

    /// Whether a function's background work is paused.
    pub fn is_paused(&self, space: &Space, id: &FunctionId) -> bool {
        self.function(space, id)
            .is_some_and(|registered| registered.function.is_paused())
    }

    /// Finds an event type.
    pub fn event_type(
        &self,
        space: &Space,
        name: &EventType,
    ) -> Option<&Versioned<EventTypeRecord>> {
        self.table::<EventTypeRecord>()
            .get(space.as_str(), name.as_str())
    }

    /// The records of a kind that is looked up by space and id only.
    pub fn table<R: Indexed>(&self) -> &Table<R> {
        self.tables.get()
    }

    /// Inserts or replaces a record in its table.
    #[cfg(any(test, feature = "test-util"))]
    pub fn insert<R: Indexed>(&mut self, entry: R::Entry) {
        let mut table = self.table::<R>().clone();
        table.insert(entry);
        self.tables.set(table);
    }

    /// All functions of all spaces, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<RegisteredFunction>> {
        self.functions.iter()
    }

    /// The spaces that have records.
    pub fn spaces(&self) -> BTreeSet<Space> {
        let spaces = self.functions.spaces().chain(self.subscriptions.spaces());
        let spaces = spaces.chain(self.cors.spaces());
        spaces.chain(self.tables.spaces()).cloned().collect()
    }
}
