//! Finds the local node, which commands use when they have neither an address nor a context.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::Reason;
use protocol::api::NodeAddresses;
use serde::{Deserialize, Serialize};

use crate::api::{Api, Certificates, Trust, paths};
use crate::failure::Failure;
use crate::options::{Options, base_url};

/// The data directory of the node that the package runs as a service.
pub const SERVICE_DATA_DIR: &str = "/var/lib/hearth";

/// A node on loopback responds within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The outcome of reading the settings of the node on this machine.
#[derive(Debug, Clone, Default)]
pub enum LocalSettings {
    /// No usable settings were found.
    #[default]
    Missing,
    /// The user may not read this file.
    Unreadable(PathBuf),
    /// `HEARTH_SETTINGS_FILE` names a file that is missing, unreadable or invalid.
    Unusable { file: PathBuf, cause: String },
    /// The settings were read successfully.
    Found(Box<LocalNode>),
}

/// The parts of the local node's settings that commands need.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalNode {
    pub addresses: NodeAddresses,
    /// The cluster's CA certificate.
    pub ca_file: Option<PathBuf>,
    /// The listeners' certificates, which are pinned if there is no CA.
    pub cert_files: Vec<PathBuf>,
    /// The token for commands that have no other credential.
    pub token_file: Option<PathBuf>,
    pub data_dir: PathBuf,
    /// Whether to prefer this node over one that responds at the default address, such as `hearth dev`.
    pub overrides_default: bool,
    /// Whether to prefer this node over the context selected by `hearth context use`.
    pub overrides_context: bool,
}

impl LocalSettings {
    pub(crate) fn node(&self) -> Option<&LocalNode> {
        match self {
            Self::Found(node) => Some(node.as_ref()),
            Self::Missing | Self::Unreadable(_) | Self::Unusable { .. } => None,
        }
    }

    /// The node's token file, if the user may read it.
    pub(crate) fn token_file(&self) -> Option<PathBuf> {
        let file = self.node()?.token_file.clone();
        file.filter(|file| is_readable(file))
    }

    /// Adds a hint if the command used plain HTTP only because it could not read the node's settings.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        match self {
            Self::Unreadable(file) if failure.has_reason(Reason::TlsRequired) => failure.hint(format!(
                "permission denied for the node's settings in {}: run the command with sudo, or use a context (`hearth context add`)",
                file.display()
            )),
            _ => failure,
        }
    }
}

/// Reads the settings of the node on this machine, unless the options name an address or a context.
///
/// # Errors
/// When the selected file cannot be used. Neither the current context nor the default address may take its place.
pub(crate) fn read(options: &Options) -> Result<LocalSettings, Failure> {
    let context_name = options.context_name.as_deref();
    let is_free = context_name.is_none_or(str::is_empty) && !options.has_selected_address();
    let Some(read) = options.read_local_settings.filter(|_| is_free) else {
        return Ok(LocalSettings::Missing);
    };
    match read() {
        LocalSettings::Unusable { file, cause } => {
            let message = format!("HEARTH_SETTINGS_FILE is {}: {cause}", file.display());
            Err(Failure::usage(message).hint(
                "correct or unset the variable, or select a cluster with --context NAME or --api URL",
            ))
        }
        settings => Ok(settings),
    }
}

/// Points the options at the local node, if the settings describe one.
pub(crate) async fn select(options: &mut Options, settings: LocalSettings) {
    if let Some(node) = settings.node() {
        let addresses = &node.addresses;
        let urls = [
            &addresses.api,
            &addresses.functions_api,
            &addresses.events_api,
        ];
        let [Ok(api), Ok(functions_api), Ok(events_api)] = urls.map(|url| base_url(url)) else {
            return;
        };
        if !node.overrides_default && api != options.api && responds(options).await {
            return;
        }
        options.api = api;
        options.functions_api = functions_api;
        options.events_api = events_api;
        options.trust = trust(node);
    }
    options.local = settings;
}

async fn responds(options: &Options) -> bool {
    let api = Api::config(&Options {
        timeout: Some(PROBE_TIMEOUT),
        ..options.anonymous()
    });
    match api {
        Ok(api) => api.request(paths::status().get()).await.is_ok(),
        Err(_) => false,
    }
}

fn trust(node: &LocalNode) -> Trust {
    let read = |file: &PathBuf| Certificates::read(file).ok();
    if let Some(authority) = node.ca_file.as_ref().and_then(read) {
        return Trust::Authority(authority);
    }
    let chains = node.cert_files.iter().filter_map(read);
    let own: Vec<_> = chains.map(|chain| chain.first()).collect();
    if own.is_empty() {
        Trust::System
    } else {
        Trust::Pinned(own)
    }
}

fn is_readable(file: &Path) -> bool {
    File::open(file).is_ok()
}

#[cfg(test)]
mod tests;
