//! Application manifests: functions, their triggers, and environments.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use protocol::application::{FunctionSpec, SecretSpec, VersionCheck};
use protocol::{ApplicationName, FunctionId, ScheduleRecord, SecretName, Space, Subscription};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::document::{Locator, merge, unknown_field};
use super::{Artifact, File, Manifest, defaults, volumes};
use crate::Error;

#[cfg(test)]
mod tests;

/// The fields of a schedule's record that a manifest may set.
pub(super) const SCHEDULE_FIELDS: [&str; 10] = [
    "scheduleId",
    "cron",
    "timeZone",
    "every",
    "eventType",
    "data",
    "missed",
    "overlap",
    "enabled",
    "metadata",
];

/// An application with the selected environment's overrides applied.
#[derive(Debug)]
pub struct Application {
    /// The absolute path of the manifest's directory.
    pub dir: PathBuf,
    pub name: ApplicationName,
    pub functions: Vec<Manifest>,
    pub secrets: BTreeMap<SecretName, SecretSpec>,
    pub space: Option<Space>,
    /// The name and space before overrides, if an environment is selected.
    pub base: Option<(ApplicationName, Option<Space>)>,
    similar_ids: SimilarIds,
    locator: Locator,
}

/// The content of the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Root {
    app: ApplicationName,
    space: Option<Space>,
    /// Only listed here, so that a misspelling gets a suggestion. It is merged into the functions before.
    #[serde(default, rename = "defaults")]
    _defaults: IgnoredAny,
    #[serde(default)]
    secrets: BTreeMap<SecretName, SecretSpec>,
    functions: BTreeMap<FunctionId, File>,
    #[serde(default)]
    environments: Environments,
}

type Environments = BTreeMap<String, Map<String, Value>>;

/// Likely typos: function IDs that appear only in an environment, each paired with the closest top-level ID.
#[derive(Debug, Default)]
struct SimilarIds(Vec<(String, String)>);

/// An HTTP route on the events listener.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with method and path")]
pub(super) struct Route {
    method: String,
    path: String,
}

impl Application {
    /// Checks the application in all its environments, and returns the selected one.
    pub(super) fn parse(
        dir: &Path,
        locator: &Locator,
        mut values: Map<String, Value>,
        environment: Option<&str>,
    ) -> Result<Self, Error> {
        let (base, environments) = Self::read(dir, locator.clone(), values.clone())?;
        values.remove("environments");
        let mut selected = None;
        for (name, changes) in &environments {
            let mut values = values.clone();
            let locator = locator.in_environment(name);
            if changes.contains_key("environments") {
                return Err(locator.error("environments: environments cannot be nested"));
            }
            merge(&mut values, changes.clone());
            let similar_ids = SimilarIds::find(&base, changes);
            let (mut application, _) =
                Self::read(dir, locator, values).map_err(|failure| similar_ids.suggest(failure))?;
            if environment == Some(name.as_str()) {
                application.base = Some((base.name.clone(), base.space.clone()));
                application.similar_ids = similar_ids;
                selected = Some(application);
            }
        }
        let Some(name) = environment else {
            return Ok(base);
        };
        selected.ok_or_else(|| {
            let names: Vec<_> = environments.keys().map(String::as_str).collect();
            let known = if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            };
            locator.error(&format!(
                "environments.{name} is missing, but --environment names it; the file has {known}"
            ))
        })
    }

    fn read(
        dir: &Path,
        mut locator: Locator,
        mut values: Map<String, Value>,
    ) -> Result<(Self, Environments), Error> {
        defaults::apply(&mut values, &mut locator)?;
        let root: Root = locator.read(values)?;
        if root.functions.is_empty() {
            return Err(locator.error("functions is empty, expected at least one function"));
        }
        let mut functions = Vec::new();
        for (id, file) in root.functions {
            let own_dir = dir.join(file.dir.as_deref().unwrap_or("."));
            let mut function = Manifest {
                dir: own_dir.components().collect(),
                id,
                application: Some(root.app.clone()),
                file,
                locator: locator.clone(),
            };
            if function.file.function_id.is_some() {
                return Err(function
                    .error("functionId is set, but an application uses the table name as the ID; remove the field"));
            }
            function.file.fill_contract();
            function.file.fill_domain_defaults();
            function.check()?;
            function.subscriptions()?;
            function.check_schedules()?;
            functions.push(function);
        }
        run_needed_commands(&mut functions);
        volumes::check_names(&functions)?;
        let application = Self {
            dir: dir.to_owned(),
            name: root.app,
            functions,
            secrets: root.secrets,
            space: root.space,
            base: None,
            similar_ids: SimilarIds::default(),
            locator,
        };
        Ok((application, root.environments))
    }

    /// Checks that each function has what a build needs.
    ///
    /// # Errors
    /// Like [`Manifest::check_buildable`].
    pub fn check_buildable(&self, is_process: bool) -> Result<(), Error> {
        for function in &self.functions {
            let checked = function.check_buildable(is_process);
            checked.map_err(|failure| self.similar_ids.suggest(failure))?;
        }
        Ok(())
    }

    /// Adds the file and line to a message of the API about a field of the spec, and translates the field's name to the
    /// manifest's.
    pub fn locate(&self, field: &str, message: &str) -> String {
        let Some((function, below)) = self.subject(field) else {
            return message.to_owned();
        };
        let text = match message.strip_prefix(field) {
            Some(text) => format!("{below}{text}"),
            None => format!("{below}: {message}"),
        };
        let text = function.translate_field(&text);
        self.locator
            .locate(&format!("functions.{}{text}", function.id))
    }

    /// Suggests another ID if a located message is about a function that only the selected environment has.
    pub fn similar_id_hints(&self, message: &str) -> Vec<String> {
        self.similar_ids.suggest(Error::new(message)).hints
    }

    /// The error for a message that begins with the path of a field.
    pub fn error(&self, message: &str) -> Error {
        self.locator.error(message)
    }

    /// The function that a field of the spec belongs to, and the path after `functions.ID`.
    pub fn subject<'a>(&self, field: &'a str) -> Option<(&Manifest, &'a str)> {
        let field = field.strip_prefix("functions.")?;
        let found = self.functions.iter().filter_map(|function| {
            let rest = field.strip_prefix(function.id.as_str())?;
            (rest.is_empty() || rest.starts_with('.')).then_some((function, rest))
        });
        // Prefer the longest ID, because `web` is also a prefix of `web.api`.
        found.min_by_key(|(_, rest)| rest.len())
    }
}

/// A `stdio` function that others need runs during a deploy, as its check unless it has a release command.
fn run_needed_commands(functions: &mut [Manifest]) {
    let needed: Vec<FunctionId> = functions
        .iter()
        .flat_map(|function| function.file.needs.clone())
        .collect();
    for Manifest { id, file, .. } in functions {
        if needed.contains(id)
            && file.contract.as_deref() == Some("stdio")
            && file.release.is_empty()
            && !file.release_entrypoint
            && !file.is_scheduled_job()
        {
            file.trial.get_or_insert(true);
        }
    }
}

impl SimilarIds {
    fn find(base: &Application, changes: &Map<String, Value>) -> Self {
        let known: Vec<&str> = base
            .functions
            .iter()
            .map(|function| function.id.as_str())
            .collect();
        let changed = changes.get("functions").and_then(Value::as_object);
        let ids = changed.into_iter().flat_map(Map::keys);
        let added = ids.filter(|id| !known.contains(&id.as_str()));
        let similar = added.filter_map(|id| {
            let nearest = protocol::nearest(id, known.iter().copied())?;
            Some((id.clone(), nearest.to_owned()))
        });
        Self(similar.collect())
    }

    /// If a failure is about one of the functions, suggests the other ID before any other hint.
    fn suggest(&self, mut failure: Error) -> Error {
        for (id, nearest) in &self.0 {
            let paths = ['.', ':'].map(|end| format!(".functions.{id}{end}"));
            if paths
                .iter()
                .any(|path| failure.message.contains(path.as_str()))
            {
                let hint = format!(
                    "only this environment has a function \"{id}\"; did you mean \"{nearest}\"?"
                );
                failure.hints.insert(0, hint);
            }
        }
        failure
    }
}

impl Manifest {
    /// Builds this function's entry in a release.
    ///
    /// # Errors
    /// When the API would reject a value, which the message names.
    pub fn spec(&self, space: &Space, runs: Artifact<'_>) -> Result<FunctionSpec, Error> {
        let file = &self.file;
        let release = match runs {
            Artifact::Process(_) if !file.release.is_empty() => self.in_directory(&file.release)?,
            Artifact::Process(_) | Artifact::Image(_) => file.release.clone(),
        };
        Ok(FunctionSpec {
            function: self.record_fields(space, runs)?,
            domains: file.domains.clone(),
            authorizer_id: file.authorizer.clone().filter(|_| !file.domains.is_empty()),
            jwt: file.jwt.clone(),
            redirects: file.redirects.clone(),
            compress: file.compress,
            buffer: file.buffer,
            timeout_scope: file.timeout_scope,
            basic_auth: file.basic_auth.clone(),
            public: file.public.clone(),
            subscriptions: self.subscriptions()?,
            schedules: file.schedules.clone(),
            check: self.version_check(),
            trial: self.has_null_trial(),
            release,
            release_entrypoint: file.release_entrypoint,
            temporary: file.temporary.clone(),
        })
    }

    /// Whether the file asks for a check that calls the function with `null`.
    fn has_null_trial(&self) -> bool {
        !self.file.worker && self.version_check() == Some(VersionCheck::Invoke(Value::Null))
    }

    /// Checks that the directory has what a build needs.
    ///
    /// # Errors
    /// When the directory, the Dockerfile, a build secret or the `process` table is missing.
    pub fn check_buildable(&self, is_process: bool) -> Result<(), Error> {
        if !self.dir.is_dir() {
            let dir = self.dir.display();
            return Err(self.error(&format!("dir is {dir}, expected a directory that exists")));
        }
        if is_process {
            return self.process().map(drop);
        }
        let dockerfile = self.dir.join(self.dockerfile());
        if self.has_ready_image() || dockerfile.is_file() {
            return self.check_build_inputs();
        }
        let dockerfile = dockerfile.display();
        let message = format!("image.dockerfile is {dockerfile}, expected a file that exists");
        Err(self
            .error(&message)
            .hint("to use a prebuilt image, set `image.from`; `image.steps` and `files` add your code to it")
            .hint("to run `process.command` on this machine without a container, use `hearth dev`"))
    }

    /// Builds the subscriptions, with routes before events.
    fn subscriptions(&self) -> Result<Vec<Map<String, Value>>, Error> {
        let file = &self.file;
        if file.authorizer.is_some() && file.domains.is_empty() && file.routes.is_empty() {
            return Err(self
                .error("authorizer is set, but the function has no domains or routes to protect"));
        }
        if let Some(jwt) = &file.jwt {
            jwt.check()
                .map_err(|why| self.error(&format!("jwt.{why}")))?;
            if file.domains.is_empty() && file.routes.is_empty() {
                return Err(
                    self.error("jwt is set, but the function has no domains or routes to protect")
                );
            }
        }
        let mut subscriptions = Vec::new();
        for (index, Route { method, path }) in file.routes.iter().enumerate() {
            let mut route = Map::new();
            route.insert("event".to_owned(), json!("http"));
            route.insert("method".to_owned(), json!(method));
            route.insert("path".to_owned(), json!(path));
            if let Some(authorizer) = &file.authorizer {
                route.insert("authorizerId".to_owned(), json!(authorizer));
            }
            route.extend(file.jwt.as_ref().map(|jwt| ("jwt".to_owned(), json!(jwt))));
            self.parse_subscription(&route).map_err(|why| {
                self.error(&if why.contains("'Path'") {
                    format!("routes[{index}].path is too long")
                } else {
                    format!("routes[{index}].method is \"{method}\", expected GET, POST, PUT, PATCH, DELETE, HEAD or OPTIONS")
                })
            })?;
            subscriptions.push(route);
        }
        for (index, name) in file.events.iter().enumerate() {
            let event = Map::from_iter([("event".to_owned(), json!(name))]);
            self.parse_subscription(&event).map_err(|_| {
                self.error(&format!(
                    "events[{index}] is \"{name}\", expected the name of an event; requests go to routes and domains"
                ))
            })?;
            subscriptions.push(event);
        }
        Ok(subscriptions)
    }

    fn parse_subscription(&self, fields: &Map<String, Value>) -> Result<(), String> {
        let parsed = Subscription::parse("default", &self.with_function_id(fields));
        parsed.map(drop).map_err(|error| error.to_string())
    }

    fn check_schedules(&self) -> Result<(), Error> {
        for (index, schedule) in self.file.schedules.iter().enumerate() {
            let mut names = schedule.keys().map(String::as_str);
            if let Some(name) = names.find(|name| !SCHEDULE_FIELDS.contains(name)) {
                let path = format!("schedules[{index}].{name}");
                return Err(self.error(&unknown_field(&path, name, &SCHEDULE_FIELDS)));
            }
            let id = (!schedule.contains_key("scheduleId")).then_some("checked");
            ScheduleRecord::parse("default", id, &self.with_function_id(schedule))
                .map_err(|error| self.error(&format!("schedules[{index}].{error}")))?;
        }
        Ok(())
    }

    fn with_function_id(&self, fields: &Map<String, Value>) -> Vec<u8> {
        let mut fields = fields.clone();
        fields.insert("functionId".to_owned(), json!(self.id));
        Value::Object(fields).to_string().into_bytes()
    }

    /// Translates the leading `.field` in an error from its [`FunctionSpec`] name to its manifest name.
    fn translate_field(&self, text: &str) -> String {
        let routes = self.file.routes.len();
        if let Some((index, rest)) = text
            .strip_prefix(".subscriptions[")
            .and_then(|rest| rest.split_once(']'))
            && let Ok(index) = index.parse::<usize>()
        {
            return match index.checked_sub(routes) {
                Some(index) => format!(".events[{index}]{rest}"),
                None => format!(".routes[{index}]{rest}"),
            };
        }
        let subscriptions = if routes == 0 { ".events" } else { ".routes" };
        let names = [
            (".function.healthCommand", ".health.command"),
            (".function.provider.secrets: provider.", "."),
            (".domains: basicAuth", ".basicAuth"),
            (".function.provider.", "."),
            (".function.", "."),
            (".function: volumes", ".volumes"),
            (".function: needs", ".needs"),
            (".function: provider.aliases", ".aliases"),
            (".function:", ":"),
            (".authorizerId", ".authorizer"),
            (".subscriptions", subscriptions),
            (".check", ".health"),
            (".release: release", ".release"),
        ];
        let renamed = names.into_iter().find_map(|(theirs, ours)| {
            let rest = text.strip_prefix(theirs)?;
            Some(format!("{ours}{rest}"))
        });
        renamed.unwrap_or_else(|| text.to_owned())
    }
}
