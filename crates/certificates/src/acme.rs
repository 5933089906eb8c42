//! Orders a certificate by ACME (RFC 8555), with the challenge HTTP-01.

use std::error::Error as StdError;
use std::time::Duration;

use boxed_async::boxed_async;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, Key, NewOrder,
    Order, OrderStatus, Problem, RetryPolicy,
};
use protocol::certificate::AcmeSettings;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use self::client::Client;
use crate::authority::{Authority, AuthorityError, Issued, OrderRequest, RenewalAdvice, Responder};

mod client;
mod renewal_info;

const UNAUTHORIZED: &str = "urn:ietf:params:acme:error:unauthorized";
/// How to poll the CA for the validation result and the certificate.
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(90));
const REGISTRATION_PAUSE: Duration = Duration::from_secs(1);

/// The ACME CA configured in the cluster's settings.
#[derive(Debug, Clone, Copy)]
pub struct Acme;

#[boxed_async]
impl Authority for Acme {
    async fn order(&self, request: &OrderRequest<'_>) -> Result<Issued, AuthorityError> {
        let client = Client::new(request.settings).map_err(|error| error.to_string())?;
        let account = Box::pin(open_account(&client, request)).await;
        let account = account.map_err(|error| match error {
            // RFC 8555, section 7.3.6. Later in an order, this type means that the validation of the host has failed.
            Error::Api(problem) if problem.r#type.as_deref() == Some(UNAUTHORIZED) => {
                AuthorityError::AccountRefused(describe(&problem))
            }
            error => classify(&error, client.requested_pause()),
        })?;
        let result = Box::pin(issue(&account, request)).await;
        result.map_err(|error| classify(&error, client.requested_pause()))
    }

    async fn renewal_advice(
        &self,
        settings: &AcmeSettings,
        certificate_id: &str,
    ) -> Result<Option<RenewalAdvice>, AuthorityError> {
        let client = Client::new(settings).map_err(|error| error.to_string())?;
        let result = renewal_info::fetch(&client, &settings.directory, certificate_id).await;
        result.map_err(|error| classify(&error, client.requested_pause()))
    }
}

async fn open_account(client: &Client, request: &OrderRequest<'_>) -> Result<Account, Error> {
    // Retry once, because a CA may reject one of two concurrent registrations of a key.
    let first = Box::pin(register(client, request)).await;
    match first {
        Err(Error::Api(_)) if client.requested_pause().is_none() => {
            tokio::time::sleep(REGISTRATION_PAUSE).await;
            Box::pin(register(client, request)).await
        }
        result => result,
    }
}

async fn issue(account: &Account, request: &OrderRequest<'_>) -> Result<Issued, Error> {
    let contact = format!("mailto:{}", request.settings.email);
    account.update_contacts(&[contact.as_str()]).await?;

    let identifiers = [Identifier::Dns(request.host.to_owned())];
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;
    answer_challenges(&mut order, request.responder).await?;
    if order.poll_ready(&POLLING).await? != OrderStatus::Ready {
        return Err(validation_error(&mut order).await);
    }
    let (signing_request, key) = signing_request(request.host).map_err(other)?;
    order.finalize_csr(&signing_request).await?;
    let chain = order.poll_certificate(&POLLING).await?;
    Ok(Issued { chain, key })
}

/// Finds or creates the key's account, so changing the directory URL needs no extra step.
async fn register(client: &Client, request: &OrderRequest<'_>) -> Result<Account, Error> {
    let der = PrivatePkcs8KeyDer::from(request.account_key.expose());
    let key = (
        Key::from_pkcs8_der(der.clone_key())?,
        PrivateKeyDer::Pkcs8(der.clone_key()),
    );
    let builder = Account::builder_with_http(Box::new(client.clone()));
    let directory = request.settings.directory.clone();
    Ok(builder.create_from_key(key, directory).await?.0)
}

async fn answer_challenges(order: &mut Order, responder: &dyn Responder) -> Result<(), Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if !matches!(authorization.status, AuthorizationStatus::Pending) {
            continue;
        }
        let Some(mut challenge) = authorization.challenge(ChallengeType::Http01) else {
            return Err(other("the CA does not offer the http-01 challenge"));
        };
        let response = challenge.key_authorization();
        let published = responder.publish(&challenge.token, response.as_str()).await;
        published.map_err(other)?;
        // A node that was killed may have begun the validation.
        if matches!(challenge.status, ChallengeStatus::Pending) {
            challenge.set_ready().await?;
        }
    }
    Ok(())
}

/// Finds out why an order is invalid. Let's Encrypt reports the reason only in the challenge.
async fn validation_error(order: &mut Order) -> Error {
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        for challenge in &authorization.challenges {
            if let Some(problem) = &challenge.error {
                return Error::Api(problem.clone());
            }
        }
    }
    other("the CA rejected the order without giving a reason")
}

/// Generates a key. Returns its certificate signing request and the key as PEM.
fn signing_request(host: &str) -> Result<(Vec<u8>, vault::Plaintext), rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut params = CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    let request = params.serialize_request(&key)?;
    Ok((
        request.der().to_vec(),
        key.serialize_pem().into_bytes().into(),
    ))
}

fn classify(error: &Error, requested_pause: Option<Duration>) -> AuthorityError {
    let reason = match error {
        Error::Api(problem) => describe(problem),
        // The body of such a response may be a proxy's page.
        _ if requested_pause.is_some() => "the CA is busy and asked to retry later".to_owned(),
        error => error.to_string(),
    };
    match requested_pause {
        Some(retry_after) => AuthorityError::Throttled {
            reason,
            retry_after,
        },
        None => AuthorityError::Failed(reason),
    }
}

fn describe(problem: &Problem) -> String {
    problem
        .to_string()
        .replacen("API error", "the authority refused", 1)
}

fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Error {
    Error::Other(error.into())
}
