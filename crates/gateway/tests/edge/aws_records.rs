//! AWS Lambda's API on versions and aliases: ARNs, statuses and empty members.

use serde_json::{Value, json};

use crate::support::{Call, Sandbox};

pub(crate) const ARN: &str = "arn:aws:lambda:us-east-1:000000000000:function:f";

impl Sandbox {
    /// Calls an operation of Lambda's API, and returns its status and body.
    pub(crate) async fn lambda(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        let body = body.as_object().map(|_| body.to_string());
        let call = Call::new(method, path).body(body.unwrap_or_default());
        let answer = call.send(self.addresses.functions).await;
        let body = serde_json::from_slice(&answer.body).unwrap_or_default();
        (answer.status, body)
    }
}

/// Calls an operation whose path begins with the name of a function.
async fn send(sandbox: &Sandbox, method: &str, name: &str, body: &Value) -> (u16, Value) {
    let path = format!("/2015-03-31/functions/{name}");
    sandbox.lambda(method, &path, body).await
}

async fn get(sandbox: &Sandbox, name: &str) -> Value {
    let (status, body) = send(sandbox, "GET", name, &Value::Null).await;
    assert_eq!(status, 200, "{name}: {body}");
    body
}

async fn start() -> Sandbox {
    let sandbox = Sandbox::start();
    assert_eq!(sandbox.register("f").await.status, 201);
    sandbox
}

#[tokio::test]
async fn latest_is_in_arns_where_aws_has_it() {
    let (sandbox, latest) = (start().await, format!("{ARN}:$LATEST"));
    for (name, pointer, expected) in [
        ("f", "/Configuration/FunctionArn", ARN),
        ("f:$LATEST", "/Configuration/FunctionArn", latest.as_str()),
        (
            "f/configuration?Qualifier=%24LATEST",
            "/FunctionArn",
            latest.as_str(),
        ),
        ("f/versions", "/Versions/0/FunctionArn", latest.as_str()),
    ] {
        let body = get(&sandbox, name).await;
        assert_eq!(body.pointer(pointer).unwrap(), expected, "{name}");
    }
}

#[tokio::test]
async fn function_without_tags_has_no_such_member() {
    assert_eq!(get(&start().await, "f").await.get("Tags"), None);
}

#[tokio::test]
async fn unknown_qualifiers_get_the_statuses_of_aws() {
    let sandbox = start().await;
    for (method, name, expected) in [
        ("DELETE", "f/aliases/none", 204),
        ("DELETE", "f?Qualifier=7", 204),
        ("DELETE", "g/aliases/none", 404),
        ("DELETE", "g?Qualifier=7", 404),
        ("GET", "f?Qualifier=0", 404),
        ("GET", "f?Qualifier=%24latest", 404),
        ("GET", "f?Qualifier=a%3Fb", 400),
        ("GET", "f", 200),
    ] {
        let (status, body) = send(&sandbox, method, name, &Value::Null).await;
        assert_eq!(status, expected, "{method} {name}: {body}");
    }
    let alias = json!({"Name": "live", "FunctionVersion": "7"});
    let (status, body) = send(&sandbox, "POST", "f/aliases", &alias).await;
    assert_eq!(status, 404, "{body}");
    assert_eq!(body["Message"], format!("Function not found: {ARN}:7"));
}
