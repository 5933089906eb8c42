//! Compares the formats, field by field, with the examples in AWS's documentation and with the types of `aws_lambda_events`.
//! `--nocapture` prints the comparison.

use std::collections::BTreeSet;

use aws_lambda_events::alb::{AlbTargetGroupRequest, AlbTargetGroupResponse};
use aws_lambda_events::apigw::{
    ApiGatewayProxyRequest, ApiGatewayProxyResponse, ApiGatewayV2httpRequest,
    ApiGatewayV2httpResponse,
};
use aws_lambda_events::lambda_function_urls::LambdaFunctionUrlRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::Format::{Alb, AlbMultiValue, ApigatewayV1, ApigatewayV2};
use super::*;

const HEADERS: [(&str, &str); 5] = [
    ("header1", "value1"),
    ("header2", "value1"),
    ("header2", "value2"),
    ("content-type", "text/plain"),
    ("user-agent", "agent"),
];

fn request(headers: &[(&str, &'static str)]) -> Request<'static> {
    let headers = headers.iter();
    Request {
        id: "id",
        method: "POST",
        protocol: "HTTP/1.1".into(),
        host: "id.example.com",
        path: "/my/path",
        query: "parameter1=value1&parameter1=value2&parameter2=value",
        query_parameters: vec![
            ("parameter1".into(), vec!["value1".into(), "value2".into()]),
            ("parameter2".into(), vec!["value".into()]),
        ],
        route: None,
        path_parameters: Vec::new(),
        headers: headers
            .map(|&(name, value)| (name.into(), value.into()))
            .collect(),
        source_ip: Ipv4Addr::new(192, 0, 2, 1).into(),
        received_at_ms: 1_583_349_317_135,
        authorization: None,
        caller: None,
        account: AwsAccount::example(),
        stage: Stage::default(),
        body: "Hello".into(),
    }
}

fn encoded(format: Format, request: &Request<'_>) -> Value {
    serde_json::from_slice(&format.encode(request)).unwrap()
}

/// All values by their paths, with header names in lower case.
fn flatten(path: &str, value: &Value) -> BTreeMap<String, Value> {
    let Value::Object(members) = value else {
        return [(path.to_owned(), value.clone())].into();
    };
    let members = members.iter().flat_map(|(name, value)| match path {
        "" => flatten(name, value),
        "headers" | "multiValueHeaders" => {
            flatten(&format!("{path}.{}", name.to_lowercase()), value)
        }
        _ => flatten(&format!("{path}.{name}"), value),
    });
    members.collect()
}

/// Checks that exactly the listed fields differ from the documented event.
fn compare(format: Format, event: &Value, documented: &Value, expected: &[&str]) {
    let ours = flatten("", event);
    let theirs = flatten("", documented);
    let all: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
    let (equal, different): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|path| ours.get(*path) == theirs.get(*path));
    println!(
        "{format:?}: {} fields as documented; different: {different:?}",
        equal.len()
    );
    assert_eq!(different, expected);
}

/// Checks that exactly the listed fields change when the event is read into the type and written again.
fn compare_with_type<T: Serialize + DeserializeOwned>(event: &Value, expected: &[&str]) {
    let typed: T = serde_json::from_str(&event.to_string()).unwrap();
    let ours = flatten("", event);
    let theirs = flatten("", &json!(typed));
    let (equal, different): (Vec<_>, Vec<_>) = ours
        .keys()
        .partition(|path| ours[*path] == *theirs.get(*path).unwrap_or(&Value::Null));
    let name = std::any::type_name::<T>();
    println!(
        "{name}: {} fields kept; different: {different:?}",
        equal.len()
    );
    assert_eq!(different, expected, "{theirs:?}");
}

#[test]
fn v1_event_matches_documentation_and_type() {
    let documented = json!({
        "resource": "/my/path", "path": "/my/path", "httpMethod": "POST",
        "headers": {"header1": "value1", "header2": "value2", "content-type": "text/plain", "user-agent": "agent"},
        "multiValueHeaders": {"header1": ["value1"], "header2": ["value1", "value2"], "content-type": ["text/plain"], "user-agent": ["agent"]},
        "queryStringParameters": {"parameter1": "value1", "parameter2": "value"},
        "multiValueQueryStringParameters": {"parameter1": ["value1", "value2"], "parameter2": ["value"]},
        "requestContext": {
            "accountId": "123456789012", "apiId": "id", "authorizer": {"claims": null, "scopes": null},
            "domainName": "id.example.com", "domainPrefix": "id", "extendedRequestId": "id", "httpMethod": "POST",
            "identity": json!({
                "accessKey": null, "accountId": null, "caller": null, "cognitoAuthenticationProvider": null,
                "cognitoAuthenticationType": null, "cognitoIdentityId": null, "cognitoIdentityPoolId": null,
                "principalOrgId": null, "sourceIp": "192.0.2.1", "user": null, "userAgent": "agent", "userArn": null,
                "clientCert": "the certificate of mutual TLS",
            }),
            "path": "/my/path", "protocol": "HTTP/1.1", "requestId": "id", "requestTime": "04/Mar/2020:19:15:17 +0000",
            "requestTimeEpoch": 1_583_349_317_135_u64, "resourceId": null, "resourcePath": "/my/path", "stage": "$default",
        },
        "pathParameters": null, "stageVariables": null, "body": "Hello", "isBase64Encoded": false,
    });
    let event = encoded(ApigatewayV1, &request(&HEADERS));
    let different = [
        // The example has the last value of a header, but the first of a parameter. Here both are the last.
        "queryStringParameters.parameter1",
        "requestContext.authorizer.claims",
        "requestContext.authorizer.scopes",
        "requestContext.identity.clientCert",
        "requestContext.resourceId",
    ];
    compare(ApigatewayV1, &event, &documented, &different);
    assert_eq!(event["headers"]["Content-Type"], "text/plain");
    // The type lacks this documented field.
    compare_with_type::<ApiGatewayProxyRequest>(&event, &["requestContext.extendedRequestId"]);
}

#[test]
fn v2_event_matches_documentation_and_types() {
    let documented = json!({
        "version": "2.0", "routeKey": "$default", "rawPath": "/my/path",
        "rawQueryString": "parameter1=value1&parameter1=value2&parameter2=value", "cookies": ["cookie1", "cookie2"],
        "headers": {"header1": "value1", "header2": "value1,value2", "content-type": "text/plain", "user-agent": "agent"},
        "queryStringParameters": {"parameter1": "value1,value2", "parameter2": "value"},
        "requestContext": {
            "accountId": "123456789012", "apiId": "id", "authentication": null,
            "authorizer": {"iam": {
                "accessKey": "AKIA", "accountId": "123456789012", "callerId": "me", "cognitoIdentity": null,
                "principalOrgId": null, "userArn": "arn:aws:iam::123456789012:user/me", "userId": "me",
            }},
            "domainName": "id.example.com", "domainPrefix": "id",
            "http": {"method": "POST", "path": "/my/path", "protocol": "HTTP/1.1", "sourceIp": "192.0.2.1", "userAgent": "agent"},
            "requestId": "id", "routeKey": "$default", "stage": "$default", "time": "04/Mar/2020:19:15:17 +0000",
            "timeEpoch": 1_583_349_317_135_u64,
        },
        "body": "Hello", "pathParameters": null, "isBase64Encoded": false, "stageVariables": null,
    });
    let caller = IamCaller {
        access_key: "AKIA".into(),
        user_id: "me".into(),
    };
    let mut request = Request {
        caller: Some(&caller),
        ..request(&HEADERS)
    };
    request
        .headers
        .push(("cookie".into(), "cookie1; cookie2".into()));
    let event = encoded(ApigatewayV2, &request);
    let different = [
        "headers.cookie",
        "pathParameters",
        "requestContext.authentication",
        "stageVariables",
    ];
    compare(ApigatewayV2, &event, &documented, &different);
    // The type lacks these documented placeholders.
    compare_with_type::<LambdaFunctionUrlRequest>(
        &event,
        &[
            "requestContext.routeKey",
            "requestContext.stage",
            "routeKey",
        ],
    );
    compare_with_type::<ApiGatewayV2httpRequest>(&event, &[]);
}

#[test]
fn alb_events_match_documentation_and_type() {
    let headers = [
        ("cookie", "name1=value1"),
        ("cookie", "name2=value2"),
        ("content-type", "text/plain"),
    ];
    let request = Request {
        query: "&myKey=val1&myKey=val2",
        ..request(&headers)
    };
    let single = json!({
        "queryStringParameters": {"myKey": "val2"},
        "headers": {"cookie": "name2=value2", "content-type": "text/plain"},
    });
    let multiple = json!({
        "multiValueQueryStringParameters": {"myKey": ["val1", "val2"]},
        "multiValueHeaders": {"cookie": ["name1=value1", "name2=value2"], "content-type": ["text/plain"]},
    });
    let arn =
        "arn:aws:elasticloadbalancing:us-east-1:123456789012:targetgroup/hearth/0000000000000000";
    for (format, mut documented) in [(Alb, single), (AlbMultiValue, multiple)] {
        documented["requestContext"] = json!({"elb": {"targetGroupArn": arn}});
        documented["httpMethod"] = "POST".into();
        documented["path"] = "/my/path".into();
        documented["isBase64Encoded"] = false.into();
        documented["body"] = "Hello".into();
        let event = encoded(format, &request);
        compare(format, &event, &documented, &[]);
        compare_with_type::<AlbTargetGroupRequest>(&event, &[]);
    }
}

/// Checks a response object as it is documented, and as the type writes it.
fn check_answer<T: Serialize + DeserializeOwned>(format: Format, mut object: Value) {
    object["statusCode"] = 201.into();
    object["body"] = "aGk=".into();
    object["isBase64Encoded"] = true.into();
    let typed: T = serde_json::from_str(&object.to_string()).unwrap();
    for object in [object, json!(typed)] {
        let mut answer = format.decode(&object.to_string().into(), None).unwrap();
        answer.headers.sort();
        let headers = [("content-type", "a/b"), ("set-cookie", "a=1")];
        let headers = headers
            .map(|(name, value)| (name.into(), value.into()))
            .into();
        assert_eq!(
            answer,
            Answer {
                status: 201,
                headers,
                body: "hi".into()
            }
        );
    }
    println!(
        "{format:?}: answer read as documented, and from {}",
        std::any::type_name::<T>()
    );
}

#[test]
fn answers_match_documentation_and_types() {
    let single = json!({"content-type": "a/b", "set-cookie": "a=1"});
    let multiple = json!({"content-type": ["a/b"], "set-cookie": ["a=1"]});
    let v1 = json!({"headers": single, "multiValueHeaders": {"set-cookie": ["a=1"]}});
    check_answer::<ApiGatewayProxyResponse>(ApigatewayV1, v1);
    let v2 = json!({"headers": {"content-type": "a/b"}, "cookies": ["a=1"]});
    check_answer::<ApiGatewayV2httpResponse>(ApigatewayV2, v2);
    let alb = json!({"statusDescription": "201 Created", "headers": single, "multiValueHeaders": {"ignored": ["1"]}});
    check_answer::<AlbTargetGroupResponse>(Alb, alb);
    let alb = json!({"multiValueHeaders": multiple, "headers": {"ignored": "1"}});
    check_answer::<AlbTargetGroupResponse>(AlbMultiValue, alb);
}

#[test]
fn only_v2_infers_a_response() {
    for answer in ["null", r#""hi""#, "[]", r#"{"message":"hi"}"#] {
        let formats = [ApigatewayV2, ApigatewayV1, Alb, AlbMultiValue];
        let accepted = formats.map(|format| format.decode(&answer.into(), None).is_ok());
        assert_eq!(accepted, [true, false, false, false], "{answer}");
    }
}

#[test]
fn only_v1_sends_forms_as_text() {
    let form = request(&[("content-type", "application/x-www-form-urlencoded")]);
    let bodies =
        [ApigatewayV1, ApigatewayV2, Alb].map(|format| encoded(format, &form)["body"].take());
    assert_eq!(bodies, ["Hello", "SGVsbG8=", "SGVsbG8="]);
}

#[test]
fn cookies_of_http2_are_one_header() {
    let mut request = request(&[("cookie", "a=1"), ("cookie", "b=2")]);
    request.protocol = "HTTP/2.0".into();
    assert_eq!(encoded(Alb, &request)["headers"]["cookie"], "a=1; b=2");
}

#[test]
fn v1_authorizer_has_context_and_principal() {
    let authorization = json!({"principalId": "me", "context": {"plan": "free"}});
    let request = Request {
        authorization: Some(&authorization),
        ..request(&[])
    };
    assert_eq!(
        encoded(ApigatewayV1, &request)["requestContext"]["authorizer"],
        json!({"principalId": "me", "plan": "free", "integrationLatency": 0})
    );
}
