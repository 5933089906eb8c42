//! Sets secrets, once the functions that use them have started with the new values.

use std::fmt;
use std::sync::Arc;

use catalog::replacement::{Replacement, ReplacementError};
use catalog::{Error, SecretPrecondition, WrittenRecord};
use protocol::{ErrorCode, Failure, Reason, SecretRecord, Space};

use super::{Change, ChangeService, overtaken};

/// New values for secrets of one space.
#[derive(Debug)]
pub struct SecretsChange {
    space: Space,
    secrets: Vec<SecretRecord>,
    expected: SecretPrecondition,
    /// The version of each secret before any instance started.
    versions_before: Vec<Option<String>>,
    has_started_idle_server: bool,
}

impl SecretsChange {
    /// Takes records from [`catalog::Secrets::seal`], which must have distinct names.
    pub fn new(space: Space, secrets: Vec<SecretRecord>, expected: SecretPrecondition) -> Self {
        Self {
            space,
            secrets,
            expected,
            versions_before: Vec::new(),
            has_started_idle_server: false,
        }
    }

    /// Reads the version of each secret. A damaged one has none, and can be replaced.
    async fn stored_versions(&self, service: &ChangeService) -> Result<Vec<Option<String>>, Error> {
        let mut versions = Vec::new();
        for secret in &self.secrets {
            let catalog = service.catalog();
            let stored = catalog.read::<SecretRecord>(self.space.as_str(), secret.name.as_str());
            versions.push(match stored.await {
                Err(Error::Store(store::Error::Damaged { .. })) => None,
                stored => stored?.map(|stored| stored.version),
            });
        }
        Ok(versions)
    }
}

impl Change for SecretsChange {
    type Stored = Vec<WrittenRecord<SecretRecord>>;

    /// A server must start with the new values even if it is not running. Such servers are started here, one at a time,
    /// because the cluster may not have memory for all of them.
    async fn replacements(&mut self, service: &ChangeService) -> Result<Vec<Replacement>, Error> {
        let stored = service.catalog().secrets();
        stored.allow_gradual_change(&mut self.secrets);
        let users = stored.records_using(&self.secrets);
        if !users.is_empty() {
            self.versions_before = self.stored_versions(service).await?;
        }
        // `store` checks this too, but no instance should start for a change that it will reject.
        for (secret, version) in self.secrets.iter().zip(&self.versions_before) {
            self.expected.check(&secret.name, version.as_ref())?;
        }
        let servers = stored.functions_to_check(&self.secrets);
        let mut replacements = Vec::new();
        for old in users {
            let is_used = |secret: &&SecretRecord| old.function.has_secret(secret.name.as_str());
            let secrets = self.secrets.iter().filter(is_used).cloned().collect();
            let is_server = old.function.is_pooled() && servers.contains(&old.function);
            let replacement = Replacement {
                secrets,
                is_required: is_server,
                may_stop_first: !is_server,
                ..Replacement::new(Arc::clone(&old.function), [old.key])
            };
            if !is_server || service.node.is_running(old.key) {
                replacements.push(replacement);
            } else {
                let started = service.node.start_standby(vec![replacement]).await;
                started.map_err(|error| Error::Application(rejection(error)))?;
                self.has_started_idle_server = true;
            }
        }
        Ok(replacements)
    }

    async fn explain(&self, _: &ChangeService, error: ReplacementError) -> Failure {
        rejection(error)
    }

    async fn store(self, service: &ChangeService, has_waited: bool) -> Result<Self::Stored, Error> {
        if (has_waited || self.has_started_idle_server)
            && self.versions_before != self.stored_versions(service).await?
        {
            return Err(overtaken(&self));
        }
        let stored = service.catalog().secrets();
        stored
            .save(&self.space, &self.secrets, &self.expected)
            .await
    }
}

impl fmt::Display for SecretsChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.secrets.iter().map(|secret| secret.name.as_str());
        let names = Vec::from_iter(names).join(" or ");
        write!(f, "secret {names} in space {}", self.space)
    }
}

fn rejection(error: ReplacementError) -> Failure {
    let mut failure = error.failure;
    let verdict = if failure.code == ErrorCode::StartFailed {
        failure.code = ErrorCode::Conflict;
        "fails"
    } else {
        "cannot be checked"
    };
    failure.message = format!(
        "no secret was changed, since function {} {verdict} with the new value: {}",
        error.function_id, failure.message
    );
    failure.with_reason(Reason::SecretCheckFailed)
}
