//! Stores the user's contexts in a file next to the credentials file.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;

use protocol::Space;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use url::Url;

use crate::api::{Certificates, Endpoint};
use crate::credentials;
use crate::failure::{Exit, Failure};
use crate::options::{Options, base_url};
use crate::user_file::{FileLock, UserFile};

/// A cluster: the addresses of its APIs, and how to use them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Context {
    /// The addresses that the context was created with. Logins are keyed by the functions API address.
    #[serde(flatten)]
    pub(crate) own: Node,
    /// The CA certificate file. Takes precedence over `authority` while it is readable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca_file: Option<PathBuf>,
    /// The trusted CA certificates, copied from `ca_file` or fetched from the cluster. Absent in older files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) authority: Option<Certificates>,
    /// The default space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) space: Option<Space>,
    /// The APIs whose addresses are guessed from default ports until discovery succeeds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) assumed: Vec<Endpoint>,
    /// The nodes, as the cluster reported them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nodes: Vec<Node>,
    /// The config API of the node that commands try first, after another one has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_node: Option<String>,
    /// When the node list and CA certificate were last refreshed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) refreshed_at_ms: Option<u64>,
}

/// A validated form of [`protocol::api::NodeAddresses`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Node {
    #[serde(serialize_with = "write_url", deserialize_with = "read_url")]
    pub(crate) api: Url,
    #[serde(serialize_with = "write_url", deserialize_with = "read_url")]
    pub(crate) functions_api: Url,
    #[serde(serialize_with = "write_url", deserialize_with = "read_url")]
    pub(crate) events_api: Url,
}

/// The content of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Contexts {
    /// The name of the context that commands use by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    /// The contexts by name.
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// The context that a command uses.
#[derive(Debug, Clone)]
pub(crate) struct SelectedContext {
    pub(crate) name: String,
    pub(crate) record: Context,
    /// The file that stores the context.
    pub(crate) file: PathBuf,
}

/// The file with its content, locked against changes by other commands.
#[derive(Debug)]
pub(crate) struct LockedContexts {
    pub(crate) file: UserFile,
    pub(crate) contexts: Contexts,
    _lock: FileLock,
}

/// Returns the context that the options or `hearth context use` select, if there is one.
///
/// # Errors
/// When the file cannot be used, or does not have the selected context.
pub(crate) fn selected(options: &Options) -> Result<Option<SelectedContext>, Failure> {
    let given = options.context_name.as_deref();
    let contexts = match given {
        Some("") => return Ok(None),
        Some(_) => read(&file(options)?)?,
        None => read_if_present(options)?,
    };
    let Some(name) = given.or(contexts.current.as_deref()) else {
        return Ok(None);
    };
    let file = file(options)?;
    Ok(Some(SelectedContext {
        name: name.to_owned(),
        record: contexts.find(name, &file)?.clone(),
        file: file.path().to_owned(),
    }))
}

/// Adds a hint to a connection error if the failing address came from a context.
pub(crate) fn hint_at_context(options: &Options, failure: Failure) -> Failure {
    let Some(context) = &options.context else {
        return failure;
    };
    let SelectedContext { name, record, file } = context;
    let nodes = record.nodes.iter().chain([&record.own]);
    let is_from_context = nodes
        .flat_map(|node| [&node.api, &node.functions_api, &node.events_api])
        .any(|url| failure.message.contains(url.as_str()));
    if failure.exit == Exit::Unreachable && is_from_context {
        let file = file.display();
        return failure.hint(format!(
            "the address is from the context {name} in {file}; select another one with --context NAME or `hearth context use`"
        ));
    }
    failure
}

/// Reads all contexts; none if there is no file.
pub(crate) fn read_if_present(options: &Options) -> Result<Contexts, Failure> {
    match file(options) {
        // A service may run without a config directory, or without access to it. It has no contexts.
        Ok(file) if file.path().exists() => read(&file),
        _ => Ok(Contexts::default()),
    }
}

/// Locates the contexts file.
///
/// # Errors
/// When the user has no config directory.
pub(crate) fn file(options: &Options) -> Result<UserFile, Failure> {
    let Some(credentials) = credentials::path(options) else {
        let message = "no directory for contexts: neither XDG_CONFIG_HOME nor HOME is set";
        return Err(
            Failure::usage(message).hint("select addresses with --api URL and --functions-api URL")
        );
    };
    let path = credentials.with_file_name("contexts.json");
    let repair = "correct the file, or delete it and add the contexts again";
    Ok(UserFile::new(path, "contexts file", repair))
}

fn read(file: &UserFile) -> Result<Contexts, Failure> {
    file.read()
}

impl Context {
    /// Returns the certificates from `ca_file` if it is readable, and the stored copy otherwise. Returns `None` if
    /// there is no stored copy, or the file contains no certificates.
    pub(crate) fn current_authority(&self) -> Option<Certificates> {
        let stored = self.authority.as_ref()?;
        match &self.ca_file {
            Some(file) if File::open(file).is_ok() => Certificates::read(file).ok(),
            _ => Some(stored.clone()),
        }
    }

    /// Returns the failover order: the last node that responded, the context's own node, then the rest. Empty if the
    /// cluster has not reported its nodes.
    pub(crate) fn nodes_in_order(&self) -> Vec<Node> {
        if self.nodes.is_empty() {
            return Vec::new();
        }
        let others = self.nodes.iter().filter(|node| node.api != self.own.api);
        let mut nodes: Vec<_> = std::iter::once(&self.own).chain(others).cloned().collect();
        nodes.sort_by_key(|node| Some(node.api.as_str()) != self.last_node.as_deref());
        nodes
    }
}

impl Node {
    pub(crate) fn url(&self, endpoint: Endpoint) -> &Url {
        match endpoint {
            Endpoint::Config => &self.api,
            Endpoint::Functions => &self.functions_api,
            Endpoint::Events => &self.events_api,
        }
    }
}

impl Contexts {
    /// Finds a context by its name. `file` is named in the error.
    ///
    /// # Errors
    /// When there is none with this name.
    pub(crate) fn find(&self, name: &str, file: &UserFile) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let names: Vec<_> = self.contexts.keys().map(String::as_str).collect();
            let known = match names.as_slice() {
                [] => "it has none".to_owned(),
                names => format!("it has {}", names.join(", ")),
            };
            let path = file.path().display();
            Failure::usage(format!("no context {name:?} in {path}; {known}"))
                .hint("select one with --context NAME, HEARTH_CONTEXT or `hearth context use NAME`")
                .hint("add one with `hearth context add NAME --api URL`")
        })
    }
}

impl LockedContexts {
    /// Locks and reads the file.
    pub(crate) fn open(options: &Options) -> Result<Self, Failure> {
        let file = file(options)?;
        Ok(Self {
            _lock: file.lock()?,
            contexts: file.read()?,
            file,
        })
    }

    /// Writes the contexts.
    pub(crate) fn save(&self) -> Result<(), Failure> {
        self.file.write(&self.contexts)
    }
}

fn write_url<S: Serializer>(url: &Url, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(url.as_str())
}

fn read_url<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Url, D::Error> {
    let text = String::deserialize(deserializer)?;
    base_url(&text).map_err(|why| D::Error::custom(format!("invalid URL {text:?}: {why}")))
}
