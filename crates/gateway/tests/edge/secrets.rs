//! Secrets: set, listed and deleted, without revealing their values.

use serde_json::{Value, json};

use crate::support::{Call, Sandbox};

const SECRETS: &str = "/v1/spaces/default/secrets";

async fn put(sandbox: &Sandbox, name: &str, body: &Value) -> (u16, Value) {
    let call = Call::new("PUT", &format!("{SECRETS}/{name}")).body(body.to_string());
    let answer = sandbox.admin(call).await;
    let response = serde_json::from_str(answer.text()).unwrap_or(Value::Null);
    (answer.status, response)
}

#[tokio::test]
async fn a_secret_is_set_listed_and_deleted() {
    let sandbox = Sandbox::start();
    let (status, created) = put(&sandbox, "db", &json!({"value": "hunter2"})).await;
    assert_eq!((status, &created["name"]), (201, &json!("db")), "{created}");
    let fields: Vec<_> = created.as_object().unwrap().keys().collect();
    assert_eq!(
        fields,
        ["createdAt", "functions", "name", "updatedAt", "version"]
    );
    let (status, again) = put(&sandbox, "db", &json!({"base64": "aHVudGVyMg=="})).await;
    assert_eq!((status, &again["createdAt"]), (200, &created["createdAt"]));
    assert_ne!(again["version"], created["version"]);
    let list = sandbox.admin(Call::get(SECRETS)).await;
    let listed: Value = serde_json::from_str(list.text()).unwrap();
    assert_eq!(listed, json!({"secrets": [again]}));

    for (name, body, expected) in [
        ("db", json!({"value": ""}), "the value has 0 bytes"),
        ("db", json!({}), "both or none of value and base64"),
        (
            "a%2Fb",
            json!({"value": "x"}),
            "a secret's name must consist of at most 128",
        ),
        ("..", json!({"value": "x"}), ""),
    ] {
        let (status, error) = put(&sandbox, name, &body).await;
        assert!(matches!(status, 400 | 404), "{name}: {error}");
        assert!(error.to_string().contains(expected), "{name}: {error}");
    }
    let path = format!("{SECRETS}/db");
    assert_eq!(sandbox.admin(Call::get(&path)).await.status, 405);
    let deleted = sandbox.admin(Call::new("DELETE", &path)).await;
    assert_eq!((deleted.status, deleted.body.len()), (204, 0));
    let gone = sandbox.admin(Call::new("DELETE", &path)).await;
    assert_eq!(gone.status, 404);
    let expected = r#"{"errors":[{"message":"Secret \"db\" not found."}]}"#;
    assert_eq!(gone.text().trim_end(), expected);
}

#[tokio::test]
async fn conditional_change_of_a_secret_happens_once() {
    let sandbox = Sandbox::start();
    let path = format!("{SECRETS}/db");
    let set = || Call::new("PUT", &path).body(r#"{"value":"a"}"#);
    let version = async || {
        let list = sandbox.admin(Call::get(SECRETS)).await.json();
        list["secrets"][0]["version"].to_string()
    };
    let absent = sandbox.admin(set().header("if-match", "\"1\"")).await;
    assert_eq!(absent.status, 412);
    for status in [201, 409] {
        let created = sandbox.admin(set().header("if-none-match", "*")).await;
        assert_eq!(created.status, status, "{}", created.text());
    }
    put(&sandbox, "db", &json!({"value": "b"})).await;
    let restore = || Call::new("POST", &format!("{path}/restore"));
    for (first, repeated) in [(restore(), restore()), (set(), set())] {
        let before = version().await;
        let changed = sandbox.admin(first.header("if-match", &before)).await;
        assert_eq!(changed.status, 200, "{}", changed.text());
        let after = version().await;
        let rejected = sandbox.admin(repeated.header("if-match", &before)).await;
        assert_eq!(rejected.status, 412, "{}", rejected.text());
        assert_eq!(version().await, after);
    }
}

#[tokio::test]
async fn new_value_follows_the_old_one_unless_it_is_forced() {
    let sandbox = Sandbox::start();
    let follows = async || {
        let catalog = &sandbox.node.records().catalog;
        let listed = catalog.list::<protocol::SecretRecord>("default").await;
        let stored = listed.unwrap();
        json!(stored[0].record.follows)
    };
    let (_, first) = put(&sandbox, "db", &json!({"value": "a"})).await;
    put(&sandbox, "db", &json!({"value": "b"})).await;
    assert_eq!(follows().await, first["version"]);
    put(&sandbox, "db?force=true", &json!({"value": "c"})).await;
    assert_eq!(follows().await, Value::Null);
}

#[tokio::test]
async fn restore_swaps_the_current_and_the_previous_value() {
    let sandbox = Sandbox::start();
    let restore = async || {
        let call = Call::new("POST", &format!("{SECRETS}/db/restore"));
        sandbox.admin(call).await.status
    };
    let previous = async || {
        let secrets = catalog::PreviousSecrets(&sandbox.node.records().catalog);
        let space = protocol::Space::default_space();
        let value = secrets.open(&space, &"db".parse().unwrap()).await;
        value.unwrap().unwrap().expose().to_vec()
    };
    assert_eq!(restore().await, 404);
    put(&sandbox, "db", &json!({"value": "right"})).await;
    assert_eq!(restore().await, 409);
    let (_, replaced) = put(&sandbox, "db", &json!({"value": "wrong"})).await;
    assert!(replaced["restorableUntil"].is_string(), "{replaced}");
    for expected in [b"wrong", b"right"] {
        assert_eq!(restore().await, 200);
        assert_eq!(previous().await, expected);
    }
}
