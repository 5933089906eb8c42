//! The node on this machine, which commands use if they were given neither an address nor a context.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::api::NodeAddresses;

use crate::api::{Api, Certificates, Trust, paths};
use crate::failure::Failure;
use crate::options::{Options, base_url};

/// The data directory of the node that the package runs as a service.
pub const SERVICE_DATA_DIR: &str = "/var/lib/hearth";

/// A node on loopback responds within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// What a node responds to plain HTTP at a port with TLS.
const WANTS_TLS: &str = "this listener speaks HTTPS";

/// The outcome of reading the settings of the node on this machine.
#[derive(Debug, Clone, Default)]
pub enum LocalSettings {
    /// There are none that can be used.
    #[default]
    Missing,
    /// The user may not read this file.
    Unreadable(PathBuf),
    /// `HEARTH_SETTINGS_FILE` names a file that is missing, unreadable or invalid.
    Unusable {
        /// The file.
        file: PathBuf,
        /// What is wrong with it.
        cause: String,
    },
    /// They describe this node.
    Found(Box<LocalNode>),
}

/// What commands need of the settings of the node on this machine.
#[derive(Debug, Clone)]
pub struct LocalNode {
    /// The addresses of its APIs.
    pub addresses: NodeAddresses,
    /// The certificate of the cluster's authority.
    pub ca_file: Option<PathBuf>,
    /// The certificates of its listeners, which are trusted if there is no authority.
    pub cert_files: Vec<PathBuf>,
    /// The token for commands that have no other credential.
    pub token_file: Option<PathBuf>,
    /// Its data directory.
    pub data_dir: PathBuf,
    /// Whether commands use it although another node, such as that of `hearth dev`, responds at the default address.
    pub overrides_default: bool,
    /// Whether commands use it although `hearth context use` has selected a context.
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

    /// Says why a command did not know that the node wants TLS.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        match self {
            Self::Unreadable(file) if failure.message.contains(WANTS_TLS) => failure.hint(format!(
                "you may not read the node's settings in {}: run the command with sudo, or use a context (`hearth context add`)",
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

/// Points the options at the node of the settings, if they have one.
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
