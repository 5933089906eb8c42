//! A user on a cluster that requires authentication, with access keys.

use reqwest::Method;
use serde_json::{Value, json};

use crate::node::Node;
use crate::sandbox::Sandbox;

/// The space of the access keys.
pub const SPACE: &str = "team";

/// A user who is a member of [`SPACE`].
#[derive(Debug)]
pub struct Person {
    node: Node,
    token: String,
}

/// An access key for AWS's clients.
#[derive(Debug, Clone)]
pub struct AccessKey {
    /// The ID used to revoke the key.
    pub id: String,
    /// The id that clients send.
    pub access_key_id: String,
    /// The secret that clients sign with.
    pub secret_access_key: String,
}

impl Person {
    /// Creates an account, and adds it to the space.
    ///
    /// # Panics
    /// When a request fails.
    pub async fn sign_up(sandbox: &Sandbox) -> Self {
        let mut person = Self {
            node: sandbox.node(0),
            token: String::new(),
        };
        let account = Self::login();
        person.call(Method::POST, "/api/v1/users", &account).await;
        let tokens = person.call(Method::POST, "/api/v1/users/login", &account);
        person.token = text(&tokens.await, "token");
        let me = person.call(Method::GET, "/api/v1/users/me", &Value::Null);
        let path = format!("/v1/spaces/{SPACE}/members/{}", text(&me.await, "userId"));
        let joined = person
            .node
            .config(Method::PUT, &path, Some(&json!({})))
            .await;
        assert!(joined.is_ok(), "{}", joined.summary());
        person
    }

    /// The email and the password, as the body of a login.
    pub fn login() -> Value {
        json!({"email": "ada@example.com", "password": "password123"})
    }

    /// Creates an API key.
    ///
    /// # Panics
    /// When a request fails.
    pub async fn api_key(&self, scopes: &[&str]) -> String {
        let request = json!({"name": "script", "scopes": scopes});
        text(
            &self.call(Method::POST, "/api/v1/keys", &request).await,
            "key",
        )
    }

    /// Creates an access key of [`SPACE`].
    ///
    /// # Panics
    /// When a request fails.
    pub async fn access_key(&self, scopes: &[&str]) -> AccessKey {
        let request = json!({"name": "sdk", "scopes": scopes, "spaces": [SPACE], "aws": true});
        let created = self.call(Method::POST, "/api/v1/keys", &request).await;
        assert_eq!(
            created["key"],
            Value::Null,
            "an access key is no bearer token"
        );
        AccessKey {
            id: text(&created, "id"),
            access_key_id: text(&created, "accessKeyId"),
            secret_access_key: text(&created, "secretAccessKey"),
        }
    }

    /// Revokes an access key.
    ///
    /// # Panics
    /// When a request fails.
    pub async fn revoke(&self, key: &AccessKey) {
        let path = format!("/api/v1/keys/{}", key.id);
        self.call(Method::DELETE, &path, &Value::Null).await;
    }

    async fn call(&self, method: Method, path: &str, body: &Value) -> Value {
        let request = crate::client().request(method, self.node.functions_url(path));
        let answer = request.bearer_auth(&self.token).json(body).send().await;
        let answer = answer.expect("the node responds");
        let status = answer.status();
        let body: Value = answer.json().await.expect("the response is JSON");
        assert!(status.is_success(), "{path}: {status} {body}");
        body
    }
}

impl AccessKey {
    /// The credentials in the format of the JavaScript SDK.
    pub fn json(&self) -> Value {
        json!({"accessKeyId": self.access_key_id, "secretAccessKey": self.secret_access_key})
    }
}

fn text(value: &Value, name: &str) -> String {
    value[name].as_str().expect(name).to_owned()
}
