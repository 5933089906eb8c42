use std::collections::BTreeMap;
use std::sync::Arc;

use config::Keyring;
use store::{MemoryStore, Store};
use tokio::sync::watch;

use super::*;

fn vault(store: &Arc<dyn Store>, secrets: &[&str]) -> Vault {
    let (_, keyring) = watch::channel(Keyring::with(secrets));
    Vault::new(Arc::clone(store), "hearth", keyring)
}

/// Checks a new node, while another node responds after a delay.
async fn must_exit(store: &Arc<dyn Store>, own: &[&str], running: Option<&[&str]>) -> bool {
    let (sender, heartbeats) = watch::channel(Some(BTreeMap::new()));
    let respond = async {
        tokio::time::sleep(LISTEN_TIME / 2).await;
        let nodes = running.into_iter().map(|secrets| Heartbeat {
            name: "n1".to_owned(),
            secret_ids: Keyring::with(secrets).ids("hearth"),
        });
        sender.send_replace(Some(nodes.map(|node| (node.name.clone(), node)).collect()));
    };
    let vault = vault(store, own);
    let (conflict, ()) = tokio::join!(find_secret_conflict(&vault, heartbeats), respond);
    conflict.is_some()
}

#[tokio::test(start_paused = true)]
async fn new_node_exits_only_beside_a_running_node_with_another_secret() {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    vault(&store, &["old"]).key().await.unwrap();
    for (case, own, running, expected) in [
        ("wrong secret", &["new"][..], Some(&["old"][..]), true),
        ("same secret", &["old"], Some(&["old"]), false),
        ("other node is wrong", &["old"], Some(&["new"]), false),
        ("rotation, ahead", &["new", "old"], Some(&["old"]), false),
        ("not rewrapped yet", &["new"], Some(&["old", "new"]), false),
        ("lost secret, first node", &["new"], None, false),
        ("lost secret, next node", &["new"], Some(&["new"]), false),
        ("lost secret, wrong node", &["typo"], Some(&["new"]), true),
    ] {
        assert_eq!(must_exit(&store, own, running).await, expected, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_nodes_that_start_together_exits() {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let (first, second) = tokio::join!(
        must_exit(&store, &["one"], Some(&["two"])),
        must_exit(&store, &["two"], Some(&["one"])),
    );
    assert_ne!(first, second);
}
