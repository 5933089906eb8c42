//! Applications: what a deploy asks for, and the releases that it makes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::domain::DomainName;
use crate::id::{ApplicationName, FunctionId, Space};
use crate::jwt::JwtRequirement;
use crate::version::Version;

mod parse;
mod release;

pub use parse::{Invalid, live_alias};
pub use release::{Application, ApplicationClaim, Release, ReleaseId, ReleasedFunction};

/// The alias that the domains, subscriptions and schedules of an application call.
pub const LIVE_ALIAS: &str = "live";

/// An application as a deploy wants it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApplicationSpec {
    /// Its functions, by id.
    pub functions: BTreeMap<FunctionId, FunctionSpec>,
    /// The commit that it was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Whether to take over functions, and what calls them, that exist but belong to no application.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
}

/// A function of an application, what calls it, and how a new version is checked.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FunctionSpec {
    /// The record of the function. `space` and `functionId` may be left out.
    #[schema(value_type = Object)]
    pub function: Map<String, Value>,
    /// Its domains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<DomainName>,
    /// The function that authorizes the requests to its domains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorizer_id: Option<FunctionId>,
    /// The token that the requests to its domains need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwt: Option<JwtRequirement>,
    /// Its subscriptions, as their own route takes them, without `functionId`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub subscriptions: Vec<Map<String, Value>>,
    /// Its schedules, as their own route takes them, without `functionId`. `scheduleId` may be left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub schedules: Vec<Map<String, Value>>,
    /// How a new version is checked before the switch; not at all when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<VersionCheck>,
    /// A command that runs once before the switch, with the code, variables and secrets of a new version.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub release: Vec<String>,
}

/// How a new version shows that it works.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum VersionCheck {
    /// It answers `GET` of this path with 2xx.
    Health(String),
    /// It answers `GET` of this path with a status below 500.
    Responds(String),
    /// An invocation with this payload succeeds.
    Invoke(Value),
}

/// An application as the API shows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplicationView {
    /// Its space.
    pub space: Space,
    /// Its name.
    pub name: ApplicationName,
    /// The release in service; absent until one has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// The release that is being checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploying: Option<u64>,
    /// The versions of its functions in service.
    #[serde(default)]
    pub functions: BTreeMap<FunctionId, Version>,
    /// Its domains.
    #[serde(default)]
    pub domains: Vec<DomainName>,
}

/// One deploy or rollback, as the API shows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseView {
    /// Its number: 1 for the first.
    pub number: u64,
    /// Its state.
    pub status: ReleaseStatus,
    /// Who made it.
    pub author: String,
    /// The commit that it was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// When it began, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// The release that this rollback restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// The versions of its functions.
    #[serde(default)]
    pub functions: BTreeMap<FunctionId, Version>,
    /// How it differs from the release before it.
    #[serde(default)]
    pub changes: Vec<RecordChange>,
    /// What it is doing, while it is being checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The last output of the release command or the version that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
}

/// The state of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum ReleaseStatus {
    /// Its commands and checks are running. The release before it is in service.
    Checking,
    /// It is in service.
    Live,
    /// It was in service.
    Superseded,
    /// It never served.
    Failed,
}

/// What a deploy or rollback changes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReleasePlan {
    /// The differences from what is in service.
    pub changes: Vec<RecordChange>,
    /// For a dry run: the functions that the release would invoke, or send a request to, to check their new versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invokes: Vec<FunctionId>,
    /// The new release; absent for a dry run, if nothing differs, and if a deploy was only cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseView>,
}

/// The change of one record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordChange {
    /// `create`, `update` or `delete`; `cancel` if a rollback only ends the deploy that is under way.
    pub action: String,
    /// `function`, `domain`, `subscription` or `schedule`; `release` with `cancel`.
    pub kind: String,
    /// The record, as people name it.
    pub name: String,
    /// The fields that an update changes, such as `provider.image`, without their values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
}
