//! Deploys and rollbacks of applications whose records were migrated.

use protocol::ClusterVersion;

use super::*;

/// Removes the fields that earlier versions did not store from all records, and migrates them.
async fn migrate_as_old_records(shop: &Shop) {
    for entry in shop.store.list("").await.unwrap().entries {
        let mut record: Value = entry.decode().unwrap();
        remove_later_fields(&mut record);
        let value = record.to_string().into();
        shop.store.put(&entry.key, value, None).await.unwrap();
    }
    let migrated = catalog::migrations::run(&*shop.store, ClusterVersion::CURRENT, |_| false);
    assert!(migrated.await.unwrap().is_empty());
}

fn remove_later_fields(record: &mut Value) {
    if let Some(fields) = record.as_object_mut() {
        for name in "userNamespace shortNames hopsMax retryInWorkflows debugHeaders buffer timeoutScope releases".split(' ') {
            fields.remove(name);
        }
        fields.values_mut().for_each(remove_later_fields);
    }
}

fn web(image: &str, sandbox: &Value) -> ReleaseRequest {
    let function = json!({"type": "container", "provider": {"image": image}, "sandbox": sandbox, "delivery": {"attempts": 3}});
    deploy(json!({"web": {"function": function, "domains": ["shop.localhost"]}}))
}

#[tokio::test(start_paused = true)]
async fn migration_is_no_change_for_the_next_deploy_or_rollback() {
    let shop = Shop::with_images(Arc::default());
    let first = shop.apply(web("web:1", &json!({}))).await;
    shop.apply(web("web:2", &json!({}))).await;
    migrate_as_old_records(&shop).await;

    let (plan, _) = shop.begin(web("web:2", &json!({}))).await.unwrap();
    assert_eq!(plan.changes, []);
    let restored = shop.apply(request(ReleaseSource::Rollback(None))).await;
    assert_eq!(restored.functions, first.functions);
    let function = shop.node.catalog.read::<Function>("default", "web").await;
    let function = function.unwrap().unwrap();
    assert!(function.has_user_namespace());
    assert_eq!(function.call_attempts(), None);
}

#[tokio::test(start_paused = true)]
async fn deploy_warns_before_a_migrated_function_loses_the_hosts_root() {
    let shop = Shop::with_images(Arc::default());
    let mut sandbox = json!({"capabilities": ["NET_RAW"]});
    shop.apply(web("web:1", &sandbox)).await;
    migrate_as_old_records(&shop).await;

    let mut unchanged = web("web:1", &sandbox);
    unchanged.mode = ReleaseMode::DryRun;
    let warnings = shop.begin(unchanged).await.unwrap().0.warnings.concat();
    assert!(warnings.contains("NET_RAW has no effect"), "{warnings}");
    sandbox["userNamespace"] = json!(false);
    let (plan, _) = shop.begin(web("web:1", &sandbox)).await.unwrap();
    assert_eq!(plan.changes, []);
}
