//! Authenticates the callers of AWS's paths: by a signature made with a secret access key, or by a token as on other paths.
//!
//! The access key is checked before the body is read. The signature covers the body, so it is verified afterwards.

use std::time::{Duration, SystemTime};

use accounts::{Caller, Denied, Scope};
use bytes::Bytes;
use config::settings::Secret;
use http::request::Parts;
use protocol::event::lambda_proxy::IamCaller;
use protocol::{Failure, Space};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::sigv4::{self, Claim};
use super::{Guard, RequiredAccess, check, check_host, token};
use crate::edge::Listener;
use crate::error::{AwsKind, Error};

/// The service that requests are signed for.
const SERVICE: &str = "lambda";

/// Larger bodies are hashed on a blocking thread, so that they delay no other request.
const HASHED_INLINE_MAX: usize = 256 * 1024;

/// The caller that the head of a request names, whose signature is not verified yet.
#[derive(Debug)]
pub(crate) struct UnverifiedCaller {
    caller: Caller,
    region: Option<String>,
    /// The signature that is still to be verified, and its secret.
    signed: Option<(Claim, Secret)>,
}

/// The caller, and the region that the request was signed for.
#[derive(Debug, Clone)]
pub(crate) struct VerifiedCaller {
    pub(crate) caller: Caller,
    pub(crate) region: Option<String>,
}

impl Guard {
    /// Identifies the caller of one of AWS's paths by the head of the request.
    ///
    /// # Errors
    /// When a credential is missing or invalid; without auth, when the Host is not a loopback name.
    pub(crate) async fn enter(
        &self,
        parts: &Parts,
        clock_skew_max: Duration,
    ) -> Result<UnverifiedCaller, Error> {
        if !self.requires_token() {
            check_host(&parts.uri, &parts.headers)?;
            // The signature is not verified, and only names the region that the client expects.
            let claim = Claim::read(parts).ok().flatten();
            return Ok(UnverifiedCaller {
                caller: Caller::operator(),
                region: claim.map(|claim| claim.region),
                signed: None,
            });
        }
        let claim = Claim::read(parts);
        let claim =
            claim.map_err(|why| Error::aws(AwsKind::IncompleteSignature, why.to_string()))?;
        let Some(claim) = claim else {
            if token(&parts.headers).is_none() {
                return Err(Error::aws(
                    AwsKind::MissingAuthenticationToken,
                    "Missing Authentication Token",
                ));
            }
            return Ok(UnverifiedCaller {
                caller: self.caller(&parts.headers).await?,
                region: None,
                signed: None,
            });
        };
        check_claim(&claim, parts, SystemTime::now(), clock_skew_max)?;
        if claim.has_session_token {
            return Err(unrecognized());
        }
        let (caller, secret) = self
            .accounts()?
            .access_key(&claim.access_key_id)
            .await
            .map_err(denied)?;
        Ok(UnverifiedCaller {
            caller,
            region: Some(claim.region.clone()),
            signed: Some((claim, secret)),
        })
    }

    /// Verifies the signature of the request with this body, and that the caller has the access that the path requires.
    ///
    /// # Errors
    /// When the signature is wrong, or the caller lacks the access.
    pub(crate) async fn verify_signature(
        &self,
        unverified: UnverifiedCaller,
        parts: &Parts,
        body: &Bytes,
    ) -> Result<VerifiedCaller, Error> {
        unverified.check_signature(parts, body).await?;
        let UnverifiedCaller { caller, region, .. } = unverified;
        if self.requires_token() {
            let access = RequiredAccess::of(Listener::Functions, &parts.method, parts.uri.path());
            check(&access, &caller)?;
        }
        Ok(VerifiedCaller { caller, region })
    }

    /// Identifies the caller of a function URL with the auth type `AWS_IAM`.
    ///
    /// # Errors
    /// As [`Guard::enter`]; without auth too, when the request has no credential at all.
    pub(crate) async fn enter_url(
        &self,
        parts: &Parts,
        clock_skew_max: Duration,
    ) -> Result<UnverifiedCaller, Error> {
        if token(&parts.headers).is_none() && !matches!(Claim::read(parts), Ok(Some(_))) {
            return Err(Error::url_forbidden());
        }
        self.enter(parts, clock_skew_max).await
    }
}

impl UnverifiedCaller {
    /// Verifies the caller of a function URL, whose path has no meaning for the node.
    ///
    /// # Errors
    /// When the signature is wrong, or the caller may not invoke functions of the space.
    pub(crate) async fn verify_for_url(
        self,
        parts: &Parts,
        body: &Bytes,
        space: &Space,
    ) -> Result<(Caller, IamCaller), Error> {
        self.check_signature(parts, body).await?;
        if !self.caller.can_access(space, Scope::Invoke) {
            return Err(Error::url_forbidden());
        }
        let access_key = self.signed.map(|(claim, _)| claim.access_key_id);
        let user = self.caller.user_id();
        let identity = IamCaller {
            access_key: access_key.unwrap_or_default(),
            user_id: user.map_or_else(|| "operator".to_owned(), ToString::to_string),
        };
        Ok((self.caller, identity))
    }

    async fn check_signature(&self, parts: &Parts, body: &Bytes) -> Result<(), Error> {
        let Some((claim, secret)) = &self.signed else {
            return Ok(());
        };
        let hash = hash(body).await;
        check_payload(parts, &hash)?;
        match claim.is_signed_by(secret.expose(), parts, &hash) {
            true => Ok(()),
            false => Err(mismatch(
                "The request signature we calculated does not match the signature you provided. Check your secret access key and signing method.",
            )),
        }
    }
}

/// Checks the parts of a claim that need neither key nor body.
fn check_claim(
    claim: &Claim,
    parts: &Parts,
    now: SystemTime,
    skew_max: Duration,
) -> Result<(), Error> {
    if claim.service != SERVICE {
        return Err(mismatch(format!(
            "Credential should be scoped to correct service: '{SERVICE}'."
        )));
    }
    if let Some(name) = claim.unsigned(&parts.headers) {
        return Err(mismatch(format!(
            "'{name}' must be a 'SignedHeader' in the AWS Authorization."
        )));
    }
    let signed_at = parse_basic_time(&claim.signed_at).ok_or_else(|| {
        Error::aws(
            AwsKind::IncompleteSignature,
            format!(
                "Date must be in ISO-8601 'basic format'. Got '{}'.",
                claim.signed_at
            ),
        )
    })?;
    if !claim.signed_at.starts_with(&claim.day) {
        return Err(mismatch(format!(
            "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: '{}' != '{}'.",
            claim.day, claim.signed_at
        )));
    }
    let (at, minutes) = (&claim.signed_at, skew_max.as_secs() / 60);
    if signed_at > now + skew_max {
        return Err(mismatch(format!(
            "Signature not yet current: {at} is still later than {} ({} + {minutes} min.)",
            format_basic_time(now + skew_max),
            format_basic_time(now)
        )));
    }
    let lifetime = claim.expires.map_or(skew_max, Duration::from_secs);
    if now > signed_at + lifetime {
        return Err(mismatch(format!(
            "Signature expired: {at} is now earlier than {} ({} - {} min.)",
            format_basic_time(now.checked_sub(lifetime).unwrap_or(now)),
            format_basic_time(now),
            lifetime.as_secs() / 60
        )));
    }
    Ok(())
}

/// Checks the body against its hash in the headers, if there is one. Lambda accepts no unsigned body.
fn check_payload(parts: &Parts, hash: &str) -> Result<(), Error> {
    let Some(expected) = parts.headers.get(sigv4::CONTENT_SHA256) else {
        return Ok(());
    };
    match bool::from(expected.as_bytes().ct_eq(hash.as_bytes())) {
        true => Ok(()),
        false => Err(mismatch(
            "The value of x-amz-content-sha256 is not the SHA-256 of the request's body.",
        )),
    }
}

async fn hash(body: &Bytes) -> String {
    if body.len() <= HASHED_INLINE_MAX {
        return hex::encode(Sha256::digest(body));
    }
    let body = body.clone();
    let hashed = tokio::task::spawn_blocking(move || hex::encode(Sha256::digest(&body)));
    hashed
        .await
        .expect("hashing does not panic, and is not cancelled")
}

fn mismatch(message: impl Into<String>) -> Error {
    Error::aws(AwsKind::InvalidSignature, message)
}

fn unrecognized() -> Error {
    Error::aws(
        AwsKind::UnrecognizedClient,
        "The security token included in the request is invalid.",
    )
}

fn denied(why: Denied) -> Error {
    match why {
        Denied::Invalid | Denied::Ended => unrecognized(),
        Denied::Expired => Error::aws(
            AwsKind::ExpiredToken,
            "The security token included in the request is expired",
        ),
        Denied::Unavailable | Denied::Busy => Failure::from(why).into(),
    }
}

/// `20150830T123600Z`.
fn parse_basic_time(text: &str) -> Option<SystemTime> {
    let is_basic = text.len() == 16 && text.is_ascii();
    let (date, time) = is_basic.then(|| text.split_at(8))?;
    let time = time.strip_prefix('T')?.strip_suffix('Z')?;
    let long = format!(
        "{}-{}-{}T{}:{}:{}Z",
        &date[..4],
        &date[4..6],
        &date[6..],
        &time[..2],
        &time[2..4],
        &time[4..]
    );
    humantime::parse_rfc3339(&long).ok()
}

fn format_basic_time(moment: SystemTime) -> String {
    let long = humantime::format_rfc3339_seconds(moment).to_string();
    long.replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_iso_time_round_trips() {
        let read = parse_basic_time("20150830T123600Z").unwrap();
        assert_eq!(format_basic_time(read), "20150830T123600Z");
        for wrong in [
            "",
            "20150830123600Z",
            "2015-08-30T12:36Z",
            "20151330T123600Z",
            "20150830T126600Z",
            "2015083\u{e9}T12360Z",
        ] {
            assert_eq!(parse_basic_time(wrong), None, "{wrong}");
        }
    }
}
