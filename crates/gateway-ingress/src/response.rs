//! Responses of functions to `http` events: Event Gateway's response object, or an HTTP response as it is.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use bytes::Bytes;
use gateway_core::{AnswerBody, Error, headers};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use protocol::event::lambda_proxy::{self, Answer, Format};
use protocol::function::EventFormat;
use protocol::invocation::is_hop_by_hop;
use protocol::{Function, Reply};
use serde::Deserialize;
use serde::de::{IgnoredAny, MapAccess, Visitor};

use crate::sniff;

/// Why a function's response cannot be sent to the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MalformedReply {
    /// The response is not an Event Gateway response object, or its status is invalid.
    #[error("HTTP response object malformed")]
    Object,
    /// AWS would reject the response.
    #[error(transparent)]
    OfLambda(#[from] lambda_proxy::MalformedResponse),
}

/// The format of a function's responses to requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResponseFormat {
    /// An HTTP response with status, headers and body.
    Http,
    /// Event Gateway's response object.
    Object,
    /// A response object that is read as AWS reads it.
    LambdaObject,
    /// The format of functions behind a gateway of AWS.
    LambdaProxy(Format),
}

impl ResponseFormat {
    /// The format of a function's responses, which follows from its event format.
    pub(crate) fn of(function: &Function) -> Self {
        match function.event_format() {
            EventFormat::Envelope if function.answers_as_lambda() => Self::LambdaObject,
            EventFormat::Envelope => Self::Object,
            EventFormat::CloudeventsBinary
            | EventFormat::CloudeventsStructured
            | EventFormat::Raw => Self::Http,
            format => format
                .lambda_proxy()
                .map_or(Self::LambdaObject, Self::LambdaProxy),
        }
    }

    /// Gives the error of a call the status that clients of this format expect.
    pub(crate) fn failed(self, error: Error) -> Error {
        match self {
            Self::LambdaProxy(format) if format != Format::ApigatewayV2 => error.bad_gateway(),
            _ => error,
        }
    }
}

/// Converts a function's reply to an events API response. Guesses a missing media type, and keeps only the node's
/// `server-timing`.
pub(crate) fn from_reply(
    format: ResponseFormat,
    reply: Reply,
    fields: HeaderMap,
    is_of_head: bool,
) -> Result<Response<AnswerBody>, MalformedReply> {
    let timing = fields.get(headers::SERVER_TIMING).cloned();
    let mut response = for_visitor(format, reply, fields, is_of_head)?;
    let fields = response.headers_mut();
    fields.remove(headers::SERVER_TIMING);
    if let Some(timing) = timing {
        fields.insert(headers::SERVER_TIMING, timing);
    }
    add_sniffed_content_type(&mut response);
    Ok(response)
}

/// Converts a function's reply to a domain's response, without guessing a media type. The function's headers replace
/// those in `fields`.
pub(crate) fn for_visitor(
    format: ResponseFormat,
    reply: Reply,
    fields: HeaderMap,
    is_of_head: bool,
) -> Result<Response<AnswerBody>, MalformedReply> {
    match format {
        ResponseFormat::Http => buffered(reply, fields, is_of_head),
        ResponseFormat::Object => from_object(reply.body.expect_whole(), fields),
        ResponseFormat::LambdaObject => {
            from_answer(Answer::read(reply.body.expect_whole())?, fields)
        }
        ResponseFormat::LambdaProxy(format) => {
            let content_type = reply.content_type.as_deref();
            let answer = format.decode(reply.body.expect_whole(), content_type)?;
            from_answer(answer, fields)
        }
    }
}

/// The response object. Other members are ignored. As in Go, names match in any case, and null counts as absent.
#[derive(Debug, Default, PartialEq, Eq)]
struct Object<'a> {
    status: Option<u16>,
    headers: BTreeMap<String, Option<String>>,
    body: Cow<'a, str>,
    is_base64: bool,
}

/// Makes the response from a response object. Headers of the object replace those in `fields`.
fn from_object(body: &[u8], fields: HeaderMap) -> Result<Response<AnswerBody>, MalformedReply> {
    let object = Object::read(body)?;
    let body = if object.is_base64 {
        base64::engine::general_purpose::STANDARD
            .decode(object.body.as_bytes())
            .map_err(|_| MalformedReply::Object)?
            .into()
    } else {
        Bytes::from(object.body.into_owned())
    };
    let status = object.status.unwrap_or(200);
    let mut response = with_status(status, AnswerBody::full(body), fields)?;
    let fields = response.headers_mut();
    for (name, value) in object.headers {
        if let Ok(name) = HeaderName::from_bytes(name.as_bytes())
            && may_set(&name, false)
        {
            let value = one_line(&value.unwrap_or_default());
            if !is_merged(&name) {
                fields.remove(&name);
            }
            fields.append(name, value);
        }
    }
    Ok(response)
}

/// Converts a function's HTTP response. With `is_of_head`, the response is to a HEAD request and has a length but no
/// body.
fn buffered(
    reply: Reply,
    fields: HeaderMap,
    is_of_head: bool,
) -> Result<Response<AnswerBody>, MalformedReply> {
    let mut response = with_status(reply.status, reply.body.into(), fields)?;
    let fields = response.headers_mut();
    let headers = reply.headers.iter().filter_map(|(name, value)| {
        let value = HeaderValue::from_bytes(value).ok()?;
        Some((HeaderName::from_bytes(name.as_bytes()).ok()?, value))
    });
    // RFC 9110, section 8.6: 204 has no length, whatever the method is.
    let has_length = is_of_head && reply.status != 204;
    replace(fields, headers, has_length);
    if let Some(content_type) = reply.content_type {
        fields.insert(CONTENT_TYPE, headers::text(&content_type));
    }
    Ok(response)
}

/// Converts a Lambda function's response.
pub(crate) fn from_answer(
    answer: Answer,
    fields: HeaderMap,
) -> Result<Response<AnswerBody>, MalformedReply> {
    let mut response = with_status(answer.status, AnswerBody::full(answer.body), fields)?;
    let headers = answer.headers.iter().filter_map(|(name, value)| {
        Some((
            HeaderName::from_bytes(name.as_bytes()).ok()?,
            one_line(value),
        ))
    });
    replace(response.headers_mut(), headers, false);
    Ok(response)
}

/// Replaces headers with those of a function. Headers that the function repeats stay repeated.
fn replace(
    fields: &mut HeaderMap,
    headers: impl Iterator<Item = (HeaderName, HeaderValue)>,
    is_of_head: bool,
) {
    let mut replaced: Vec<HeaderName> = Vec::new();
    let has_own = !fields.is_empty();
    for (name, value) in headers.filter(|(name, _)| may_set(name, is_of_head)) {
        if has_own && !is_merged(&name) && !replaced.contains(&name) {
            fields.remove(&name);
            replaced.push(name.clone());
        }
        fields.append(name, value);
    }
}

/// Whether a header is a list, to which both the node and the function add.
fn is_merged(name: &HeaderName) -> bool {
    *name == VARY || *name == headers::SERVER_TIMING
}

/// Makes the response to an `invoke` event, which has only the body of the function's response.
pub(crate) fn bare(body: Bytes, fields: HeaderMap) -> Response<AnswerBody> {
    let mut response = Response::new(AnswerBody::full(body));
    *response.headers_mut() = fields;
    add_sniffed_content_type(&mut response);
    response
}

/// Builds a response. Rejects statuses below 200, which are not final.
fn with_status(
    status: u16,
    body: AnswerBody,
    fields: HeaderMap,
) -> Result<Response<AnswerBody>, MalformedReply> {
    let status = StatusCode::from_u16(status).map_err(|_| MalformedReply::Object)?;
    if status.is_informational() {
        return Err(MalformedReply::Object);
    }
    // RFC 9110, sections 15.3.5, 15.3.6 and 15.4.5.
    let has_body = !matches!(
        status,
        StatusCode::NO_CONTENT | StatusCode::RESET_CONTENT | StatusCode::NOT_MODIFIED
    );
    let body = if has_body { body } else { AnswerBody::full("") };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = fields;
    Ok(response)
}

/// Guesses the media type of a body whose function named none, unless the body is encoded or has not arrived.
fn add_sniffed_content_type(response: &mut Response<AnswerBody>) {
    let declaring = [CONTENT_TYPE, CONTENT_ENCODING];
    if declaring
        .iter()
        .any(|name| response.headers().contains_key(name))
    {
        return;
    }
    let content_type = match response.body() {
        AnswerBody::Pieces([body, ..]) if !body.is_empty() => sniff::content_type(body),
        _ => return,
    };
    let value = HeaderValue::from_static(content_type);
    response.headers_mut().insert(CONTENT_TYPE, value);
}

/// Whether a function may set a header. The others belong to the connection or to the node.
pub(crate) fn may_set(name: &HeaderName, is_of_head: bool) -> bool {
    let is_length = *name == CONTENT_LENGTH && !is_of_head;
    let is_own = name.as_str().starts_with("x-hearth-");
    !is_length && !is_own && !is_hop_by_hop(name.as_str())
}

/// Converts a text to the value of a header. As in Go, characters that would end the line become spaces.
fn one_line(text: &str) -> HeaderValue {
    let text = text.trim();
    HeaderValue::from_bytes(text.as_bytes()).unwrap_or_else(|_| {
        let plain: Vec<u8> = text
            .bytes()
            .map(|byte| if byte.is_ascii_control() { b' ' } else { byte })
            .collect();
        HeaderValue::from_bytes(&plain).expect("without control characters any bytes are a value")
    })
}

impl<'a> Object<'a> {
    fn read(body: &'a [u8]) -> Result<Self, MalformedReply> {
        let object: Option<Self> =
            serde_json::from_slice(body).map_err(|_| MalformedReply::Object)?;
        let is_list = body.trim_ascii_start().first() == Some(&b'[');
        if is_list {
            Err(MalformedReply::Object)
        } else {
            Ok(object.unwrap_or_default())
        }
    }
}

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Object<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a response object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Object<'de>, A::Error> {
        let mut object = Object::default();
        while let Some(name) = members.next_key::<Text<'de>>()? {
            match name.0.to_ascii_lowercase().as_str() {
                "statuscode" => {
                    if let Some(status) = members.next_value::<Option<i64>>()? {
                        // An out-of-range status is rejected when the response is built.
                        object.status = Some(u16::try_from(status).unwrap_or(0));
                    }
                }
                "headers" => {
                    type Headers = BTreeMap<String, Option<String>>;
                    let headers = members.next_value::<Option<Headers>>()?;
                    object.headers.extend(headers.unwrap_or_default());
                }
                "body" => {
                    if let Some(body) = members.next_value::<Option<Text<'de>>>()? {
                        object.body = body.0;
                    }
                }
                "isbase64encoded" => {
                    if let Some(is_base64) = members.next_value()? {
                        object.is_base64 = is_base64;
                    }
                }
                _ => {
                    members.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(object)
    }
}

/// A text that is not copied unless it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// A response without a body.
pub(crate) fn empty(status: StatusCode) -> Response<AnswerBody> {
    let mut response = Response::new(AnswerBody::full(""));
    *response.status_mut() = status;
    response
}

/// The response to a preflight.
pub(crate) fn preflight(fields: HeaderMap) -> Response<AnswerBody> {
    let mut response = empty(StatusCode::OK);
    *response.headers_mut() = fields;
    response
}

#[cfg(test)]
mod tests;
