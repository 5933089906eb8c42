//! Reads a schedule as a client sends it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::{Missed, Overlap, Plan, ScheduleRecord};
use crate::id::{AliasName, FunctionId};
use crate::subscription::EventType;

/// Response-only fields, which are ignored when a client sends them back.
const RESPONSE_FIELDS: [&str; 3] = ["space", "next", "last"];

/// By default, a schedule with at least this interval catches up after an outage. A more frequent one soon runs anyway.
const CATCH_UP_INTERVAL_MIN: Duration = Duration::from_hours(1);

/// Why a record is invalid: the text after `Validation error: `.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(String);

impl Invalid {
    /// Reports a field with an unexpected value.
    pub fn new(field: &str, value: &impl Serialize, expected: impl fmt::Display) -> Self {
        let value = serde_json::to_string(value).unwrap_or_default();
        Self(format!("{field} is {value}, expected {expected}"))
    }

    pub(super) fn missing(field: &str, expected: &str) -> Self {
        Self(format!("{field} is missing, expected {expected}"))
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RawSchedule {
    schedule_id: Option<String>,
    cron: Option<String>,
    time_zone: Option<String>,
    every: Option<String>,
    function_id: Option<String>,
    alias: Option<String>,
    event_type: Option<String>,
    #[serde(rename = "data")]
    _data: Option<Value>,
    missed: Option<String>,
    overlap: Option<String>,
    enabled: Option<bool>,
    metadata: Option<BTreeMap<String, String>>,
}

/// The data as it was written, which a `Value` would not preserve.
#[derive(Deserialize)]
struct VerbatimData<'a> {
    #[serde(borrow, default)]
    data: Option<&'a RawValue>,
}

impl ScheduleRecord {
    /// Reads and checks a record. `id` comes from the URL of an update and replaces the body's.
    ///
    /// # Errors
    /// [`Invalid`], with the first field that is wrong.
    pub fn parse(space: &str, id: Option<&str>, body: &[u8]) -> Result<Self, Invalid> {
        let (sent, data) = read(body)?;
        let space = space
            .parse()
            .map_err(|error: crate::id::InvalidId| Invalid::new("space", &space, error.expected))?;
        let id = id.map_or_else(|| sent.schedule_id.unwrap_or_default(), str::to_owned);
        let schedule_id = id.parse().map_err(|error: crate::id::InvalidId| {
            Invalid::new("scheduleId", &id, error.expected)
        })?;
        let every = sent.every.as_deref().map(|text| {
            humantime::parse_duration(text).map_err(|error| {
                Invalid::new(
                    "every",
                    &text,
                    format!("a time such as 30s or 1h 30m ({error})"),
                )
            })
        });
        let every = every.transpose()?;
        let plan = Plan::new(sent.cron.as_deref(), sent.time_zone.as_deref(), every)?;
        let record = Self {
            space,
            schedule_id,
            cron: sent.cron,
            time_zone: sent.time_zone,
            every,
            function_id: sent.function_id.map(function_id).transpose()?,
            alias: sent.alias.as_deref().map(alias).transpose()?,
            event_type: sent.event_type.map(event_type).transpose()?,
            data,
            missed: missed(sent.missed.as_deref(), &plan)?,
            overlap: sent.overlap.as_deref().map(overlap).transpose()?,
            enabled: sent.enabled.unwrap_or(true),
            metadata: sent.metadata.filter(|metadata| !metadata.is_empty()),
        };
        if let Some(expression) = record.quartz_expression() {
            let expected = "* in place of ?, and days of the week as SUN to SAT or 0 to 6: expressions for Quartz count them from 1";
            return Err(Invalid::new("cron", &expression, expected));
        }
        if record.function_id.is_none() && record.event_type.is_none() {
            let expected =
                "the type of the event to emit, unless functionId names a function to call";
            return Err(Invalid::missing("eventType", expected));
        }
        if record.function_id.is_none() && record.alias.is_some() {
            let expected = "none: an alias requires functionId";
            return Err(Invalid::new("alias", &record.alias, expected));
        }
        if record.function_id.is_none() && record.skips_overlap() {
            let expected = "allow: only a schedule with functionId can skip overlapping runs";
            return Err(Invalid::new("overlap", &record.overlap, expected));
        }
        Ok(record)
    }
}

fn function_id(id: String) -> Result<FunctionId, Invalid> {
    id.parse()
        .map_err(|error: crate::id::InvalidId| Invalid::new("functionId", &id, error.expected))
}

fn alias(name: &str) -> Result<AliasName, Invalid> {
    name.parse().map_err(|error: crate::id::InvalidId| {
        Invalid::new("alias", &name, format!("an alias: {}", error.expected))
    })
}

fn event_type(name: String) -> Result<EventType, Invalid> {
    let invalid = |expected: &str| Invalid::new("eventType", &name, expected);
    let parsed: EventType = name
        .parse()
        .map_err(|error: crate::id::InvalidId| invalid(error.expected))?;
    parsed.check_emitted().map_err(invalid)?;
    Ok(parsed)
}

fn missed(text: Option<&str>, plan: &Plan) -> Result<Missed, Invalid> {
    match text {
        None => Ok(default_missed(plan)),
        Some("skip") => Ok(Missed::Skip),
        Some("once") => Ok(Missed::Once),
        Some(other) => Err(Invalid::new("missed", &other, "skip or once")),
    }
}

fn default_missed(plan: &Plan) -> Missed {
    /// A fixed time, so that an unchanged manifest always yields the same record.
    const SINCE_MS: u64 = 1_600_000_000_000;
    // A cron expression repeats its minutes in each of its hours, so any three slots reveal an interval below an hour.
    let interval = plan.shortest_interval(SINCE_MS, 3);
    if interval.is_some_and(|interval| interval < CATCH_UP_INTERVAL_MIN) {
        Missed::Skip
    } else {
        Missed::Once
    }
}

fn overlap(text: &str) -> Result<Overlap, Invalid> {
    match text {
        "allow" => Ok(Overlap::Allow),
        "skip" => Ok(Overlap::Skip),
        other => Err(Invalid::new("overlap", &other, "allow or skip")),
    }
}

/// Parses the JSON as an object first, because serde would accept arrays for structs. Removes response-only fields.
fn read(body: &[u8]) -> Result<(RawSchedule, Option<Box<RawValue>>), Invalid> {
    let invalid = |error: serde_json::Error| Invalid(error.to_string());
    let mut record: serde_json::Map<String, Value> =
        serde_json::from_slice(body).map_err(invalid)?;
    for name in RESPONSE_FIELDS {
        record.remove(name);
    }
    if let Some(metadata) = record.get("metadata")
        && !metadata.is_object()
        && !metadata.is_null()
    {
        return Err(Invalid::new("metadata", metadata, "an object"));
    }
    let sent = serde_path_to_error::deserialize(Value::Object(record)).map_err(|error| {
        let path = error.path().to_string();
        match path.as_str() {
            "." => Invalid(error.into_inner().to_string()),
            _ => Invalid(format!("{path}: {}", error.into_inner())),
        }
    })?;
    let written: VerbatimData<'_> = serde_json::from_slice(body).map_err(invalid)?;
    Ok((sent, written.data.map(ToOwned::to_owned)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parses_to(body: &str, expected: &str) {
        let record = ScheduleRecord::parse("default", None, body.as_bytes());
        let record = record.unwrap_or_else(|error| panic!("{body}: {error}"));
        let text = serde_json::to_string(&record).unwrap();
        assert_eq!(text, expected, "{body}");
        let reread: ScheduleRecord = serde_json::from_str(&text).unwrap();
        assert_eq!(
            serde_json::to_string(&reread).unwrap(),
            text,
            "as the store has it"
        );
    }

    fn refuses(body: &str, expected: &str) {
        let error = ScheduleRecord::parse("default", None, body.as_bytes()).expect_err(body);
        assert!(error.to_string().starts_with(expected), "{body}: {error}");
    }

    #[test]
    fn valid_schedule_is_parsed() {
        parses_to(
            r#"{"scheduleId":"a","cron":"0 3 * * *","timeZone":"Europe/Berlin","eventType":"report.due","data":{"n": 1.10},"space":"x","next":1,"last":{}}"#,
            r#"{"space":"default","scheduleId":"a","cron":"0 3 * * *","timeZone":"Europe/Berlin","eventType":"report.due","data":{"n": 1.10},"missed":"once","enabled":true}"#,
        );
        parses_to(
            r#"{"scheduleId":"b","every":"90s","functionId":"f","missed":"once","enabled":false,"metadata":{"team":"a"},"data":null}"#,
            r#"{"space":"default","scheduleId":"b","every":"1m 30s","functionId":"f","missed":"once","enabled":false,"metadata":{"team":"a"}}"#,
        );
        let named = ScheduleRecord::parse(
            "default",
            Some("c"),
            br#"{"scheduleId":"a","every":"1s","functionId":"f"}"#,
        );
        let named = named.unwrap();
        assert_eq!(named.schedule_id.as_str(), "c", "the id of the URL");
        assert_eq!(named.event_type(), "hearth.schedule.fired");
    }

    #[test]
    fn schedule_with_an_interval_of_an_hour_catches_up_unless_it_says_skip() {
        for (fields, expected) in [
            (r#""every":"59m 59s""#, Missed::Skip),
            (r#""every":"1h""#, Missed::Once),
            (r#""every":"1h","missed":"skip""#, Missed::Skip),
            (
                r#""cron":"17 * * * *","timeZone":"Asia/Kathmandu""#,
                Missed::Once,
            ),
            (
                r#""cron":"* * * * *","timeZone":"America/New_York""#,
                Missed::Skip,
            ),
            (r#""cron":"0,30 12 * * *""#, Missed::Skip),
            (r#""cron":"0 3,4 * * MON""#, Missed::Once),
            (r#""cron":"0 0 3 1 1 * 2090""#, Missed::Once),
        ] {
            let body = format!(r#"{{"functionId":"f",{fields}}}"#);
            let record = ScheduleRecord::parse("default", Some("a"), body.as_bytes()).unwrap();
            assert_eq!(record.missed, expected, "{fields}");
        }
    }

    #[test]
    fn invalid_schedule_names_field_and_value() {
        let with = |more: &str| format!(r#"{{"scheduleId":"a","functionId":"f",{more}}}"#);
        refuses("[]", "invalid type: sequence");
        refuses(
            r#"{"every":"1s","functionId":"f"}"#,
            r#"scheduleId is "", expected a schedule id"#,
        );
        refuses(
            r#"{"scheduleId":"a b","every":"1s","functionId":"f"}"#,
            r#"scheduleId is "a b", expected"#,
        );
        refuses(
            r#"{"scheduleId":"a","every":"1s"}"#,
            "eventType is missing, expected the type",
        );
        refuses(
            &with(r#""missed":"skip""#),
            "cron is missing, expected a cron expression",
        );
        refuses(
            &with(r#""cron":"* * * * *","every":"1s""#),
            r#"every is "1s", expected none"#,
        );
        refuses(
            &with(r#""cron":"61 * * * *""#),
            r#"cron is "61 * * * *", expected minute"#,
        );
        for quartz in ["0 0 12 ? * 2-6", "0 0 12 1 * ?", "0 12 ? * MON"] {
            refuses(
                &with(&format!(r#""cron":"{quartz}""#)),
                &format!(r#"cron is "{quartz}", expected * in place of ?"#),
            );
        }
        refuses(&with(r#""cron":"""#), r#"cron is "", expected minute"#);
        refuses(
            &with(r#""cron":"0 * * * *","timeZone":"Mars/Base""#),
            r#"timeZone is "Mars/Base", expected an IANA name"#,
        );
        refuses(
            &with(r#""every":"1h","timeZone":"UTC""#),
            r#"timeZone is "UTC", expected none"#,
        );
        refuses(
            &with(r#""every":"soon""#),
            r#"every is "soon", expected a time"#,
        );
        refuses(
            &with(r#""every":"500ms""#),
            r#"every is "500ms", expected whole seconds"#,
        );
        refuses(
            &with(r#""every":"0s""#),
            r#"every is "0s", expected whole seconds"#,
        );
        refuses(&with(r#""every":"400days""#), r#"every is "400days""#);
        refuses(
            &with(r#""every":5"#),
            "every: invalid type: integer `5`, expected a string",
        );
        refuses(
            &with(r#""every":"1s","missed":"all""#),
            r#"missed is "all", expected skip or once"#,
        );
        refuses(
            &with(r#""every":"1s","enabled":"no""#),
            "enabled: invalid type",
        );
        refuses(
            &with(r#""every":"1s","metadata":[]"#),
            "metadata is [], expected an object",
        );
        refuses(
            &with(r#""every":"1s","evry":"1s""#),
            "evry: unknown field `evry`, expected one of",
        );
        refuses(
            &with(r#""every":"1s","eventType":"a.*""#),
            r#"eventType is "a.*", expected a name"#,
        );
        refuses(
            &with(r#""every":"1s","eventType":"http""#),
            r#"eventType is "http", expected another"#,
        );
        refuses(
            &with(r#""every":"1s","eventType":"gateway.x""#),
            r#"eventType is "gateway.x", expected another"#,
        );
        refuses(
            r#"{"scheduleId":"a","every":"1s","functionId":"a b"}"#,
            r#"functionId is "a b", expected"#,
        );
    }

    #[test]
    fn update_with_a_question_mark_is_rejected() {
        let body = br#"{"functionId":"f","cron":"0 12 ? * MON"}"#;
        let error = ScheduleRecord::parse("default", Some("a"), body).unwrap_err();
        assert!(error.to_string().contains("expected * in place of ?"));
    }

    #[test]
    fn only_a_schedule_of_a_function_skips_overlapping_slots() {
        let body = br#"{"every":"1s","functionId":"f","overlap":"skip"}"#;
        let record = ScheduleRecord::parse("default", Some("a"), body).unwrap();
        assert!(record.skips_overlap());
        refuses(
            r#"{"scheduleId":"a","every":"1s","eventType":"e","overlap":"skip"}"#,
            r#"overlap is "skip", expected allow: only a schedule with functionId"#,
        );
        refuses(
            r#"{"scheduleId":"a","every":"1s","functionId":"f","overlap":"queue"}"#,
            r#"overlap is "queue", expected allow or skip"#,
        );
    }

    #[test]
    fn an_expression_is_bounded() {
        let cron = format!("{} * * * *", "0,".repeat(200));
        let body = format!(r#"{{"scheduleId":"a","functionId":"f","cron":"{cron}"}}"#);
        refuses(&body, "the length of cron is 408, expected at most 256");
    }

    #[test]
    fn slot_ids_differ_by_schedule_slot_and_purpose() {
        let record = |id: &str| {
            let body = format!(r#"{{"scheduleId":"{id}","every":"1s","functionId":"f"}}"#);
            ScheduleRecord::parse("default", None, body.as_bytes()).unwrap()
        };
        let a = record("a");
        let b = record("b");
        assert_eq!(
            a.derive_slot_id(1000, "x"),
            record("a").derive_slot_id(1000, "x")
        );
        let ids = [
            a.derive_slot_id(1000, "x"),
            a.derive_slot_id(1000, "y"),
            a.derive_slot_id(2000, "x"),
            b.derive_slot_id(1000, "x"),
        ];
        for (index, id) in ids.iter().enumerate() {
            assert!(!ids[index + 1..].contains(id));
        }
    }
}
