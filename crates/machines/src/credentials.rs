//! The keys that all machines share, which are never written to the store. They are rotated in steps so that no call
//! fails.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::authority::{Authority, random_hex};

/// A step of a credential rotation. Each step begins once all reachable machines have completed the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Step {
    /// Machines fetch the new credentials, present new certificates, and accept the new secret for decryption.
    Distribute,
    /// Machines trust only the new CA, which requires restarting etcd, and encrypt with the new secret.
    Switch,
    /// Machines no longer accept the old secret.
    Done,
}

/// The cluster's CA and secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) authority: Authority,
    pub(crate) secret: String,
    /// The previous CA's certificate.
    previous_authority: String,
    previous_secrets: Vec<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("authority", &self.authority)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Generates credentials for a new cluster. A node that already has encrypted data passes its existing secret.
    pub(crate) fn generate(secret: Option<String>) -> Result<Self, Error> {
        let authority = Authority::generate()?;
        Ok(Self {
            previous_authority: authority.certificate.clone(),
            previous_secrets: Vec::new(),
            authority,
            secret: secret.unwrap_or_else(random_hex::<32>),
        })
    }

    /// Generates the next credentials. `step` is the rotation step of the current ones.
    pub(crate) fn successor(&self, step: Step) -> Result<Self, Error> {
        Ok(Self {
            authority: self.authority.successor()?,
            secret: random_hex::<32>(),
            previous_authority: self.trusted(step).to_owned(),
            previous_secrets: self.secrets_to_keep(step),
        })
    }

    /// Returns as many secrets as the limit allows in addition to a new one.
    fn secrets_to_keep(&self, step: Step) -> Vec<String> {
        let mut secrets = self.secrets(step);
        // Always keep the last secret, because it may be the only one that unwraps the data key.
        while secrets.len() >= config::settings::SECRETS_MAX {
            secrets.remove(1);
        }
        secrets
    }

    /// Adds the secrets of `saved`, so that these credentials can decrypt restored data.
    pub(crate) fn open_data_of(&mut self, saved: &Self) {
        // Ignore the saved step. A snapshot is older than its state, so its data key may be wrapped only with a
        // previous secret.
        let secrets = saved.secrets_to_keep(Step::Switch);
        let others = self
            .previous_secrets
            .drain(..)
            .filter(|secret| !secrets.contains(secret))
            .collect();
        self.previous_secrets = [secrets, others].concat();
        self.previous_secrets
            .truncate(config::settings::SECRETS_MAX - 1);
    }

    /// The CA certificate that etcd and its clients trust.
    pub(crate) fn trusted(&self, step: Step) -> &str {
        match step {
            Step::Distribute => &self.previous_authority,
            Step::Switch | Step::Done => &self.authority.certificate,
        }
    }

    /// The lines of `cluster.secret_file`.
    pub(crate) fn secrets(&self, step: Step) -> Vec<String> {
        let new = std::slice::from_ref(&self.secret);
        let old = self.previous_secrets.as_slice();
        match step {
            Step::Distribute => [old, new].concat(),
            Step::Switch => [new, old].concat(),
            Step::Done => new.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_one_step_apart_decrypt_each_others_gossip() {
        let old = Credentials::generate(None).unwrap();
        let new = old.successor(Step::Done).unwrap();
        let steps = [
            old.secrets(Step::Done),
            new.secrets(Step::Distribute),
            new.secrets(Step::Switch),
            new.secrets(Step::Done),
        ];
        for pair in steps.windows(2) {
            assert!(pair[0].contains(&pair[1][0]) && pair[1].contains(&pair[0][0]));
        }
        assert!(!steps[3].contains(&old.secret));
    }

    #[test]
    fn recovery_opens_a_snapshot_from_before_the_saved_rotation() {
        let first = Credentials::generate(None).unwrap();
        let saved = first.successor(Step::Done).unwrap();
        let mut recovered = saved.successor(Step::Done).unwrap();
        recovered.open_data_of(&saved);
        let secrets = recovered.secrets(Step::Switch);
        assert!(secrets.contains(&first.secret) && secrets.contains(&saved.secret));
    }

    #[test]
    fn repeated_recoveries_keep_the_first_secret_within_the_limit() {
        let first = Credentials::generate(None).unwrap();
        let last = (0..9).fold(first.clone(), |last, _| {
            last.successor(Step::Switch).unwrap()
        });
        let secrets = last.secrets(Step::Switch);
        assert_eq!(secrets.len(), config::settings::SECRETS_MAX);
        assert!(secrets.contains(&first.secret));
    }
}
