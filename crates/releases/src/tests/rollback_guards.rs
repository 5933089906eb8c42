//! The authentication of domains and routes after a rollback.

use super::*;

fn jwt(audience: &str) -> Value {
    json!({"issuer": "https://id.example.com", "audience": audience})
}

fn password() -> Value {
    json!({"user": "team", "secret": "pw"})
}

/// A function with these fields, which serves `shop.localhost` unless they list other domains.
fn site(program: &str, mut fields: Value) -> Value {
    fields["function"] = record(program);
    if fields["domains"].is_null() {
        fields["domains"] = json!(["shop.localhost"]);
    }
    fields
}

fn back() -> ReleaseRequest {
    request(ReleaseSource::Rollback(None))
}

/// Deploys each set of functions in turn.
async fn after(releases: &[Value]) -> Shop {
    let shop = Shop::start();
    let name = "pw".parse().unwrap();
    let value = b"value".to_vec().into();
    let space = Space::default_space();
    shop.node
        .catalog
        .set_secret(&space, &name, &value)
        .await
        .unwrap();
    for functions in releases {
        shop.apply(deploy(functions.clone())).await;
    }
    shop
}

async fn domain(shop: &Shop, name: &str) -> Domain {
    let stored = shop.node.catalog.read("default", name).await;
    stored.unwrap().unwrap()
}

/// The fields of a domain that decide who gets in.
async fn guards(shop: &Shop, name: &str) -> Value {
    let mut fields = json!(domain(shop, name).await);
    let is_guard = |name: &str| ["jwt", "basicAuth", "authorizerId", "public"].contains(&name);
    fields
        .as_object_mut()
        .unwrap()
        .retain(|name, _| is_guard(name));
    fields
}

#[tokio::test(start_paused = true)]
async fn rollback_restores_the_guard_of_its_target_or_keeps_the_live_one() {
    let by_password = json!({"basicAuth": password(), "public": ["/hooks"]});
    let by_token = json!({"jwt": jwt("new")});
    let by_old_token = json!({"jwt": jwt("old")});
    for (target, live, expected) in [
        (&json!({}), &by_password, &by_password),
        (&json!({}), &by_token, &by_token),
        (&by_token, &json!({}), &by_token),
        (&by_old_token, &by_token, &by_old_token),
        (&by_password, &by_token, &by_password),
        (
            &by_old_token,
            &json!({"jwt": jwt("new"), "authorizerId": "web"}),
            &json!({"jwt": jwt("old"), "authorizerId": "web"}),
        ),
    ] {
        let shop = after(&[
            json!({"web": site("one", target.clone())}),
            json!({"web": site("two", live.clone())}),
        ])
        .await;
        if (target, live) == (&by_password, &by_token) {
            let question = shop.question(back()).await;
            assert!(question.contains("loses its jwt"), "{question}");
            shop.apply(confirmed(back())).await;
        } else {
            shop.apply(back()).await;
        }
        assert_eq!(shop.live("web"), "one");
        assert_eq!(guards(&shop, "shop.localhost").await, *expected);
    }
}

#[tokio::test(start_paused = true)]
async fn kept_authorizer_survives_further_rollbacks_until_a_deploy_removes_it() {
    let route = |authorizer: Value| json!([{"event": "http", "method": "GET", "path": "/a", "authorizerId": authorizer}]);
    let open = |program| site(program, json!({"subscriptions": route(Value::Null)}));
    let guarded = site(
        "three",
        json!({"authorizerId": "auth", "subscriptions": route(json!("auth"))}),
    );
    let shop = after(&[
        json!({"web": open("one")}),
        json!({"web": open("two"), "auth": {"function": record("draft")}}),
        json!({"web": guarded, "auth": {"function": record("check")}}),
    ])
    .await;
    for program in ["two", "one"] {
        let (plan, begun) = shop.begin(back()).await.unwrap();
        begun.unwrap().run(&shop.runs).await.unwrap();
        assert_eq!(plan.notes.len(), 2, "{plan:?}");
        assert!(!plan.warnings.concat().contains("loses"), "{plan:?}");
        assert_eq!([shop.live("web"), shop.live("auth")], [program, "check"]);
        assert_eq!(
            guards(&shop, "shop.localhost").await,
            json!({"authorizerId": "auth"})
        );
        let routes = shop
            .node
            .catalog
            .list::<Subscription>("default")
            .await
            .unwrap();
        assert_eq!(json!(routes[0].record.authorizer_id), "auth");
    }
    let (plan, begun) = shop
        .begin(deploy(json!({"web": open("one")})))
        .await
        .unwrap();
    begun.unwrap().run(&shop.runs).await.unwrap();
    assert!(
        plan.warnings[0].contains("loses its authorizerId"),
        "{plan:?}"
    );
    assert_eq!(guards(&shop, "shop.localhost").await, json!({}));
    assert_eq!(shop.ids::<Function>().await, ["web"]);
}

#[tokio::test(start_paused = true)]
async fn guard_follows_requests_to_another_domain() {
    let guard = json!({"jwt": jwt("shop")});
    let open = |name: &str| site("one", json!({"domains": [name]}));
    let guarded = |name: &str| site("two", json!({"domains": [name], "jwt": jwt("shop")}));
    let root = "shop.localhost";
    let admin = "shop.localhost/admin";
    for (target, live, name) in [
        (
            json!({"web": open(root)}),
            json!({"web": open(root), "admin": guarded(admin)}),
            admin,
        ),
        (
            json!({"web": open(root), "admin": open(admin)}),
            json!({"web": guarded(root)}),
            admin,
        ),
        (
            json!({"web": open(root)}),
            json!({"web": guarded("new.localhost")}),
            root,
        ),
        (
            json!({"web": open(root)}),
            json!({"site": guarded(root)}),
            root,
        ),
    ] {
        let shop = after(&[target, live]).await;
        shop.apply(back()).await;
        assert_eq!(guards(&shop, name).await, guard, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_that_cannot_keep_a_guard_needs_a_confirmation() {
    let web = site("one", json!({}));
    let admin = site("admin", json!({"domains": ["shop.localhost/admin"]}));
    let shop = after(&[json!({"web": web}), json!({"web": web, "admin": admin})]).await;
    let mut by_hand = domain(&shop, "shop.localhost/admin").await;
    by_hand.jwt = serde_json::from_value(jwt("shop")).unwrap();
    shop.node.catalog.update(by_hand, None).await.unwrap();
    let question = shop.question(back()).await;
    assert!(
        question.contains("shop.localhost/admin loses its jwt"),
        "{question}"
    );
}
