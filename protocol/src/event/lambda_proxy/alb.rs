//! The format of Application Load Balancers, with and without multi-value headers:
//! <https://docs.aws.amazon.com/elasticloadbalancing/latest/application/lambda-functions.html>.

use bytes::Bytes;
use serde_json::json;

use super::answer::read_members;
use super::fields::{self, MultiMap, last_values};
use super::{Answer, MalformedResponse, Request};

/// There are no target groups, but frameworks recognise the format by this member.
const TARGET_GROUP: &str = "targetgroup/hearth/0000000000000000";

/// Writes a request as the payload of a function.
pub(super) fn encode(request: &Request<'_>, is_multi_value: bool) -> Bytes {
    let (body, is_base64_encoded) = fields::body(request, fields::is_text);
    let target_group = request.account.arn("elasticloadbalancing", TARGET_GROUP);
    let mut payload = json!({
        "requestContext": {"elb": {"targetGroupArn": target_group}},
        "httpMethod": request.method,
        "path": request.path,
        "isBase64Encoded": is_base64_encoded,
    });
    payload["body"] = body.unwrap_or_default().into();
    let headers = fields::headers(request, str::to_owned);
    let query = undecoded_query(request.query);
    if is_multi_value {
        payload["multiValueHeaders"] = json!(headers);
        payload["multiValueQueryStringParameters"] = json!(query);
    } else {
        payload["headers"] = json!(last_values(&headers));
        payload["queryStringParameters"] = json!(last_values(&query));
    }
    payload.to_string().into()
}

/// Decodes a function's response. Headers are read from the same field that the request used.
pub(super) fn decode(answer: &[u8], is_multi_value: bool) -> Result<Answer, MalformedResponse> {
    let mut members = read_members(answer)?;
    if !members.contains_key("statusCode") {
        let why = "statusCode is missing, expected a number from 200 to 999";
        return Err(MalformedResponse(why.to_owned()));
    }
    let headers = if is_multi_value {
        "multiValueHeaders"
    } else {
        "headers"
    };
    let known = ["statusCode", headers, "body", "isBase64Encoded"];
    members.retain(|name, _| known.contains(&name.as_str()));
    Ok(Answer::of_members(members)?.with_default_type("application/octet-stream"))
}

fn undecoded_query(query: &str) -> MultiMap {
    let mut parameters = MultiMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let values = parameters.entry(name.to_owned()).or_default();
        values.push(value.to_owned());
    }
    parameters
}
