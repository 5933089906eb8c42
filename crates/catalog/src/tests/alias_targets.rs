//! Subscriptions, schedules and destinations that name an alias.

use protocol::{Alias, ScheduleRecord};

use super::*;

async fn set_live(node: &TestCatalog) {
    let id = "f".parse().unwrap();
    let name = "live".parse().unwrap();
    let alias = Alias::parse(Space::default_space(), id, name, br#"{"version":1}"#).unwrap();
    node.catalog
        .set_alias(alias, AliasPrecondition::Any)
        .await
        .unwrap();
}

async fn publish_f(node: &TestCatalog) {
    node.catalog.create(function("f")).await.unwrap();
    node.catalog
        .publish("default", "f", None, None)
        .await
        .unwrap();
}

fn to_live() -> Subscription {
    subscription(&json!({"event": "a", "functionId": "f", "alias": "live"}))
}

/// Stores a record that names `f:live`, and checks that it needs the alias until it is deleted.
async fn check_needs_alias<R: Rules>(record: R, id: &str, field: &str, user: &str) {
    let (node, other, _) = two_nodes().await;
    publish_f(&node).await;
    assert_eq!(
        message(node.catalog.create(record.clone()).await),
        format!(r#"{field} is "live", expected an alias that function "f" has"#)
    );
    set_live(&node).await;
    node.catalog.create(record).await.unwrap();
    let delete = || other.catalog.delete_alias("default", "f", "live", None);
    assert_eq!(
        message(delete().await),
        format!(r#"Alias "live" of function "f" cannot be deleted because it's used by {user}."#)
    );
    node.catalog.delete::<R>("default", id, None).await.unwrap();
    delete().await.unwrap();
}

#[tokio::test]
async fn subscription_needs_its_alias() {
    check_needs_alias(to_live(), "a,f,%2F", "alias", "subscription a,f,%2F").await;
}

#[tokio::test]
async fn schedule_needs_its_alias() {
    let body = br#"{"every":"30s","functionId":"f","alias":"live"}"#;
    let schedule = ScheduleRecord::parse("default", Some("s"), body).unwrap();
    check_needs_alias(schedule, "s", "alias", "schedule s").await;
}

#[tokio::test]
async fn destination_needs_its_alias() {
    let live = json!({"function": "f", "alias": "live"});
    let delivery = json!({"onSuccess": live, "onFailure": live});
    let body =
        json!({"type": "http", "provider": {"url": "http://a.example"}, "delivery": delivery});
    let notifying = Function::parse("default", Some("g"), body.to_string().as_bytes()).unwrap();
    let field = "delivery.onSuccess.alias";
    let user = "a destination of function g";
    check_needs_alias(notifying, "g", field, user).await;
}

#[tokio::test]
async fn update_that_names_an_alias_moves_the_guard_that_its_deletion_checks() {
    let (node, _, store) = two_nodes().await;
    publish_f(&node).await;
    set_live(&node).await;
    node.catalog.create(custom("a", "f")).await.unwrap();
    let guard = crate::guards::numbers("default", "f");
    let before = store.get(&guard).await.unwrap().unwrap();
    node.catalog.update(to_live(), None).await.unwrap();
    let after = store.get(&guard).await.unwrap().unwrap();
    assert!(after.revision > before.revision);
    assert_eq!(after.value, before.value);
}
