//! Applications: the desired state that a deploy submits, and the resulting releases.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::domain::{BasicAuth, DomainName, TimeoutScope};
use crate::function::Text;
use crate::id::{ApplicationName, FunctionId, SecretName, Space};
use crate::jwt::JwtRequirement;
use crate::reason::FieldPath;
use crate::version::Version;

mod parse;
mod release;

pub use parse::{Invalid, live_alias};
pub use release::{Application, ApplicationClaim, Release, ReleaseId, ReleasedFunction};

/// The alias that the domains, subscriptions and schedules of an application call.
pub const LIVE_ALIAS: &str = "live";

/// The desired state of an application.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApplicationSpec {
    /// The application's functions, by ID.
    pub functions: BTreeMap<FunctionId, FunctionSpec>,
    /// The secrets that a deploy creates if the space lacks them, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<SecretName, SecretSpec>,
    /// The commit that the application was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Whether to adopt existing functions that belong to no application, together with their triggers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
}

/// A secret of an application.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, expecting = "an object with generate")]
pub struct SecretSpec {
    /// Whether the first deploy to a space gives the secret a random, URL-safe value. An existing value is never replaced.
    pub generate: bool,
}

/// A function of an application, with its triggers and the check for new versions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FunctionSpec {
    /// The record of the function. `space` and `functionId` may be left out.
    #[schema(value_type = Object)]
    pub function: Map<String, Value>,
    /// The function's domains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<DomainName>,
    /// The function that authorizes requests to the domains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorizer_id: Option<FunctionId>,
    /// The JWT that requests to the domains must carry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwt: Option<JwtRequirement>,
    /// Host names that redirect to the first domain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub redirects: Vec<DomainName>,
    /// Whether the domains compress text responses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compress: bool,
    /// Whether the domains shield the function from slow clients. Defaults to `true` for a new domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buffer: Option<bool>,
    /// What the function's `limits.timeoutMs` covers on the domains. Defaults to `headers` for a new domain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_scope: Option<TimeoutScope>,
    /// The user and password that requests to the domains must carry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basic_auth: Option<BasicAuth>,
    /// Path prefixes of the domains that need no credentials.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub public: Vec<String>,
    /// The function's subscriptions, in the format of the subscriptions API but without `functionId`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub subscriptions: Vec<Map<String, Value>>,
    /// The function's schedules, in the format of the schedules API but without `functionId`. `scheduleId` is optional.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub schedules: Vec<Map<String, Value>>,
    /// How a new version is checked before it receives traffic. If absent, it is not checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<VersionCheck>,
    /// Whether a rollback repeats an `invoke` check with the payload `null`. Otherwise it only starts an instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trial: bool,
    /// A command that runs once before the release goes live, with the new version's code, variables and secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub release: Vec<Text>,
    /// Whether `release` holds the arguments of the container's entry point, instead of replacing it. If `release` is
    /// empty, the container's usual command is the release command.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub release_entrypoint: bool,
    /// The directories whose files may be discarded with an instance. Each `VOLUME` of the image must be in one of these, or
    /// in a volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub temporary: Vec<String>,
}

/// The check that a new version must pass.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum VersionCheck {
    /// A `GET` request to this path must return 2xx.
    Health(String),
    /// A `GET` request to this path must return a status below 500.
    Responds(String),
    /// An invocation with this payload must succeed.
    Invoke(Value),
    /// An instance must start, and is not called. A `stdio` function passes, because its start would run it.
    Starts,
}

/// An application as the API shows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplicationView {
    /// The application's space.
    pub space: Space,
    /// The application's name.
    pub name: ApplicationName,
    /// The live release. Absent until a release has succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// The release that is being checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deploying: Option<u64>,
    /// The live version of each function.
    #[serde(default)]
    pub functions: BTreeMap<FunctionId, Version>,
    /// The application's domains.
    #[serde(default)]
    pub domains: Vec<DomainName>,
    /// The IDs of the application's schedules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<String>,
}

/// One deploy or rollback, as the API shows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReleaseView {
    /// The release number, starting at 1.
    pub number: u64,
    /// The state of the release.
    pub status: ReleaseStatus,
    /// Who created the release.
    pub author: String,
    /// The commit that the release was built from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// When the release began, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// The release that this rollback restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u64>,
    /// The version of each function.
    #[serde(default)]
    pub functions: BTreeMap<FunctionId, Version>,
    /// The changes from the previous release.
    #[serde(default)]
    pub changes: Vec<RecordChange>,
    /// The current step, while the release is being checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// Why the release failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The path of the field that `error` is about, such as `functions.web.check`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_field: Option<FieldPath>,
    /// The last output of the release command or the version that failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
}

/// The state of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum ReleaseStatus {
    /// Release commands and checks are running. The previous release is still live.
    Checking,
    /// The release is serving traffic.
    Live,
    /// The release was live, and has been replaced.
    Superseded,
    /// The release never went live.
    Failed,
}

/// What a deploy or rollback changes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReleasePlan {
    /// The differences from the live release.
    pub changes: Vec<RecordChange>,
    /// For a dry run: the functions that the release would invoke, or send a request to, to check their new versions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invokes: Vec<FunctionId>,
    /// One sentence for each risk, such as a volume whose data the release takes out of service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// One sentence for each fact that the author should know, such as a default of a new function, or what a rollback keeps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The new release; absent for a dry run, if nothing differs, and if a deploy was only cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<ReleaseView>,
}

/// A change to one record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordChange {
    /// `create`, `update` or `delete`; `cancel` if a rollback only cancels the deploy in progress.
    pub action: String,
    /// `function`, `domain`, `subscription`, `schedule`, `volume` or `secret`; `release` with `cancel`.
    pub kind: String,
    /// A human-readable name of the record.
    pub name: String,
    /// The fields that an update changes, such as `provider.image`, without their values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
}
