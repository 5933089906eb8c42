//! The storage of trust rules.

use std::assert_matches;

use protocol::{Space, TrustRule};
use serde_json::Value;

use super::*;

#[tokio::test]
async fn rules_are_stored_in_one_list() {
    let store = store();
    let node = node(&store, settings()).await;
    let accounts = &node.accounts;
    let shop: Space = "shop".parse().unwrap();
    let named = |name: &str| TrustRule {
        name: name.to_owned(),
        ..TrustRule::default()
    };
    accounts.add_trust_rule(&shop, named("new")).await.unwrap();
    assert!(accounts.member_spaces().contains(&shop));
    let twice = accounts.add_trust_rule(&shop, named("new")).await;
    assert_matches!(twice, Err(Error::RuleExists(_)));
    accounts
        .add_trust_rule(&shop, named("other"))
        .await
        .unwrap();

    let entry = store.get("spaces/shop").await.unwrap().unwrap();
    let stored: Value = entry.decode().unwrap();
    assert_eq!(stored.get("trustRules"), None);
    assert_eq!(stored["restrictedTrustRules"][0]["name"], "new");
    assert_eq!(
        accounts
            .space(&shop)
            .await
            .unwrap()
            .public()
            .trust_rules
            .len(),
        2
    );
    for name in ["new", "other"] {
        accounts.remove_trust_rule(&shop, name).await.unwrap();
    }
    assert!(accounts.find_trust_rules(|_, _| true).is_empty());
}
