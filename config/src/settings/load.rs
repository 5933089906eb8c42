//! Merges, parses and validates the settings at start.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};

use super::aws;
use super::error::NOT_SET;
use super::field::{Field, Kind, Setting, names};
use super::project;
use super::{AuthMode, Error, Origin, Secret, Settings};

use variables::VariableKind;

mod variables;

/// The values of flags by key, such as `listen.peer`.
pub type Flags = BTreeMap<String, serde_json::Value>;

/// The prefix of the environment variables of all settings.
pub(super) const VARIABLE_PREFIX: &str = "HEARTH_";

impl Settings {
    /// Merges defaults, the file, the environment and the flags, derives dependent defaults, and validates the result. The default data
    /// directory is that of the project ([`Settings::project_data_dir`]).
    ///
    /// # Errors
    /// When the file cannot be read, or a setting is unknown, has the wrong type, is out of range or conflicts with another. The error names the
    /// first such setting.
    pub fn load(file: Option<&Path>, flags: &Flags) -> Result<Self, Error> {
        Self::load_in(&Self::project_data_dir(), file, flags)
    }

    /// Like [`Settings::load`], with this default data directory.
    ///
    /// # Errors
    /// See [`Settings::load`].
    pub fn load_in(data_dir: &Path, file: Option<&Path>, flags: &Flags) -> Result<Self, Error> {
        let variables = std::env::vars_os().map(|(name, value)| {
            (
                name.to_string_lossy().into_owned(),
                value.to_string_lossy().into_owned(),
            )
        });
        Self::merge(Some(data_dir), file, variables, flags)
    }

    /// Parses the text of a settings file, ignoring the environment.
    ///
    /// # Errors
    /// See [`Settings::load`]. Errors name `origin` as their source.
    pub fn parse(text: &str, origin: Origin) -> Result<Self, Error> {
        let unreadable = |why: String| Error::new("settings", "not readable", why);
        let table: toml::Table = text
            .parse()
            .map_err(|error: toml::de::Error| unreadable(error.message().to_owned()))?;
        let values = Value::serialize(table).map_err(|error| unreadable(error.to_string()))?;
        let mut layers = Layers::default();
        layers.push(origin, values.into_dict().unwrap_or_default());
        layers.settings()
    }

    /// Converts a flag to the table that a settings file would have for it. The value is not checked.
    ///
    /// # Errors
    /// When TOML cannot hold the value.
    pub fn parse_flag(key: &str, text: &str) -> Result<toml::Table, Error> {
        let path = split_key(key)?;
        let table = toml::Table::try_from(nest(&path, from_variable(text, &path)));
        table.map_err(|error| Error::new(key, "not readable", error.to_string()))
    }

    /// The default of `node.data_dir`: `.hearth` in the project root, or an existing `hearth-data`.
    pub fn project_data_dir() -> PathBuf {
        project::data_dir()
    }

    /// The environment variables that look like settings but are not, such as those that Kubernetes sets for a service called `hearth`. They
    /// are ignored.
    pub fn unused_variables() -> Vec<String> {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok()?;
            let kind = variables::classify(&name, &value.to_string_lossy());
            (kind == VariableKind::Unused).then_some(name)
        });
        let mut names: Vec<_> = variables.collect();
        names.sort();
        names
    }

    /// Like [`Settings::load_in`], with the given environment.
    pub(super) fn merge(
        data_dir: Option<&Path>,
        file: Option<&Path>,
        variables: impl Iterator<Item = (String, String)>,
        flags: &Flags,
    ) -> Result<Self, Error> {
        let mut layers = Layers::default();
        if let Some(dir) = data_dir {
            let path = ["node", "data_dir"].map(str::to_owned);
            let value = Value::from(dir.to_string_lossy().into_owned());
            layers.push(Origin::Default, nest(&path, value));
        }
        if let Some(file) = file {
            layers.push(Origin::File(file.to_owned()), read_file(file)?);
        }
        let mut variables: Vec<_> = variables.collect();
        variables.sort();
        let known = |name: &str| aws::VARIABLES.iter().find(|(known, _)| *known == name);
        for (name, value) in &variables {
            // AWS programs treat an empty variable as not set.
            if let Some((_, field)) = known(name).filter(|_| !value.is_empty()) {
                let path = ["aws", field].map(str::to_owned);
                let value = from_variable(value, &path);
                layers.push(Origin::Environment(name.clone()), nest(&path, value));
            }
        }
        variables.retain(|(name, value)| variables::classify(name, value) == VariableKind::Setting);
        for (name, value) in variables {
            let path = variables::path(&name[VARIABLE_PREFIX.len()..]);
            let value = from_variable(&value, &path);
            layers.push(Origin::Environment(name), nest(&path, value));
        }
        for (key, value) in flags {
            let path = split_key(key)?;
            let value = match value.as_str() {
                Some(text) => from_variable(text, &path),
                None => Value::serialize(value)
                    .map_err(|error| Error::new(key, "not readable", error.to_string()))?,
            };
            layers.push(Origin::Flag, nest(&path, value));
        }
        layers.settings()
    }

    /// Sets the defaults that depend on other settings.
    fn derive(&mut self) -> Result<(), Error> {
        if self.node.advertise.is_none() {
            let host = self.listen.peer.ip();
            if host.is_unspecified() {
                let expected = format!(
                    "the host at which peers reach this node, because listen.peer is {}: start with --advertise HOST",
                    self.listen.peer
                );
                return Err(Error::new("node.advertise", NOT_SET, expected));
            }
            self.node.advertise = Some(host.to_string());
        }
        self.queue.backend = Some(self.queue.backend_for(&self.store));
        self.plugins.derive();
        Ok(())
    }

    /// Validates each section, and the dependencies between sections.
    ///
    /// # Errors
    /// When a setting is out of range or conflicts with another. The error names the first one.
    pub fn validate(&self) -> Result<(), Error> {
        self.node.check()?;
        self.listen.check()?;
        self.tls.check()?;
        self.auth.check()?;
        self.oidc.check(&self.auth)?;
        self.store.check()?;
        self.cluster.check()?;
        self.machine.check()?;
        self.limits.check()?;
        self.executor.check()?;
        self.containers.check()?;
        self.docker.check()?;
        self.lambda.check()?;
        self.packages.check()?;
        self.builds.check()?;
        self.http.check()?;
        self.cloud.check()?;
        self.aws.check()?;
        self.event_sources.check()?;
        self.queue.check(&self.store)?;
        self.executions.check()?;
        self.workflows.check()?;
        self.destinations.check()?;
        self.outbound.check()?;
        self.quotas.check()?;
        self.schedules.check()?;
        self.secrets.check()?;
        self.versions.check()?;
        self.domains.check()?;
        self.plugins.check()?;
        self.logs.check()?;
        self.telemetry.check()?;
        self.check_exposure()
    }

    /// The client listeners that other machines can reach without TLS. Their traffic is readable, including credentials.
    pub fn unencrypted_listeners(&self) -> Vec<&'static str> {
        let listeners = self.listen.client_listeners().into_iter();
        let listeners = listeners.zip(self.tls.schemes());
        let is_readable =
            |address: SocketAddr, scheme| scheme == "http" && !address.ip().is_loopback();
        listeners
            .filter(|((_, address), scheme)| is_readable(*address, *scheme))
            .map(|((key, _), _)| key)
            .collect()
    }

    /// Whether the node is set up to share its etcd with other nodes, and so waits for them when it starts.
    pub fn expects_peers(&self) -> bool {
        self.store.etcd.is_used() && self.cluster.secret_file.is_some()
    }

    /// Whether anyone on another machine can create an account.
    pub fn exposes_sign_up(&self) -> bool {
        self.auth.passwords
            && self.auth.sign_up == super::SignUp::Open
            && !self.listen.functions.ip().is_loopback()
    }

    /// Checks that all listeners that other machines can reach require a credential.
    fn check_exposure(&self) -> Result<(), Error> {
        let exposed = self
            .listen
            .client_listeners()
            .into_iter()
            .find(|(_, address)| !address.ip().is_loopback());
        if let (AuthMode::Off, Some((key, address))) = (self.auth.mode, exposed) {
            let expected = format!(
                "required, because other machines can reach {key} {address}: \
                 start with --auth required, or listen on 127.0.0.1"
            );
            return Err(Error::new("auth.mode", "off", expected));
        }
        if self.cluster.secret_file.is_some() {
            return Ok(());
        }
        let why = if !self.cluster.seeds.is_empty() {
            "cluster.seeds is set, and nodes need the same secret to connect".to_owned()
        } else if !self.listen.peer.ip().is_loopback() {
            format!("other machines can reach listen.peer {}", self.listen.peer)
        } else {
            return Ok(());
        };
        let expected = format!(
            "a file with the cluster's secret, because {why}: start with --cluster-secret-file FILE"
        );
        Err(Error::new("cluster.secret_file", NOT_SET, expected))
    }

    /// The settings as TOML, with secrets shown as `<redacted>`. Without secrets, the text can be loaded again.
    pub fn to_toml(&self) -> String {
        toml::to_string_pretty(self)
            .expect("settings are tables with text keys, of texts, numbers and lists")
    }
}

/// Reads a settings file. Errors name the line but do not show it, because it may contain a password.
fn read_file(file: &Path) -> Result<Dict, Error> {
    let text = support::input::read_text(file)
        .map_err(|why| Error::file(file, format!("a readable settings file: {why}")))?;
    let table: toml::Table = toml::from_str(&text).map_err(|error: toml::de::Error| {
        let line = error.span().map_or(1, |span| {
            text[..span.start.min(text.len())].matches('\n').count() + 1
        });
        Error::file(
            file,
            format!("TOML; line {line}: {}", error.message().replace('\n', " ")),
        )
    })?;
    let value = Value::serialize(&table).map_err(|error| Error::file(file, error.to_string()))?;
    Ok(value.into_dict().unwrap_or_default())
}

/// Splits the key of a flag at its dots. As in the file, a name in quotes may contain dots.
fn split_key(key: &str) -> Result<Vec<String>, Error> {
    if !key.contains(['"', '\'']) {
        return Ok(key.split('.').map(str::to_owned).collect());
    }
    let table: toml::Table = format!("{key} = 0").parse().map_err(|_| {
        let expected = r#"quotes around a whole name, as in node.labels."example.com/disk""#;
        Error::new(key, "not a valid key", expected).given_by(Origin::Flag)
    })?;
    let entries = std::iter::successors(table.iter().next(), |(_, below)| {
        below.as_table()?.iter().next()
    });
    Ok(entries.map(|(name, _)| name.clone()).collect())
}

/// Wraps a value in nested tables with these keys.
fn nest(path: &[String], value: Value) -> Dict {
    let Some((first, rest)) = path.split_first() else {
        return Dict::new();
    };
    let value = if rest.is_empty() {
        value
    } else {
        Value::from(nest(rest, value))
    };
    Dict::from([(first.clone(), value)])
}

/// Converts the text of a variable or flag to the type of its setting. String settings are not converted, so a password
/// of digits does not become a number. Values of the wrong type are rejected later, together with those from other
/// sources.
fn from_variable(text: &str, path: &[String]) -> Value {
    let parsed = || text.parse::<Value>().unwrap_or_else(|never| match never {});
    let kind = path
        .iter()
        .try_fold(&Settings::KIND, |kind, name| kind.under(name));
    match kind {
        Some(Kind::Bool) => text
            .trim()
            .parse::<bool>()
            .map_or_else(|_| Value::from(text), Value::from),
        Some(Kind::Whole) => text
            .trim()
            .parse::<i64>()
            .map_or_else(|_| Value::from(text), Value::from),
        Some(Kind::Number) => text
            .trim()
            .parse::<f64>()
            .map_or_else(|_| Value::from(text), Value::from),
        Some(Kind::List) if is_array(text) => parsed(),
        Some(Kind::List) => {
            let items = text
                .split(',')
                .map(str::trim)
                .filter(|item| !item.is_empty());
            Value::from(items.map(str::to_owned).collect::<Vec<_>>())
        }
        Some(Kind::Map(_) | Kind::Section(_) | Kind::Sections(_) | Kind::Free) => parsed(),
        _ => Value::from(text),
    }
}

/// Whether a list is written as an array. An IPv6 address with a port, such as `[fd00::1]:7400`, begins like one.
fn is_array(text: &str) -> bool {
    let rest = text.trim_start().strip_prefix('[');
    rest.is_some_and(|rest| {
        let host = rest.split_once("]:").map(|(host, _)| host);
        host.is_none_or(|host| host.parse::<std::net::Ipv6Addr>().is_err())
    })
}

/// Converts the numbers in `docker.host_ports` to strings, so that a port can be written either way.
fn quote_host_ports(settings: &mut Dict) {
    if let Some(Value::Dict(_, docker)) = settings.get_mut("docker")
        && let Some(Value::Array(_, ports)) = docker.get_mut("host_ports")
    {
        for port in ports {
            if let Some(number) = port.to_u128() {
                *port = Value::from(number.to_string());
            } else if matches!(port, Value::Num(..)) {
                *port = Value::from(show(port));
            }
        }
    }
}

/// The sources of settings. Later ones override earlier ones.
#[derive(Default)]
struct Layers {
    figment: Figment,
    origins: Vec<Origin>,
}

/// One source, for figment. The name in its metadata is its index in [`Layers::origins`].
struct Layer {
    index: usize,
    settings: Dict,
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.index.to_string())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Map::from([(Profile::Default, self.settings.clone())]))
    }
}

impl Layers {
    fn push(&mut self, origin: Origin, mut settings: Dict) {
        quote_host_ports(&mut settings);
        let index = self.origins.len();
        self.origins.push(origin);
        self.figment = std::mem::take(&mut self.figment).merge(Layer { index, settings });
    }

    fn settings(&self) -> Result<Settings, Error> {
        let merged = self
            .figment
            .data()
            .map_err(|error| Error::new("settings", "not readable", error.to_string()))?;
        let tree = Value::from(merged.get(&Profile::Default).cloned().unwrap_or_default());
        self.check_shape(&tree, &Settings::KIND, "")?;
        // `Figment::extract` would compile the deserializer of each section six times.
        let mut settings: Settings = tree.deserialize().map_err(|error| {
            // `check_shape` has succeeded, so this is a number that is out of range for its type.
            let value = error
                .path
                .iter()
                .try_fold(&tree, |value, name| under(value, name));
            let shown = value.map_or_default(show);
            let expected = format!("a value in range: {}", error.kind);
            Error::new(error.path.join("."), shown, expected)
                .given_by(value.map(|value| self.origin(value)).unwrap_or_default())
        })?;
        if settings.store.etcd.is_used() {
            let given = under(&tree, "executions");
            let is_given = |name: &str| given.and_then(|section| under(section, name)).is_some();
            let quota = settings.queue.storage_max;
            settings.executions.fit_defaults(quota, is_given);
        }
        settings
            .derive()
            .and_then(|()| settings.validate())
            .map_err(|error| {
                let given = error
                    .key
                    .split('.')
                    .try_fold(&tree, |value, name| under(value, name));
                let origin = given.map(|value| self.origin(value)).unwrap_or_default();
                error.given_by(origin)
            })?;
        Ok(settings)
    }

    fn origin(&self, value: &Value) -> Origin {
        // A table merged from several sources has no origin of its own, so use its first value's.
        if let Some(first) = value.as_dict().and_then(|table| table.values().next()) {
            return self.origin(first);
        }
        let name = self
            .figment
            .get_metadata(value.tag())
            .map(|metadata| metadata.name.as_ref());
        name.and_then(|name| self.origins.get(name.parse::<usize>().ok()?))
            .cloned()
            .unwrap_or_default()
    }

    /// Returns an error for unknown keys and values of the wrong type.
    fn check_shape(&self, value: &Value, kind: &Kind, key: &str) -> Result<(), Error> {
        if let (Some(table), Kind::Section(_) | Kind::Map(_)) = (value.as_dict(), kind) {
            for (name, value) in table {
                let key = if key.is_empty() {
                    name.clone()
                } else {
                    format!("{key}.{name}")
                };
                let Some(kind) = kind.under(name) else {
                    // The error does not show the value, because it may be a secret under a misspelt key.
                    let Kind::Section(fields) = kind else {
                        continue;
                    };
                    let origin = self.origin(value);
                    let mut expected = format!("one of the keys {}", names(fields));
                    if let Some(nearest) = nearest(&key, fields, &origin) {
                        expected = format!("{expected}; the nearest is {nearest}");
                    }
                    return Err(Error::new(key, "not known", expected).given_by(origin));
                };
                self.check_shape(value, kind, &key)?;
            }
            return Ok(());
        }
        if let (Some(items), Kind::Sections(fields)) = (value.as_array(), kind) {
            for (index, item) in items.iter().enumerate() {
                self.check_shape(item, &Kind::Section(fields), &format!("{key}.{index}"))?;
            }
            return Ok(());
        }
        if fits(value, kind) {
            return Ok(());
        }
        let shown = match kind {
            // A value in the place of a table may be a password.
            Kind::Secret | Kind::Section(_) | Kind::Sections(_) | Kind::Map(_) | Kind::Free => {
                Secret::REDACTED.to_owned()
            }
            _ => show(value),
        };
        Err(Error::new(key, shown, kind.expected()).given_by(self.origin(value)))
    }
}

/// Suggests the known key that is most similar to an unknown one. If that came from the environment, suggests a
/// variable name.
fn nearest(key: &str, fields: &[Field], origin: &Origin) -> Option<String> {
    if let Origin::Environment(variable) = origin {
        let known = variables::names();
        return protocol::nearest(variable, known.iter().map(String::as_str)).map(str::to_owned);
    }
    let (section, name) = match key.rsplit_once('.') {
        Some((section, name)) => (format!("{section}."), name),
        None => (String::new(), key),
    };
    let nearest = protocol::nearest(name, fields.iter().map(|field| field.name))?;
    Some(format!("{section}{nearest}"))
}

/// The value of a key in a table, or of an index in a list.
fn under<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    match value.as_array() {
        Some(items) => items.get(name.parse::<usize>().ok()?),
        None => value.as_dict()?.get(name),
    }
}

/// Whether a value has the right type for its kind.
fn fits(value: &Value, kind: &Kind) -> bool {
    let text = value.as_str();
    let whole = || value.to_i128();
    match kind {
        Kind::Text | Kind::Path | Kind::Secret => text.is_some(),
        Kind::Bool => value.to_bool().is_some(),
        Kind::Whole => whole().is_some_and(|number| number >= 0) || value.to_u128().is_some(),
        Kind::Number => value.to_f64().is_some_and(f64::is_finite) || whole().is_some(),
        Kind::Duration => text.is_some_and(|text| humantime::parse_duration(text).is_ok()),
        Kind::Size => text.map_or_else(
            || whole().is_some_and(|number| u64::try_from(number).is_ok()),
            |text| text.parse::<bytesize::ByteSize>().is_ok(),
        ),
        Kind::Address => text.is_some_and(|text| text.parse::<std::net::SocketAddr>().is_ok()),
        Kind::Choice(names) => text.is_some_and(|text| names.contains(&text)),
        Kind::List => value
            .as_array()
            .is_some_and(|items| items.iter().all(|item| item.as_str().is_some())),
        Kind::Free => value.as_dict().is_some(),
        Kind::Map(_) | Kind::Section(_) | Kind::Sections(_) => false,
    }
}

/// A value as text, for messages.
fn show(value: &Value) -> String {
    match value {
        Value::String(_, text) => format!("{text:?}"),
        Value::Char(_, letter) => format!("{:?}", letter.to_string()),
        Value::Bool(_, truth) => truth.to_string(),
        Value::Num(..) => value.to_i128().map_or_else(
            || {
                value
                    .to_f64()
                    .map_or_else(|| "a number".into(), |number| number.to_string())
            },
            |number| number.to_string(),
        ),
        Value::Empty(..) => "nothing".into(),
        Value::Dict(..) => "a table".into(),
        Value::Array(_, items) => format!(
            "[{}]",
            items.iter().map(show).collect::<Vec<_>>().join(", ")
        ),
    }
}

#[cfg(test)]
mod tests;
