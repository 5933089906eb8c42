//! Reads the manifests and blobs of one image from its registry.

mod client;
mod download;
mod retries;
mod token;

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use oci_client::errors::{OciDistributionError, OciErrorCode};
use oci_client::secrets::RegistryAuth;
use oci_client::{Reference, RegistryOperation};

use self::client::Clients;
use self::retries::Retries;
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

/// An authenticated client for one image. It repeats requests that fail for a temporary reason.
pub struct Registry {
    clients: Clients,
    reference: Reference,
    credentials: Credentials,
    timeout: Duration,
}

/// How registries are reached.
#[derive(Debug, Clone)]
pub struct RegistryOptions {
    /// Registries without TLS, as `HOST` or `HOST:PORT`, besides those on loopback.
    pub insecure: Vec<String>,
    /// Has the certificates of private authorities as `REGISTRY/*.crt`.
    pub certificates_dir: PathBuf,
    /// The time limit of each attempt: for the login, for a manifest, and for the head of a blob's response.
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
        let registry = Self {
            clients,
            reference,
            credentials,
            timeout,
        };
        let mut retries = Retries::of_lookup();
        while let Err(error) = registry.renew_token().await {
            // Like Docker, this does not wait for a host that cannot be reached at all. The caller may have another source.
            if matches!(&error, OciDistributionError::RequestError(error) if error.is_connect()) {
                return Err(classify(&error));
            }
            retries.pause(classify(&error)).await?;
        }
        Ok(registry)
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
            let mut chunks = self.blob(&config.digest);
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
    pub(crate) fn blob<'a>(&'a self, digest: &'a Digest) -> BoxStream<'a, Result<Bytes, Error>> {
        download::chunks(self, digest)
    }

    async fn manifest(&self, reference: &Reference) -> Result<(Digest, Manifest), Error> {
        let (client, auth) = (&self.clients.oci, self.auth());
        let mut retries = Retries::of_lookup();
        let json = loop {
            // The client verifies a manifest that was requested by its digest.
            let request = client.pull_manifest_raw(reference, &auth, &MANIFEST_TYPES);
            match call(self.timeout, request).await {
                Ok((json, _)) => break json,
                Err(error) => retries.recover(self, error).await?,
            }
        };
        manifest::check_size("the manifest", json.len() as u64)?;
        Ok((Digest::of(&json), manifest::parse("the manifest", &json)?))
    }

    async fn log_in(&self) -> Result<(), Error> {
        let mut retries = Retries::of_lookup();
        while let Err(error) = self.renew_token().await {
            retries.pause(classify(&error)).await?;
        }
        Ok(())
    }

    /// Gives the client a new token, if the registry uses tokens.
    async fn renew_token(&self) -> Result<(), OciDistributionError> {
        let (client, reference) = (&self.clients.oci, &self.reference);
        let request = token::request(&self.clients, reference, &self.credentials);
        let Some(token) = call(self.timeout, request).await? else {
            return Ok(());
        };
        // Once it takes the token for expired, the client logs in with what it stored first. It cannot use an identity token.
        if !matches!(self.credentials, Credentials::IdentityToken(_)) {
            let auth = self.auth();
            client
                .store_auth_if_needed(reference.resolve_registry(), &auth)
                .await;
        }
        let bearer = RegistryAuth::Bearer(token);
        let stored = client.auth(reference, &bearer, RegistryOperation::Pull);
        call(self.timeout, stored).await.map(drop)
    }

    fn auth(&self) -> RegistryAuth {
        match &self.credentials {
            Credentials::Password(user, password) => {
                RegistryAuth::Basic(user.clone(), password.clone())
            }
            Credentials::Anonymous | Credentials::IdentityToken(_) => RegistryAuth::Anonymous,
        }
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
) -> Result<T, OciDistributionError> {
    let answered = tokio::time::timeout(timeout, Box::pin(request)).await;
    answered.unwrap_or_else(|_| {
        let why = format!("it did not answer within {timeout:?} (docker.resolve_timeout)");
        Err(io::Error::new(io::ErrorKind::TimedOut, why).into())
    })
}

/// Whether a later request may get another status. 416 refuses only the continuation of a download.
fn is_temporary(status: u16) -> bool {
    matches!(status, 408 | 416 | 429 | 500..)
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
                Some(OciErrorCode::Other(code)) if code == "FORBIDDEN" => Error::NotFound(why),
                // The client drops the status, so a code outside the specification may stand for a rate limit.
                None | Some(OciErrorCode::Toomanyrequests | OciErrorCode::Other(_)) => Error::Unavailable(why),
                _ => Error::NotFound(why),
            }
        }
        Oci::ServerError { code, .. } => {
            let why = format!("the registry answered with status {code}");
            if is_temporary(*code) {
                Error::Unavailable(why)
            } else {
                Error::NotFound(why)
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
