//! Releases that weaken the authentication of a domain or route: a deploy warns, and a rollback asks.

use super::*;

const CONSEQUENCE: &str = ", so it will accept requests that it used to reject";

fn jwt(mut fields: Value) -> Value {
    fields["issuer"] = "https://id.example.com".into();
    fields["audience"] = "shop".into();
    fields
}

/// A function with these fields, which serves `shop.localhost` unless they list other domains.
fn site(mut fields: Value) -> Value {
    fields["function"] = record("one");
    if fields["domains"].is_null() {
        fields["domains"] = json!(["shop.localhost"]);
    }
    fields
}

async fn warnings_of(shop: &Shop, request: ReleaseRequest) -> Vec<String> {
    let dry_run = ReleaseRequest {
        mode: ReleaseMode::DryRun,
        ..request
    };
    let (plan, _) = shop.begin(dry_run).await.unwrap();
    let warnings = plan.warnings.iter();
    warnings
        .map(|warning| warning.replace(CONSEQUENCE, ""))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn only_a_weaker_domain_or_route_gets_a_warning() {
    let plain = jwt(json!({}));
    let route = |jwt: &Value| json!({"subscriptions": [{"event": "http", "method": "GET", "path": "/a", "jwt": jwt}]});
    #[rustfmt::skip]
    let cases = [
        (json!({"jwt": plain}), json!({}), "domain shop.localhost loses its jwt"),
        (json!({"basicAuth": {"user": "team", "secret": "pw"}}), json!({}), "domain shop.localhost loses its basicAuth"),
        (json!({"authorizerId": "web"}), json!({}), "domain shop.localhost loses its authorizerId"),
        (json!({"jwt": jwt(json!({"claims": {"hd": "acme"}}))}), json!({"jwt": plain}), "domain shop.localhost no longer requires the claim hd = \"acme\""),
        (json!({"jwt": jwt(json!({"scopes": ["read"]}))}), json!({"jwt": plain}), "domain shop.localhost no longer requires the scope read"),
        (json!({"jwt": plain}), json!({"jwt": jwt(json!({"origins": ["https://a.example"]}))}), "domain shop.localhost allows credentials from the origin https://a.example"),
        (json!({"jwt": plain, "public": ["/hooks/a"]}), json!({"jwt": plain, "public": ["/hooks"]}), "domain shop.localhost gets the public path /hooks"),
        (route(&plain), route(&Value::Null), "subscription GET /a loses its jwt"),
    ];
    for (strong, weak, expected) in cases {
        let shop = Shop::start();
        let name = "pw".parse().unwrap();
        let value = b"value".to_vec().into();
        let space = Space::default_space();
        let catalog = &shop.node.catalog;
        catalog.set_secret(&space, &name, &value).await.unwrap();
        let strong = deploy(json!({"web": site(strong)}));
        let weak = deploy(json!({"web": site(weak)}));
        assert_eq!(warnings_of(&shop, weak.clone()).await, [""; 0]);
        shop.apply(weak.clone()).await;
        assert_eq!(warnings_of(&shop, strong.clone()).await, [""; 0]);
        shop.apply(strong).await;
        assert_eq!(warnings_of(&shop, weak.clone()).await, [expected]);
        // A rollback removes no guard, and restores a weaker one only with a confirmation.
        let rollback = request(ReleaseSource::Rollback(None));
        let restored = Vec::from_iter((!expected.contains("loses its")).then_some(expected));
        assert_eq!(warnings_of(&shop, rollback.clone()).await, restored);
        if restored.is_empty() {
            assert_eq!(shop.apply(weak).await.status, ReleaseStatus::Live);
        } else {
            let question = shop.question(rollback.clone()).await;
            assert!(question.contains(expected), "{question}");
            assert_eq!(
                shop.apply(confirmed(rollback)).await.status,
                ReleaseStatus::Live
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn path_that_moves_to_an_unprotected_domain_gets_a_warning() {
    let open = json!({});
    let guarded = json!({"jwt": jwt(json!({}))});
    let with_admin = |web: &Value, admin: &Value| {
        let mut admin = site(admin.clone());
        admin["domains"] = json!(["shop.localhost/admin"]);
        deploy(json!({"web": site(web.clone()), "admin": admin}))
    };
    let alone = |web: &Value| deploy(json!({"web": site(web.clone())}));
    for (before, after) in [
        (with_admin(&open, &guarded), alone(&open)),
        (alone(&guarded), with_admin(&guarded, &open)),
    ] {
        let shop = Shop::start();
        shop.apply(before).await;
        let warnings = warnings_of(&shop, after).await;
        assert_eq!(warnings, ["domain shop.localhost/admin loses its jwt"]);
    }
}
