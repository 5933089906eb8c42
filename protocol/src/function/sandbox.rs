//! The `sandbox` of a function, and its defaults.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Function;

/// `sandbox` as it was set; each absent field has its default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SandboxSpec {
    /// The root file system is read-only; false when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_root: Option<bool>,
    /// Linux capabilities that an instance keeps, such as `NET_BIND_SERVICE`; all others are dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Vec<String>>,
    /// Whether the instance reaches the network; true when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<bool>,
    /// Who runs the program of a container: `USER` or `USER:GROUP`, as names or numbers. The image's user when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Whether root in a container of the native runtime is an unprivileged user of the machine. True for new functions; only admins
    /// set false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_namespace: Option<bool>,
}

/// The effective sandbox of a function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The root file system is read-only.
    pub read_only_root: bool,
    /// Linux capabilities that an instance keeps; all others are dropped.
    pub capabilities: Vec<String>,
    /// Whether the instance reaches the network.
    pub network: bool,
}

impl Function {
    /// The effective sandbox.
    pub fn sandbox(&self) -> Sandbox {
        let spec = self.sandbox.clone().unwrap_or_default();
        Sandbox {
            read_only_root: spec.read_only_root.unwrap_or(false),
            capabilities: spec.capabilities.unwrap_or_default(),
            network: spec.network.unwrap_or(true),
        }
    }
}
