//! What a changed secret does to the instances that read it.

use protocol::{Function, SecretName, Space};
use serde_json::Value;
use vault::Plaintext;

use super::*;

fn plain(text: &str) -> Plaintext {
    text.as_bytes().to_vec().into()
}

#[tokio::test(start_paused = true)]
async fn instances_are_replaced_only_when_secret_value_changes() {
    let node = TestNode::start().await;
    let catalog = &node.running.control.catalog;
    let space = Space::default_space();
    let secret = "s".parse::<SecretName>().unwrap();
    catalog
        .set_secret(&space, &secret, &plain("1"))
        .await
        .unwrap();
    let provider = json!({"command": ["x"], "secrets": [{"name": "s", "env": "S"}]});
    let body = json!({"functionId": "f", "type": "process", "provider": provider});
    let function = Function::parse("default", None, body.to_string().as_bytes()).unwrap();
    catalog.create(function).await.unwrap();
    let invoker = &node.running.control.invoker;
    for (starts, value) in [
        (1, None),
        (1, None),
        (2, Some("2")),
        (2, None),
        (3, Some("3")),
    ] {
        if let Some(value) = value {
            catalog
                .set_secret(&space, &secret, &plain(value))
                .await
                .unwrap();
        }
        assert!(invoker.invoke(node.request("f", "x")).await.is_ok());
        assert_eq!(node.provider.counts().starts, starts);
    }

    // A secret that cannot be opened starts no instance, and the error says what to do.
    let key = "secrets/default/s";
    let stored = node.store.get(key).await.unwrap().unwrap();
    let mut altered: Value = serde_json::from_slice(&stored.value).unwrap();
    altered["version"] = json!("other");
    altered["sealed"] = json!("AQID");
    node.store
        .put(key, altered.to_string().into(), None)
        .await
        .unwrap();
    crate::fixtures::until("the node knows it", || {
        let registry = node.running.control.registry.load();
        let registered = registry.iter().next().unwrap();
        registered.secrets[0].record.version == "other"
    })
    .await;
    let refused = invoker.invoke(node.request("f", "x")).await.unwrap_err();
    let message = refused.failure.message;
    for part in [
        "secret s of function f in space default",
        "hearth secret set",
    ] {
        assert!(message.contains(part), "{message}");
    }
    assert_eq!(node.provider.counts().starts, 3);
}
