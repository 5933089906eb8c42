//! `spaces/<space>`: the settings of a space; most spaces have no record.

use protocol::{Space, SpaceLimits, TrustRule};
use serde::{Deserialize, Serialize};

/// The prefix of spaces' settings.
pub const PREFIX: &str = "spaces/";

/// Who may emit events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Events {
    /// Everybody.
    Open,
    /// Members of the space.
    #[default]
    Authenticated,
}

/// The settings of a space.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SpaceSettings {
    /// Who may emit events.
    #[serde(default)]
    pub events: Events,
    /// The limits of the space.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: SpaceLimits,
    /// The host names that members may register as domains. `*.example.com` allows all subdomains.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<String>,
    /// The identity provider groups whose users become members at their next sign-in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_groups: Vec<String>,
    /// The identity provider groups whose users become viewers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub viewer_groups: Vec<String>,
    /// The CI jobs that may act as members.
    // Only responses and the records of earlier versions have this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub trust_rules: Vec<TrustRule>,
    /// The trust rules, under the name that they have in the store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(ignore)]
    pub restricted_trust_rules: Vec<TrustRule>,
    /// Fields that later versions add.
    #[serde(flatten)]
    pub rest: serde_json::Map<String, serde_json::Value>,
}

impl SpaceSettings {
    /// The settings as the API shows them, with the rules in `trust_rules`.
    #[must_use]
    pub fn public(mut self) -> Self {
        self.trust_rules = std::mem::take(&mut self.restricted_trust_rules);
        self
    }
}

fn is_default(limits: &SpaceLimits) -> bool {
    *limits == SpaceLimits::default()
}

/// The key of the record of a space's settings.
pub(crate) fn record_key(space: &Space) -> String {
    format!("{PREFIX}{space}")
}
