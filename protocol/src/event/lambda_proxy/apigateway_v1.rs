//! Payload format 1.0, as REST APIs of API Gateway use it:
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/set-up-lambda-proxy-integrations.html>.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::answer::read_members;
use super::fields::{self, MultiMap, last_values};
use super::{Answer, MalformedResponse, Request};

/// The members of a response object.
const MEMBERS: [&str; 5] = [
    "statusCode",
    "headers",
    "multiValueHeaders",
    "body",
    "isBase64Encoded",
];

/// Unlike in format 2.0, empty members are null.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Payload<'a> {
    resource: &'a str,
    path: &'a str,
    http_method: &'a str,
    headers: BTreeMap<&'a str, &'a str>,
    multi_value_headers: &'a MultiMap,
    query_string_parameters: Option<BTreeMap<&'a str, &'a str>>,
    multi_value_query_string_parameters: Option<&'a MultiMap>,
    request_context: Value,
    path_parameters: Option<BTreeMap<String, String>>,
    stage_variables: Option<&'a BTreeMap<&'a str, &'a str>>,
    body: Option<Cow<'a, str>>,
    is_base64_encoded: bool,
}

/// Writes a request as the payload of a function.
pub(super) fn encode(request: &Request<'_>) -> Bytes {
    let resource = fields::route_path(request.route.unwrap_or(request.path));
    let headers = fields::headers(request, capitalize);
    let query: MultiMap = request.query_parameters.iter().cloned().collect();
    let query = Some(&query).filter(|query| !query.is_empty());
    let path: BTreeMap<_, _> = request.path_parameters.iter().cloned().collect();
    let (body, is_base64_encoded) = fields::body(request, is_text);
    let payload = Payload {
        resource: &resource,
        path: request.path,
        http_method: request.method,
        headers: last_values(&headers),
        multi_value_headers: &headers,
        query_string_parameters: query.map(last_values),
        multi_value_query_string_parameters: query,
        request_context: context(request, &resource),
        path_parameters: Some(path).filter(|path| !path.is_empty()),
        stage_variables: Some(&request.stage.variables).filter(|all| !all.is_empty()),
        body,
        is_base64_encoded,
    };
    let json = serde_json::to_vec(&payload).expect("texts and maps of texts have a JSON form");
    json.into()
}

/// Decodes a function's response. Unlike format 2.0, this does not treat other JSON as the body.
pub(super) fn decode(answer: &[u8]) -> Result<Answer, MalformedResponse> {
    let mut members = read_members(answer)?;
    let is_known = |name: &String| MEMBERS.contains(&name.as_str());
    if !members.contains_key("statusCode")
        && let Some(name) = members.keys().find(|name| !is_known(name))
    {
        return Err(MalformedResponse(format!(
            "the response has \"{name:.64}\" and no statusCode, expected a response object"
        )));
    }
    members.retain(|name, _| is_known(name));
    Ok(Answer::of_members(members)?.with_default_type("application/json"))
}

fn context(request: &Request<'_>, resource: &str) -> Value {
    let (domain_name, domain_prefix) = fields::domain(request.host);
    let mut context = json!({
        "accountId": request.account.id,
        "apiId": domain_prefix,
        "domainName": domain_name,
        "domainPrefix": domain_prefix,
        "extendedRequestId": request.id,
        "httpMethod": request.method,
        "identity": {
            "accessKey": null,
            "accountId": null,
            "caller": null,
            "cognitoAuthenticationProvider": null,
            "cognitoAuthenticationType": null,
            "cognitoIdentityId": null,
            "cognitoIdentityPoolId": null,
            "principalOrgId": null,
            "sourceIp": request.source_ip,
            "user": null,
            "userAgent": request.header("user-agent"),
            "userArn": null,
        },
        "path": request.path,
        "protocol": request.protocol,
        "requestId": request.id,
        "requestTime": fields::common_log_time(request.received_at_ms),
        "requestTimeEpoch": request.received_at_ms,
        "resourceId": hex::encode(&Sha256::digest(resource)[..3]),
        "resourcePath": resource,
        "stage": request.stage.name,
    });
    if let Some(authorization) = request.authorization {
        let mut authorizer = fields::authorizer(authorization);
        authorizer.extend(fields::jwt(authorization).unwrap_or_default());
        context["authorizer"] = authorizer.into();
        // Not measured, but Powertools' parser for TypeScript requires it.
        context["authorizer"]["integrationLatency"] = 0.into();
    }
    context
}

/// REST APIs keep the client's spelling, so handlers look for `Content-Type`. A node only knows names in lower case.
fn capitalize(name: &str) -> String {
    let previous = std::iter::once('-').chain(name.chars());
    let letters = previous.zip(name.chars()).map(|pair| match pair {
        ('-', letter) => letter.to_ascii_uppercase(),
        (_, letter) => letter,
    });
    letters.collect()
}

/// REST APIs send text unless a type is configured as binary, so forms and bodies without a type are text too.
fn is_text(media_type: &str) -> bool {
    fields::is_text(media_type)
        || matches!(
            media_type,
            "" | "application/x-www-form-urlencoded" | "application/graphql"
        )
        || media_type.ends_with("+json")
        || media_type.ends_with("+xml")
}
