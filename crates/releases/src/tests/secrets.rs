//! Generated secrets, and the secrets in templates.

use std::assert_matches;

use protocol::SecretRecord;

use super::*;

/// A deploy of `program`, which has the secret `pw` in a template. It generates the secrets `names`.
fn generating(names: &[&str], program: &str) -> ReleaseRequest {
    let mut web = serving(program, "/");
    web["function"]["provider"]["env"] = json!({"URL": {"template": "db://u:${pw}@db"}});
    let secrets: serde_json::Map<String, Value> = names
        .iter()
        .map(|name| ((*name).to_owned(), json!({"generate": true})))
        .collect();
    spec(json!({"functions": {"web": web}, "secrets": secrets}))
}

async fn stored(shop: &Shop) -> Option<SecretRecord> {
    shop.node.catalog.read("default", "pw").await.unwrap()
}

async fn set(shop: &Shop, name: &str) {
    let space = Space::default_space();
    let name = name.parse().unwrap();
    let value = b"by hand".to_vec().into();
    let catalog = &shop.node.catalog;
    catalog.set_secret(&space, &name, &value).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn generated_secret_survives_failure_rollback_and_deletion() {
    let shop = Shop::start();
    let dry_run = ReleaseRequest {
        mode: ReleaseMode::DryRun,
        ..generating(&["pw"], "broken")
    };
    let (plan, _) = shop.begin(dry_run).await.unwrap();
    assert_eq!(shop.store.list("").await.unwrap().entries, []);

    let failed = shop.apply(generating(&["pw"], "broken")).await;
    assert_eq!(failed.status, ReleaseStatus::Failed);
    assert_eq!(plan.changes, failed.changes);
    assert_eq!(changes(&failed)[0], "create secret pw");
    let first = stored(&shop).await.unwrap();
    let vault = &shop.node.catalog.vault;
    let value = vault
        .open_record(&first.key(), &first.sealed().unwrap())
        .await
        .unwrap();
    let value = value.expose();
    assert!(value.len() == 32 && value.iter().all(u8::is_ascii_alphanumeric));

    for program in ["one", "two"] {
        let release = shop.apply(generating(&["pw"], program)).await;
        assert!(release.changes.iter().all(|change| change.kind != "secret"));
    }
    shop.apply(request(ReleaseSource::Rollback(None))).await;
    for entry in shop.store.list("").await.unwrap().entries {
        assert!(!entry.value.windows(32).any(|bytes| bytes == value));
    }
    let name = "shop".parse().unwrap();
    let space = Space::default_space();
    let deleted = shop.releases.delete_application(&space, &name, false);
    Box::pin(deleted).await.unwrap();
    shop.apply(generating(&["pw"], "one")).await;
    assert_eq!(stored(&shop).await, Some(first));
}

#[tokio::test(start_paused = true)]
async fn value_that_is_set_during_a_deploy_is_not_replaced() {
    let shop = Shop::start();
    let (staged, staging) = shop.node.catalog.stage();
    let request = generating(&["pw"], "one");
    let generated = generated_secrets::stage(&staged, &request).await.unwrap();
    assert_eq!(generated.len(), 1);
    set(&shop, "pw").await;
    let by_hand = stored(&shop).await;
    assert!(shop.store.commit(staging.transaction()).await.is_err());
    shop.apply(request).await;
    assert_eq!(stored(&shop).await, by_hand);
}

#[tokio::test(start_paused = true)]
async fn rejected_deploy_generates_nothing() {
    let shop = Shop::start();
    set(&shop, "first").await;
    let why = shop.refusal(generating(&["other"], "one")).await;
    assert_eq!(
        why,
        "functions.web.function.provider.env.URL: a reference in provider.env.URL is \"pw\", expected a secret that is set in the space"
    );

    let mut catalog = shop.node.catalog.clone();
    catalog.secrets.per_space_max = 2;
    let request = generating(&["pw", "other"], "one");
    let releases = Releases::new(catalog);
    let error = Box::pin(releases.begin(&request)).await.unwrap_err();
    assert_matches!(error, Error::Full { max: 2, .. }, "{error}");
    assert_eq!(shop.ids::<SecretRecord>().await, ["first"]);
}

#[tokio::test(start_paused = true)]
async fn secret_in_a_template_cannot_be_deleted_and_its_new_value_replaces_instances() {
    let shop = Shop::start();
    shop.apply(generating(&["pw"], "one")).await;
    let catalog = &shop.node.catalog;
    let deleted = catalog.delete::<SecretRecord>("default", "pw", None).await;
    assert!(deleted.unwrap_err().to_string().contains("used by: web"));
    let key = || shop.node.registry.get().published().next().unwrap().key;
    let before = key();
    set(&shop, "pw").await;
    assert_ne!(key(), before);
}
