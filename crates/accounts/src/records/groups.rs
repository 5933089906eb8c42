//! `user-groups/<user>`: the groups that the identity provider reported at a user's last sign-in.
//!
//! The record is valid only while it has the same revision as its user. It is separate from the user, so
//! that long lists of groups stay out of replicas and backups.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use store::Write;

use crate::accounts::value;
use crate::{Error, UserId};

/// The groups of a user.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct UserGroups {
    pub(crate) names: BTreeSet<String>,
    /// Whether the names are email addresses, which match in any letter case.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) are_emails: bool,
}

impl UserGroups {
    /// The write that stores the groups. Every transaction that rewrites the user needs it, or the groups become unknown.
    pub(crate) fn put(&self, user: &UserId) -> Result<Write, Error> {
        Ok(Write::Put(record_key(user), value(self)?))
    }

    /// Whether the user is in one of these groups.
    pub(crate) fn is_in_any(&self, listed: &[String]) -> bool {
        listed.iter().any(|group| {
            if self.are_emails {
                // Unicode case folding would map some distinct addresses to one.
                let mut emails = self.names.iter();
                emails.any(|email| email.eq_ignore_ascii_case(group))
            } else {
                self.names.contains(group)
            }
        })
    }
}

/// The key of the record of a user's groups.
pub(crate) fn record_key(user: &UserId) -> String {
    format!("user-groups/{user}")
}
