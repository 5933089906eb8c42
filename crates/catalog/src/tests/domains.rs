use config::Settings;
use protocol::{Alias, Domain, Record};

use super::*;
use crate::access::AccessRules;
use crate::testing::vault;

fn domain(space: &str, name: &str) -> Domain {
    let body = json!({"name": name, "functionId": "f"});
    Domain::parse(space, None, body.to_string().as_bytes()).unwrap()
}

/// Two nodes whose spaces `default` and `other` have the function `f`.
async fn with_functions() -> (TestCatalog, TestCatalog, Arc<MemoryStore>) {
    let (node, other, store) = two_nodes().await;
    for space in ["default", "other"] {
        let space = space.parse().unwrap();
        let record = Function {
            space,
            ..function("f")
        };
        node.catalog.create(record).await.unwrap();
    }
    (node, other, store)
}

#[tokio::test]
async fn request_finds_its_host_and_the_longest_prefix() {
    let (node, _, _) = with_functions().await;
    for name in [
        "a.example/api",
        "a.example",
        "a.example/api/v2",
        "b.example/x",
    ] {
        node.catalog.create(domain("default", name)).await.unwrap();
    }
    let find = |host: &str, path: &str| {
        let registry = node.registry.get();
        Some(registry.domains.host(host)?.find(path)?.name.to_string())
    };
    for (host, path, expected) in [
        ("a.example", "/", Some("a.example")),
        ("A.Example.:8443", "/api", Some("a.example/api")),
        ("a.example", "/apis", Some("a.example")),
        ("a.example", "/api/v2/x", Some("a.example/api/v2")),
        ("b.example", "/", None),
        ("www.a.example", "/", None),
    ] {
        assert_eq!(find(host, path).as_deref(), expected, "{host}{path}");
    }
    assert_eq!(find(&"A".repeat(300), "/"), None);
    assert_eq!(node.registry.get().domain_hosts().len(), 2);
    for name in ["a.example/api", "b.example/x"] {
        node.catalog
            .delete::<Domain>("default", name, None)
            .await
            .unwrap();
    }
    assert_eq!(find("a.example", "/api").as_deref(), Some("a.example"));
    assert_eq!(node.registry.get().host_space("b.example"), None);
}

#[tokio::test]
async fn host_belongs_to_one_space_until_its_last_domain_is_deleted() {
    let (node, other, store) = with_functions().await;
    let (first, second) = tokio::join!(
        node.catalog.create(domain("default", "a.example")),
        other.catalog.create(domain("other", "a.example/api")),
    );
    assert_ne!(first.is_ok(), second.is_ok());
    let won = first.or(second).unwrap().record;
    let owner = won.space.as_str();
    let loser = if owner == "other" { "default" } else { "other" };
    node.catalog
        .create(domain(owner, "a.example/b"))
        .await
        .unwrap();
    for name in [won.name.as_str(), "a.example/b"] {
        let refused = other.catalog.create(domain(loser, "a.example/c")).await;
        assert!(message(refused).contains("belongs to another space"));
        node.catalog
            .delete::<Domain>(owner, name, None)
            .await
            .unwrap();
    }
    assert_eq!(store.count("hosts/").await.unwrap(), 0);
    other
        .catalog
        .create(domain(loser, "a.example/c"))
        .await
        .unwrap();
}

#[tokio::test]
async fn members_take_only_allowed_hosts() {
    let (node, _, store) = with_functions().await;
    let member = Catalog {
        is_admin: false,
        ..node.catalog.clone()
    };
    let allowed = json!({"domains": ["*.example.com"]}).to_string();
    store
        .put("spaces/default", allowed.into(), None)
        .await
        .unwrap();
    member
        .create(domain("default", "a.example.com"))
        .await
        .unwrap();
    let refused = member.create(domain("other", "b.example.com")).await;
    assert_eq!(refused.unwrap_err().code(), ErrorCode::Forbidden);
    let refused = message(member.create(domain("default", "shop.org")).await);
    let command = "hearth space set --space default --domains '*.example.com,shop.org'";
    assert!(refused.ends_with(command), "{refused}");
    node.catalog
        .create(domain("default", "shop.org"))
        .await
        .unwrap();
    member
        .create(domain("default", "shop.org/api"))
        .await
        .unwrap();
}

#[tokio::test]
async fn reserved_hosts_and_too_many_domains_are_refused() {
    let (node, _, _) = with_functions().await;
    let mut settings = Settings::default();
    settings.node.advertise = Some("N1.example.com".to_owned());
    settings.domains.reserved = vec!["*.internal".to_owned()];
    settings.domains.per_space_max = 1;
    let catalog = node
        .catalog
        .clone()
        .with_access(AccessRules::new(&settings));
    catalog
        .create(domain("default", "a.example"))
        .await
        .unwrap();
    for (name, expected) in [
        ("n1.example.com/x", "node.advertise"),
        ("api.internal", "domains.reserved"),
        ("a.lambda-url.localhost", "lambda.url_domain"),
        ("a.slsgateway.com", "hosted domains"),
        ("b.example", "domains.per_space_max"),
    ] {
        let refused = message(catalog.create(domain("default", name)).await);
        assert!(refused.contains(expected), "{name}: {refused}");
    }
}

#[tokio::test]
async fn function_alias_and_authorizer_exist_as_long_as_their_domain() {
    let (node, other, _) = with_functions().await;
    let record = Domain {
        alias: Some("live".parse().unwrap()),
        authorizer_id: Some("gate".parse().unwrap()),
        ..domain("default", "a.example")
    };
    let create = || node.catalog.create(record.clone());
    assert!(message(create().await).starts_with("alias is \"live\""));
    node.catalog
        .publish("default", "f", None, None)
        .await
        .unwrap();
    let space = record.space.clone();
    let id = record.function_id.clone();
    let alias = Alias::parse(space, id, "live".parse().unwrap(), br#"{"version":1}"#);
    node.catalog
        .set_alias(alias.unwrap(), AliasPrecondition::Any)
        .await
        .unwrap();
    assert!(message(create().await).starts_with("authorizerId is \"gate\""));
    node.catalog.create(function("gate")).await.unwrap();
    create().await.unwrap();

    let catalog = &other.catalog;
    for refused in [
        catalog.delete::<Function>("default", "f", None).await,
        catalog.delete::<Function>("default", "gate", None).await,
        catalog.delete_alias("default", "f", "live", None).await,
    ] {
        assert!(message(refused).ends_with("domain a.example uses it."));
    }
    let refused = catalog.delete::<Function>("default", "gate", None).await;
    assert!(message(refused).starts_with("Function gate cannot be deleted"));
    catalog
        .update(domain("default", "a.example"), None)
        .await
        .unwrap();
    catalog
        .delete_alias("default", "f", "live", None)
        .await
        .unwrap();
    catalog
        .delete::<Function>("default", "gate", None)
        .await
        .unwrap();
}

#[tokio::test]
async fn imported_host_keeps_its_space() {
    let (node, _, store) = with_functions().await;
    let record = domain("default", "a.example");
    node.catalog.create(record.clone()).await.unwrap();
    let backup = |store: &Arc<dyn Store>| Backup::new(Arc::clone(store), vault(store));
    let old: Arc<dyn Store> = store;
    let new: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let records = backup(&old).export().await.unwrap();
    assert!(records.contains_key(&record.key()));
    backup(&new).import(&records, "test", None).await.unwrap();
    let restored = TestCatalog::start(new);
    let taken = restored.catalog.create(domain("other", "a.example")).await;
    assert_eq!(taken.unwrap_err().code(), ErrorCode::Conflict);
    let used = restored.catalog.delete::<Function>("default", "f", None);
    assert!(message(used.await).contains("domain a.example"));
}

#[tokio::test]
async fn secret_exists_as_long_as_it_is_a_domains_password() {
    let (node, other, store) = with_functions().await;
    let body =
        br#"{"name":"a.example","functionId":"f","basicAuth":{"user":"team","secret":"password"}}"#;
    let record = Domain::parse("default", None, body).unwrap();
    let refused = message(node.catalog.create(record.clone()).await);
    assert!(refused.starts_with("basicAuth.secret"), "{refused}");
    let name = "password".parse().unwrap();
    let value = b"value".to_vec().into();
    node.catalog
        .set_secret(&record.space, &name, &value)
        .await
        .unwrap();
    node.catalog.create(record.clone()).await.unwrap();
    let stored = store.get(&record.key()).await.unwrap().unwrap();
    let stored: Value = serde_json::from_slice(&stored.value).unwrap();
    assert_eq!(stored["requires"], json!(["basicAuth"]));
    let secret = node.catalog.read("default", "password").await.unwrap();
    let users = node.catalog.secrets().domains_using(&secret.unwrap());
    assert_eq!(json!(users), json!(["a.example"]));

    let delete = || {
        other
            .catalog
            .delete::<SecretRecord>("default", "password", None)
    };
    assert!(message(delete().await).ends_with("used by: domain a.example."));
    node.catalog
        .update(domain("default", "a.example"), None)
        .await
        .unwrap();
    delete().await.unwrap();
}

#[tokio::test]
async fn redirect_claims_its_host_and_leads_to_a_domain_of_its_space() {
    let (node, _, _) = with_functions().await;
    let catalog = &node.catalog;
    let redirect = |name: &str, target: &str| Domain {
        redirect_to: Some(target.parse().unwrap()),
        ..domain("default", name)
    };
    catalog
        .create(domain("default", "a.example"))
        .await
        .unwrap();
    catalog.create(domain("other", "b.example")).await.unwrap();
    catalog
        .create(redirect("www.a.example", "a.example"))
        .await
        .unwrap();
    let hosts = node.registry.get().domain_hosts();
    assert!(hosts.iter().any(|(_, host)| host == "www.a.example"));
    for taken in [
        domain("other", "www.a.example/x"),
        redirect("b.example", "a.example"),
    ] {
        assert_eq!(
            catalog.create(taken).await.unwrap_err().code(),
            ErrorCode::Conflict
        );
    }
    for target in ["www.a.example", "b.example", "c.example"] {
        let refused = message(catalog.update(redirect("a.example", target), None).await);
        assert!(refused.starts_with("redirectTo is"), "{refused}");
    }
}

#[tokio::test]
async fn damaged_claim_does_not_give_its_host_to_another_space() {
    let (node, _, store) = with_functions().await;
    node.catalog
        .create(domain("default", "a.example"))
        .await
        .unwrap();
    let key = format!("{}a.example", crate::domains::HOSTS_PREFIX);
    store.put(&key, "{".into(), None).await.unwrap();
    let created = node.catalog.create(domain("other", "a.example/x")).await;
    assert_eq!(
        message(created),
        format!("the config store is damaged: record {key}")
    );
}
