//! The stored records of applications and their releases.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{ApplicationView, RecordChange, ReleaseStatus, ReleaseView, VersionCheck};
use crate::domain::Domain;
use crate::feature::Feature;
use crate::function::Function;
use crate::id::{ApplicationName, FunctionId, Space};
use crate::record::Record;
use crate::schedule::ScheduleRecord;
use crate::subscription::Subscription;
use crate::version::Version;

/// The error of a release whose node did not store another one.
const ABANDONED: &str = "the node that ran the release stopped, or lost the store";

/// An application: the release in service, and the records that belong to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Application {
    /// Its space.
    pub space: Space,
    /// Its name within the space.
    pub name: ApplicationName,
    /// The highest number that a release has had.
    #[serde(default)]
    pub last_release: u64,
    /// The release in service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub live: Option<u64>,
    /// Its functions, with their versions in service.
    #[serde(default)]
    pub functions: BTreeMap<FunctionId, Version>,
    /// For each version that is kept, the last release that ran it.
    #[serde(default)]
    pub versions: BTreeMap<FunctionId, BTreeMap<Version, u64>>,
    /// The versions of the releases whose code may run: those that are kept or have workflows, and the one that is being checked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub releases: BTreeMap<u64, BTreeMap<FunctionId, Version>>,
    /// The functions that only earlier releases have. They stay while something needs them, such as a workflow.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retained: BTreeSet<FunctionId>,
    /// The names of its domains.
    #[serde(default)]
    pub domains: BTreeSet<String>,
    /// The ids of its subscriptions.
    #[serde(default)]
    pub subscriptions: BTreeSet<String>,
    /// The ids of its schedules.
    #[serde(default)]
    pub schedules: BTreeSet<String>,
    /// The release or deletion that is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<ApplicationClaim>,
}

/// The right of one node to change an application, and what must be cleaned up when it ends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ApplicationClaim {
    /// Names the lease that the node renews.
    pub lease: String,
    /// The release; `None` while the application is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// The functions of no application that the release takes over if it succeeds.
    #[serde(default)]
    pub adopting: BTreeSet<FunctionId>,
    /// The functions to delete: those that the release created, and after its switch those that it no longer names.
    #[serde(default)]
    pub leftovers: BTreeSet<FunctionId>,
    /// Whether the release has come to its workers. One that must run alone stops for its successor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub starts_workers: bool,
    /// The versions that the release has started in place of those in service: of functions with volumes, and of those that others need.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub started: BTreeMap<FunctionId, Version>,
}

/// Names a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseId {
    /// The space of its application.
    pub space: Space,
    /// Its application.
    pub application: ApplicationName,
    /// Its number.
    pub number: u64,
}

/// One deploy or rollback, with all that is needed to restore it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Release {
    /// The space of its application.
    pub space: Space,
    /// Its application.
    pub application: ApplicationName,
    /// Its number.
    pub number: u64,
    /// Who made it.
    pub author: String,
    /// The commit that it was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// When it began, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// The release that this rollback restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// The release to which a rollback returns from this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<u64>,
    /// Its functions.
    pub functions: BTreeMap<FunctionId, ReleasedFunction>,
    /// How it differs from what was in service.
    #[serde(default)]
    pub changes: Vec<RecordChange>,
    /// Whether it is or was in service.
    #[serde(default)]
    pub has_served: bool,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The last output of what failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
}

/// A function of a release, and the records that call it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReleasedFunction {
    /// Its record, with all defaults.
    pub record: Function,
    /// The version with that record, once there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// How the version is checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<VersionCheck>,
    /// Whether the deploy asked to check a scheduled job. Releases of earlier versions lack this, and have a check by default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_job_trial: bool,
    /// The command that runs before a new version starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Its domains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<Domain>,
    /// Its subscriptions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscriptions: Vec<Subscription>,
    /// Its schedules.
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

    fn features(&self) -> Vec<Feature> {
        vec![Feature::Applications]
    }
}

/// Releases are stored by application, and those of an application in the order of their numbers.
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

    fn features(&self) -> Vec<Feature> {
        vec![Feature::Applications]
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

    /// The release that is under way.
    pub fn deploying(&self) -> Option<u64> {
        self.claim.as_ref()?.release
    }

    /// Whether a function belongs to it, or to its release that is under way.
    pub fn has_function(&self, id: &str) -> bool {
        let is_claimed =
            |claim: &ApplicationClaim| claim.adopting.contains(id) || claim.leftovers.contains(id);
        self.functions.contains_key(id)
            || self.retained.contains(id)
            || self.claim.as_ref().is_some_and(is_claimed)
    }

    /// The release that is under way, and has not switched.
    pub fn checking(&self) -> Option<u64> {
        self.deploying().filter(|number| self.live != Some(*number))
    }

    /// The version that one of its `releases` has of a function.
    pub fn version_in(&self, release: u64, id: &str) -> Option<Version> {
        self.releases.get(&release)?.get(id).copied()
    }

    /// Names one of its releases.
    pub fn release_id(&self, number: u64) -> ReleaseId {
        ReleaseId {
            space: self.space.clone(),
            application: self.name.clone(),
            number,
        }
    }

    /// Shows it as the API does.
    pub fn view(&self) -> ApplicationView {
        let domains = self.domains.iter().filter_map(|name| name.parse().ok());
        ApplicationView {
            space: self.space.clone(),
            name: self.name.clone(),
            release: self.live,
            deploying: self.deploying(),
            functions: self.functions.clone(),
            domains: domains.collect(),
        }
    }
}

impl Release {
    /// The id, within the space, of a release of an application.
    pub fn id_of(application: &str, number: u64) -> String {
        format!("{application}/{number:010}")
    }

    /// Its name among the releases of all applications.
    pub fn release_id(&self) -> ReleaseId {
        ReleaseId {
            space: self.space.clone(),
            application: self.application.clone(),
            number: self.number,
        }
    }

    /// The versions of its functions, as far as they are published.
    pub fn versions(&self) -> BTreeMap<FunctionId, Version> {
        let all = self.functions.iter();
        all.filter_map(|(id, function)| Some((id.clone(), function.version?)))
            .collect()
    }

    /// Shows it as the API does. It counts as checking until its cleanup has ended, so that a client then finds the final state.
    pub fn view(&self, application: &Application) -> ReleaseView {
        // A release may be newer than the application as it was read.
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
            output: self.output.clone(),
        }
    }
}
