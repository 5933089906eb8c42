//! Trust rules and token exchange for CI jobs. Tokens are not stored, and are valid only while their rule exists.

use std::time::Duration;

use config::settings::Secret;
use oidc::Verifier;
use protocol::trust_rule::JobClaims;
use protocol::{Space, TrustRule};
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use crate::records::Millis;
use crate::{Accounts, Caller, CredentialError, Error, SpaceSettings, UserId, secrets};

const RULES_MAX: usize = 20;
const REPOSITORY_BYTES_MAX: usize = 256;
/// How long a stream, such as a migration under `hearth run`, may outlast the token exchange. Matches GitHub's job time
/// limit.
const STREAM_AGE_MAX_MS: Millis = 6 * 3_600_000;

/// A job that acts as a member of one space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CiJob {
    pub(crate) space: Space,
    pub(crate) rule: String,
    pub(crate) repository: String,
    rule_id: String,
    ends_at_ms: Millis,
}

/// The result of an exchange.
#[derive(Debug)]
pub struct CiToken {
    /// The token for requests.
    pub token: Secret,
    /// How long the token is valid.
    pub expires_in: Duration,
    /// The job.
    pub caller: Caller,
}

impl CiJob {
    fn new(space: Space, rule: &TrustRule, claims: JobClaims<'_>) -> Self {
        let mut repository = claims.repository().replace(char::is_control, "");
        repository.truncate(repository.floor_char_boundary(REPOSITORY_BYTES_MAX));
        Self {
            space,
            rule: rule.name.clone(),
            repository,
            rule_id: rule.id.clone(),
            ends_at_ms: now_ms() + STREAM_AGE_MAX_MS,
        }
    }

    pub(crate) fn has_rule(&self, settings: &SpaceSettings) -> bool {
        settings
            .restricted_trust_rules
            .iter()
            .any(|rule| rule.id == self.rule_id && rule.name == self.rule)
    }
}

impl Accounts {
    /// Adds a rule that has passed [`TrustRule::check`].
    ///
    /// # Errors
    /// [`Error::RuleExists`], [`Error::Field`] if the space has too many, [`Error::Store`].
    pub async fn add_trust_rule(
        &self,
        space: &Space,
        mut rule: TrustRule,
    ) -> Result<TrustRule, Error> {
        rule.id = secrets::new_id();
        let added = self.try_change_space(space, |settings| {
            if settings
                .restricted_trust_rules
                .iter()
                .any(|other| other.name == rule.name)
            {
                return Err(Error::RuleExists(rule.name.clone()));
            }
            settings.restricted_trust_rules.push(rule.clone());
            let count = settings.restricted_trust_rules.len();
            if count > RULES_MAX {
                return Err(Error::Field {
                    field: "the number of trust rules",
                    value: count.to_string(),
                    expected: "at most 20 in a space",
                });
            }
            Ok(())
        });
        added.await?;
        Ok(rule)
    }

    /// Removes a rule, which revokes its tokens.
    ///
    /// # Errors
    /// [`Error::NoRule`], [`Error::Store`].
    pub async fn remove_trust_rule(&self, space: &Space, name: &str) -> Result<(), Error> {
        let removed = self.try_change_space(space, |settings| {
            let rules = &mut settings.restricted_trust_rules;
            if !rules.iter().any(|rule| rule.name == name) {
                return Err(Error::NoRule(name.to_owned()));
            }
            rules.retain(|rule| rule.name != name);
            Ok(())
        });
        removed.await.map(drop)
    }

    /// Exchanges a job's OIDC token under the first rule that accepts it. Calls `on_verified` once the token is
    /// verified, even if the rule then rejects the job.
    ///
    /// # Errors
    /// [`Error::Oidc`], [`Error::Untrusted`], [`Error::NoSigningKey`].
    pub async fn exchange(
        &self,
        verifier: &Verifier,
        token: &Secret,
        space: Option<&Space>,
        on_verified: impl Fn(&Caller),
    ) -> Result<CiToken, Error> {
        let claims = oidc::unverified_claims(token.expose())?;
        let claims = JobClaims(&claims);
        let mut invalid = None;
        let mut refused = None;
        for (space, rule) in self.rules_concerning(claims, space) {
            match verifier
                .verify_ci(token.expose().as_bytes(), &rule.issuer, &rule.audience)
                .await
            {
                Err(error) if error == oidc::Error::AUDIENCE => {
                    invalid = Some(error.into());
                    continue;
                }
                verified => verified?,
            };
            let job = CiJob::new(space, &rule, claims);
            let caller = Caller::ci(job.clone());
            on_verified(&caller);
            if let Some(why) = rule.refusal(claims) {
                refused = Some(Error::Untrusted(format!(
                    "the trust rule {} refuses: {why}",
                    rule.name
                )));
                continue;
            }
            let token = self.sign_token(&UserId::random(), "", Some(job)).await?;
            return Ok(CiToken {
                token,
                expires_in: self.inner.settings.token_ttl,
                caller,
            });
        }
        Err(refused
            .or(invalid)
            .unwrap_or_else(|| no_rule(claims, space)))
    }

    /// Finds trust rules in all spaces. Reads the replica.
    pub fn find_trust_rules(
        &self,
        is_wanted: impl Fn(&Space, &TrustRule) -> bool,
    ) -> Vec<(Space, TrustRule)> {
        let mut found = Vec::new();
        for (space, settings) in &self.replica().spaces {
            let rules = settings
                .restricted_trust_rules
                .iter()
                .filter(|rule| is_wanted(space, rule));
            found.extend(rules.map(|rule| (space.clone(), rule.clone())));
        }
        found
    }

    /// Returns the matching rules. The default space comes first, because commands use it unless they name another.
    fn rules_concerning(
        &self,
        claims: JobClaims<'_>,
        only: Option<&Space>,
    ) -> Vec<(Space, TrustRule)> {
        let mut found = self.find_trust_rules(|space, rule| {
            only.is_none_or(|only| only == space) && rule.concerns(claims)
        });
        found.sort_by_key(|(space, _)| (*space != Space::default_space(), space.clone()));
        found
    }

    pub(crate) async fn recheck_job(&self, job: &CiJob) -> Result<(), CredentialError> {
        if now_ms() >= job.ends_at_ms {
            return Err(CredentialError::Expired);
        }
        if self
            .replica()
            .spaces
            .get(&job.space)
            .is_some_and(|settings| job.has_rule(settings))
        {
            return Ok(());
        }
        // The rule may be too new for the replica.
        let settings = self
            .space(&job.space)
            .await
            .map_err(|_| CredentialError::Unavailable)?;
        job.has_rule(&settings).ok_or(CredentialError::Ended)
    }
}

fn no_rule(claims: JobClaims<'_>, space: Option<&Space>) -> Error {
    let [issuer, subject, id] = [
        claims.text("iss"),
        claims.text("sub"),
        claims.repository_id(),
    ]
    .map(|claim| claim.unwrap_or("none"));
    let place = space
        .map(|space| format!(" of space {space}"))
        .unwrap_or_default();
    Error::Untrusted(format!(
        "no trust rule{place} matches the issuer {issuer:.200} with the subject {subject:.200} or the repository ID {id:.20}"
    ))
}
