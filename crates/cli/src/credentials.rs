//! The logins of this user, in a file that only the user can read. A token is sent only to the addresses that it was issued for, and
//! to the nodes of a context with these addresses.

use std::path::PathBuf;
use std::time::Duration;

use protocol::Space;
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use support::clock::now_ms;
use url::Url;

use crate::api::{Api, LOG_IN_HINT, is_same_host, paths};
use crate::failure::{Exit, Failure};
use crate::options::{Options, base_url};
use crate::user_file::{FileLock, UserFile};

mod session;

pub(crate) use session::Session;

/// A token that expires within this time is refreshed before it is used.
const MARGIN: Duration = Duration::from_secs(30);
/// Maximum number of logins mentioned in an error's hints.
const LOGINS_SHOWN_MAX: usize = 3;

/// A login: its token, and the two APIs that the token was issued for.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Login {
    api: String,
    functions_api: String,
    pub(crate) email: String,
    pub(crate) token: String,
    refresh_token: String,
    expires_at_ms: u64,
    /// The default space of this login, if it is not `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) space: Option<Space>,
    /// Whether the user signed in through the identity provider.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_federated: bool,
}

/// The response to a login or a refresh.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct IssuedTokens {
    token: String,
    refresh_token: String,
    expires_in_seconds: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Logins {
    logins: Vec<Login>,
}

/// The credentials file, locked against changes by other commands.
struct LockedFile {
    file: UserFile,
    logins: Logins,
    _lock: FileLock,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Login")
            .field("email", &self.email)
            .finish_non_exhaustive()
    }
}

impl Login {
    /// Whether the login was issued for this API.
    pub(crate) fn is_for(&self, base: &Url) -> bool {
        self.api == base.as_str() || self.functions_api == base.as_str()
    }

    /// Whether the login was issued for this events API: a login does not store its URL, so the host and scheme decide.
    pub(crate) fn is_for_events(&self, base: &Url) -> bool {
        let functions = Url::parse(&self.functions_api);
        functions.is_ok_and(|url| url.scheme() == base.scheme() && is_same_host(&url, base))
    }

    /// Creates a login with the default space `default`.
    pub(crate) fn new(options: &Options, email: &str, given: IssuedTokens) -> Self {
        let expires_in = given.expires_in_seconds.saturating_mul(1000);
        Self {
            api: options.api.to_string(),
            functions_api: options.functions_api.to_string(),
            email: email.to_owned(),
            token: given.token,
            refresh_token: given.refresh_token,
            expires_at_ms: now_ms().saturating_add(expires_in),
            space: None,
            is_federated: false,
        }
    }

    /// The command that logs this user in again.
    pub(crate) fn command(&self) -> String {
        if self.is_federated {
            "hearth login".to_owned()
        } else {
            format!("hearth login {}", self.email)
        }
    }

    fn is_expired(&self) -> bool {
        now_ms() + MARGIN.as_secs() * 1000 >= self.expires_at_ms
    }
}

/// Finds the login for the functions API of the options, and refreshes its token if it expires soon.
///
/// # Errors
/// When the file cannot be used, or the session has ended.
pub(crate) async fn find(options: &Options) -> Result<Option<Login>, Failure> {
    let Some(file) = file(options) else {
        return Ok(None);
    };
    let read: Logins = file.read()?;
    let Some(login) = read.at(&options.functions_api) else {
        return Ok(None);
    };
    if !login.is_expired() {
        return Ok(Some(login.clone()));
    }
    let mut held = LockedFile::open(file)?;
    // Another command may have refreshed it meanwhile, and a refresh token is valid only once.
    let Some(login) = held.logins.at(&options.functions_api).cloned() else {
        return Ok(None);
    };
    if !login.is_expired() {
        return Ok(Some(login));
    }
    let body = json!({ "refreshToken": login.refresh_token });
    let call = paths::refresh_login().post().json(&body);
    let response = Api::of_login(options)?.call(call).await?;
    if response.status == StatusCode::UNAUTHORIZED {
        held.put(options, None)?;
        let message = format!("the session of {} has ended", login.email);
        let failure = Failure::new(Exit::Unauthorised, message);
        return Err(failure.hint(format!("log in again with `{}`", login.command())));
    }
    let login = Login {
        // `--api` may name another cluster.
        api: login.api,
        space: login.space,
        is_federated: login.is_federated,
        ..Login::new(options, &login.email, response.accept()?.json()?)
    };
    held.put(options, Some(login.clone()))?;
    Ok(Some(login))
}

/// Forces the next command to refresh the current token, because the cluster may have rotated its signing key.
pub(crate) async fn expire(options: &Options) {
    let Some((session, file)) = options.session.as_ref().zip(file(options)) else {
        return;
    };
    let used = session.last_token().await;
    let Ok(mut held) = LockedFile::open(file) else {
        return;
    };
    let stored = held.logins.at(&options.functions_api).cloned();
    if let Some(login) = stored.filter(|stored| stored.token == used) {
        let expired = Login {
            expires_at_ms: 0,
            ..login
        };
        // If this fails, the token is refreshed when it expires.
        let _ = held.put(options, Some(expired));
    }
}

/// Returns the functions API of the latest login to the selected config API, if both are on the same host.
pub(crate) fn functions_api_of_login(options: &Options) -> Option<Url> {
    let stored: Logins = file(options)?.read().ok()?;
    let named = &options.api;
    stored.logins.iter().rev().find_map(|login| {
        let api = base_url(&login.api).ok()?;
        let functions_api = base_url(&login.functions_api).ok()?;
        let is_named = is_same_host(&api, named)
            && (api.scheme(), api.port(), api.path())
                == (named.scheme(), named.port(), named.path());
        (is_named && is_same_host(&functions_api, named)).then_some(functions_api)
    })
}

/// Stores a login, in place of the previous one.
pub(crate) fn store(options: &Options, login: Login) -> Result<(), Failure> {
    let Some(file) = file(options) else {
        let message = "no directory for credentials: neither XDG_CONFIG_HOME nor HOME is set";
        return Err(Failure::usage(message).hint("specify a file with --credentials-file FILE"));
    };
    LockedFile::open(file)?.put(options, Some(login))
}

/// Removes the login.
pub(crate) fn forget(options: &Options) -> Result<(), Failure> {
    match file(options) {
        Some(file) => LockedFile::open(file)?.put(options, None),
        None => Ok(()),
    }
}

/// The email address of the login for this functions API.
pub(crate) fn user_at(options: &Options, functions_api: &Url) -> Result<Option<String>, Failure> {
    let Some(file) = file(options) else {
        return Ok(None);
    };
    let logins: Logins = file.read()?;
    Ok(logins.at(functions_api).map(|login| login.email.clone()))
}

/// If a request was sent without a token although logins are stored, lists the addresses that they are valid for.
pub(crate) fn hint_at_unused_logins(options: &Options, mut failure: Failure) -> Failure {
    let Some(at) = failure.hints.iter().position(|hint| hint == LOG_IN_HINT) else {
        return failure;
    };
    let stored = file(options).and_then(|file| file.read::<Logins>().ok());
    let mut logins = stored.unwrap_or_default().logins;
    let shares_address =
        |login: &Login| login.is_for(&options.api) || login.is_for(&options.functions_api);
    if logins.iter().any(shares_address) {
        logins.retain(shares_address);
    }
    // The latest login is the last of the file, and becomes the first hint.
    for login in &logins[logins.len().saturating_sub(LOGINS_SHOWN_MAX)..] {
        let hint = format!(
            "the stored login of {} was not used, because it is for other addresses; it needs both --api {} and --functions-api {}",
            login.email, login.api, login.functions_api
        );
        failure.hints.insert(at, hint);
    }
    failure
}

impl Logins {
    fn at(&self, functions_api: &Url) -> Option<&Login> {
        let mut logins = self.logins.iter();
        logins.find(|login| login.functions_api == functions_api.as_str())
    }
}

impl LockedFile {
    fn open(file: UserFile) -> Result<Self, Failure> {
        Ok(Self {
            _lock: file.lock()?,
            logins: file.read()?,
            file,
        })
    }

    fn put(&mut self, options: &Options, login: Option<Login>) -> Result<(), Failure> {
        let logins = &mut self.logins.logins;
        logins.retain(|login| login.functions_api != options.functions_api.as_str());
        logins.extend(login);
        self.file.write(&self.logins)
    }
}

fn file(options: &Options) -> Option<UserFile> {
    let repair = "delete the file and log in again";
    Some(UserFile::new(path(options)?, "credentials file", repair))
}

/// The path of the credentials file. `None` if there is no config directory.
pub(crate) fn path(options: &Options) -> Option<PathBuf> {
    let of = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    options.credentials_file.clone().or_else(|| {
        let config = of("XDG_CONFIG_HOME").map(PathBuf::from);
        let config = config.or_else(|| Some(PathBuf::from(of("HOME")?).join(".config")));
        Some(config?.join("hearth").join("credentials.json"))
    })
}

#[cfg(test)]
mod tests;
