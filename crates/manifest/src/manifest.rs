//! `hearth.toml`: the manifest of a function or of an application.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use protocol::application::VersionCheck;
use protocol::domain::{BasicAuth, TimeoutScope};
use protocol::function::{
    Affinity, AlertingSpec, BackoffSpec, DeliverySpec, DurableSpec, IN_DIRECTORY, LimitsSpec,
    SandboxSpec, ScalingSpec, Text,
};
use protocol::json::fields;
use protocol::{
    ApplicationName, DomainName, Function, FunctionId, RateSpec, SecretUse, Space, VolumeName,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::application::Route;
use self::document::{Locator, unknown_field};
use self::image::Image;
use self::ports::{Port, Ports};
use self::server::Health;
use self::volumes::Volume;
use crate::Error;

mod application;
mod defaults;
mod document;
mod files;
mod image;
mod mismatch;
mod ports;
mod schema;
mod secrets;
mod server;
mod steps;
mod volumes;

pub use self::application::Application;
pub use self::schema::SCHEMA;
pub use self::secrets::RequiredSecret;
pub use self::volumes::Seed;

pub const FILE: &str = "hearth.toml";

/// The fields that only the functions of an application have.
const APPLICATION_FIELDS: [&str; 23] = [
    "dir",
    "worker",
    "affinity",
    "domains",
    "authorizer",
    "jwt",
    "routes",
    "events",
    "schedules",
    "release",
    "volumes",
    "temporary",
    "needs",
    "ports",
    "aliases",
    "releaseEntrypoint",
    "redirects",
    "compress",
    "buffer",
    "timeoutScope",
    "basicAuth",
    "public",
    "logOutput",
];

/// Default concurrency per instance for a function with a domain. Each open WebSocket counts as one call.
const DOMAIN_CONCURRENCY: u32 = 1000;

/// The metadata by which `hearth up` recognises the functions that it registered.
const MADE_BY: (&str, &str) = ("madeBy", "hearth up");

/// Names are also used as DNS labels.
const NAME_LEN_MAX: usize = 63;

/// The environment variable that names the build. A new value makes the node start new instances.
const BUILD_VARIABLE: &str = "FUNCTION_BUILD";

/// What a `hearth.toml` describes.
#[derive(Debug)]
pub enum Project {
    /// A file with `functionId`.
    Function(Box<Manifest>),
    /// A file with `app`.
    Application(Box<Application>),
}

/// A function's directory and its part of `hearth.toml`.
#[derive(Debug)]
pub struct Manifest {
    /// The directory, absolute.
    pub dir: PathBuf,
    id: FunctionId,
    /// The application that contains this function, if any.
    application: Option<ApplicationName>,
    file: File,
    locator: Locator,
}

/// The file of a single function, or a table below `functions`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "a table")]
struct File {
    function_id: Option<FunctionId>,
    contract: Option<String>,
    durable: Option<Value>,
    alerting: Option<Value>,
    port: Option<Port>,
    port_variable: Option<bool>,
    payload: Option<Value>,
    entrypoint: Option<Vec<Text>>,
    command: Option<Vec<Text>>,
    workdir: Option<String>,
    #[serde(default)]
    files: BTreeMap<String, String>,
    health: Option<Health>,
    trial: Option<bool>,
    #[serde(default)]
    env: BTreeMap<String, Text>,
    secrets: Option<Value>,
    #[serde(default)]
    secret_files: BTreeMap<String, Text>,
    event_format: Option<String>,
    #[serde(default)]
    image: Image,
    process: Option<Process>,
    limits: Option<Map<String, Value>>,
    scaling: Option<Map<String, Value>>,
    delivery: Option<Map<String, Value>>,
    sandbox: Option<Map<String, Value>>,
    placement: Option<Map<String, Value>>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    dir: Option<String>,
    #[serde(default)]
    worker: bool,
    affinity: Option<Affinity>,
    #[serde(default)]
    domains: Vec<DomainName>,
    authorizer: Option<FunctionId>,
    #[serde(default, deserialize_with = "server::jwt_or_false")]
    jwt: Option<protocol::JwtRequirement>,
    #[serde(default)]
    routes: Vec<Route>,
    #[serde(default)]
    events: Vec<String>,
    #[serde(default)]
    schedules: Vec<Map<String, Value>>,
    #[serde(default)]
    release: Vec<Text>,
    #[serde(default)]
    release_entrypoint: bool,
    #[serde(default)]
    volumes: BTreeMap<VolumeName, Volume>,
    #[serde(default)]
    temporary: Vec<String>,
    #[serde(default)]
    needs: Vec<FunctionId>,
    #[serde(default)]
    ports: Ports,
    #[serde(default)]
    aliases: Vec<FunctionId>,
    #[serde(default)]
    redirects: Vec<DomainName>,
    #[serde(default)]
    compress: bool,
    buffer: Option<bool>,
    timeout_scope: Option<TimeoutScope>,
    #[serde(default, deserialize_with = "server::basic_auth_or_false")]
    basic_auth: Option<BasicAuth>,
    #[serde(default)]
    public: Vec<String>,
    log_output: Option<bool>,
}

/// How to run the function without a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "a table")]
pub struct Process {
    /// The command that builds the program; empty if there is nothing to build.
    #[serde(default)]
    pub build: Vec<String>,
    /// Program and arguments, relative to the directory; empty if the file names none.
    #[serde(default)]
    pub command: Vec<Text>,
    #[serde(default)]
    pub env: BTreeMap<String, Text>,
}

/// What a function is registered to run.
#[derive(Debug, Clone, Copy)]
pub enum Artifact<'a> {
    /// Containers of this image.
    Image(&'a str),
    /// A local command, with an identifier for this build.
    Process(&'a str),
}

impl Project {
    /// Reads and fully validates a directory's manifest, so that nothing is built for a record that the API would
    /// reject.
    ///
    /// # Errors
    /// When the file cannot be read, has an invalid value, or lacks the environment.
    pub fn read(dir: &Path, environment: Option<&str>) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let shown = path.display().to_string();
        let text = read_text(&path).map_err(|failure| {
            if path.exists() {
                return failure;
            }
            if let Some(file) = application_above(dir) {
                return failure.hint(format!(
                    "{} describes an application; run the command in its directory",
                    file.display()
                ));
            }
            failure
                .hint("if the directory has a Dockerfile, create a hearth.toml with `hearth init`")
                .hint("to start a new project, run `hearth new --lang LANGUAGE NAME`")
        })?;
        let dir = dir
            .canonicalize()
            .map_err(|error| Error::new(format!("cannot find {}: {error}", dir.display())))?;
        Self::parse(&dir, shown, &text, environment)
    }

    pub fn functions_mut(&mut self) -> &mut [Manifest] {
        match self {
            Self::Function(manifest) => std::slice::from_mut(manifest),
            Self::Application(application) => &mut application.functions,
        }
    }

    /// Like [`Project::read`], but parses `text`. `shown` is the file name to use in errors.
    pub fn parse(
        dir: &Path,
        shown: String,
        text: &str,
        environment: Option<&str>,
    ) -> Result<Self, Error> {
        let (locator, mut values) = document::parse(shown, text)?;
        // Existing manifests have this line, which means nothing.
        values.remove("edition");
        if values.contains_key("app") || values.contains_key("functions") {
            let application = Application::parse(dir, &locator, values, environment)?;
            return Ok(Self::Application(Box::new(application)));
        }
        let mut names = APPLICATION_FIELDS.into_iter().chain(["environments"]);
        if let Some(name) = names.find(|name| values.contains_key(*name)) {
            let hint = "replace `functionId = \"ID\"` with the lines `app = \"NAME\"` and `[functions.ID]`";
            let message = format!("{name} is set, but only an application has this field");
            return Err(locator.error(&message).hint(hint));
        }
        let mut file: File = locator.read(values)?;
        file.fill_contract();
        let Some(id) = file.function_id.clone() else {
            return Err(locator.error("missing field `functionId`, or `app` for an application"));
        };
        if environment.is_some() {
            let message =
                "functionId is set, but --environment needs an application, which has `app`";
            return Err(locator.error(message));
        }
        let manifest = Manifest {
            dir: dir.to_owned(),
            id,
            application: None,
            file,
            locator,
        };
        manifest.check()?;
        Ok(Self::Function(Box::new(manifest)))
    }
}

impl File {
    fn is_http(&self) -> bool {
        self.contract.as_deref().is_none_or(|name| name == "http")
    }

    fn health_path(&self) -> Option<&String> {
        match self.health.as_ref()? {
            Health::Path(path) => Some(path),
            Health::Command(_) => None,
        }
    }

    fn is_durable(&self) -> bool {
        !matches!(self.durable, None | Some(Value::Bool(false)))
    }

    /// Whether schedules are the only triggers.
    fn is_scheduled_job(&self) -> bool {
        !self.schedules.is_empty()
            && self.domains.is_empty()
            && self.routes.is_empty()
            && self.events.is_empty()
    }

    /// Whether health checks reach the program as a plain `GET` rather than as an event.
    fn takes_requests(&self) -> bool {
        let format = self.event_format.as_deref().unwrap_or_default();
        self.is_http() && !format.starts_with("apigateway") && !format.starts_with("alb")
    }

    /// Defaults the contract to `lambda` for durable functions, which support no other.
    fn fill_contract(&mut self) {
        if self.is_durable() {
            self.contract.get_or_insert_with(|| "lambda".to_owned());
        }
    }

    /// Applies web application defaults to a function with a domain. Only the `http` contract supports concurrent
    /// calls.
    fn fill_domain_defaults(&mut self) {
        if self.domains.is_empty() {
            return;
        }
        let format = match self.contract.as_deref() {
            Some("lambda") => "apigateway-v2",
            _ => "raw",
        };
        self.event_format.get_or_insert_with(|| format.to_owned());
        if self.is_http() {
            let concurrency = self.limits.get_or_insert_default().entry("concurrency");
            concurrency.or_insert_with(|| json!(DOMAIN_CONCURRENCY));
        }
    }
}

impl Manifest {
    fn check(&self) -> Result<(), Error> {
        let file = &self.file;
        let space = Space::default_space();
        for (field, value) in [("durable", &file.durable), ("alerting", &file.alerting)] {
            if let Some(value) = value
                && !value.is_boolean()
                && !value.is_object()
            {
                return Err(self.error(&format!(
                    "{field} is {value}, expected true, false or a table"
                )));
            }
        }
        self.check_image()?;
        self.check_scaling()?;
        self.record(&space, Artifact::Image(&self.image_name()?))?;
        if file
            .process
            .as_ref()
            .is_some_and(|process| !process.command.is_empty())
        {
            self.record(&space, Artifact::Process("checked"))?;
        }
        if file.release.first().is_some_and(|word| *word == "") && !file.release_entrypoint {
            return Err(self.error("release[0] is empty, expected a program"));
        }
        for (field, words) in [("entrypoint", &file.entrypoint), ("command", &file.command)] {
            let lacks_program = |words: &Vec<Text>| words.first().is_none_or(|word| *word == "");
            if words.as_ref().is_some_and(lacks_program) {
                return Err(self.error(&format!(
                    "{field} is empty, expected a program and its arguments"
                )));
            }
        }
        self.check_callers()?;
        let Some(path) = file.health_path() else {
            return Ok(());
        };
        if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(self.error(&format!(
                "health is {path:?}, expected a path such as /healthz"
            )));
        }
        if !file.is_http() && self.application.is_none() {
            return Err(
                self.error("health is set, but only the http contract supports health checks")
            );
        }
        Ok(())
    }

    /// Reports `min > max` explicitly. The record's own validation states the bound without mentioning `scaling.max`.
    fn check_scaling(&self) -> Result<(), Error> {
        let bound = |name: &str| self.file.scaling.as_ref()?.get(name)?.as_u64();
        match (bound("min"), bound("max")) {
            (Some(min), Some(max)) if (1..min).contains(&max) => Err(self.error(&format!(
                "scaling.min is {min}, expected at most scaling.max, which is {max}"
            ))),
            _ => Ok(()),
        }
    }

    pub fn id(&self) -> &FunctionId {
        &self.id
    }

    /// Whether each call of the function starts a workflow.
    pub fn is_durable(&self) -> bool {
        self.file.is_durable()
    }

    /// Whether the deploy check would run the function's handler without the manifest asking for it.
    pub fn has_default_trial(&self) -> bool {
        let file = &self.file;
        let has_health_endpoint = file.health_path().is_some() && file.takes_requests();
        file.trial.is_none() && file.payload.is_none() && !has_health_endpoint
    }

    /// A warning if the file asks for a check that a deploy does not run.
    pub fn ignored_check_field(&self) -> Option<String> {
        let file = &self.file;
        let message = match self.version_check() {
            Some(VersionCheck::Health(path) | VersionCheck::Responds(path)) if file.payload.is_some() => {
                format!("payload is ignored, because the function is checked with GET {path}")
            }
            Some(VersionCheck::Starts) if file.trial == Some(true) => "trial is ignored, because testing a workflow requires a `payload`".to_owned(),
            Some(VersionCheck::Starts) if file.health_path().is_some() => {
                "health is ignored, because the check would run this scheduled job; `trial = true` allows that".to_owned()
            }
            _ => return None,
        };
        Some(self.error(&message).message)
    }

    /// Returns how to check a new version, or `None` if it is not checked.
    pub fn version_check(&self) -> Option<VersionCheck> {
        let file = &self.file;
        let is_raw = file.event_format.as_deref() == Some("raw") && file.is_http();
        let starts = Some(VersionCheck::Starts);
        let is_call_wanted = file.payload.is_some() || file.trial == Some(true);
        if file.trial == Some(false) {
            None
        } else if file.is_scheduled_job() && self.has_default_trial() {
            starts
        } else if let Some(path) = file.health_path() {
            Some(VersionCheck::Health(path.clone()))
        } else if file.is_durable() && self.application.is_some() {
            // A release waits for the execution to finish, and only the author knows a payload that will not wait for
            // days.
            file.payload.clone().map(VersionCheck::Invoke).or(starts)
        } else if !file.domains.is_empty() || (is_raw && file.payload.is_none()) {
            Some(VersionCheck::Responds("/".to_owned()))
        } else if !is_call_wanted && !file.worker {
            starts
        } else {
            Some(VersionCheck::Invoke(
                file.payload.clone().unwrap_or_default(),
            ))
        }
    }

    /// How to run the function without a container.
    ///
    /// # Errors
    /// When the file has no `process` table.
    pub fn process(&self) -> Result<&Process, Error> {
        let process = self
            .file
            .process
            .as_ref()
            .filter(|process| !process.command.is_empty());
        process.ok_or_else(|| {
            let mut failure = self
                .error("process is missing, expected process.command, a program and its arguments");
            if let Some(lacking) = self.process_limitations() {
                failure =
                    failure.hint(format!("this function needs a container engine; {lacking}"));
            }
            if self.container_command().is_some() {
                return failure.hint("to run `command` on this machine instead, pass --process");
            }
            failure.hint(match self.application {
                Some(_) => "for example: process.command = [\"python3\", \"main.py\"]",
                None => "for example: [process] command = [\"python3\", \"main.py\"]",
            })
        })
    }

    /// Uses the container's `command` as the local command, if the file names no other.
    pub fn fall_back_to_command(&mut self) {
        let Some(command) = self.container_command().cloned() else {
            return;
        };
        let process = self.file.process.get_or_insert_default();
        if process.command.is_empty() {
            process.command = command;
        }
    }

    /// The container's `command`, unless it only makes sense for a prebuilt image or as the arguments of an entry point.
    fn container_command(&self) -> Option<&Vec<Text>> {
        let file = &self.file;
        file.command
            .as_ref()
            .filter(|_| file.entrypoint.is_none() && !self.has_ready_image())
    }

    /// The record to register.
    ///
    /// # Errors
    /// When the API would reject a value, which the message names.
    pub fn record(&self, space: &Space, runs: Artifact<'_>) -> Result<Vec<u8>, Error> {
        let record = self.record_fields(space, runs)?;
        Ok(Value::Object(record).to_string().into_bytes())
    }

    /// Like [`Manifest::record`], as a JSON object.
    ///
    /// # Errors
    /// When the API would reject a value, which the message names.
    pub fn record_fields(
        &self,
        space: &Space,
        runs: Artifact<'_>,
    ) -> Result<Map<String, Value>, Error> {
        let file = &self.file;
        let mut env = file.env.clone();
        let mut provider = Map::new();
        let type_name = match runs {
            Artifact::Image(image) => {
                provider.insert("image".to_owned(), json!(image));
                let fields = [
                    (
                        "secretFiles",
                        json!(Some(&file.secret_files).filter(|files| !files.is_empty())),
                    ),
                    ("entrypoint", json!(file.entrypoint)),
                    ("command", json!(file.command)),
                    ("workingDirectory", json!(file.workdir)),
                ];
                let set = fields
                    .into_iter()
                    .chain(self.port_fields())
                    .filter(|(_, value)| !value.is_null());
                provider.extend(set.map(|(name, value)| (name.to_owned(), value)));
                "container"
            }
            Artifact::Process(build) => {
                let process = self.process()?;
                provider.insert("command".to_owned(), json!(self.command(process)?));
                env.extend(process.env.clone());
                env.insert(BUILD_VARIABLE.to_owned(), build.into());
                "process"
            }
        };
        provider.insert("env".to_owned(), json!(env));
        if let Some(contract) = &file.contract {
            provider.insert("contract".to_owned(), json!(contract));
        }
        if let Some(secrets) = &file.secrets {
            let items = secrets.as_array();
            if !items.is_some_and(|items| items.iter().all(Value::is_object)) {
                return Err(self.error(
                    "secrets is not an array of tables, expected one such as [{ name = \"db\", env = \"DATABASE_URL\" }]",
                ));
            }
            provider.insert("secrets".to_owned(), secrets.clone());
        }
        let mut metadata = file.metadata.clone();
        // Leave application functions unmarked, so that a single-function manifest cannot replace them.
        if self.application.is_none() {
            metadata.insert(MADE_BY.0.to_owned(), MADE_BY.1.to_owned());
        }
        let mut record = Map::new();
        record.insert("space".to_owned(), json!(space));
        record.insert("functionId".to_owned(), json!(self.id));
        record.insert("type".to_owned(), json!(type_name));
        record.insert("provider".to_owned(), Value::Object(provider));
        record.insert("metadata".to_owned(), json!(metadata));
        if let Some(format) = &file.event_format {
            record.insert("eventFormat".to_owned(), json!(format));
        }
        if let Some(durable) = file.durable.as_ref().filter(|_| file.is_durable()) {
            record.insert("durable".to_owned(), durable.clone());
        }
        let alerting = file.alerting.as_ref().and_then(|value| match value {
            Value::Bool(true) => None,
            Value::Bool(false) => Some(json!({"enabled": false})),
            table => Some(table.clone()),
        });
        record.extend(alerting.map(|table| ("alerting".to_owned(), table)));
        self.add_server_fields(&mut record);
        let sections = [
            ("limits", &file.limits),
            ("scaling", &file.scaling),
            ("delivery", &file.delivery),
            ("sandbox", &file.sandbox),
            ("placement", &file.placement),
        ];
        for (name, section) in sections {
            if let Some(section) = section {
                record.insert(name.to_owned(), Value::Object(section.clone()));
            }
        }
        if let (Artifact::Image(_), Some(user)) = (runs, &file.image.user) {
            let sandbox = record.entry("sandbox").or_insert(Value::Null);
            if sandbox["user"].is_null() {
                sandbox["user"] = json!(user);
            }
        }
        self.add_volume_fields(&mut record, runs);
        let text = serde_json::to_vec(&record).expect("a JSON object has a JSON form");
        Function::parse(space.as_str(), None, &text)
            .map_err(|error| self.error(&translate_field_names(&error.to_string())))?;
        Ok(record)
    }

    fn command(&self, process: &Process) -> Result<Vec<Text>, Error> {
        if process.command.first().is_none_or(|word| *word == "") {
            return Err(
                self.error("process.command is empty, expected a program and its arguments")
            );
        }
        self.in_directory(&process.command)
    }

    fn in_directory(&self, command: &[Text]) -> Result<Vec<Text>, Error> {
        let dir = self.dir.to_str().ok_or_else(|| {
            Error::new(format!(
                "the path {} is not valid UTF-8",
                self.dir.display()
            ))
        })?;
        let words = IN_DIRECTORY.into_iter().chain([dir]).map(Text::from);
        Ok(words.chain(command.iter().cloned()).collect())
    }

    /// Builds an error about this function with its file and line. The message should start with a field name.
    fn error(&self, what: &str) -> Error {
        if self.application.is_none() {
            return self.locator.error(what);
        }
        let first = what.split(['.', '[', ':', ' ']).next().unwrap_or_default();
        let is_field = fields::<File>().contains(&first);
        let separator = if is_field { "." } else { ": " };
        self.locator
            .error(&format!("functions.{}{separator}{what}", self.id))
    }
}

/// Finds the nearest application manifest above `dir`.
fn application_above(dir: &Path) -> Option<PathBuf> {
    let dir = dir.canonicalize().ok()?;
    let mut files = dir.ancestors().skip(1).map(|parent| parent.join(FILE));
    files.find(|file| read_values(file).is_some_and(|values| values.contains_key("app")))
}

/// Returns the function directories that lie outside the manifest's directory. Empty if the manifest cannot be read.
pub fn outside_function_dirs(dir: &Path) -> Vec<PathBuf> {
    let (Some(values), Ok(dir)) = (read_values(&dir.join(FILE)), dir.canonicalize()) else {
        return Vec::new();
    };
    let functions = values.get("functions").and_then(Value::as_object);
    let functions = functions.into_iter().flat_map(Map::values);
    let dirs = functions
        .chain(values.get("defaults"))
        .filter_map(|function| dir.join(function["dir"].as_str()?).canonicalize().ok());
    let mut outside: Vec<_> = dirs.filter(|own| !own.starts_with(&dir)).collect();
    outside.sort();
    outside.dedup();
    outside
}

/// The `space` of the manifest in a directory. The other fields are not checked.
///
/// # Errors
/// When the file cannot be read as TOML.
pub fn named_space(dir: &Path) -> Result<Option<String>, Error> {
    let path = dir.join(FILE);
    let (_, values) = document::parse(path.display().to_string(), &read_text(&path)?)?;
    Ok(values
        .get("space")
        .and_then(Value::as_str)
        .map(str::to_owned))
}

fn read_text(file: &Path) -> Result<String, Error> {
    support::input::read_text(file)
        .map_err(|error| Error::new(format!("cannot read {}: {error}", file.display())))
}

/// The values of a manifest, unchecked; `None` if it cannot be read as TOML.
fn read_values(file: &Path) -> Option<Map<String, Value>> {
    let text = support::input::read_text(file).ok()?;
    let (_, values) = document::parse(String::new(), &text).ok()?;
    Some(values)
}

/// Whether `hearth up` registered this record.
pub fn is_ours(function: &Value) -> bool {
    function["metadata"][MADE_BY.0] == MADE_BY.1
}

/// Translates field names in an API error to the manifest's, where provider fields are at the top level.
fn translate_field_names(message: &str) -> String {
    let message = message.trim_start_matches("unable to load function provider config: ");
    let message = message
        .replace("provider.workingDirectory", "workdir")
        .replace("provider.secrets[].path", "secrets.path")
        .replace("healthCommand", "health.command")
        .replace("provider.", "");
    describe_unknown(&message)
        .or_else(|| mismatch::describe(&message))
        .unwrap_or(message)
}

/// Rewords the message for an unknown field of a record's table, so that it begins with the field and suggests another.
fn describe_unknown(message: &str) -> Option<String> {
    let (path, _) = message.strip_prefix("unknown field \"")?.split_once('"')?;
    let (table, name) = path.rsplit_once('.')?;
    let known = match table {
        "limits" => fields::<LimitsSpec>(),
        "limits.rate" => fields::<RateSpec>(),
        "scaling" => fields::<ScalingSpec>(),
        "delivery" => fields::<DeliverySpec>(),
        "delivery.backoff" => fields::<BackoffSpec>(),
        "durable" => fields::<DurableSpec>(),
        "alerting" => fields::<AlertingSpec>(),
        "sandbox" => fields::<SandboxSpec>(),
        _ => {
            let path = format!("secrets[{}].{name}", table.strip_prefix("secrets.")?);
            return Some(unknown_field(&path, name, fields::<SecretUse>()));
        }
    };
    Some(unknown_field(path, name, known))
}

/// Converts a name to one that is valid for an application and in a domain.
pub fn name_of(directory: &str) -> String {
    let mut name = image_part(directory);
    name.truncate(NAME_LEN_MAX);
    name.trim_end_matches('-').to_owned()
}

/// Converts an ID to a valid part of an image name: lower case, with single separators between words.
pub(crate) fn image_part(id: &str) -> String {
    let id = id.to_ascii_lowercase();
    let words: Vec<_> = id
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty())
        .collect();
    if words.is_empty() {
        // The ID has only separators.
        "function".to_owned()
    } else {
        words.join("-")
    }
}

/// Whether the text is an image name without a tag. The first part may be a registry with a port.
fn is_image_name(name: &str) -> bool {
    let is_part = |part: &str| {
        let is_within = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        !part.is_empty()
            && part
                .bytes()
                .all(|byte| is_within(byte) || b"._-".contains(&byte))
            && part.bytes().next().is_some_and(is_within)
            && part.bytes().last().is_some_and(is_within)
    };
    let mut parts = name.split('/');
    let first = parts.next().unwrap_or_default();
    let rest: Vec<_> = parts.collect();
    let is_registry = || {
        first.rsplit_once(':').is_some_and(|(host, port)| {
            is_part(host) && !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit())
        })
    };
    rest.iter().all(|part| is_part(part)) && (is_part(first) || (!rest.is_empty() && is_registry()))
}

#[cfg(test)]
mod tests;
