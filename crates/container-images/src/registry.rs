//! Reads the manifests and blobs of one image from its registry.

mod client;
mod download;
mod guard;
mod manifests;
mod response;
mod retries;
#[cfg(test)]
mod tests;
mod token;

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use http_client::OutboundPolicy;
use oci_spec::distribution::Reference;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, RANGE};
use reqwest::{Method, Response};
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use url::{Origin, Url};

use self::client::Client;
use self::response::RequestError;
use self::retries::Retries;
use self::token::{Authorization, Challenge};
use crate::Error;
use crate::blob::blocking;
use crate::digest::Digest;
use crate::manifest::{self, Configuration, Descriptor, Manifest};

const MANIFEST_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

const DIGEST_HEADER: &str = "docker-content-digest";

/// An authenticated client for one image, which retries transient failures.
pub struct Registry {
    client: Client,
    reference: Reference,
    credentials: Credentials,
    /// The registry and each host that it redirects to have separate logins.
    authorizations: Mutex<HashMap<Origin, Authorization>>,
    timeout: Duration,
    stall_timeout: Duration,
}

/// An image in a registry.
#[derive(Debug)]
pub struct RemoteImage {
    registry: Registry,
    /// The JSON text of the image's configuration.
    pub configuration: Vec<u8>,
    layers: Vec<Descriptor>,
}

/// Connection options for registries.
#[derive(Debug, Clone)]
pub struct RegistryOptions {
    /// Registries without TLS, as `HOST` or `HOST:PORT`, besides those on loopback.
    pub insecure: Vec<String>,
    /// The registries for which the node's settings have credentials.
    pub with_credentials: Vec<String>,
    /// Restricts the registries that the operator has not configured; `None` allows all addresses.
    pub policy: Option<Arc<OutboundPolicy>>,
    /// The directory of private CA certificates, laid out as `REGISTRY/*.crt`.
    pub certificates_dir: PathBuf,
    /// The timeout for each attempt to log in, fetch a manifest, or receive a blob's response head.
    pub timeout: Duration,
    /// How long a download may go without receiving data, including its retries.
    pub stall_timeout: Duration,
}

/// Login credentials for a registry, redacted in `Debug` output.
#[derive(Clone)]
pub enum Credentials {
    /// No login.
    Anonymous,
    /// A user and a password.
    Password(String, String),
    /// An OAuth 2 refresh token.
    IdentityToken(String),
}

impl Registry {
    /// Checks that a member may name the registry of `image`, without connecting to it.
    ///
    /// # Errors
    /// Fails if the reference is invalid, or the policy blocks the registry's address.
    pub async fn check_address(image: &str, options: &RegistryOptions) -> Result<(), Error> {
        let image = image.to_owned();
        let reference = blocking(move || manifest::parse_reference(&image)).await?;
        let registry = reference.registry();
        // An engine takes a first part with capital letters for a host.
        if reference.repository().contains(char::is_uppercase) {
            let why = format!("name is {:?}, expected lower case", reference.repository());
            return Err(Error::Invalid(why));
        }
        let Some(policy) = client::policy_for(registry, options) else {
            return Ok(());
        };
        let origin = client::parse_origin(&format!("https://{registry}"))?;
        // A name that does not resolve in time counts as unknown.
        let checked = tokio::time::timeout(options.timeout, guard::check_host(policy, &origin));
        checked.await.unwrap_or(Ok(()))
    }

    /// Logs in to the registry of `image`. A `digest` replaces the image's tag. The policy applies to the URLs that the
    /// registry refers to, but not to its own, which [`Registry::check_address`] checks before a function uses it.
    ///
    /// # Errors
    /// Fails if the reference is invalid, or the registry is unreachable or rejects the credentials.
    pub async fn connect(
        image: &str,
        digest: Option<&str>,
        credentials: Credentials,
        options: &RegistryOptions,
    ) -> Result<Self, Error> {
        let digest = digest
            .map(|text| Digest::try_from(text.to_owned()))
            .transpose()?;
        let image = image.to_owned();
        let timeout = options.timeout;
        let stall_timeout = options.stall_timeout;
        let options = options.clone();
        let (reference, client, credentials) = blocking(move || {
            let mut reference = manifest::parse_reference(&image)?;
            if let Some(digest) = digest {
                reference = reference.clone_with_digest(digest.to_string());
            }
            let client = client::build(&reference, &credentials, &options)?;
            Ok((reference, client, credentials))
        })
        .await?;
        let registry = Self {
            client,
            reference,
            credentials,
            authorizations: Mutex::default(),
            timeout,
            stall_timeout,
        };
        let mut retries = Retries::of_lookup();
        while let Err(error) = registry.renew_token(None).await {
            // Like Docker, this does not wait for a host that cannot be reached at all. The caller may have another source.
            if matches!(&error, RequestError::Transport(error) if error.is_connect()) {
                return Err(error.classify());
            }
            retries.pause(error.classify()).await?;
        }
        Ok(registry)
    }

    /// Resolves the image's digest. For a multi-platform image, this is the digest of the index.
    ///
    /// # Errors
    /// Fails if the registry does not return the manifest.
    pub async fn resolve(&self) -> Result<String, Error> {
        // Docker Hub counts only GET requests against its quota. A registry that a user chose must have served the
        // manifest, because it could otherwise state the digest of somebody else's private image.
        if let Some(digest) = Box::pin(self.stated_digest()).await
            && (!self.is_chosen_by_user()
                || manifests::find(&self.manifest_key(digest.as_str())).is_some())
        {
            return Ok(digest.to_string());
        }
        Ok(self.manifest(&self.reference).await?.0.to_string())
    }

    /// Reads the image's configuration for this machine. Its layers are downloaded on demand.
    ///
    /// # Errors
    /// Fails on a registry error, or if the image is invalid or for another platform.
    pub async fn open(self) -> Result<RemoteImage, Error> {
        let (_, configuration, layers) = self.read_configuration().await?;
        Configuration::parse(&configuration, layers.len())?;
        Ok(RemoteImage {
            registry: self,
            configuration,
            layers,
        })
    }

    /// The image's digest, and its configuration and layers for this machine.
    pub(crate) async fn describe(&self) -> Result<(Digest, Configuration, Vec<Descriptor>), Error> {
        let (digest, json, layers) = self.read_configuration().await?;
        Ok((digest, Configuration::parse(&json, layers.len())?, layers))
    }

    async fn read_configuration(&self) -> Result<(Digest, Vec<u8>, Vec<Descriptor>), Error> {
        let (digest, mut manifest) = self.cached_manifest(&self.reference).await?;
        for _ in 0..manifest::DEPTH_MAX {
            let Some(config) = manifest.config else {
                let selected = manifest.select()?.digest.to_string();
                (_, manifest) = self
                    .cached_manifest(&self.reference.clone_with_digest(selected))
                    .await?;
                continue;
            };
            let mut chunks = self.blob(&config.digest);
            let mut json = Vec::new();
            while let Some(chunk) = chunks.try_next().await? {
                json.extend_from_slice(&chunk);
                manifest::check_size("the image's configuration", json.len() as u64)?;
            }
            return Ok((digest, json, manifest.layers.unwrap_or_default()));
        }
        Err(manifest::nested_too_deeply())
    }

    /// Whether a member may control the registry, because it is neither Docker Hub nor one that the operator has configured.
    pub(crate) fn is_chosen_by_user(&self) -> bool {
        self.client.guard.is_some()
    }

    /// The registry and the repository, if the client has logged in.
    pub(crate) fn private_repository(&self) -> Option<String> {
        let reference = &self.reference;
        let has_login = !matches!(self.credentials, Credentials::Anonymous);
        has_login.then(|| format!("{}/{}", reference.registry(), reference.repository()))
    }

    /// Streams a blob. The stream ends with an error if the blob has another digest.
    pub(crate) fn blob<'a>(&'a self, digest: &'a Digest) -> BoxStream<'a, Result<Bytes, Error>> {
        download::chunks(self, digest)
    }

    /// Asks for the image's digest with HEAD. That is optional for a registry, and its errors have no body, so the caller
    /// falls back to GET.
    async fn stated_digest(&self) -> Option<Digest> {
        let name = manifest_name(&self.reference);
        let mut retries = Retries::of_lookup();
        let response = loop {
            let request = self.request(Method::HEAD, "manifests", name, 0);
            match call(self.timeout, request).await {
                Ok(response) => break response,
                Err(error @ RequestError::Unauthorized(_)) => {
                    retries.recover(self, error).await.ok()?;
                }
                Err(_) => return None,
            }
        };
        let stated = response.headers().get(DIGEST_HEADER)?.to_str().ok()?;
        if self.reference.digest().is_some_and(|own| own != stated) {
            return None;
        }
        Digest::try_from(stated.to_owned()).ok()
    }

    async fn manifest(&self, reference: &Reference) -> Result<(Digest, Manifest), Error> {
        let mut retries = Retries::of_lookup();
        let json = loop {
            match call(self.timeout, self.request_manifest(reference)).await {
                Ok(json) => break json,
                Err(error) => retries.recover(self, error).await?,
            }
        };
        let digest = Digest::of(&json);
        let manifest = manifest::parse("the manifest", &json)?;
        manifests::insert(self.manifest_key(digest.as_str()), json);
        Ok((digest, manifest))
    }

    /// Like [`Registry::manifest`], but makes no request for a digest that the repository has served before.
    async fn cached_manifest(&self, reference: &Reference) -> Result<(Digest, Manifest), Error> {
        let key = reference.digest().map(|digest| self.manifest_key(digest));
        match key.and_then(|key| manifests::find(&key)) {
            Some(json) => Ok((Digest::of(&json), manifest::parse("the manifest", &json)?)),
            None => self.manifest(reference).await,
        }
    }

    /// A manifest that needed a login is not found without one.
    fn manifest_key(&self, digest: &str) -> String {
        let has_login = self.private_repository().is_some();
        let repository = self.reference.repository();
        format!("{}/{repository}@{digest} {has_login}", self.client.origin)
    }

    /// Verifies the manifest against the digest that was requested, and the one that the registry states.
    async fn request_manifest(&self, reference: &Reference) -> Result<Vec<u8>, RequestError> {
        let name = manifest_name(reference);
        let response = self.request(Method::GET, "manifests", name, 0).await?;
        let header = response.headers().get(DIGEST_HEADER).cloned();
        let json = response::read("the manifest", response).await?;
        let stated = header.as_ref().and_then(|value| value.to_str().ok());
        let stated = stated.filter(|digest| !digest.is_empty());
        let mut digests = reference.digest().into_iter().chain(stated);
        if let Some(digest) = digests.find(|digest| !has_digest(&json, digest)) {
            let why = format!("the manifest does not match its digest {digest:.140}");
            return Err(Error::Invalid(why).into());
        }
        Ok(json)
    }

    /// Requests one of the repository's `manifests` or `blobs`, from the byte at `offset`.
    async fn request(
        &self,
        method: Method,
        kind: &str,
        name: &str,
        offset: usize,
    ) -> Result<Response, RequestError> {
        let send = |url: Url| {
            let origin = url.origin();
            let mut request = self.client.http.request(method.clone(), url);
            request = match self.authorizations.lock().get(&origin) {
                None | Some(Authorization::None) => request,
                Some(Authorization::Basic(user, password)) => {
                    request.basic_auth(user, Some(password))
                }
                Some(Authorization::Bearer(token)) => request.bearer_auth(token),
            };
            if offset > 0 {
                request = request.header(RANGE, format!("bytes={offset}-"));
            }
            request.header(ACCEPT, MANIFEST_TYPES.join(", ")).send()
        };
        let repository = self.reference.repository();
        let mut response = send(self.client.url(&format!("{repository}/{kind}/{name}"))).await?;
        // A redirect to another host drops the Authorization header, so that host's own token needs a new request.
        let host = response.url().origin();
        if response.status() == 401
            && host != self.client.origin.origin()
            && self.authorizations.lock().contains_key(&host)
        {
            response = send(response.url().clone()).await?;
        }
        if !matches!(response.status().as_u16(), 200 | 206) {
            return Err(response::failure(response).await);
        }
        Ok(response)
    }

    async fn log_in(&self, challenge: &Challenge) -> Result<(), Error> {
        let challenge = Some(challenge).filter(|challenge| !challenge.is_empty());
        let mut retries = Retries::of_lookup();
        while let Err(error) = self.renew_token(challenge).await {
            retries.pause(error.classify()).await?;
        }
        Ok(())
    }

    /// Responds to a challenge, or else to the one that the registry sends for `/v2/`.
    async fn renew_token(&self, challenge: Option<&Challenge>) -> Result<(), RequestError> {
        let login = async {
            let challenge = match challenge {
                Some(challenge) => challenge.clone(),
                None => Challenge::request(&self.client).await?,
            };
            let response = challenge.respond(&self.client, &self.reference, &self.credentials);
            let authorization = response.await?;
            let mut authorizations = self.authorizations.lock();
            authorizations.insert(challenge.origin(), authorization);
            Ok(())
        };
        call(self.timeout, login).await
    }
}

impl RemoteImage {
    /// Streams a layer as the registry has it, usually compressed. The lowest one has the index 0.
    pub fn layer(&self, index: usize) -> BoxStream<'_, Result<Bytes, Error>> {
        self.registry.blob(&self.layers[index].digest)
    }

    /// The size of that stream, as the manifest states it.
    pub fn layer_bytes(&self, index: usize) -> u64 {
        self.layers[index].size
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Registry({})", self.reference)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Credentials(..)")
    }
}

async fn call<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    let answered = tokio::time::timeout(timeout, Box::pin(request)).await;
    answered.unwrap_or_else(|_| {
        let why = format!("the request to the registry failed: no response within {timeout:?} (docker.resolve_timeout)");
        Err(Error::Unavailable(why).into())
    })
}

fn manifest_name(reference: &Reference) -> &str {
    let name = reference.digest().or_else(|| reference.tag());
    name.unwrap_or("latest")
}

fn has_digest(bytes: &[u8], digest: &str) -> bool {
    match digest.split_once(':') {
        Some(("sha256", hash)) => hex::encode(Sha256::digest(bytes)) == hash,
        Some(("sha384", hash)) => hex::encode(Sha384::digest(bytes)) == hash,
        Some(("sha512", hash)) => hex::encode(Sha512::digest(bytes)) == hash,
        _ => false,
    }
}
