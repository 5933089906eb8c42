//! Authenticates the callers of AWS's paths: by a signature made with a secret access key, or by a token as on other paths.
//!
//! The access key is checked before the body is read. The signature covers the body, so it is verified afterwards.

use accounts::{Caller, CredentialError, Scope};
use bytes::Bytes;
use config::settings::Secret;
use gateway_core::{AwsKind, Error};
use http::request::Parts;
use protocol::event::lambda_proxy::IamCaller;
use protocol::{Failure, Space};
use sha2::{Digest, Sha256};
use sigv4::RequestSignature;

use super::guard::{Guard, check, token};
use super::host::check_host;
use super::required_access::RequiredAccess;
use crate::listener::Listener;

/// The service that requests are signed for.
const SERVICE: &str = "lambda";

/// The service that calls of CloudWatch Logs are signed for.
const LOGS_SERVICE: &str = "logs";

/// Larger bodies are hashed on a blocking thread, so that they delay no other request.
const HASHED_INLINE_MAX: usize = 256 * 1024;

/// The caller that the head of a request names, whose signature is not verified yet.
#[derive(Debug)]
pub(super) struct UnverifiedCaller {
    caller: Caller,
    region: Option<String>,
    /// The signature that is still to be verified, and its secret.
    signed: Option<(RequestSignature, Secret)>,
}

impl Guard {
    /// Identifies the caller of one of AWS's paths by the head of the request.
    ///
    /// # Errors
    /// When a credential is missing or invalid; without auth, when the Host is not a loopback name.
    pub(super) async fn enter(&self, parts: &Parts) -> Result<UnverifiedCaller, Error> {
        let is_logs = gateway_lambda::is_logs_call(parts);
        let service = if is_logs { LOGS_SERVICE } else { SERVICE };
        self.enter_service(service, parts).await
    }

    async fn enter_service(&self, service: &str, parts: &Parts) -> Result<UnverifiedCaller, Error> {
        if !self.shared.requires_token {
            check_host(&parts.uri, &parts.headers)?;
            // The signature is not verified, and only names the region that the client expects.
            let signature = RequestSignature::read(parts).ok().flatten();
            return Ok(UnverifiedCaller {
                caller: Caller::operator(),
                region: signature.map(|signature| signature.region),
                signed: None,
            });
        }
        self.identify(service, parts).await
    }

    /// Authenticates a request of Lambda's API by its signature or token, even if auth is off.
    ///
    /// # Errors
    /// When the credential is missing or invalid.
    pub(super) async fn signer(&self, parts: &Parts, body: &Bytes) -> Result<Caller, Error> {
        let unverified = self.identify(SERVICE, parts).await?;
        unverified.check_signature(parts, body).await?;
        Ok(unverified.caller)
    }

    async fn identify(&self, service: &str, parts: &Parts) -> Result<UnverifiedCaller, Error> {
        let Some(signature) = RequestSignature::read(parts).map_err(refused)? else {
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
        let skew_max = self.shared.lambda.clock_skew_max;
        let checked = signature.check(service, &parts.headers, support::clock::now(), skew_max);
        checked.map_err(refused)?;
        if signature.has_session_token {
            return Err(unrecognized());
        }
        let (caller, secret) = self
            .shared
            .accounts()?
            .access_key(&signature.access_key_id)
            .await
            .map_err(denied)?;
        Ok(UnverifiedCaller {
            caller,
            region: Some(signature.region.clone()),
            signed: Some((signature, secret)),
        })
    }

    /// Verifies the signature of the request with this body, and that the caller has the access that the path requires. Returns
    /// the caller, and the region that the request was signed for.
    ///
    /// # Errors
    /// When the signature is wrong, or the caller lacks the access.
    pub(super) async fn verify_signature(
        &self,
        unverified: UnverifiedCaller,
        parts: &mut Parts,
        body: &Bytes,
    ) -> Result<(Caller, Option<String>), Error> {
        unverified.check_signature(parts, body).await?;
        let UnverifiedCaller { caller, region, .. } = unverified;
        // The audit log needs the caller even after a rejection, and so does the redaction for viewers.
        parts.extensions.insert(caller.clone());
        if self.shared.requires_token {
            let access = if gateway_lambda::is_logs_call(parts) {
                RequiredAccess::Any(Scope::Read)
            } else {
                RequiredAccess::of(Listener::Functions, &parts.method, parts.uri.path())
            };
            check(&access, &caller)?;
            // Keep viewers read-only even if a handler's own check is too weak.
            let space = caller.home_space();
            if caller.is_viewer(&space) && access != RequiredAccess::Any(Scope::Read) {
                return Err(Error::viewer(&space));
            }
        }
        Ok((caller, region))
    }

    /// Identifies the caller of a function URL with the auth type `AWS_IAM`.
    ///
    /// # Errors
    /// As [`Guard::enter`]; without auth too, when the request has no credential at all.
    pub(super) async fn enter_url(&self, parts: &Parts) -> Result<UnverifiedCaller, Error> {
        if token(&parts.headers).is_none() && !matches!(RequestSignature::read(parts), Ok(Some(_)))
        {
            return Err(Error::url_forbidden());
        }
        self.enter_service(SERVICE, parts).await
    }
}

impl UnverifiedCaller {
    /// Verifies the caller of a function URL, whose path has no meaning for the node.
    ///
    /// # Errors
    /// When the signature is wrong, or the caller may not invoke functions of the space.
    pub(super) async fn verify_for_url(
        self,
        parts: &Parts,
        body: &Bytes,
        space: &Space,
    ) -> Result<(Caller, IamCaller), Error> {
        self.check_signature(parts, body).await?;
        if !self.caller.can_access(space, Scope::Invoke) {
            return Err(Error::url_forbidden());
        }
        let access_key = self.signed.map(|(signature, _)| signature.access_key_id);
        let user = self.caller.user_id();
        let identity = IamCaller {
            access_key: access_key.unwrap_or_default(),
            user_id: user.map_or_else(|| "operator".to_owned(), ToString::to_string),
        };
        Ok((self.caller, identity))
    }

    async fn check_signature(&self, parts: &Parts, body: &Bytes) -> Result<(), Error> {
        let Some((signature, secret)) = &self.signed else {
            return Ok(());
        };
        let hash = hash(body).await;
        signature
            .verify(secret.expose(), parts, &hash)
            .map_err(refused)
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

fn refused(error: sigv4::Error) -> Error {
    match error {
        sigv4::Error::Incomplete(why) => Error::aws(AwsKind::IncompleteSignature, why),
        sigv4::Error::Mismatch(why) => Error::aws(AwsKind::InvalidSignature, why),
    }
}

fn unrecognized() -> Error {
    Error::aws(
        AwsKind::UnrecognizedClient,
        "The security token included in the request is invalid.",
    )
}

fn denied(why: CredentialError) -> Error {
    match why {
        CredentialError::Invalid | CredentialError::Ended => unrecognized(),
        CredentialError::Expired => Error::aws(
            AwsKind::ExpiredToken,
            "The security token included in the request is expired",
        ),
        CredentialError::Unavailable | CredentialError::Unreadable | CredentialError::Busy => {
            Failure::from(why).into()
        }
    }
}
