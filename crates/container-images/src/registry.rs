//! Reads the manifests and blobs of one image from its registry.

mod client;
mod identity_token;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use oci_client::errors::{DigestError, OciDistributionError, OciErrorCode};
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference, RegistryOperation};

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

/// An authenticated client for one image.
pub struct Registry {
    client: Client,
    reference: Reference,
    auth: RegistryAuth,
    timeout: Duration,
}

/// How registries are reached.
#[derive(Debug, Clone)]
pub struct RegistryOptions {
    /// Registries without TLS, as `HOST` or `HOST:PORT`, besides those on loopback.
    pub insecure: Vec<String>,
    /// Has the certificates of private authorities as `REGISTRY/*.crt`.
    pub certificates_dir: PathBuf,
    /// The time limit for the login, for a manifest, and for the head of a blob's response.
    pub timeout: Duration,
}

/// What a registry accepts as a login. `Debug` hides it.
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
    /// Logs in to the registry of `image`. A `digest` replaces the image's tag.
    ///
    /// # Errors
    /// When the reference is invalid, or the registry is unreachable or refuses the credentials.
    pub async fn connect(
        image: &str,
        digest: Option<&str>,
        credentials: Credentials,
        options: &RegistryOptions,
    ) -> Result<Self, Error> {
        let digest = digest
            .map(|text| Digest::try_from(text.to_owned()))
            .transpose()?;
        let (image, timeout, options) = (image.to_owned(), options.timeout, options.clone());
        let (reference, clients) = blocking(move || {
            let mut reference = manifest::parse_reference(&image)?;
            if let Some(digest) = digest {
                reference = reference.clone_with_digest(digest.to_string());
            }
            let clients = client::build(&reference, &options)?;
            Ok((reference, clients))
        })
        .await?;
        let auth = match credentials {
            Credentials::Anonymous => RegistryAuth::Anonymous,
            Credentials::Password(user, password) => RegistryAuth::Basic(user, password),
            Credentials::IdentityToken(token) => {
                let exchange = identity_token::exchange(&clients, &reference, &token);
                RegistryAuth::Bearer(call(timeout, exchange).await?)
            }
        };
        let client = clients.oci;
        let token = call(
            timeout,
            client.auth(&reference, &auth, RegistryOperation::Pull),
        )
        .await?;
        // The client panics on a token that cannot be a header's value.
        if token.is_some_and(|token| token.contains(char::is_control)) {
            return Err(Error::Unavailable(
                "the registry's token is malformed".into(),
            ));
        }
        Ok(Self {
            client,
            reference,
            auth,
            timeout,
        })
    }

    /// The image's digest: that of its index, if it is for several platforms.
    ///
    /// # Errors
    /// When the registry does not return the manifest.
    pub async fn resolve(&self) -> Result<String, Error> {
        Ok(self.manifest(&self.reference).await?.0.to_string())
    }

    /// The image's digest, and its configuration and layers for this machine.
    pub(crate) async fn describe(&self) -> Result<(Digest, Configuration, Vec<Descriptor>), Error> {
        let (digest, mut manifest) = self.manifest(&self.reference).await?;
        for _ in 0..manifest::DEPTH_MAX {
            let Some(config) = manifest.config else {
                let selected = manifest.select()?.digest.to_string();
                (_, manifest) = self
                    .manifest(&self.reference.clone_with_digest(selected))
                    .await?;
                continue;
            };
            let mut chunks = self.blob(&config.digest).await?;
            let mut json = Vec::new();
            while let Some(chunk) = chunks.try_next().await? {
                json.extend_from_slice(&chunk);
                manifest::check_size("the image's configuration", json.len() as u64)?;
            }
            let layers = manifest.layers.unwrap_or_default();
            return Ok((digest, Configuration::parse(&json, layers.len())?, layers));
        }
        Err(manifest::nested_too_deeply())
    }

    /// Streams a blob. The stream ends with an error if the blob has another digest.
    pub(crate) async fn blob(
        &self,
        digest: &Digest,
    ) -> Result<impl Stream<Item = Result<Bytes, Error>> + Unpin + use<>, Error> {
        // Given only the digest, the client does not follow the `urls` of a descriptor to other hosts.
        let request = self
            .client
            .pull_blob_stream(&self.reference, digest.as_str());
        let response = call(self.timeout, request).await?;
        Ok(response
            .stream
            .map_err(|error| match error.downcast::<DigestError>() {
                Ok(mismatch) => classify(&mismatch.into()),
                Err(error) => classify(&error.into()),
            }))
    }

    async fn manifest(&self, reference: &Reference) -> Result<(Digest, Manifest), Error> {
        let request = self
            .client
            .pull_manifest_raw(reference, &self.auth, &MANIFEST_TYPES);
        // The client verifies a manifest that was requested by its digest.
        let (json, _) = call(self.timeout, request).await?;
        manifest::check_size("the manifest", json.len() as u64)?;
        Ok((Digest::of(&json), manifest::parse("the manifest", &json)?))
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
    request: impl Future<Output = Result<T, OciDistributionError>>,
) -> Result<T, Error> {
    match tokio::time::timeout(timeout, Box::pin(request)).await {
        Ok(result) => result.map_err(|error| classify(&error)),
        Err(_) => Err(Error::Unavailable(format!(
            "the registry did not answer within {timeout:?} (docker.resolve_timeout)"
        ))),
    }
}

/// Quotes no body but a registry's own errors: a user chooses the host, and must not read other services through the node.
fn classify(error: &OciDistributionError) -> Error {
    use OciDistributionError as Oci;
    match error {
        Oci::AuthenticationFailure(_) | Oci::UnauthorizedError { .. } => Error::NotFound(
            "the registry denied access (unauthorized); check the name, and the credentials in docker.registries or docker.credentials_file".into(),
        ),
        Oci::RegistryError { envelope, .. } => {
            let first = envelope.errors.first();
            let message = first.map_or("an error", |error| &error.message);
            let why = format!("the registry answered: {message:.300}");
            match first.map(|error| &error.code) {
                Some(OciErrorCode::Toomanyrequests) => Error::Unavailable(why),
                _ => Error::NotFound(why),
            }
        }
        Oci::ServerError { code, .. } => {
            let why = format!("the registry answered with status {code}");
            match code {
                408 | 429 | 500.. => Error::Unavailable(why),
                _ => Error::NotFound(why),
            }
        }
        Oci::DigestError(error) => Error::Invalid(format!("the download does not match its digest ({error})")),
        Oci::RegistryTokenDecodeError(_) => Error::Unavailable("the registry's token is malformed".into()),
        error => Error::Unavailable(format!("the request to the registry failed: {}", root_cause(error))),
    }
}

/// The outer errors only repeat the URL, which may be signed.
fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
