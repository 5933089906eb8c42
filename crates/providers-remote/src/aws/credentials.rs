//! The credentials of requests: the record's, or the node's.

mod cache;
mod chain;
mod file;
mod transport;

use std::sync::Arc;

use aws_credential_types::Credentials;
use config::settings::AwsSettings;
use protocol::Space;

use self::cache::Cache;
use self::chain::Chain;
pub(super) use self::chain::region;
use super::{Call, RequestError};
use crate::Error;
use crate::http::client::Client;

/// The source of the credentials, as the library logs it.
const PROVIDER: &str = "hearth";

/// The node's credentials, and who may use them.
#[derive(Debug)]
pub(super) struct NodeCredentials {
    source: Source,
    /// The spaces that may use them; `None` if all may.
    spaces: Option<Vec<String>>,
}

#[derive(Debug)]
enum Source {
    /// Credentials from the settings, fixed while the node runs.
    Fixed(Credentials),
    /// Credentials from the AWS provider chain.
    Chain(Cache),
}

impl NodeCredentials {
    pub(super) fn new(settings: &Arc<AwsSettings>, is_open: bool, http: &Arc<Client>) -> Self {
        let token = settings.session_token.as_ref();
        let token = token.map(|token| token.expose().to_owned());
        let source = match (&settings.access_key_id, &settings.secret_access_key) {
            (Some(id), Some(secret)) => {
                Source::Fixed(Credentials::new(id, secret.expose(), token, None, PROVIDER))
            }
            _ => Source::Chain(Cache::new(Arc::new(Chain {
                settings: Arc::clone(settings),
                http: Arc::clone(http),
            }))),
        };
        let is_all = is_open || settings.spaces.iter().any(|space| space == "*");
        Self {
            source,
            spaces: (!is_all).then(|| settings.spaces.clone()),
        }
    }

    /// Checks that a space may use the node's credentials.
    pub(super) fn check_space(&self, space: &Space) -> Result<(), RequestError> {
        let is_listed = |spaces: &Vec<String>| spaces.iter().any(|name| name == space.as_str());
        if self.spaces.as_ref().is_none_or(is_listed) {
            Ok(())
        } else {
            Err(RequestError::SpaceNotAllowed {
                space: space.clone(),
            })
        }
    }

    /// Returns the node's credentials, loading them on first use.
    pub(super) async fn current(&self) -> Result<Credentials, RequestError> {
        match &self.source {
            Source::Fixed(credentials) => Ok(credentials.clone()),
            Source::Chain(cache) => cache
                .current()
                .await
                .map_err(|why| RequestError::NoCredentials { why }),
        }
    }

    /// Returns the credentials that have replaced the refused ones; `None` if there are no new ones.
    pub(super) async fn reload(&self, refused: &Credentials) -> Option<Credentials> {
        match &self.source {
            Source::Fixed(_) => None,
            Source::Chain(cache) => cache.reload(refused).await,
        }
    }

    /// Returns the record's credentials if it has some, else the node's if the space may use them.
    ///
    /// # Errors
    /// When there are none, with what to set. Nothing was sent.
    pub(super) async fn for_call(
        &self,
        space: &Space,
        call: &Call<'_>,
    ) -> Result<Credentials, Error> {
        if let Some((id, secret, token)) = call.credentials.key() {
            let token = token.map(str::to_owned);
            return Ok(Credentials::new(id, secret, token, None, PROVIDER));
        }
        let missing = |why: RequestError| Error::Refused {
            why: format!(
                "{}: the record has no awsAccessKeyId and awsSecretAccessKey, and {why}",
                call.location()
            ),
            answered: None,
        };
        self.check_space(space).map_err(missing)?;
        self.current().await.map_err(missing)
    }
}
