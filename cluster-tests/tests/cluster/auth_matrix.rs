//! Calls every operation of docs/openapi.json without a credential and with each kind of invalid one: all are refused, on all
//! ports. The file has every route, as others are not served, so a new one is tested automatically. A viewer is refused by all
//! operations that change or call something.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cluster_tests::{Node, NodeOptions, Sandbox, eventually};
use reqwest::{Client, Method};
use serde_json::{Value, json};

/// The lifetime of tokens from one node, where the test waits until one has expired. Those of the other nodes outlast the test.
const SHORT_TTL: &str = "1s";

const WAIT_MAX: Duration = Duration::from_secs(30);

/// One operation of the description.
#[derive(Debug)]
struct Operation {
    name: String,
    method: Method,
    path: String,
    tag: String,
    /// Whether it can be called without a credential.
    is_open: bool,
    has_body: bool,
}

fn operations() -> Vec<Operation> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json");
    let text = std::fs::read_to_string(file).expect("docs/openapi.json");
    let document: Value = serde_json::from_str(&text).expect("it is JSON");
    let paths = document["paths"].as_object().expect("it has paths");
    let mut operations = Vec::new();
    for (path, item) in paths {
        let methods = item.as_object().expect("a path has methods");
        for (method, operation) in methods
            .iter()
            .filter(|(_, operation)| operation["operationId"].is_string())
        {
            let security = operation["security"].as_array();
            operations.push(Operation {
                name: operation["operationId"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
                method: method.to_uppercase().parse().expect("a method"),
                path: path.clone(),
                tag: operation["tags"][0].as_str().unwrap_or_default().to_owned(),
                is_open: security.is_some_and(|all| all.contains(&json!({}))),
                has_body: operation["requestBody"].is_object(),
            });
        }
    }
    assert!(operations.len() > 60, "{}", operations.len());
    operations
}

impl Operation {
    /// The URL, with the parameters of its path set to resources of another user than the caller.
    fn url(&self, node: &Node, other: &Other) -> String {
        let path = self
            .path
            .replace("{space}", &other.space)
            .replace("functions/{id}", &format!("functions/{}", other.function))
            .replace("execute/{id}", &format!("execute/{}", other.function))
            .replace("{id}", &other.user)
            .replace("{arn}", &other.function)
            .replace("{alias}", "nobody")
            .replace("{name}", "nobody")
            .replace("{path}", "nowhere");
        match self.tag.as_str() {
            "functions" | "executions" | "users" | "aws" => node.functions_url(&path),
            "events" => node.events_url(&path),
            _ => node.config_url(&path),
        }
    }

    /// A body that names resources of another user.
    fn body(&self, other: &Other) -> Value {
        match self.name.as_str() {
            "invoke" => json!({"function_name": other.function, "space": other.space}),
            "invoke_batch" => {
                json!({"function_name": other.function, "space": other.space, "items": [{}]})
            }
            _ => json!({}),
        }
    }

    /// The status without a valid credential: AWS's clients do not expect 401.
    fn status_without_credential(&self) -> u16 {
        match self.tag.as_str() {
            "aws" => 403,
            _ => 401,
        }
    }

    /// The status for a user with a valid credential but without access to the named resources; `None` if the operation concerns
    /// the caller itself.
    fn status_for_other_user(&self) -> Option<u16> {
        if self.is_open {
            return None;
        }
        match self.tag.as_str() {
            "config" | "spaceless" | "executions" | "events" => match self.name.as_str() {
                "list_spaces" | "show_access" | "list_cluster_addresses" | "read_capabilities" => {
                    None
                }
                _ => Some(403),
            },
            "users" if self.path.contains("/functions") && self.path.contains("{id}") => Some(404),
            "functions" if matches!(&*self.name, "invoke" | "invoke_batch") => Some(403),
            _ => None,
        }
    }

    /// The status for a viewer of the named space; `None` if the operation only reads, or concerns the viewer's own account.
    fn status_for_viewer(&self) -> Option<u16> {
        let is_query = matches!(self.name.as_str(), "match_event" | "read_execution_results");
        let is_read = self.method == Method::GET && self.tag != "events" || is_query;
        (!self.is_open && !is_read && self.tag != "users").then_some(403)
    }
}

/// The resources of another user.
struct Other {
    user: String,
    space: String,
    function: String,
}

/// Calls the API as a user.
struct Person<'a> {
    client: &'a Client,
    node: &'a Node,
}

impl Person<'_> {
    async fn call(&self, method: Method, path: &str, token: &str, body: &Value) -> (u16, Value) {
        let request = self.client.request(method, self.node.functions_url(path));
        let answer = request
            .bearer_auth(token)
            .json(body)
            .send()
            .await
            .expect("it answers");
        let status = answer.status().as_u16();
        (status, answer.json().await.unwrap_or(Value::Null))
    }

    /// Creates an account, and returns a token and the user's id.
    async fn sign_up(&self, email: &str) -> (String, String) {
        let body = json!({"email": email, "password": "password123"});
        let (status, reply) = self.call(Method::POST, "/api/v1/users", "", &body).await;
        assert_eq!(status, 201, "{reply}");
        let token = self.log_in(email).await;
        let (_, me) = self.me(&token).await;
        (token, me["userId"].as_str().expect("an id").to_owned())
    }

    async fn log_in(&self, email: &str) -> String {
        let body = json!({"email": email, "password": "password123"});
        let (status, reply) = self
            .call(Method::POST, "/api/v1/users/login", "", &body)
            .await;
        assert_eq!(status, 201, "{reply}");
        reply["token"].as_str().expect("a token").to_owned()
    }

    async fn me(&self, token: &str) -> (u16, Value) {
        self.call(Method::GET, "/api/v1/users/me", token, &Value::Null)
            .await
    }

    /// Creates an API key with all scopes.
    async fn key(&self, token: &str) -> (String, String) {
        let body = json!({"name": "all", "scopes": ["invoke", "emit", "read", "write"]});
        let (status, reply) = self.call(Method::POST, "/api/v1/keys", token, &body).await;
        assert_eq!(status, 201, "{reply}");
        let text = |name: &str| reply[name].as_str().expect(name).to_owned();
        (text("key"), text("id"))
    }
}

/// Copies a token, with another algorithm in its header.
fn with_algorithm(token: &str, algorithm: &str) -> String {
    let (header, rest) = token.split_once('.').expect("a token has three parts");
    let header = URL_SAFE_NO_PAD.decode(header).expect("it is base64");
    let mut header: Value = serde_json::from_slice(&header).expect("it is JSON");
    assert!(header["kid"].is_string(), "{header}");
    header["alg"] = algorithm.into();
    format!("{}.{rest}", URL_SAFE_NO_PAD.encode(header.to_string()))
}

/// Copies a token, with an altered signature.
fn with_signature(token: &str) -> String {
    let (signed, signature) = token.rsplit_once('.').expect("a token has three parts");
    let mut bytes = URL_SAFE_NO_PAD.decode(signature).expect("it is base64");
    bytes[7] ^= 1;
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(bytes))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_refuses_invalid_credentials() {
    let sandbox = Sandbox::builder()
        .nodes(2)
        .node(NodeOptions {
            env: vec![("HEARTH_AUTH__TOKEN_TTL".to_owned(), SHORT_TTL.to_owned())],
            ..NodeOptions::default()
        })
        .auth_required()
        .start()
        .await;
    let first = sandbox.node(0);
    let last = sandbox.node(2);
    let at = |node| Person {
        client: sandbox.client(),
        node,
    };
    let person = at(&first);
    let (_, user) = person.sign_up("other@example.com").await;
    let expired = at(&last).log_in("other@example.com").await;
    let other = Other {
        space: format!("u-{user}"),
        user,
        function: "f".to_owned(),
    };
    let (good, _) = person.sign_up("ada@example.com").await;
    let (stranger, _) = person.key(&good).await;
    let (revoked, id) = person.key(&good).await;
    let revoke = format!("/api/v1/keys/{id}");
    let (status, _) = person
        .call(Method::DELETE, &revoke, &good, &Value::Null)
        .await;
    assert_eq!(status, 200);
    let (deleted, _) = person.sign_up("gone@example.com").await;
    let (deleted_key, _) = person.key(&deleted).await;
    let (status, _) = person
        .call(Method::DELETE, "/api/v1/users/me", &deleted, &Value::Null)
        .await;
    assert_eq!(status, 200);
    let (session, id) = person.sign_up("viewer@example.com").await;
    // Only a member can create this key. It keeps its scopes when the user becomes a viewer.
    let url = last.config_url(&format!("/v1/spaces/{}/members/{id}", other.space));
    let joined = last.request(Method::PUT, &url).send().await;
    assert_eq!(joined.expect("it answers").status(), 200);
    let key = json!({"name": "all", "scopes": ["invoke", "emit", "read", "write"], "spaces": [other.space]});
    let (_, key) = person
        .call(Method::POST, "/api/v1/keys", &session, &key)
        .await;
    let viewer = key["key"].as_str().expect("a key");
    // Through the node that is called below, which knows the change when it answers.
    let url = last.config_url(&format!("/v1/spaces/{}/viewers/{id}", other.space));
    let joined = last
        .request(Method::PUT, &url)
        .send()
        .await
        .expect("it answers");
    assert_eq!(joined.status(), 200);
    let refused = [
        ("no credential", String::new()),
        ("expired", expired.clone()),
        ("wrong signature", with_signature(&good)),
        ("alg none", {
            let none = with_algorithm(&good, "none");
            let (signed, _) = none.rsplit_once('.').expect("a token has three parts");
            format!("{signed}.")
        }),
        ("alg HS256", with_algorithm(&good, "HS256")),
        ("deleted user", deleted),
        ("deleted user's key", deleted_key),
        ("revoked key", revoked),
        ("no token at all", "hello".to_owned()),
    ];
    eventually("the token has expired", WAIT_MAX, || async {
        let (status, _) = person.me(&expired).await;
        (status == 401).ok_or(status)
    })
    .await;

    let mut tried: BTreeMap<(&str, String), usize> = BTreeMap::new();
    let mut wrong = Vec::new();
    for operation in operations() {
        let url = operation.url(&last, &other);
        let cases = refused.iter().map(|(case, credential)| {
            (
                *case,
                credential.as_str(),
                Some(operation.status_without_credential()),
            )
        });
        let cases = cases.chain([(
            "another user's",
            stranger.as_str(),
            operation.status_for_other_user(),
        )]);
        let of_viewer = operation
            .status_for_viewer()
            .map(|status| ("a viewer's", viewer, Some(status)));
        for (case, credential, expected) in cases.chain(of_viewer) {
            let mut request = sandbox.client().request(operation.method.clone(), &url);
            if !credential.is_empty() {
                request = request.bearer_auth(credential);
            }
            if operation.tag == "events" {
                request = request.header("space", &other.space);
            }
            if operation.has_body {
                request = request.json(&operation.body(&other));
            }
            let status = request.send().await.expect("it answers").status().as_u16();
            let name = &operation.name;
            let is_expected = match expected {
                // The operation needs no credential, so an invalid one is ignored.
                Some(401) if operation.is_open => {
                    status != 401 && status != 403
                        || name == "login"
                        || name == "refresh"
                        || name == "continue_sign_in"
                        || name == "init_admin"
                        || name == "recover_admin"
                }
                Some(expected) => status == expected,
                // The operation concerns only the caller.
                None => true,
            };
            if !is_expected {
                wrong.push(format!(
                    "{name} ({} {url}), {case}: {status}, expected {expected:?}",
                    operation.method
                ));
            }
            let outcome = match (expected, operation.is_open) {
                (Some(_), true) => "open".to_owned(),
                (Some(_), false) => status.to_string(),
                (None, _) => "own".to_owned(),
            };
            *tried.entry((case, outcome)).or_default() += 1;
        }
    }
    for ((case, outcome), count) in &tried {
        println!("{case:>20}: {outcome:>4} x {count}");
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    // The original of the altered tokens is still valid, so they were not refused because of their age.
    let (status, reply) = at(&last).me(&good).await;
    assert_eq!(status, 200, "{reply}");
}
