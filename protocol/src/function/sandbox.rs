//! The `sandbox` of a function, and its defaults.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Function;

/// Isolation settings for a function's instances. Absent fields use their defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SandboxSpec {
    /// Whether the root file system is read-only. Defaults to false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_root: Option<bool>,
    /// Linux capabilities that an instance keeps, such as `NET_BIND_SERVICE`; all others are dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<Vec<String>>,
    /// Whether instances have network access. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<bool>,
    /// The user that a container runs as: `USER` or `USER:GROUP`, by name or ID. Defaults to the image's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Whether the native runtime maps root in the container to an unprivileged host user. Defaults to true.
    /// Only admins can set it to false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_namespace: Option<bool>,
    /// Whether Hearth's init process runs as PID 1. Defaults to true. With false, the image's own program is PID 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// Whether containers resolve `NAME` like `NAME.internal`. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub short_names: Option<bool>,
}

/// The effective sandbox of a function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    /// The root file system is read-only.
    pub read_only_root: bool,
    /// Linux capabilities that an instance keeps; all others are dropped.
    pub capabilities: Vec<String>,
    /// Whether instances have network access.
    pub network: bool,
}

impl Function {
    /// Whether containers run below an init process.
    pub fn has_init(&self) -> bool {
        self.sandbox.as_ref().and_then(|sandbox| sandbox.init) != Some(false)
    }

    /// Whether containers resolve private names without `.internal`.
    pub fn has_short_names(&self) -> bool {
        self.sandbox
            .as_ref()
            .and_then(|sandbox| sandbox.short_names)
            == Some(true)
    }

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
