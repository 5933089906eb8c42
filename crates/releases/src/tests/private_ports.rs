//! `ports` and short names in releases.

use super::*;

fn server(program: &str, ports: &[u16]) -> Value {
    let provider = json!({"image": "app", "command": [program], "ports": ports});
    json!({"function": {"type": "container", "provider": provider}})
}

#[tokio::test(start_paused = true)]
async fn only_the_http_port_of_a_protected_domain_gets_a_warning() {
    let shop = Shop::with_images(Arc::default());
    let jwt = json!({"issuer": "https://id.example.com", "audience": "shop"});
    let expected = "functions.web.ports has 8080, so every function of the space can reach web.internal:8080 without the \
        authentication of shop.localhost";
    for (port, jwt, expected) in [
        (8080, &jwt, expected),
        (9100, &jwt, ""),
        (8080, &Value::Null, ""),
    ] {
        let mut web = server("web", &[port]);
        web["domains"] = json!(["shop.localhost"]);
        web["jwt"] = jwt.clone();
        let request = ReleaseRequest {
            mode: ReleaseMode::DryRun,
            ..deploy(json!({"web": web}))
        };
        let (plan, _) = shop.begin(request).await.unwrap();
        let warnings = plan
            .warnings
            .iter()
            .filter(|warning| warning.contains("ports"));
        assert_eq!(warnings.cloned().collect::<String>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn private_server_is_checked_and_starts_before_those_that_need_it() {
    let shop = Shop::with_images(Arc::default());
    let mut app = server("app", &[8080]);
    app["function"]["needs"] = json!(["search"]);
    app["release"] = json!(["migrate"]);
    let request = deploy(json!({"app": app, "search": server("search", &[9200])}));
    shop.apply(request.clone()).await;
    assert_eq!(
        *shop.runs.0.lock(),
        ["check search", "run migrate", "check app"]
    );

    let stored = shop.node.catalog.get::<Function>("default", "app").await;
    let function = stored.unwrap().record;
    assert!(function.has_short_names());
    assert_eq!(function.limits().memory_mb, 512);
    assert_eq!(shop.begin(request).await.unwrap().0.changes, []);
}
