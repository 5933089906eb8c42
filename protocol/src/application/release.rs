//! The stored records of applications and their releases.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ApplicationView, RecordChange, ReleaseStatus, ReleaseView, VersionCheck};
use crate::domain::Domain;
use crate::domain::restriction::serialize_stored;
use crate::function::{Function, Text};
use crate::id::{ApplicationName, FunctionId, Space};
use crate::reason::FieldPath;
use crate::record::Record;
use crate::schedule::ScheduleRecord;
use crate::subscription::Subscription;
use crate::version::Version;

/// The error shown for a failed release whose node recorded no reason.
const ABANDONED: &str = "the node that ran the release stopped, or lost the store";

/// An application: its live release, and the records that it owns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Application {
    /// The application's space.
    pub space: Space,
    /// The application's name, unique within the space.
    pub name: ApplicationName,
    /// The highest release number assigned so far.
    #[serde(default)]
    pub last_release: u64,
    /// The live release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<u64>,
    /// The live version of each function.
    #[serde(default)]
    pub functions: BTreeMap<FunctionId, Version>,
    /// For each version that is kept, the last release that ran it.
    #[serde(default)]
    pub versions: BTreeMap<FunctionId, BTreeMap<Version, u64>>,
    /// The function versions of each release whose code may run: retained releases, releases with workflows, and the
    /// one being checked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub releases: BTreeMap<u64, BTreeMap<FunctionId, Version>>,
    /// Functions that exist only in earlier releases. They are kept while a workflow or waiting work needs them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retained: BTreeSet<FunctionId>,
    /// The names of the application's domains.
    #[serde(default)]
    pub domains: BTreeSet<String>,
    /// The IDs of the application's subscriptions.
    #[serde(default)]
    pub subscriptions: BTreeSet<String>,
    /// The IDs of the application's schedules.
    #[serde(default)]
    pub schedules: BTreeSet<String>,
    /// The release or deletion in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<ApplicationClaim>,
}

/// One node's exclusive right to change an application, and what to clean up afterwards.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ApplicationClaim {
    /// Names the lease that the node renews.
    pub lease: String,
    /// The release in progress; `None` while the application is being deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// Unowned functions that the release adopts if it succeeds.
    #[serde(default)]
    pub adopting: BTreeSet<FunctionId>,
    /// The functions to delete during cleanup. Before the switch, these are the ones that the release created;
    /// afterwards, the ones that it dropped.
    #[serde(default)]
    pub leftovers: BTreeSet<FunctionId>,
    /// Whether the release has begun starting its workers. An exclusive worker then stops for its successor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_workers: bool,
    /// Versions that the release has already started in place of the live ones, for functions that have volumes or that
    /// others depend on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub started: BTreeMap<FunctionId, Version>,
}

/// Identifies a release across all applications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseId {
    /// The application's space.
    pub space: Space,
    /// The application's name.
    pub application: ApplicationName,
    /// The release number.
    pub number: u64,
}

/// One deploy or rollback, with all that is needed to restore it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Release {
    /// The application's space.
    pub space: Space,
    /// The application's name.
    pub application: ApplicationName,
    /// The release number.
    pub number: u64,
    /// Who created the release.
    pub author: String,
    /// The commit that the release was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// When the release began, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// The release that this rollback restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// The release to which a rollback returns from this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<u64>,
    /// The release's functions, by ID.
    pub functions: BTreeMap<FunctionId, ReleasedFunction>,
    /// The functions that have the defaults of cron. Later deploys keep filling in these defaults.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cron_functions: BTreeSet<FunctionId>,
    /// The changes from the previously live release.
    #[serde(default)]
    pub changes: Vec<RecordChange>,
    /// Whether the release has ever been live.
    #[serde(default)]
    pub has_served: bool,
    /// Why the release failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The field of the spec that `error` is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_field: Option<FieldPath>,
    /// The last output of the command or version that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
}

/// A function of a release, and its triggers.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleasedFunction {
    /// The function's record, with defaults filled in.
    pub record: Function,
    /// The version of `record`, once it is published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// How the version is checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<VersionCheck>,
    /// Whether the deploy asked for a check that runs a job. Otherwise, a rollback only starts the function.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_job_trial: bool,
    /// The command that runs before a new version starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<Text>,
    /// Whether `command` is passed to the container's entry point.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_entrypoint: bool,
    /// The directories whose files may be discarded with an instance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub temporary: Vec<String>,
    /// The `VOLUME` paths of the image, if the release has read them. Later releases then need not ask its registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_volumes: Option<Vec<String>>,
    /// The function's domains.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        serialize_with = "serialize_stored"
    )]
    pub domains: Vec<Domain>,
    /// The function's subscriptions.
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        serialize_with = "serialize_stored"
    )]
    pub subscriptions: Vec<Subscription>,
    /// The function's schedules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<ScheduleRecord>,
}

impl Record for Application {
    const PREFIX: &'static str = "applications/";
    const NOUN: &'static str = "Application";
    type Id = ApplicationName;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> ApplicationName {
        self.name.clone()
    }
}

/// Release keys sort by application, and then by number.
impl Record for Release {
    const PREFIX: &'static str = "releases/";
    const NOUN: &'static str = "Release";
    type Id = String;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> String {
        Self::id_of(self.application.as_str(), self.number)
    }
}

impl Application {
    /// Creates an application without a release.
    pub fn new(space: Space, name: ApplicationName) -> Self {
        Self {
            space,
            name,
            last_release: 0,
            live: None,
            functions: BTreeMap::new(),
            versions: BTreeMap::new(),
            releases: BTreeMap::new(),
            retained: BTreeSet::new(),
            domains: BTreeSet::new(),
            subscriptions: BTreeSet::new(),
            schedules: BTreeSet::new(),
            claim: None,
        }
    }

    /// The release in progress.
    pub fn deploying(&self) -> Option<u64> {
        self.claim.as_ref()?.release
    }

    /// Whether a function belongs to the application, or to its release in progress.
    pub fn has_function(&self, id: &str) -> bool {
        let is_claimed =
            |claim: &ApplicationClaim| claim.adopting.contains(id) || claim.leftovers.contains(id);
        self.functions.contains_key(id)
            || self.retained.contains(id)
            || self.claim.as_ref().is_some_and(is_claimed)
    }

    /// The release in progress, unless it is already live.
    pub fn checking(&self) -> Option<u64> {
        self.deploying().filter(|number| self.live != Some(*number))
    }

    /// A function's version in one of the `releases`.
    pub fn version_in(&self, release: u64, id: &str) -> Option<Version> {
        self.releases.get(&release)?.get(id).copied()
    }

    /// The last release before the live one that had a function.
    pub fn last_release_with(&self, id: &str) -> Option<u64> {
        let mut earlier = self.releases.range(..self.live?).rev();
        earlier.find_map(|(number, versions)| versions.contains_key(id).then_some(*number))
    }

    /// The ID of this application's release with the given number.
    pub fn release_id(&self, number: u64) -> ReleaseId {
        ReleaseId {
            space: self.space.clone(),
            application: self.name.clone(),
            number,
        }
    }

    /// Returns the API representation.
    pub fn view(&self) -> ApplicationView {
        let domains = self.domains.iter().filter_map(|name| name.parse().ok());
        ApplicationView {
            space: self.space.clone(),
            name: self.name.clone(),
            release: self.live,
            deploying: self.deploying(),
            functions: self.functions.clone(),
            domains: domains.collect(),
            schedules: self.schedules.iter().cloned().collect(),
        }
    }
}

impl Release {
    /// The id, within the space, of a release of an application.
    pub fn id_of(application: &str, number: u64) -> String {
        format!("{application}/{number:010}")
    }

    /// The release's cluster-wide ID.
    pub fn release_id(&self) -> ReleaseId {
        ReleaseId {
            space: self.space.clone(),
            application: self.application.clone(),
            number: self.number,
        }
    }

    /// The function versions that have been published so far.
    pub fn versions(&self) -> BTreeMap<FunctionId, Version> {
        let all = self.functions.iter();
        all.filter_map(|(id, function)| Some((id.clone(), function.version?)))
            .collect()
    }

    /// Returns the API representation. The status stays `Checking` until cleanup finishes, so that a waiting client
    /// then sees the final state.
    pub fn view(&self, application: &Application) -> ReleaseView {
        // The release may have been created after `application` was read.
        let is_checking =
            application.deploying() == Some(self.number) || self.number > application.last_release;
        let status = if is_checking {
            ReleaseStatus::Checking
        } else if application.live == Some(self.number) {
            ReleaseStatus::Live
        } else if self.has_served {
            ReleaseStatus::Superseded
        } else {
            ReleaseStatus::Failed
        };
        let error = || self.error.as_deref().unwrap_or(ABANDONED).to_owned();
        ReleaseView {
            number: self.number,
            status,
            author: self.author.clone(),
            commit: self.commit.clone(),
            created_at_ms: self.created_at_ms,
            restores: self.restores,
            functions: self.versions(),
            changes: self.changes.clone(),
            step: None,
            error: (status == ReleaseStatus::Failed).then(error),
            error_field: self.error_field.clone(),
            output: self.output.clone(),
        }
    }
}
