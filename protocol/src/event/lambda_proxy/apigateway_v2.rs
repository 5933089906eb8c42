//! Payload format 2.0, used by API Gateway HTTP APIs and Lambda function URLs:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/http-api-develop-integrations-lambda.html>.
//!
//! Where the two differ, requests follow function URLs (`rawPath` is percent-encoded, and `headers` includes cookies),
//! and responses follow HTTP APIs.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::answer::Members;
use super::fields::{self, common_log_time, route_path};
use super::{Answer, DEFAULT, HeadReader, MalformedResponse, Request};
use crate::event::payload::is_json;

/// The account of a request that is not signed.
const ANONYMOUS: &str = "anonymous";

/// The media type that API Gateway uses for a body when the function names none.
const DEFAULT_TYPE: &str = "text/plain; charset=utf-8";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Payload<'a> {
    version: &'static str,
    route_key: &'a str,
    raw_path: &'a str,
    raw_query_string: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cookies: Vec<String>,
    headers: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    query_string_parameters: BTreeMap<&'a str, String>,
    request_context: Context<'a>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    path_parameters: BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    stage_variables: &'a BTreeMap<&'a str, &'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Cow<'a, str>>,
    is_base64_encoded: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Context<'a> {
    account_id: &'a str,
    api_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    authorizer: Option<Value>,
    domain_name: &'a str,
    domain_prefix: &'a str,
    http: Http<'a>,
    request_id: &'a str,
    route_key: &'a str,
    stage: &'a str,
    time: String,
    time_epoch: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Http<'a> {
    method: &'a str,
    path: &'a str,
    protocol: &'a str,
    source_ip: String,
    user_agent: String,
}

/// Writes a request as the payload of a function.
pub(super) fn encode(request: &Request<'_>) -> Bytes {
    let route_key = request.route.map_or_else(
        || DEFAULT.to_owned(),
        |route| format!("{} {}", request.method, route_path(route)),
    );
    let (domain_name, domain_prefix) = fields::domain(request.host);
    let (body, is_base64_encoded) = fields::body(request, fields::is_text);
    let query = request.query_parameters.iter();
    let path = request.path_parameters.iter();
    let payload = Payload {
        version: "2.0",
        route_key: &route_key,
        raw_path: request.path,
        raw_query_string: request.query,
        cookies: cookies(request),
        headers: headers(request),
        query_string_parameters: query
            .map(|(name, values)| (name.as_str(), values.join(",")))
            .collect(),
        request_context: Context {
            account_id: request.caller.map_or(ANONYMOUS, |_| &request.account.id),
            api_id: domain_prefix,
            authorizer: authorizer(request),
            domain_name,
            domain_prefix,
            http: Http {
                method: request.method,
                path: request.path,
                protocol: &request.protocol,
                source_ip: request.source_ip.to_string(),
                user_agent: request.header("user-agent").unwrap_or_default(),
            },
            request_id: request.id,
            route_key: &route_key,
            stage: request.stage.name,
            time: common_log_time(request.received_at_ms),
            time_epoch: request.received_at_ms,
        },
        path_parameters: path
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect(),
        stage_variables: &request.stage.variables,
        body,
        is_base64_encoded,
    };
    let json = serde_json::to_vec(&payload).expect("texts and maps of texts have a JSON form");
    json.into()
}

/// Decodes a function's response, whose media type is `content_type`. A response without `statusCode` is used as the
/// body.
///
/// # Errors
/// Fails if the response has a `statusCode` but is not a valid response object.
pub(super) fn decode(
    answer: &Bytes,
    content_type: Option<&str>,
) -> Result<Answer, MalformedResponse> {
    decode_with_default(answer, content_type, DEFAULT_TYPE)
}

/// Decodes the response for a function URL, which differs from an HTTP API only in its default media type.
///
/// # Errors
/// Fails if the response has a `statusCode` but is not a valid response object.
pub fn decode_url_answer(
    answer: &Bytes,
    content_type: Option<&str>,
) -> Result<Answer, MalformedResponse> {
    decode_with_default(answer, content_type, "application/json")
}

fn decode_with_default(
    answer: &Bytes,
    content_type: Option<&str>,
    default_type: &str,
) -> Result<Answer, MalformedResponse> {
    if let Some(mut reader) = HeadReader::for_type(content_type) {
        let answer = reader.push(answer)?.ok_or_else(|| reader.incomplete())?;
        return Ok(answer.with_default_type(default_type));
    }
    if let Ok(members) = serde_json::from_slice::<Members<'_>>(answer)
        && members.contains_key("statusCode")
    {
        return Ok(Answer::of_members(members)?.with_default_type(default_type));
    }
    let (body, content_type) = match serde_json::from_slice::<&RawValue>(answer) {
        // A JSON string is the body, without its quotes.
        Ok(json) => {
            let text = serde_json::from_str::<String>(json.get());
            let body = text.map_or_else(|_| answer.clone(), Bytes::from);
            (body, Some("application/json"))
        }
        Err(_) => {
            let content_type = content_type.filter(|named| !is_json(named));
            (answer.clone(), content_type)
        }
    };
    let content_type = content_type.map(|named| ("content-type".to_owned(), named.to_owned()));
    Ok(Answer {
        status: 200,
        headers: content_type.into_iter().collect(),
        body,
    })
}

fn cookies(request: &Request<'_>) -> Vec<String> {
    let lines = request.headers.iter().filter(|(name, _)| name == "cookie");
    let mut cookies = Vec::new();
    for (_, line) in lines {
        let line = String::from_utf8_lossy(line);
        let named = line.split(';').map(str::trim);
        cookies.extend(named.filter(|cookie| !cookie.is_empty()).map(str::to_owned));
    }
    cookies
}

/// Repeated headers are joined by commas, and lines of cookies by semicolons, as HTTP joins them.
fn headers<'a>(request: &'a Request<'_>) -> BTreeMap<&'a str, String> {
    let mut headers: BTreeMap<&str, String> = BTreeMap::new();
    for (name, value) in &request.headers {
        let value = String::from_utf8_lossy(value);
        match headers.get_mut(name.as_str()) {
            None => {
                headers.insert(name, value.into_owned());
            }
            Some(joined) => {
                joined.push_str(if name == "cookie" { "; " } else { "," });
                joined.push_str(&value);
            }
        }
    }
    headers
}

/// Describes the caller of a function URL, or the verified token and the authorizer's response.
fn authorizer(request: &Request<'_>) -> Option<Value> {
    let Some(caller) = request.caller else {
        let authorization = request.authorization?;
        let lambda = fields::authorizer(authorization);
        return Some(match fields::jwt(authorization) {
            None => json!({"lambda": lambda}),
            Some(jwt) if authorization.get("context").is_none() => json!({"jwt": jwt}),
            Some(jwt) => json!({"jwt": jwt, "lambda": lambda}),
        });
    };
    let account = &request.account.id;
    let user = &caller.user_id;
    Some(json!({"iam": {
        "accessKey": caller.access_key,
        "accountId": account,
        "callerId": user,
        "cognitoIdentity": null,
        "principalOrgId": null,
        "userArn": format!("arn:aws:iam::{account}:user/{user}"),
        "userId": user,
    }}))
}

#[cfg(test)]
mod tests;
