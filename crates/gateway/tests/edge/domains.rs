//! Domains on the events listener and on `listen.http`. The tests with real nodes cover the format `raw`.

use actors::invoker::Request;
use config::settings::AuthMode;
use protocol::{Component, Effect, ErrorCode};
use serde_json::{Value, json};

use crate::support::{Answer, Call, Sandbox, failed, replied};

mod options;

const TOKEN: &str = "Bearer 0123456789abcdef";

/// Adds a domain to the space `shop`. Its function and the authorizer `gate` are registered as needed. The function responds with
/// its event, and `gate` allows what has the word `friend`.
async fn add(sandbox: &Sandbox, domain: &Value) -> Answer {
    let post = |kind: &str, record: &Value| {
        let call = Call::post(&format!("/v1/spaces/shop/{kind}"), record.to_string());
        sandbox.admin(call.header("authorization", TOKEN))
    };
    for id in [&domain["functionId"], &json!("gate")] {
        let record =
            json!({"functionId": id, "type": "http", "provider": {"url": "http://a.example/b"}});
        post("functions", &record).await;
    }
    let added = post("domains", domain).await;
    assert_eq!(added.status, 201, "{added:?}");
    serve_records(sandbox).await;
    added
}

/// Lets the edge see the stored records.
pub(crate) async fn serve_records(sandbox: &Sandbox) {
    let registry = &sandbox.node.records().registry;
    crate::support::eventually("the records are loaded", || registry.get().is_loaded).await;
    *sandbox.node.registry.lock() = registry.get();
    sandbox.node.on_invoke(async |request: Request| {
        let event = String::from_utf8(request.payload.to_vec()).unwrap();
        let answer = match request.function_id.as_str() {
            "broken" => {
                let code = ErrorCode::FunctionFailed;
                return Err(failed(code, Component::Function, Effect::Finished));
            }
            "gate" if event.contains("friend") => json!({"authorization": {"principalId": "ada"}}),
            "gate" => json!({"error": {"message": "a stranger"}}),
            id => json!({"headers": {"x-function": id}, "body": event}),
        };
        Ok(replied(None, answer.to_string()))
    });
}

fn start() -> Sandbox {
    Sandbox::with(|settings| {
        settings.auth.mode = AuthMode::Required;
        settings.listen.http = Some(([127, 0, 0, 1], 0).into());
    })
}

async fn visit(sandbox: &Sandbox, call: Call) -> Answer {
    let call = call.header("host", "Shop.example.:80");
    call.send(sandbox.addresses.http.unwrap()).await
}

#[tokio::test]
async fn domain_is_public_and_ignores_the_headers_of_events() {
    let sandbox = start();
    let added = add(
        &sandbox,
        &json!({"name": "shop.example", "functionId": "web"}),
    )
    .await;
    let http = sandbox.addresses.http.unwrap();
    let url = format!("http://shop.example:{}", http.port());
    assert_eq!(added.json()["urls"], json!([url]));
    for address in [sandbox.addresses.events, http] {
        let call = Call::post("/2015-03-31/functions/gate/invocations", "text")
            .header("host", "shop.example")
            .header("authorization", TOKEN)
            .header("event", "invoke")
            .header("function-id", "gate")
            .header("space", "default")
            .header("x-forwarded-for", "192.0.2.1");
        let answer = call.send(address).await;
        assert_eq!(answer.header("x-function"), Some("web"), "{answer:?}");
        let headers = &answer.json()["data"]["headers"];
        assert_eq!(headers["Authorization"], TOKEN);
        assert_eq!(headers["Event"], "invoke");
        assert_eq!(headers["X-Forwarded-For"], "127.0.0.1");
        assert_eq!(headers["X-Forwarded-Host"], "shop.example");
    }
    // The request target overrides the header, and a challenge without an order is an ordinary path.
    let absolute = Call::get("http://shop.example/.well-known/acme-challenge/a");
    assert_eq!(absolute.send(http).await.header("x-function"), Some("web"));
    assert_eq!(sandbox.node.calls(), 3);

    assert_eq!(Call::get("/").send(http).await.status, 404);
    assert_eq!(
        Call::get("/").send(sandbox.addresses.events).await.status,
        401
    );
    let inner = Call::get("/").header("host", "shop.example");
    assert_eq!(inner.send(sandbox.inner).await.status, 401);
}

#[tokio::test]
async fn errors_tell_a_visitor_only_the_status() {
    let sandbox = start();
    add(
        &sandbox,
        &json!({"name": "shop.example/api", "functionId": "broken"}),
    )
    .await;
    for (path, text) in [("/api", "502 Bad Gateway\n"), ("/apis", "404 Not Found\n")] {
        let answer = visit(&sandbox, Call::get(path)).await;
        assert_eq!(answer.text(), text);
        for name in ["x-hearth-error", "x-hearth-api", "server-timing"] {
            assert_eq!(answer.header(name), None, "{name}");
        }
    }
    let path = "/v1/spaces/shop/domains/shop.example%2Fapi";
    let deleted = sandbox.admin(Call::new("DELETE", path).header("authorization", TOKEN));
    assert_eq!(deleted.await.status, 204);
}

#[tokio::test]
async fn authorizer_gets_the_head_and_no_path_leads_past_it() {
    let sandbox = start();
    add(
        &sandbox,
        &json!({"name": "shop.example", "functionId": "web"}),
    )
    .await;
    let guarded =
        json!({"name": "shop.example/admin", "functionId": "web", "authorizerId": "gate"});
    add(&sandbox, &guarded).await;
    // A node that read the body first would send `100 Continue`.
    let waiting = Call::new("POST", "/admin").header("content-length", "5");
    let refused = visit(&sandbox, waiting.header("expect", "100-continue")).await;
    assert_eq!(refused.text(), "403 Forbidden\n");
    let in_body =
        Call::post("/admin", r#"{"a":"friend"}"#).header("content-type", "application/json");
    assert_eq!(visit(&sandbox, in_body).await.status, 403);
    let allowed = visit(
        &sandbox,
        Call::get("/admin/a%20b").header("cookie", "friend"),
    )
    .await;
    assert_eq!(allowed.header("x-function"), Some("web"), "{allowed:?}");
    assert!(allowed.text().contains("principalId"), "{allowed:?}");
    for path in [
        "/%61dmin",
        "//admin",
        "/admin%2Fx",
        "/a/../admin",
        "/a/%2e%2e/admin",
        "/admin;a/x",
        "/a/..;/admin",
        "/ADMIN",
        "/%41dmin/x",
    ] {
        assert_eq!(visit(&sandbox, Call::get(path)).await.status, 400, "{path}");
    }
    for path in ["/a//.b%20c", "/a;b=c", "/Admins"] {
        assert_eq!(visit(&sandbox, Call::get(path)).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn only_a_managed_machine_starts_without_a_taken_port_for_domains() {
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut settings = config::Settings::default();
    settings.listen.functions.set_port(0);
    settings.listen.events.set_port(0);
    settings.listen.config.set_port(0);
    settings.listen.http = Some(taken.local_addr().unwrap());
    settings.listen.https = Some(([127, 0, 0, 1], 0).into());
    let error = gateway::Listeners::bind(&settings).unwrap_err().to_string();
    assert!(error.starts_with("listen.http 127.0.0.1:"), "{error}");

    settings.machine.managed = true;
    let addresses = gateway::Listeners::bind(&settings).unwrap().addresses();
    assert!(addresses.http.is_none() && addresses.https.is_some());
}
