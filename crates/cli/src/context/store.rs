//! The contexts of this user, in a file beside the credentials file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use protocol::Space;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use url::Url;

use crate::credentials;
use crate::failure::{Exit, Failure};
use crate::options::{Options, base_url};
use crate::user_file::{FileLock, UserFile};

/// A cluster: the addresses of its APIs, and how to use them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Context {
    /// The config API.
    #[serde(serialize_with = "write_url", deserialize_with = "read_url")]
    pub(crate) api: Url,
    /// The functions API. A login is stored for its address.
    #[serde(serialize_with = "write_url", deserialize_with = "read_url")]
    pub(crate) functions_api: Url,
    /// The events API.
    #[serde(serialize_with = "write_url", deserialize_with = "read_url")]
    pub(crate) events_api: Url,
    /// The CA certificates to trust.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ca_file: Option<PathBuf>,
    /// The default space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) space: Option<Space>,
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
    /// The file that has it.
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

/// Names the context in the failure of a request, if the address of the API is from there.
pub(crate) fn name_source(options: &Options, failure: Failure) -> Failure {
    let Some(context) = &options.context else {
        return failure;
    };
    let SelectedContext { name, record, file } = context;
    let urls = [&record.api, &record.functions_api, &record.events_api];
    let is_from_context = |url: &&Url| failure.message.contains(url.as_str());
    if failure.exit == Exit::Unreachable && urls.iter().any(is_from_context) {
        let file = file.display();
        return failure.hint(format!(
            "the address is from the context {name} in {file}; select another one with --context NAME or `hearth context use`"
        ));
    }
    failure
}

/// Reads all contexts; none if there is no file.
///
/// # Errors
/// When the file cannot be read.
pub(crate) fn read_if_present(options: &Options) -> Result<Contexts, Failure> {
    match file(options) {
        // A service may run without a config directory, or without access to it. It has no contexts.
        Ok(file) if file.path().exists() => read(&file),
        _ => Ok(Contexts::default()),
    }
}

/// The file of the contexts.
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
    Ok(UserFile::new(path, "file of the contexts", repair))
}

fn read(file: &UserFile) -> Result<Contexts, Failure> {
    file.read()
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
    ///
    /// # Errors
    /// When the file cannot be used.
    pub(crate) fn open(options: &Options) -> Result<Self, Failure> {
        let file = file(options)?;
        Ok(Self {
            _lock: file.lock()?,
            contexts: file.read()?,
            file,
        })
    }

    /// Writes the contexts.
    ///
    /// # Errors
    /// When the file cannot be written.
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
