//! Orders a certificate by ACME (RFC 8555), with the challenge HTTP-01.

use std::error::Error as StdError;
use std::pin::Pin;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use http_client::{ChosenBy, proxy_for};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeStatus, ChallengeType,
    Error, HttpClient, Identifier, Key, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use protocol::certificate::AcmeSettings;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::authority::{Authority, Issued, OrderRequest, Responder};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// How the authority is asked for the end of a validation, and for the certificate.
const POLLING: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(90));
const REGISTRATION_PAUSE: Duration = Duration::from_secs(1);

/// The authority that the cluster's settings name.
#[derive(Debug, Clone, Copy)]
pub struct Acme;

#[async_trait]
impl Authority for Acme {
    async fn order(&self, request: &OrderRequest<'_>) -> Result<Issued, String> {
        let result = Box::pin(issue(request)).await;
        result.map_err(|error| match error {
            Error::Api(problem) => describe(&problem),
            other => other.to_string(),
        })
    }
}

async fn issue(request: &OrderRequest<'_>) -> Result<Issued, Error> {
    let client = Client::new(request.settings).map_err(failed_request)?;
    // An authority may refuse one of two registrations of a key that arrive together.
    let first = Box::pin(register(&client, request)).await;
    let account = match first {
        Err(Error::Api(_)) => {
            tokio::time::sleep(REGISTRATION_PAUSE).await;
            Box::pin(register(&client, request)).await?
        }
        result => result?,
    };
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

/// Finds the account of the key, or creates it. So a change of the directory needs no other step.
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
            return Err(other("the authority does not offer the challenge http-01"));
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

/// Why an order is invalid. Let's Encrypt says that only in the challenge.
async fn validation_error(order: &mut Order) -> Error {
    let mut authorizations = order.authorizations();
    while let Some(Ok(authorization)) = authorizations.next().await {
        for challenge in &authorization.challenges {
            if let Some(problem) = &challenge.error {
                return Error::Api(problem.clone());
            }
        }
    }
    other("the authority has refused the order without a reason")
}

/// A new key as PEM, after the request to sign it.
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

fn describe(problem: &Problem) -> String {
    problem
        .to_string()
        .replacen("API error", "the authority refused", 1)
}

fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Error {
    Error::Other(error.into())
}

/// An error with its causes, since only the last one says what to correct.
fn failed_request(error: reqwest::Error) -> Error {
    let causes = support::error_chain(&error);
    let text = match error.url().and_then(proxy_for) {
        Some(proxy) => {
            format!("the authority cannot be reached through the proxy {proxy}: {causes}")
        }
        None => format!("the authority cannot be reached: {causes}"),
    };
    other(text)
}

#[derive(Clone)]
struct Client(reqwest::Client);

impl Client {
    fn new(settings: &AcmeSettings) -> Result<Self, reqwest::Error> {
        http_client::build(&ChosenBy::Operator, |mut builder| {
            if let Some(pem) = &settings.directory_ca {
                let roots = reqwest::Certificate::from_pem_bundle(pem.as_bytes())?;
                builder = builder.tls_certs_only(roots);
            }
            let builder = builder.https_only(true).timeout(REQUEST_TIMEOUT);
            builder.build().map(Self)
        })
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (parts, mut body) = request.into_parts();
        let builder = self.0.request(parts.method, parts.uri.to_string());
        let mut builder = builder.headers(parts.headers);
        Box::pin(async move {
            // The body has at most one frame.
            let frame = body.frame().await.and_then(Result::ok);
            if let Some(bytes) = frame.and_then(|frame| frame.into_data().ok()) {
                builder = builder.body(bytes);
            }
            let response = builder.send().await.map_err(failed_request)?;
            let response = http::Response::<reqwest::Body>::from(response);
            let response = response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX));
            Ok(BytesResponse::from(response))
        })
    }
}
