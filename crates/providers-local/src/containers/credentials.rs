//! Credentials for registries, from the settings, or from the configuration file of Docker's client and the credential helpers
//! that it names.
//!
//! The file is read and the helper runs at each pull, so that a renewed login, which Amazon ECR requires every 12 hours, takes
//! effect at once. A pull takes much longer than that.

use std::collections::HashMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::settings::DockerSettings;
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::reference::{DEFAULT_REGISTRY, DEFAULT_REGISTRY_INDEX, Reference};
use crate::Error;

/// The address of Docker Hub in credentials. Engines compare it with the registry from which they pull, and pull without
/// credentials if it is another one.
const DEFAULT_REGISTRY_ADDRESS: &str = "https://index.docker.io/v1/";
/// The message that a credential helper prints on stdout when it finds no credentials.
const NOT_FOUND: &str = "credentials not found";
/// The user name by which a helper marks an identity token.
const TOKEN_USER: &str = "<token>";

/// A login to a registry: a user with a password, or an identity token.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) identitytoken: Option<String>,
    pub(crate) serveraddress: Option<String>,
}

/// The part of Docker's `config.json` with credentials.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClientConfig {
    auths: HashMap<String, ClientAuth>,
    creds_store: Option<String>,
    cred_helpers: HashMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClientAuth {
    /// `USER:PASSWORD` in base64.
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

/// The output of a credential helper.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperAnswer {
    username: String,
    secret: String,
}

/// Returns the credentials for the registry of a reference, if there are any.
///
/// # Errors
/// When the file cannot be read or a helper fails: without credentials the registry would deny an existing image.
pub(crate) async fn credentials(
    settings: &DockerSettings,
    reference: &Reference<'_>,
) -> Result<Option<Login>, Error> {
    let registry = reference.registry();
    let names = match registry {
        DEFAULT_REGISTRY => &[DEFAULT_REGISTRY, DEFAULT_REGISTRY_INDEX][..],
        registry => &[registry],
    };
    let login = names.iter().find_map(|name| settings.registries.get(*name));
    if let Some(login) = login {
        return Ok(Some(with_password(
            registry,
            &login.user,
            login.password.expose(),
        )));
    }
    let Some(file) = &settings.credentials_file else {
        return Ok(None);
    };
    let credentials = read_client_config(file, registry, settings.resolve_timeout).await;
    credentials.map_err(|why| Error::EngineUnavailable {
        why: format!(
            "the credentials for {registry} cannot be read (docker.credentials_file = {}): {why}",
            file.display()
        ),
    })
}

async fn read_client_config(
    file: &Path,
    registry: &str,
    timeout: Duration,
) -> Result<Option<Login>, String> {
    let text = support::input::read_text_async(file)
        .await
        .map_err(|error| error.to_string())?;
    // The parser's message has the position of the error, never the text there.
    let config: ClientConfig = serde_json::from_str(&text)
        .map_err(|error| format!("the file is not a valid Docker client configuration: {error}"))?;
    let address = address(registry);
    let helpers = &config.cred_helpers;
    let helper = helpers.get(address).or_else(|| helpers.get(registry));
    if let Some(helper) = helper.or(config.creds_store.as_ref())
        && let Some(credentials) =
            run_helper(&format!("docker-credential-{helper}"), registry, timeout).await?
    {
        return Ok(Some(credentials));
    }
    let auths = config.auths.iter();
    let mut matching = auths.filter(|(key, _)| host(key) == host(address));
    let Some((_, auth)) = matching.next() else {
        return Ok(None);
    };
    if !auth.identitytoken.is_empty() {
        return Ok(Some(with_token(registry, &auth.identitytoken)));
    }
    if auth.auth.is_empty() {
        let has_password = !auth.username.is_empty();
        return Ok(has_password.then(|| with_password(registry, &auth.username, &auth.password)));
    }
    let decoded = STANDARD.decode(&auth.auth).ok();
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let pair = decoded.as_deref().and_then(|text| text.split_once(':'));
    let (user, password) =
        pair.ok_or_else(|| format!("auths.{registry}.auth is not USER:PASSWORD in base64"))?;
    Ok(Some(with_password(registry, user, password)))
}

/// Runs a credential helper, which reads the registry's address from standard input and prints JSON.
async fn run_helper(
    program: &str,
    registry: &str,
    timeout: Duration,
) -> Result<Option<Login>, String> {
    let run = async {
        let mut child = Command::new(program)
            .arg("get")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        if let Some(mut input) = child.stdin.take() {
            // A helper that does not read its input may still answer.
            let _ = input.write_all(address(registry).as_bytes()).await;
        }
        child.wait_with_output().await
    };
    let output = match tokio::time::timeout(timeout, run).await {
        Ok(output) => output.map_err(|error| format!("running {program}: {error}"))?,
        Err(_) => return Err(format!("{program} took longer than {timeout:?}")),
    };
    if !output.status.success() {
        let stdout = String::from_utf8_lossy(&output.stdout);
        if stdout.contains(NOT_FOUND) {
            return Ok(None);
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program}: {} {}", stdout.trim(), stderr.trim()));
    }
    let answer: HelperAnswer = serde_json::from_slice(&output.stdout)
        .map_err(|error| format!("invalid output from {program}: {error}"))?;
    Ok(Some(if answer.username == TOKEN_USER {
        with_token(registry, &answer.secret)
    } else {
        with_password(registry, &answer.username, &answer.secret)
    }))
}

fn with_password(registry: &str, user: &str, password: &str) -> Login {
    Login {
        username: Some(user.to_owned()),
        password: Some(password.to_owned()),
        serveraddress: Some(address(registry).to_owned()),
        ..Login::default()
    }
}

fn with_token(registry: &str, token: &str) -> Login {
    Login {
        identitytoken: Some(token.to_owned()),
        serveraddress: Some(address(registry).to_owned()),
        ..Login::default()
    }
}

/// The address of a registry in credentials.
fn address(registry: &str) -> &str {
    match registry {
        DEFAULT_REGISTRY => DEFAULT_REGISTRY_ADDRESS,
        registry => registry,
    }
}

/// The host of a key of `auths`, which may be a URL.
fn host(key: &str) -> &str {
    let rest = key.split_once("://").map_or(key, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

#[cfg(test)]
mod tests;
