//! Converts a function's record to AWS's `FunctionConfiguration`, and applies the changes that a client sends.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use catalog::Versioned;
use gateway_core::{AwsKind, Error};
use protocol::Function;
use protocol::function::{
    ContainerProvider, DURABLE_SECONDS_MAX, DurableSpec, Provider, RETENTION_DAYS_MAX, Text,
};
use protocol::version::LATEST;
use serde_json::{Map, Value, json};

use crate::code::CodeReference;
use crate::context::Context;
use crate::sent::{RequestBody, refuse};

mod package;
mod stored;

/// The prefix of AWS values in a record's metadata; no tag may begin with it.
const AWS_PREFIX: &str = "aws:";
const ROLE: &str = "aws:role";
const DESCRIPTION: &str = "aws:description";
const MODIFIED: &str = "aws:lastModified";
/// Set while the last `Environment` that a client sent is empty: AWS then returns it.
const EMPTY_ENVIRONMENT: &str = "aws:emptyEnvironment";
const DELIVERY_MODIFIED: &str = "aws:eventInvokeConfigLastModified";

/// AWS's limit of tags for one function or mapping.
pub(crate) const TAGS_MAX: usize = 50;

/// Lambda's default timeout, in seconds.
const TIMEOUT_SECONDS: u32 = 3;

/// The minimum and default `MemorySize`, in MiB.
const MEMORY_MB_MIN: u32 = 128;

/// The longest description, in characters.
const DESCRIPTION_CHARACTERS_MAX: usize = 256;

/// The changes to a function that a client requests, except for its code.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    role: Option<String>,
    description: Option<String>,
    timeout_seconds: Option<u32>,
    memory_mb: Option<u32>,
    env: Option<BTreeMap<String, String>>,
    image: Option<ImageConfig>,
    durable: Option<DurableSpec>,
    package: package::PackageChanges,
    stored: stored::StoredMembers,
}

/// How an image is started. It is replaced as a whole.
#[derive(Debug, Default, PartialEq)]
struct ImageConfig {
    entrypoint: Vec<String>,
    command: Vec<String>,
    working_directory: Option<String>,
}

impl Changes {
    /// Takes the configuration members from a request body.
    ///
    /// # Errors
    /// Names the first invalid member.
    pub(crate) async fn take(context: &Context, sent: &mut RequestBody) -> Result<Self, Error> {
        let env = match sent.object("Environment")? {
            None => None,
            Some(mut environment) => {
                let variables = environment.texts("Variables")?;
                environment.finish("Environment.")?;
                Some(variables.unwrap_or_default())
            }
        };
        let image = match sent.object("ImageConfig")? {
            None => None,
            Some(mut config) => {
                let image = ImageConfig {
                    entrypoint: config.list("EntryPoint")?.unwrap_or_default(),
                    command: config.list("Command")?.unwrap_or_default(),
                    working_directory: config
                        .text("WorkingDirectory")?
                        .filter(|path| !path.is_empty()),
                };
                config.finish("ImageConfig.")?;
                Some(image)
            }
        };
        let seconds_max =
            u32::try_from(context.shared.lambda.timeout_max.as_secs()).unwrap_or(u32::MAX);
        let mb_max =
            u32::try_from(context.shared.lambda.memory_max.as_u64() >> 20).unwrap_or(u32::MAX);
        Ok(Self {
            role: sent.text("Role")?,
            description: sent.short_text("Description", DESCRIPTION_CHARACTERS_MAX)?,
            timeout_seconds: sent.number("Timeout", (1, seconds_max))?,
            memory_mb: sent.number("MemorySize", (MEMORY_MB_MIN, mb_max))?,
            env,
            image,
            durable: take_durable(sent)?,
            stored: stored::StoredMembers::take(sent)?,
            package: package::PackageChanges::take(context, sent).await?,
        })
    }

    /// The `provider` of a new function with this code.
    ///
    /// # Errors
    /// When an archive comes without runtime or handler.
    pub(crate) fn new_provider(&self, code: &CodeReference) -> Result<Value, Error> {
        match code {
            CodeReference::Image(image) => Ok(json!({"image": image, "contract": "lambda"})),
            CodeReference::Zip(archive) => self.package.new_provider(*archive),
        }
    }

    /// Whether the changes set a runtime, whose base image must be resolved.
    pub(crate) fn has_runtime(&self) -> bool {
        self.package.runtime.is_some()
    }

    /// Adds Lambda's defaults for a new function.
    pub(crate) fn with_defaults(self) -> Self {
        Self {
            timeout_seconds: self.timeout_seconds.or(Some(TIMEOUT_SECONDS)),
            memory_mb: self.memory_mb.or(Some(MEMORY_MB_MIN)),
            ..self
        }
    }

    /// Applies the changes to a function.
    ///
    /// # Errors
    /// Fails if the function's type does not support a setting.
    pub(crate) fn apply(&self, function: &mut Function) -> Result<(), Error> {
        if let Some(seconds) = self.timeout_seconds {
            function.limits.get_or_insert_default().timeout_ms = Some(seconds.saturating_mul(1000));
        }
        if let Some(mb) = self.memory_mb {
            crate::defaults::set_memory(function, mb);
        }
        if let Some(image) = &self.image {
            image.apply(function)?;
        }
        if let Some(sent) = self.durable {
            let spec = function.durable.get_or_insert_default();
            spec.execution_timeout_seconds = sent
                .execution_timeout_seconds
                .or(spec.execution_timeout_seconds);
            spec.retention_days = sent.retention_days.or(spec.retention_days);
        }
        self.package.apply(function)?;
        set_metadata(function, ROLE, self.role.as_deref());
        set_metadata(function, DESCRIPTION, self.description.as_deref());
        let is_empty = self.env.as_ref().map(BTreeMap::is_empty);
        let marker = is_empty.map(|is_empty| if is_empty { "true" } else { "" });
        set_metadata(function, EMPTY_ENVIRONMENT, marker);
        let mut env = self.env.clone().unwrap_or_else(|| environment(function));
        self.stored.apply(function);
        env.extend(stored::log_variables(function));
        let env = keep_templates(env, function);
        match &mut function.provider {
            Provider::Container(container) => container.env = env,
            Provider::Process(process) => process.env = env,
            _ if self.env.is_some() => return Err(unsupported_setting(function, "Environment")),
            _ => {}
        }
        Ok(())
    }
}

impl ImageConfig {
    fn apply(&self, function: &mut Function) -> Result<(), Error> {
        let Provider::Container(container) = &mut function.provider else {
            return Err(unsupported_setting(function, "ImageConfig"));
        };
        if container.package.is_none() {
            container.entrypoint = Text::list(&self.entrypoint);
            container.command = Text::list(&self.command);
            container
                .working_directory
                .clone_from(&self.working_directory);
        } else if *self != Self::default() {
            return Err(refuse(
                "ImageConfig is set, expected none for PackageType Zip",
            ));
        }
        Ok(())
    }
}

fn take_durable(sent: &mut RequestBody) -> Result<Option<DurableSpec>, Error> {
    let Some(mut config) = sent.object("DurableConfig")? else {
        return Ok(None);
    };
    let spec = DurableSpec {
        execution_timeout_seconds: config.number("ExecutionTimeout", (1, DURABLE_SECONDS_MAX))?,
        retention_days: config.number("RetentionPeriodInDays", (1, RETENTION_DAYS_MAX))?,
    };
    config.finish("DurableConfig.")?;
    // An empty member has always been accepted, and changes nothing.
    Ok(Some(spec).filter(|spec| *spec != DurableSpec::default()))
}

/// The variables that a client has set.
fn environment(function: &Function) -> BTreeMap<String, String> {
    let derived = stored::log_variables(function);
    let all = function.env().into_iter().flatten();
    all.filter(|(name, _)| !derived.contains_key(*name))
        .map(|(name, value)| (name.clone(), value.to_string()))
        .collect()
}

/// This API shows a template as plain text. A variable that a client sends back unchanged stays a template.
fn keep_templates(env: BTreeMap<String, String>, function: &Function) -> BTreeMap<String, Text> {
    let convert = |(name, value): (String, String)| {
        let stored = function.env().and_then(|stored| stored.get(&name));
        let unchanged = stored.filter(|stored| stored.as_str() == value).cloned();
        (name, unchanged.unwrap_or(Text::Plain(value)))
    };
    env.into_iter().map(convert).collect()
}

fn unsupported_setting(function: &Function, member: &str) -> Error {
    let id = &function.function_id;
    let type_name = function.type_name();
    Error::aws(
        AwsKind::InvalidParameterValue,
        format!("{member} is not supported for function {id}, which is of type {type_name}"),
    )
}

/// Sets a metadata entry. An empty string removes it, and `None` leaves it unchanged.
fn set_metadata(function: &mut Function, name: &str, text: Option<&str>) {
    let Some(text) = text else { return };
    let metadata = function.metadata.get_or_insert_default();
    if text.is_empty() {
        metadata.remove(name);
    } else {
        metadata.insert(name.to_owned(), text.to_owned());
    }
}

/// Updates the function's modification time.
pub(crate) fn note_change(function: &mut Function) {
    set_metadata(function, MODIFIED, Some(&time(support::clock::now())));
}

/// Updates or removes the modification time of the event invoke configuration.
pub(crate) fn note_delivery(function: &mut Function, is_set: bool) {
    let now = is_set.then(|| time(support::clock::now()));
    set_metadata(function, DELIVERY_MODIFIED, Some(&now.unwrap_or_default()));
}

/// When a client of this API last changed the event invoke configuration, in seconds since 1970.
pub(crate) fn delivery_modified(function: &Function) -> Option<f64> {
    let text = function.metadata.as_ref()?.get(DELIVERY_MODIFIED)?;
    let moment = humantime::parse_rfc3339(&text.replace("+0000", "Z")).ok()?;
    Some(moment.duration_since(UNIX_EPOCH).ok()?.as_secs_f64())
}

/// A time in AWS's format: `2026-01-02T03:04:05.678+0000`.
pub(crate) fn time(moment: SystemTime) -> String {
    let text = humantime::format_rfc3339_millis(moment).to_string();
    text.replace('Z', "+0000")
}

/// AWS's name for the node's architecture, which images must match.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "aarch64" => "arm64",
        other => other,
    }
}

/// Takes the tags from a request body.
///
/// # Errors
/// When a name is empty, or reserved for AWS's own values.
pub(crate) fn take_tags(sent: &mut RequestBody) -> Result<BTreeMap<String, String>, Error> {
    let tags = sent.texts("Tags")?.unwrap_or_default();
    match tags
        .keys()
        .find(|name| name.is_empty() || name.starts_with(AWS_PREFIX))
    {
        None => Ok(tags),
        Some(name) => Err(Error::aws(
            AwsKind::InvalidParameterValue,
            format!(
                "Tags contains the invalid name {name:?}: names must not be empty or begin with aws:"
            ),
        )),
    }
}

/// A function's metadata without the AWS values.
pub(crate) fn tags(function: &Function) -> Map<String, Value> {
    let metadata = function.metadata.iter().flatten();
    let tags = metadata.filter(|(name, _)| !name.starts_with(AWS_PREFIX));
    tags.map(|(name, value)| (name.clone(), json!(value)))
        .collect()
}

/// The revision of a record as AWS's `RevisionId`.
pub(crate) fn revision_id(stored: &Versioned<Function>) -> String {
    stored.revision.0.to_string()
}

/// A function as AWS's `FunctionConfiguration`.
pub(crate) fn to_json(context: &Context, stored: &Versioned<Function>) -> Map<String, Value> {
    let function = &stored.record;
    let limits = function.limits();
    let metadata = |name: &str| function.metadata.as_ref()?.get(name);
    let seconds = limits.timeout.as_millis().div_ceil(1000);
    let version = function.version.map(|version| version.to_string());
    let Value::Object(mut fields) = json!({
        "FunctionName": function.function_id,
        "FunctionArn": context.arn(&function.function_id, version.as_deref()),
        "CodeSize": 0,
        "Description": metadata(DESCRIPTION).map_or("", String::as_str),
        // AWS always returns a time; for functions that another API created, it is unknown.
        "LastModified": metadata(MODIFIED).cloned().unwrap_or_else(|| time(UNIX_EPOCH)),
        "Timeout": u64::try_from(seconds).unwrap_or(u64::MAX),
        "MemorySize": limits.memory_mb,
        "Version": version.as_deref().unwrap_or(LATEST),
        "RevisionId": revision_id(stored),
        // A record is only stored after its image was found, so the function can run.
        "State": "Active",
        "LastUpdateStatus": "Successful",
    }) else {
        unreachable!("the macro makes an object")
    };
    if let Some(role) = metadata(ROLE) {
        fields.insert("Role".to_owned(), json!(role));
    }
    let mut more = stored::fields(function);
    more.extend(function.durable.map(|spec| {
        let config = json!({"ExecutionTimeout": spec.timeout_seconds(), "RetentionPeriodInDays": spec.retention_days()});
        ("DurableConfig", config)
    }));
    if let Provider::Container(container) = &function.provider {
        more.push(("Architectures", json!([architecture()])));
        match &container.package {
            Some(package) => more.extend(package::fields(context, container, package)),
            None => fields.extend(image_fields(container)),
        }
    }
    fields.extend(
        more.into_iter()
            .map(|(name, value)| (name.to_owned(), value)),
    );
    let env = environment(function);
    if !env.is_empty() || metadata(EMPTY_ENVIRONMENT).is_some() {
        fields.insert("Environment".to_owned(), json!({"Variables": env}));
    }
    fields
}

fn image_fields(container: &ContainerProvider) -> Map<String, Value> {
    let mut fields = Map::new();
    fields.insert("PackageType".to_owned(), json!("Image"));
    if let Some(hash) = hash(container) {
        fields.insert("CodeSha256".to_owned(), json!(hash));
    }
    let mut config = Map::new();
    if !container.entrypoint.is_empty() {
        config.insert(
            "EntryPoint".to_owned(),
            json!(Text::strings(&container.entrypoint)),
        );
    }
    if !container.command.is_empty() {
        config.insert(
            "Command".to_owned(),
            json!(Text::strings(&container.command)),
        );
    }
    if let Some(path) = &container.working_directory {
        config.insert("WorkingDirectory".to_owned(), json!(path));
    }
    if !config.is_empty() {
        let response = json!({"ImageConfig": config});
        fields.insert("ImageConfigResponse".to_owned(), response);
    }
    fields
}

fn hash(container: &ContainerProvider) -> Option<&str> {
    let digest = container.digest.as_deref()?;
    Some(digest.trim_prefix("sha256:"))
}

/// The hash of a function's archive or image, if it has one.
pub(crate) fn code_hash(function: &Function) -> Option<String> {
    if let Some(package) = function.package() {
        return Some(super::code::sha256(&package.code));
    }
    match &function.provider {
        Provider::Container(container) => hash(container).map(str::to_owned),
        _ => None,
    }
}

/// The location of a function's image.
pub(crate) fn code(function: &Function) -> Value {
    let Provider::Container(container) = &function.provider else {
        return json!({});
    };
    let image = &container.image;
    // A tag follows the last slash, a digest follows an @.
    let name = image.split_once('@').map_or(&**image, |(name, _)| name);
    let name = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    };
    let resolved = container.digest.as_ref();
    let resolved = resolved.map(|digest| format!("{name}@{digest}"));
    json!({"RepositoryType": "OCI", "ImageUri": image, "ResolvedImageUri": resolved})
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn timestamps_have_aws_format() {
        let moment = UNIX_EPOCH + Duration::from_millis(1_767_323_045_678);
        assert_eq!(time(moment), "2026-01-02T03:04:05.678+0000");
        assert_eq!(time(UNIX_EPOCH), "1970-01-01T00:00:00.000+0000");
    }
}
