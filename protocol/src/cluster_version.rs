//! The version whose behaviour all nodes of a cluster share. See docs/adr/0056.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A release of Hearth without its patch level, stored as 100 times the major version plus the minor version.
///
/// A node supports the versions up to [`Self::CURRENT`]. The cluster's version rises once all members support the next
/// one, and never falls. Whatever an earlier node would mishandle must wait for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// Any build before the release of 0.2.
    pub const V0_1: Self = Self(1);
    /// Version 0.2, whose nodes do not know of cluster versions.
    pub const V0_2: Self = Self(2);
    /// Backups are encrypted.
    pub const V0_3: Self = Self(3);

    /// The version of this build.
    pub const CURRENT: Self = Self::V0_3;
    /// The oldest version that can share a cluster with this build.
    pub const PREVIOUS: Self = Self::V0_2;
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 / 100, self.0 % 100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_stored_as_a_number_and_shown_as_a_release() {
        for (stored, shown) in [("3", "0.3"), ("12", "0.12"), ("100", "1.0")] {
            let version: ClusterVersion = serde_json::from_str(stored).unwrap();
            assert_eq!(version.to_string(), shown);
        }
    }
}
