//! The members of a configuration that concern other services of AWS. They are checked, stored in the metadata and returned, so
//! that deploy tools find what they sent. Only `EphemeralStorage`, `DeadLetterConfig`, and the format and level of
//! `LoggingConfig`, have an effect.

use std::collections::BTreeMap;

use gateway_core::Error;
use protocol::Function;
use protocol::destination::MessageArn;
use protocol::function::Provider;
use serde_json::{Map, Value, json};

use super::set_metadata;
use crate::sent::{RequestBody, is_empty, mismatch, refuse};

/// The valid values of a field.
enum Shape {
    Choice(&'static [&'static str]),
    Number(u32, u32),
    Text,
    Texts,
    /// The ARN of a standard queue or topic, or an empty string.
    MessageArn,
    Flag,
}

/// The members that are objects, with their fields.
const OBJECTS: [(&str, &[(&str, Shape)]); 6] = [
    (
        "TracingConfig",
        &[("Mode", Shape::Choice(&["Active", "PassThrough"]))],
    ),
    (STORAGE, &[("Size", Shape::Number(512, 32_768))]),
    (
        "SnapStart",
        &[("ApplyOn", Shape::Choice(&["PublishedVersions", "None"]))],
    ),
    (DEAD_LETTERS, &[("TargetArn", Shape::MessageArn)]),
    (
        VPC,
        &[
            ("SubnetIds", Shape::Texts),
            ("SecurityGroupIds", Shape::Texts),
            ("Ipv6AllowedForDualStack", Shape::Flag),
        ],
    ),
    (
        LOGGING,
        &[
            ("LogFormat", Shape::Choice(&["JSON", "Text"])),
            (
                "ApplicationLogLevel",
                Shape::Choice(&["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL"]),
            ),
            ("SystemLogLevel", Shape::Choice(&["DEBUG", "INFO", "WARN"])),
            ("LogGroup", Shape::Text),
        ],
    ),
];
const LOGGING: &str = "LoggingConfig";
const STORAGE: &str = "EphemeralStorage";
const DEAD_LETTERS: &str = "DeadLetterConfig";
const VPC: &str = "VpcConfig";
const KMS_KEY: &str = "KMSKeyArn";

/// The members that a client sent. Each replaces the stored one; an empty one removes it, but AWS returns an empty `VpcConfig`.
#[derive(Debug, Default)]
pub(super) struct StoredMembers(Vec<(&'static str, Value)>);

impl StoredMembers {
    pub(super) fn take(sent: &mut RequestBody) -> Result<Self, Error> {
        let mut members = Vec::from_iter(sent.text(KMS_KEY)?.map(|arn| (KMS_KEY, json!(arn))));
        for (member, shapes) in OBJECTS {
            let Some(mut object) = sent.object(member)? else {
                continue;
            };
            let mut fields = Map::new();
            for (name, shape) in shapes {
                fields.extend(
                    shape
                        .take(&mut object, name)?
                        .map(|value| ((*name).to_owned(), value)),
                );
            }
            object.finish(&format!("{member}."))?;
            if member == LOGGING {
                complete_log_levels(&mut fields)?;
            }
            let mut value = Value::from(fields);
            if member == VPC && is_empty(&value) {
                value = json!({"SubnetIds": [], "SecurityGroupIds": [], "VpcId": "", "Ipv6AllowedForDualStack": false});
            }
            members.push((member, value));
        }
        Ok(Self(members))
    }

    pub(super) fn apply(&self, function: &mut Function) {
        for (member, value) in &self.0 {
            if *member == DEAD_LETTERS {
                let arn = value["TargetArn"].as_str().unwrap_or_default();
                function.set_dead_letter_target(arn.parse().ok().as_ref());
            }
            let is_limit =
                *member == STORAGE && matches!(function.provider, Provider::Container(_));
            if is_limit {
                let size = value["Size"].as_u64().and_then(|size| size.try_into().ok());
                function.limits.get_or_insert_default().disk_mb = size;
            }
            let text = if is_limit || (is_empty(value) && *member != VPC) {
                String::new()
            } else {
                value.to_string()
            };
            set_metadata(function, &metadata_name(member), Some(&text));
        }
    }
}

impl Shape {
    fn take(&self, object: &mut RequestBody, name: &str) -> Result<Option<Value>, Error> {
        Ok(match self {
            Self::Choice(choices) => match object.text(name)? {
                Some(text) if !choices.contains(&text.as_str()) => {
                    return Err(mismatch(
                        name,
                        &json!(text),
                        &format!("one of {}", choices.join(", ")),
                    ));
                }
                text => text.map(Value::from),
            },
            Self::Number(min, max) => object.number(name, (*min, *max))?.map(Value::from),
            Self::Text => object.text(name)?.map(Value::from),
            Self::Texts => object.list(name)?.map(Value::from),
            Self::MessageArn => match object.text(name)? {
                Some(arn) if !arn.is_empty() && arn.parse::<MessageArn>().is_err() => {
                    return Err(refuse(format!(
                        "{name} is {arn:?}, expected the ARN of a standard SQS queue or SNS topic"
                    )));
                }
                arn => arn.map(Value::from),
            },
            Self::Flag => Some(object.flag(name)?.into()),
        })
    }
}

/// The stored members of a function, with AWS's defaults.
pub(super) fn fields(function: &Function) -> Vec<(&'static str, Value)> {
    let mut fields = BTreeMap::from([
        ("TracingConfig", json!({"Mode": "PassThrough"})),
        (STORAGE, json!({"Size": 512})),
        (
            "SnapStart",
            json!({"ApplyOn": "None", "OptimizationStatus": "Off"}),
        ),
        (
            LOGGING,
            json!({"LogFormat": "Text", "LogGroup": format!("/aws/lambda/{}", function.function_id)}),
        ),
    ]);
    for member in OBJECTS
        .map(|(member, _)| member)
        .into_iter()
        .chain([KMS_KEY])
    {
        let Some(stored) = read(function, member) else {
            continue;
        };
        match (fields.entry(member).or_default(), stored) {
            (Value::Object(defaults), Value::Object(stored)) => defaults.extend(stored),
            (field, stored) => *field = stored,
        }
    }
    if let Some(disk_mb) = function.limits().disk_mb {
        fields.insert(STORAGE, json!({"Size": disk_mb}));
    }
    fields.into_iter().collect()
}

/// The variables through which `LoggingConfig` reaches the runtime. They are in the record's `env`, but not in `Environment`.
pub(super) fn log_variables(function: &Function) -> BTreeMap<String, String> {
    let logging = read(function, LOGGING).unwrap_or_default();
    let level = logging["ApplicationLogLevel"].as_str();
    let variables = level.map(|level| {
        [
            ("AWS_LAMBDA_LOG_FORMAT", "JSON"),
            ("AWS_LAMBDA_LOG_LEVEL", level),
        ]
    });
    variables
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Fills in both log levels for the JSON format, and rejects them for other formats.
fn complete_log_levels(fields: &mut Map<String, Value>) -> Result<(), Error> {
    let is_json = fields
        .get("LogFormat")
        .is_some_and(|format| format == "JSON");
    for name in ["ApplicationLogLevel", "SystemLogLevel"] {
        if is_json {
            fields.entry(name).or_insert_with(|| json!("INFO"));
        } else if let Some(level) = fields.get(name) {
            return Err(refuse(format!(
                "LoggingConfig.{name} is {level}, expected none unless LogFormat is JSON"
            )));
        }
    }
    Ok(())
}

fn read(function: &Function, member: &str) -> Option<Value> {
    serde_json::from_str(function.metadata.as_ref()?.get(&metadata_name(member))?).ok()
}

fn metadata_name(member: &str) -> String {
    format!("{}{member}", super::AWS_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ephemeral_storage_limits_disk_once_it_is_sent() {
        let record = json!({
            "space": "default", "functionId": "f", "type": "container", "provider": {"image": "i"},
            "metadata": {"aws:EphemeralStorage": r#"{"Size":1024}"#},
        });
        let mut function: Function = serde_json::from_value(record).unwrap();
        let sizes = |function: &Function| {
            let shown = BTreeMap::from_iter(fields(function))[STORAGE]["Size"].as_u64();
            (shown, function.limits().disk_mb)
        };
        StoredMembers::default().apply(&mut function);
        assert_eq!(sizes(&function), (Some(1024), None));
        StoredMembers(vec![(STORAGE, json!({"Size": 2048}))]).apply(&mut function);
        assert_eq!(sizes(&function), (Some(2048), Some(2048)));
    }
}
