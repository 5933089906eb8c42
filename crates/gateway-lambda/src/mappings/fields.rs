//! The members of event source mappings in AWS's requests and responses, with AWS's limits.

use background::sources::Pattern;
use gateway_core::{AwsKind, Error};
use protocol::{EventSourceMapping, Space};
use serde_json::{Value, json};

use crate::configuration::{self, TAGS_MAX};
use crate::context::Context;
use crate::name::FunctionRef;
use crate::sent::{RequestBody, mismatch};

const REPORT_FAILURES: &str = "ReportBatchItemFailures";

/// The maximum number of filters. AWS's default quota is 5, and can be raised to this.
const FILTERS_MAX: usize = 10;

const PATTERN_CHARS_MAX: usize = 4096;

const METRICS: [&str; 3] = ["EventCount", "ErrorCount", "KafkaMetrics"];

/// Reads the body of `CreateEventSourceMapping`.
pub(super) fn read_new(space: &Space, mut sent: RequestBody) -> Result<EventSourceMapping, Error> {
    let named = FunctionRef::read(&sent.text("FunctionName")?.unwrap_or_default(), None)?;
    let arn = sent.text("EventSourceArn")?.unwrap_or_default();
    let queue = arn.parse().map_err(|_| {
        invalid_value(format!(
            "EventSourceArn is {arn:?}, expected arn:aws:sqs:REGION:ACCOUNT:NAME: only SQS is supported"
        ))
    })?;
    let mut mapping = EventSourceMapping {
        qualifier: named.qualifier,
        tags: configuration::take_tags(&mut sent)?,
        ..EventSourceMapping::new(space.clone(), queue, named.id)
    };
    apply(&mut mapping, sent)?;
    check(&mapping)?;
    Ok(mapping)
}

/// Sets the members that the client sent.
pub(super) fn apply(mapping: &mut EventSourceMapping, mut sent: RequestBody) -> Result<(), Error> {
    if let Some(name) = sent.text("FunctionName")? {
        let named = FunctionRef::read(&name, None)?;
        (mapping.function_id, mapping.qualifier) = (named.id, named.qualifier);
    }
    if let Some(value) = sent.take("Enabled") {
        mapping.enabled = value
            .as_bool()
            .ok_or_else(|| mismatch("Enabled", &value, "true or false"))?;
    }
    if let Some(size) = sent.number("BatchSize", (1, 10_000))? {
        mapping.batch_size = size;
    }
    if let Some(seconds) = sent.number("MaximumBatchingWindowInSeconds", (0, 300))? {
        mapping.window_seconds = seconds;
    }
    if let Some(mut scaling) = sent.object("ScalingConfig")? {
        mapping.concurrency_max = scaling.number("MaximumConcurrency", (2, 1000))?;
        scaling.finish("ScalingConfig.")?;
    }
    if let Some(types) = sent.list("FunctionResponseTypes")? {
        if !types.is_empty() && types != [REPORT_FAILURES] {
            return Err(mismatch(
                "FunctionResponseTypes",
                &json!(types),
                "empty or [ReportBatchItemFailures]",
            ));
        }
        mapping.reports_item_failures = !types.is_empty();
    }
    if let Some(mut criteria) = sent.object("FilterCriteria")? {
        mapping.filters = read_filters(&criteria.take("Filters").unwrap_or_else(|| json!([])))?;
        criteria.finish("FilterCriteria.")?;
    }
    if let Some(mut config) = sent.object("MetricsConfig")? {
        let names = config.list("Metrics")?.unwrap_or_default();
        config.finish("MetricsConfig.")?;
        if names.len() > METRICS.len() || names.iter().any(|name| !METRICS.contains(&name.as_str()))
        {
            let expected = format!("a selection of {}", METRICS.join(", "));
            return Err(mismatch("Metrics", &json!(names), &expected));
        }
        mapping.metrics = names;
    }
    sent.finish("")
}

fn read_filters(filters: &Value) -> Result<Vec<String>, Error> {
    let list = filters.as_array().filter(|list| list.len() <= FILTERS_MAX);
    let list = list.ok_or_else(|| {
        mismatch(
            "Filters",
            filters,
            &format!("a list of at most {FILTERS_MAX} filters"),
        )
    })?;
    let read = |(index, filter): (usize, &Value)| {
        let value = &filter["Pattern"];
        let text = value
            .as_str()
            .filter(|text| text.chars().count() <= PATTERN_CHARS_MAX);
        let text = text.ok_or_else(|| {
            mismatch(
                "Pattern",
                value,
                &format!("a string of at most {PATTERN_CHARS_MAX} characters"),
            )
        })?;
        match text.parse::<Pattern>() {
            Ok(_) => Ok(text.to_owned()),
            Err(why) => Err(invalid_value(format!(
                "Invalid filter pattern definition. Filters[{index}]: {why}"
            ))),
        }
    };
    list.iter().enumerate().map(read).collect()
}

/// Checks the limits that apply to a mapping as a whole.
pub(super) fn check(mapping: &EventSourceMapping) -> Result<(), Error> {
    let tags = mapping.tags.len();
    let message = match (
        mapping.queue.is_fifo(),
        mapping.batch_size,
        mapping.window_seconds,
    ) {
        (true, size @ 11.., _) => {
            format!("BatchSize is {size}, expected at most 10 for a FIFO queue")
        }
        (true, _, window @ 1..) => {
            format!("MaximumBatchingWindowInSeconds is {window}, expected 0 for a FIFO queue")
        }
        (false, size @ 11.., 0) => format!(
            "MaximumBatchingWindowInSeconds is 0, expected at least 1 because BatchSize is {size}, more than 10"
        ),
        _ if tags > TAGS_MAX => {
            format!("the mapping would have {tags} Tags, expected at most {TAGS_MAX}")
        }
        _ => return Ok(()),
    };
    Err(invalid_value(message))
}

/// A mapping as AWS's `EventSourceMappingConfiguration`.
pub(super) fn to_json(context: &Context, mapping: &EventSourceMapping) -> Value {
    let region = &context.region;
    let account = &context.account_id;
    let uuid = &mapping.uuid;
    let mut fields = json!({
        "UUID": uuid,
        "EventSourceMappingArn": format!("arn:aws:lambda:{region}:{account}:event-source-mapping:{uuid}"),
        "EventSourceArn": mapping.queue,
        "FunctionArn": function_arn(context, mapping),
        "BatchSize": mapping.batch_size,
        "MaximumBatchingWindowInSeconds": mapping.window_seconds,
        "FunctionResponseTypes": Vec::from_iter(mapping.reports_item_failures.then_some(REPORT_FAILURES)),
        "State": if mapping.enabled { "Enabled" } else { "Disabled" },
        "StateTransitionReason": "USER_INITIATED",
        "LastModified": mapping.modified_at_ms as f64 / 1000.0,
    });
    if let Some(max) = mapping.concurrency_max {
        fields["ScalingConfig"] = json!({"MaximumConcurrency": max});
    }
    if !mapping.metrics.is_empty() {
        fields["MetricsConfig"] = json!({"Metrics": mapping.metrics});
    }
    if !mapping.filters.is_empty() {
        let filters: Vec<_> = mapping
            .filters
            .iter()
            .map(|text| json!({"Pattern": text}))
            .collect();
        fields["FilterCriteria"] = json!({"Filters": filters});
    }
    fields
}

pub(super) fn function_arn(context: &Context, mapping: &EventSourceMapping) -> String {
    let qualifier = mapping.qualifier.as_ref().map(ToString::to_string);
    context.arn(&mapping.function_id, qualifier.as_deref())
}

pub(super) fn invalid_value(message: String) -> Error {
    Error::aws(AwsKind::InvalidParameterValue, message)
}
