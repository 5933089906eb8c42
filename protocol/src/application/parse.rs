//! Converts an application's spec into validated records.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use super::{ApplicationSpec, FunctionSpec, LIVE_ALIAS, ReleasedFunction, VersionCheck};
use crate::domain::Domain;
use crate::function::Function;
use crate::id::{AliasName, FunctionId, Space};
use crate::invocation::Call;
use crate::json::UnknownField;
use crate::record::Record;
use crate::schedule::ScheduleRecord;
use crate::subscription::Subscription;
use crate::workload::Workload;

const COMMIT_LEN_MAX: usize = 200;

/// How long a release command may run: ten minutes.
const COMMAND_TIMEOUT_MS: u32 = 600_000;

/// Why a spec is invalid. The message begins with the field's path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Invalid {
    /// The path of the invalid field.
    pub field: String,
    /// What is wrong.
    pub message: String,
}

/// A field of a [`FunctionSpec`], and what is wrong with it.
type FieldError = (&'static str, String);

/// The alias [`LIVE_ALIAS`].
///
/// # Panics
/// Never: the name is valid.
pub fn live_alias() -> AliasName {
    LIVE_ALIAS.parse().expect("the name is valid")
}

impl ApplicationSpec {
    /// Reads and checks the records of each function.
    ///
    /// # Errors
    /// [`Invalid`], with the first field that is wrong.
    pub fn records(
        &self,
        space: &Space,
    ) -> Result<BTreeMap<FunctionId, ReleasedFunction>, Invalid> {
        if self.functions.is_empty() {
            return Err(Invalid {
                field: "functions".to_owned(),
                message: "functions is empty, expected at least one function".to_owned(),
            });
        }
        let commit = self.commit.as_deref().unwrap_or_default();
        if commit.len() > COMMIT_LEN_MAX || commit.contains(char::is_control) {
            return Err(Invalid {
                field: "commit".to_owned(),
                message: format!(
                    "commit is {commit:?}, expected at most {COMMIT_LEN_MAX} bytes without control characters"
                ),
            });
        }
        let mut functions = BTreeMap::new();
        let mut keys = BTreeSet::new();
        for (id, spec) in &self.functions {
            let invalid = |(field, why): FieldError| Invalid {
                field: format!("functions.{id}.{field}"),
                message: format!("functions.{id}.{field}: {why}"),
            };
            let function = spec.records(space, id).map_err(invalid)?;
            require_unique("domains", &function.domains, &mut keys).map_err(invalid)?;
            require_unique("subscriptions", &function.subscriptions, &mut keys).map_err(invalid)?;
            require_unique("schedules", &function.schedules, &mut keys).map_err(invalid)?;
            functions.insert(id.clone(), function);
        }
        Ok(functions)
    }
}

impl FunctionSpec {
    fn records(&self, space: &Space, id: &FunctionId) -> Result<ReleasedFunction, FieldError> {
        let body = Value::Object(self.function.clone()).to_string();
        let (mut record, unknown) =
            Function::parse_with_unknown(space.as_str(), Some(id.as_str()), body.as_bytes())
                .map_err(|why| ("function", why.to_string()))?;
        reject_unknown("function", &unknown)?;
        record.fill_hops_max(None);
        record.fill_freeze(None);
        if let (Some(_), Some(domain)) = (&record.health, self.domains.first()) {
            record
                .health_host
                .get_or_insert_with(|| domain.host().to_owned());
        }
        let takes_calls = Workload::of(&record).takes_calls();
        let callers = [
            ("domains", self.domains.len()),
            ("subscriptions", self.subscriptions.len()),
            ("schedules", self.schedules.len()),
        ];
        if let Some((field, _)) = callers
            .into_iter()
            .find(|(_, count)| !takes_calls && *count > 0)
        {
            return Err((
                field,
                "must be empty, because a worker takes no calls".to_owned(),
            ));
        }
        if let Some(VersionCheck::Health(path) | VersionCheck::Responds(path)) = &self.check {
            let call = Call {
                target: path.clone(),
                ..Call::default()
            };
            if !call.is_well_formed() {
                let why = format!("the path is {path:?}, expected one such as /healthz");
                return Err(("check", why));
            }
        }
        let mut function = ReleasedFunction {
            record,
            version: None,
            check: self.check.clone(),
            has_job_trial: false,
            command: self.release.clone(),
            uses_entrypoint: self.release_entrypoint,
            temporary: self.temporary.clone(),
            image_volumes: None,
            domains: Vec::new(),
            subscriptions: Vec::new(),
            schedules: Vec::new(),
        };
        function.check_command().map_err(|why| ("release", why))?;
        check_temporary(&self.temporary).map_err(|why| ("temporary", why))?;
        if let Some(jwt) = &self.jwt {
            jwt.check().map_err(|why| ("jwt", why))?;
        }
        function.domains = Domain::of_spec(self, space, id)?;
        for fields in &self.subscriptions {
            let sent = Value::Object(fields.clone());
            reject_unknown("subscriptions", &Subscription::unknown_fields(&sent))?;
            let body = with_target(fields, id);
            let mut subscription = Subscription::parse(space.as_str(), body.as_bytes())
                .map_err(|why| ("subscriptions", why.to_string()))?;
            subscription.fill_when_full(None);
            function.subscriptions.push(subscription);
        }
        for fields in &self.schedules {
            let mut named = fields.clone();
            let derive = || Value::from(schedule_id(fields, id));
            named.entry("scheduleId").or_insert_with(derive);
            let body = with_target(&named, id);
            let schedule = ScheduleRecord::parse(space.as_str(), None, body.as_bytes());
            let schedule = schedule.map_err(|why| ("schedules", why.to_string()))?;
            function.schedules.push(schedule);
        }
        function.has_job_trial =
            self.trial || (function.is_scheduled_job() && function.check.is_some());
        Ok(function)
    }
}

impl ReleasedFunction {
    /// Whether schedules are the function's only triggers.
    pub fn is_scheduled_job(&self) -> bool {
        !self.schedules.is_empty() && self.domains.is_empty() && self.subscriptions.is_empty()
    }

    /// Whether the function has a release command.
    pub fn has_command(&self) -> bool {
        self.uses_entrypoint || !self.command.is_empty()
    }

    fn check_command(&self) -> Result<(), String> {
        match self.command_record() {
// The function's own texts were checked before, so an error is about the command.
Some(record) => record.check_templates().map_err(|why| {
let why = why.0.replacen("provider.entrypoint", "release", 1);
why.replacen("provider.command", "release", 1) }),
None if self.uses_entrypoint => Err("releaseEntrypoint is supported only for containers without a zip archive".to_owned()),
None if self.has_command() => Err("release commands are supported only for processes and for containers without a zip archive".to_owned()),
None => Ok(()), }
    }

    /// The record that runs the release command once; `None` without a command, or if the function cannot run one.
    pub fn command_record(&self) -> Option<Function> {
        let mut record = match self.command.clone() {
            arguments if self.uses_entrypoint => self.record.with_arguments(arguments)?,
            command if command.is_empty() => return None,
            command => self.record.with_command(command)?,
        };
        record.limits.get_or_insert_default().timeout_ms = Some(COMMAND_TIMEOUT_MS);
        Some(record)
    }

    /// The function's `$LATEST` record. It has no `scaling.min`, because the live version runs those instances.
    pub fn current_record(&self) -> Function {
        let mut record = self.record.clone();
        if Workload::of(&record).is_resident() {
            record.scaling.get_or_insert_default().min = Some(0);
        } else if let Some(scaling) = &mut record.scaling {
            scaling.min = None;
        }
        record
    }
}

/// An application tolerates no unknown field, since no client of Event Gateway sends one.
fn reject_unknown(field: &'static str, unknown: &[UnknownField]) -> Result<(), FieldError> {
    let first = unknown.first();
    first.map_or(Ok(()), |unknown| Err((field, unknown.rejection())))
}

fn check_temporary(paths: &[String]) -> Result<(), String> {
    let is_invalid =
        |path: &&String| !path.starts_with('/') || path.split('/').any(|part| part == "..");
    match paths.iter().find(is_invalid) {
        Some(path) => Err(format!(
            "the path is {path:?}, expected an absolute one without \"..\", such as /data"
        )),
        None => Ok(()),
    }
}

/// Returns a trigger's JSON with the function's live alias as its target.
fn with_target(fields: &Map<String, Value>, id: &FunctionId) -> String {
    let mut fields = fields.clone();
    fields.insert("functionId".to_owned(), id.as_str().into());
    fields.insert("alias".to_owned(), LIVE_ALIAS.into());
    Value::Object(fields).to_string()
}

/// Derives an id that stays the same while a schedule fires the same events at the same times.
fn schedule_id(fields: &Map<String, Value>, function: &FunctionId) -> String {
    let parts = ["cron", "timeZone", "every", "eventType", "data"].map(|name| fields.get(name));
    let hash = Sha256::digest(serde_json::json!([function, parts]).to_string());
    format!("{:.100}-{}", function.as_str(), hex::encode(&hash[..4]))
}

fn require_unique<R: Record>(
    field: &'static str,
    records: &[R],
    keys: &mut BTreeSet<String>,
) -> Result<(), FieldError> {
    for record in records {
        if !keys.insert(record.key()) {
            let noun = R::NOUN;
            let id = record.id();
            return Err((field, format!("{noun} \"{id}\" is named twice")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn web(mut fields: Value) -> Result<ReleasedFunction, Invalid> {
        if fields.get("function").is_none() {
            let provider = json!({"image": "web", "port": 80, "command": ["serve"]});
            fields["function"] =
                json!({"type": "container", "provider": provider, "scaling": {"min": 2}});
        }
        let spec = json!({"functions": {"web": fields}});
        let spec: ApplicationSpec = serde_json::from_value(spec).unwrap();
        let mut functions = spec.records(&Space::default_space())?;
        Ok(functions.remove("web").unwrap())
    }

    #[test]
    fn errors_begin_with_their_field() {
        let webhook = json!({"type": "http", "provider": {"url": "http://a.example"}});
        for (fields, field) in [
            (json!({"function": {"type": "container"}}), "function"),
            (json!({"check": {"health": "healthz"}}), "check"),
            (json!({"check": {"responds": "/a b"}}), "check"),
            (json!({"function": webhook, "release": ["a"]}), "release"),
            (json!({"domains": ["a.example", "A.example"]}), "domains"),
            (json!({"temporary": ["data"]}), "temporary"),
            (json!({"subscriptions": [{}]}), "subscriptions"),
            (json!({"schedules": [{"cron": "never"}]}), "schedules"),
        ] {
            let Invalid {
                field: path,
                message: why,
            } = web(fields).unwrap_err();
            assert_eq!(path, format!("functions.web.{field}"));
            let expected = format!("functions.web.{field}: ");
            assert!(why.starts_with(&expected), "{why}");
        }
    }

    #[test]
    fn fields_that_event_gateway_routes_tolerate_are_rejected() {
        let webhook = json!({"type": "http", "provider": {"url": "http://a.example"}, "colour": 1});
        for fields in [
            json!({"function": webhook}),
            json!({"subscriptions": [{"event": "a", "colour": 1}]}),
        ] {
            let why = web(fields).unwrap_err().message;
            assert!(why.contains(r#"unknown field "colour", expected"#), "{why}");
        }
    }

    #[test]
    fn derived_schedule_id_ignores_order_and_settings() {
        let ids = |schedules: Value| {
            let function = web(json!({"schedules": schedules})).unwrap();
            Vec::from_iter(function.schedules.iter().map(Record::id))
        };
        let before = ids(json!([{"every": "1h"}, {"every": "2h"}]));
        let after = ids(json!([{"every": "2h", "enabled": false}, {"every": "1h"}]));
        assert_eq!((&before[0], &before[1]), (&after[1], &after[0]));
        let named = ids(json!([{"every": "1h", "scheduleId": "hourly"}]));
        assert_eq!(named[0].as_str(), "hourly");
    }

    #[test]
    fn command_replaces_the_entry_point_and_only_the_version_keeps_instances() {
        let function = web(json!({"release": ["migrate", "up"]})).unwrap();
        let command = function.command_record().unwrap();
        assert_eq!(
            json!(command)["provider"],
            json!({"image": "web", "contract": "stdio", "entrypoint": ["migrate", "up"]})
        );
        let records = [&function.record, &function.current_record(), &command];
        assert_eq!(records.map(|record| record.scaling().min), [2, 0, 0]);
    }
}
