//! Asynchronous invocations: parses their options, queues them, and responds with 202.

use std::time::{Duration, UNIX_EPOCH};

use actors::invoker;
use background::executions::{self, Options, QualifiedRequest, StartTime};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use protocol::execution::{Status, check_group};
use protocol::{ExecutionId, Qualifier, Space, api, destination};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tracing::Instrument;

use crate::answer_body::AnswerBody;
use crate::error::{Error, ErrorFormat};
use crate::headers;
use crate::shared::GatewayState;
use crate::spans::open_span;

const PREFER: HeaderName = HeaderName::from_static("prefer");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
/// The header that lets a client retry a request without running it twice.
pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The preference of RFC 7240 for an asynchronous response.
const RESPOND_ASYNC: &str = "respond-async";

/// The longest idempotency key, in characters.
const KEY_LEN_MAX: usize = 255;

/// The options of an asynchronous invocation.
#[derive(Debug, Default, PartialEq)]
pub struct AsyncOptions {
    /// Whether the client sent `Prefer: respond-async`, which the response then confirms.
    is_preferred: bool,
    options: Options,
}

/// The fields of a request's body that only asynchronous invocations use.
struct AsyncFields {
    idempotency_key: Option<String>,
    delay_seconds: Option<f64>,
    not_before_ms: Option<u64>,
    callback: Option<String>,
    group: Option<String>,
}

impl AsyncOptions {
    /// Reads the options of an asynchronous invocation; `None` for a synchronous one. Adds a warning for each ignored option.
    ///
    /// # Errors
    /// When an option is invalid, or a synchronous call has one that needs the queue.
    pub(crate) fn read(
        fields: &HeaderMap,
        request: &api::InvokeRequest<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, Error> {
        let is_preferred = prefers_async(fields);
        if !request.is_async && !is_preferred {
            check_synchronous(fields, request, warnings)?;
            return Ok(None);
        }
        let header_key = idempotency_key(fields)?;
        let mut body_key = parse_option::<String>("idempotency_key", request.idempotency_key);
        if header_key.is_some() && request.idempotency_key.is_some() {
            if body_key.ok().flatten() != header_key {
                let warning = "idempotency_key was ignored, because the Idempotency-Key header has another key";
                warnings.push(warning.to_owned());
            }
            body_key = Ok(None);
        }
        let mut async_options = Self::of_fields(AsyncFields {
            idempotency_key: body_key?,
            delay_seconds: parse_option("delay_seconds", request.delay_seconds)?,
            not_before_ms: parse_option("not_before_ms", request.not_before_ms)?,
            callback: parse_option("callback", request.callback)?,
            group: parse_option("group", request.group)?,
        })?;
        async_options.is_preferred = is_preferred;
        async_options.options.key = header_key.or(async_options.options.key);
        Ok(Some(async_options))
    }

    /// Reads the options of an item of a batch.
    ///
    /// # Errors
    /// When an option is invalid.
    pub(crate) fn of_item(item: &api::BatchItem) -> Result<Self, Error> {
        Self::of_fields(AsyncFields {
            idempotency_key: item.idempotency_key.clone(),
            delay_seconds: item.delay_seconds,
            not_before_ms: item.not_before_ms,
            callback: item.callback.clone(),
            group: item.group.clone(),
        })
    }

    fn of_fields(given: AsyncFields) -> Result<Self, Error> {
        let AsyncFields {
            idempotency_key: key,
            delay_seconds,
            not_before_ms,
            callback,
            group,
        } = given;
        if let Some(key) = &key {
            let is_visible = key.bytes().all(|byte| (b' '..=b'~').contains(&byte));
            if !is_visible || !(1..=KEY_LEN_MAX).contains(&key.len()) {
                let shown: String = key.chars().take(KEY_LEN_MAX + 1).collect();
                return Err(Error::invalid(format!(
                    "idempotency_key is {shown:?}, expected 1 to {KEY_LEN_MAX} visible ASCII characters"
                )));
            }
        }
        let start = match (delay_seconds, not_before_ms) {
            (None, None) => StartTime::Now,
            (Some(seconds), None) => match Duration::try_from_secs_f64(seconds) {
                Ok(delay) => StartTime::After(delay),
                Err(_) => {
                    let why = format!(
                        "delay_seconds is {seconds}, expected a number of seconds, 0 or more"
                    );
                    return Err(Error::invalid(why));
                }
            },
            (None, Some(millis)) => match UNIX_EPOCH.checked_add(Duration::from_millis(millis)) {
                Some(moment) => StartTime::At(moment),
                None => {
                    let why =
                        format!("not_before_ms is {millis}, expected milliseconds since 1970");
                    return Err(Error::invalid(why));
                }
            },
            (Some(_), Some(_)) => {
                let why = "delay_seconds and not_before_ms are both set, expected one of them";
                return Err(Error::invalid(why));
            }
        };
        if let Some(url) = &callback {
            destination::check_url("callback", url).map_err(Error::invalid)?;
        }
        if let Some(name) = &group {
            check_group(name).map_err(Error::invalid)?;
        }
        Ok(Self {
            is_preferred: false,
            options: Options {
                start,
                key,
                callback,
                retry_of: None,
                group,
            },
        })
    }
}

fn parse_option<T: DeserializeOwned>(
    name: &str,
    value: Option<&RawValue>,
) -> Result<Option<T>, Error> {
    let parsed = value.map(|value| serde_json::from_str(value.get()));
    parsed.transpose().map_err(|error| {
        // The position is relative to the value, not to the body.
        let position = format!(" at line {} column {}", error.line(), error.column());
        let why = error.to_string();
        Error::invalid(format!("{name}: {}", why.trim_end_matches(&position)))
    })
}

/// Rejects a synchronous call with an option that needs the queue. A start time that is no number only gets a warning.
fn check_synchronous(
    fields: &HeaderMap,
    request: &api::InvokeRequest<'_>,
    warnings: &mut Vec<String>,
) -> Result<(), Error> {
    let mut warn = |name: &str| {
        warnings.push(format!(
            r#"{name} was ignored, because it applies only to asynchronous calls: add "async": true"#
        ));
    };
    let mut check_start = |name: &str, value: &RawValue, now: f64| {
        match value.get().parse::<f64>() {
            Ok(start) if start > now => {
                return Err(Error::invalid(format!(
                    r#"{name} is {start}, expected "async": true as well: a synchronous call cannot be delayed"#
                )));
            }
            Ok(_) => {}
            Err(_) => warn(name),
        }
        Ok(())
    };
    if let Some(delay) = request.delay_seconds {
        check_start("delay_seconds", delay, 0.0)?;
    }
    if let Some(time) = request.not_before_ms {
        let now = Duration::from_millis(support::clock::now_ms());
        check_start("not_before_ms", time, (now.as_secs_f64() * 1e3).round())?;
    }
    let repeats = "runs every time it is sent";
    for (name, is_set, consequence) in [
        (
            "the Idempotency-Key header",
            fields.contains_key(IDEMPOTENCY_KEY),
            repeats,
        ),
        (
            "idempotency_key",
            request.idempotency_key.is_some(),
            repeats,
        ),
        ("callback", request.callback.is_some(), "notifies nobody"),
        ("group", request.group.is_some(), "would overtake its group"),
    ] {
        if is_set {
            return Err(Error::invalid(format!(
                r#"{name} is set, expected "async": true as well: a synchronous call {consequence}"#
            )));
        }
    }
    Ok(())
}

/// Queues an asynchronous invocation and responds with 202. The caller has resolved the qualifier to reject an unknown
/// version or alias early, but the version that runs is chosen at delivery.
pub(crate) async fn answer(
    shared: &GatewayState,
    call: QualifiedRequest,
    async_options: &AsyncOptions,
    fields: &HeaderMap,
) -> Response<AnswerBody> {
    let id = call.request.id.clone();
    let space = call.request.space.clone();
    match submit(shared, call, async_options, fields).await {
        Ok((execution, status)) => accepted(&space, execution, status, async_options.is_preferred),
        Err(error) => error.answer(ErrorFormat::Functions, &id, shared.node.name()),
    }
}

/// Checks an asynchronous invocation against its function and the settings, and stores nothing.
pub(crate) fn check(
    shared: &GatewayState,
    request: &invoker::Request,
    async_options: &AsyncOptions,
) -> Result<(), Error> {
    executions::check(shared.emitter.jobs(), request, async_options.options.start)
        .map_err(Error::from)
}

/// Queues an asynchronous invocation. Returns the execution's ID, and its status if known.
///
/// # Errors
/// Fails if the invocation is rejected.
pub async fn submit(
    shared: &GatewayState,
    mut call: QualifiedRequest,
    async_options: &AsyncOptions,
    fields: &HeaderMap,
) -> Result<(ExecutionId, Option<Status>), Error> {
    let span = open_span(shared, &mut call.request, fields);
    let jobs = shared.emitter.jobs();
    let age_max = shared.queued_age_max;
    let submitted = executions::submit(jobs, call, &async_options.options, age_max);
    Ok(submitted.instrument(span).await?)
}

/// Queues the first of these calls of one group in one commit, and returns their IDs. See [`executions::submit_together`].
pub(crate) async fn submit_together(
    shared: &GatewayState,
    calls: Vec<&(invoker::Request, AsyncOptions)>,
    qualifier: Option<&Qualifier>,
    fields: &HeaderMap,
) -> Result<Vec<ExecutionId>, Error> {
    let mut spans = Vec::new();
    let mut traced = Vec::new();
    for (request, async_options) in calls {
        let mut request = request.clone();
        spans.push(open_span(shared, &mut request, fields));
        traced.push((request, &async_options.options));
    }
    let jobs = shared.emitter.jobs();
    let accepted = executions::submit_together(jobs, &traced, qualifier, shared.queued_age_max);
    let accepted = accepted.await;
    drop(spans);
    Ok(accepted?)
}

fn accepted(
    space: &Space,
    execution: ExecutionId,
    status: Option<Status>,
    is_preferred: bool,
) -> Response<AnswerBody> {
    let body = api::Accepted { execution, status };
    let body = serde_json::to_vec(&body).expect("an id and a status have a JSON form");
    let mut response = Response::new(AnswerBody::full(body));
    *response.status_mut() = StatusCode::ACCEPTED;
    let fields = response.headers_mut();
    fields.insert(header::CONTENT_TYPE, headers::JSON);
    let location = format!("/v1/spaces/{space}/executions/{execution}");
    fields.insert(header::LOCATION, headers::text(&location));
    if is_preferred {
        fields.insert(PREFERENCE_APPLIED, HeaderValue::from_static(RESPOND_ASYNC));
    }
    response
}

/// Whether `Prefer` asks for an asynchronous response. Other preferences are ignored, as RFC 7240 requires.
fn prefers_async(fields: &HeaderMap) -> bool {
    let preferences = fields.get_all(PREFER).into_iter().flat_map(|value| {
        let text = value.to_str().unwrap_or_default();
        text.split(',')
    });
    preferences
        .map(|preference| {
            preference
                .split([';', '='])
                .next()
                .unwrap_or_default()
                .trim()
        })
        .any(|name| name.eq_ignore_ascii_case(RESPOND_ASYNC))
}

/// The idempotency key, as a structured string (in quotes) or without quotes.
///
/// # Errors
/// When there are several, or it is empty or too long.
pub fn idempotency_key(fields: &HeaderMap) -> Result<Option<String>, Error> {
    let mut values = fields.get_all(IDEMPOTENCY_KEY).into_iter();
    let first = values.next();
    let second = values.next();
    let Some(value) = first else {
        return Ok(None);
    };
    let text = value.to_str().unwrap_or_default().trim();
    let inner = text
        .strip_prefix('"')
        .and_then(|text| text.strip_suffix('"'));
    let key = inner.unwrap_or(text);
    if second.is_some() || key.is_empty() || key.len() > KEY_LEN_MAX {
        let why = format!(
            "Idempotency-Key must be a single value of 1 to {KEY_LEN_MAX} visible ASCII characters, got {value:?}"
        );
        return Err(Error::invalid(why));
    }
    Ok(Some(key.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&'static str, &str)], body: &str) -> Result<Option<AsyncOptions>, Error> {
        let pairs = given.iter().map(|(name, value)| {
            let name = HeaderName::from_static(name);
            (name, value.parse().unwrap())
        });
        let mut body: serde_json::Value = serde_json::from_str(body).unwrap();
        body["function_name"] = "f".into();
        let text = body.to_string();
        let parsed: api::InvokeBody<'_> = serde_json::from_str(&text).unwrap();
        AsyncOptions::read(&pairs.collect(), &parsed.request, &mut Vec::new())
    }

    fn check_preference(value: &str, expected: bool) {
        let async_options = read(&[("prefer", value)], "{}").unwrap();
        assert_eq!(async_options.is_some(), expected, "{value}");
    }

    #[test]
    fn respond_async_is_found_among_preferences() {
        check_preference("respond-async", true);
        check_preference("Respond-Async", true);
        check_preference("return=minimal, respond-async, wait=10", true);
        check_preference("respond-async; a=b", true);
        check_preference("respond-asynchronously", false);
        check_preference("handling=\"respond-async\"", false);
        check_preference("", false);
        assert!(read(&[], "{}").unwrap().is_none());
    }

    #[test]
    fn a_callback_is_a_url() {
        let callback = |body: &str| {
            let async_options = read(&[("prefer", RESPOND_ASYNC)], body)?.unwrap();
            Ok::<_, Error>(async_options.options.callback)
        };
        let url = "https://h:1/x?y=z";
        let accepted = callback(&format!(r#"{{"callback":"{url}"}}"#)).unwrap();
        assert_eq!(accepted.as_deref(), Some(url));
        assert_eq!(callback(r#"{"callback":null}"#).unwrap(), None);
        for (body, expected) in [
            (r#"{"callback":"/x"}"#, "callback is \\\"…\\\", expected"),
            (r#"{"callback":"ftp://h/"}"#, "absolute http or https URL"),
            (r#"{"callback":{"url":"http://h/"}}"#, "invalid type: map"),
        ] {
            let refused = format!("{:?}", callback(body).unwrap_err());
            assert!(refused.contains(expected), "{body}: {refused}");
        }
    }

    fn check_key(value: &str, expected: Option<&str>) {
        let read = read(
            &[("prefer", RESPOND_ASYNC), ("idempotency-key", value)],
            "{}",
        );
        let key = read.map(|async_options| async_options.unwrap().options.key);
        assert_eq!(key.ok().flatten().as_deref(), expected, "{value:?}");
    }

    #[test]
    fn idempotency_key_is_read_with_and_without_quotes() {
        check_key("\"8e03978e\"", Some("8e03978e"));
        check_key("8e03978e", Some("8e03978e"));
        check_key("a \"b\" c", Some("a \"b\" c"));
        check_key("\"\"", None);
        check_key("", None);
        check_key(&"x".repeat(255), Some(&"x".repeat(255)));
        check_key(&"x".repeat(256), None);
    }

    #[test]
    fn start_is_read_from_one_field() {
        let start = |body: &str| {
            let async_options = read(&[("prefer", RESPOND_ASYNC)], body)?.unwrap();
            Ok::<_, Error>(async_options.options.start)
        };
        let after = |seconds| StartTime::After(Duration::from_secs(seconds));
        assert_eq!(start("{}").unwrap(), StartTime::Now);
        assert_eq!(start(r#"{"delay_seconds":60}"#).unwrap(), after(60));
        let moment = UNIX_EPOCH + Duration::from_millis(5);
        assert_eq!(
            start(r#"{"not_before_ms":5}"#).unwrap(),
            StartTime::At(moment)
        );
        for (body, expected) in [
            (r#"{"delay_seconds":-1}"#, "delay_seconds is -1"),
            (r#"{"delay_seconds":"1"}"#, "invalid type: string"),
            (r#"{"delay_seconds":1e300}"#, "delay_seconds is 1"),
            (
                r#"{"delay_seconds":1,"not_before_ms":1}"#,
                "expected one of them",
            ),
        ] {
            let refused = format!("{:?}", start(body).unwrap_err());
            assert!(refused.contains(expected), "{body}: {refused}");
        }
    }
}
