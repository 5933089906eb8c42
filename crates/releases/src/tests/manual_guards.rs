//! Authentication that was added by hand to a domain of an application.

use super::*;

fn site(program: &str, jwt: &Value) -> ReleaseRequest {
    deploy(json!({"web": {"function": record(program), "domains": ["shop.localhost"], "jwt": jwt}}))
}

async fn domain(shop: &Shop) -> Domain {
    let stored = shop.node.catalog.read("default", "shop.localhost").await;
    stored.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn release_removes_only_the_jwt_that_a_release_has_set() {
    let shop = Shop::start();
    let jwt = json!({"issuer": "https://id.example.com", "audience": "shop"});
    shop.apply(site("one", &Value::Null)).await;
    let mut guarded = domain(&shop).await;
    guarded.jwt = serde_json::from_value(jwt.clone()).unwrap();
    shop.node.catalog.update(guarded, None).await.unwrap();

    let (plan, _) = shop.begin(site("one", &Value::Null)).await.unwrap();
    assert_eq!(plan.changes, []);
    for request in [
        site("two", &Value::Null),
        request(ReleaseSource::Rollback(None)),
    ] {
        shop.apply(request).await;
        assert!(domain(&shop).await.jwt.is_some());
    }

    shop.apply(site("three", &jwt)).await;
    let release = shop.apply(site("three", &Value::Null)).await;
    assert!(changes(&release)[0].contains("jwt removed"));
    assert_eq!(domain(&shop).await.jwt, None);
}
