//! Public paths, passwords, redirects, compression, and restrictions that the node does not know.

use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use protocol::invocation::Headers;
use store::Store;

use super::*;
use crate::support::eventually;

async fn change(sandbox: &Sandbox, method: &str, path: &str, record: &Value) -> Answer {
    let call = Call::new(method, &format!("/v1/spaces/shop/{path}")).body(record.to_string());
    sandbox.admin(call.header("authorization", TOKEN)).await
}

async fn set_password(sandbox: &Sandbox, value: &str) {
    let set = change(sandbox, "PUT", "secrets/password", &json!({"value": value})).await;
    assert!(matches!(set.status, 200 | 201), "{set:?}");
}

fn with_password(path: &str, credentials: &str) -> Call {
    Call::get(path).header(
        "authorization",
        &format!("Basic {}", STANDARD.encode(credentials)),
    )
}

/// A site that asks for the password `first`, except below `/hooks`.
async fn staging() -> Sandbox {
    let sandbox = Sandbox::with(|settings| {
        settings.auth.mode = AuthMode::Required;
        settings.listen.http = Some(([127, 0, 0, 1], 0).into());
        settings.listen.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    });
    set_password(&sandbox, "first\n").await;
    let password = json!({"user": "team", "secret": "password"});
    let domain = json!({"name": "shop.example", "functionId": "web", "basicAuth": password, "public": ["/hooks"]});
    assert_eq!(add(&sandbox, &domain).await.json()["basicAuth"], password);
    sandbox
}

#[tokio::test]
async fn public_path_skips_token_and_authorizer_but_not_the_removal_of_forged_headers() {
    let sandbox = start();
    let domain = json!({"name": "shop.example", "functionId": "web", "authorizerId": "gate", "public": ["/hooks/"]});
    add(&sandbox, &domain).await;
    let forged = Call::get("/hooks/a?b=..")
        .header("x-hearth-authorization", "forged")
        .header("x_hearth_authorization", "forged");
    let answer = visit(&sandbox, forged).await;
    assert_eq!((answer.status, sandbox.node.calls()), (200, 1));
    assert!(!answer.text().contains("forged"), "{answer:?}");
    for path in [
        "/",
        "/hooksx",
        "/HOOKS",
        "/hooks/../a",
        "/hooks/%252e%252e/a",
        "/a?/hooks",
    ] {
        assert_eq!(visit(&sandbox, Call::get(path)).await.status, 403, "{path}");
    }

    // No request has a token, so the issuer needs no keys.
    let jwt = json!({"issuer": "http://127.0.0.1:1", "audience": "shop"});
    let domain = json!({"name": "shop.example/hooks/api", "functionId": "web", "jwt": jwt, "public": ["/hooks/api/up"]});
    add(&sandbox, &domain).await;
    for (path, status) in [
        ("/hooks/api/up", 200),
        ("/hooks/api", 401),
        ("/hooks/%61pi", 400),
        ("/hooks/%2561pi", 400),
        ("/hooks/API", 400),
    ] {
        assert_eq!(
            visit(&sandbox, Call::get(path)).await.status,
            status,
            "{path}"
        );
    }
}

#[tokio::test]
async fn password_follows_its_secret_and_never_reaches_the_function() {
    let sandbox = staging().await;
    let upgrade = Call::get("/")
        .header("connection", "upgrade, close")
        .header("upgrade", "websocket");
    for call in [
        Call::get("/"),
        upgrade,
        with_password("/", "team:wrong"),
        with_password("/", "other:first"),
    ] {
        let prompt = visit(&sandbox, call).await;
        let challenge = r#"Basic realm="shop.example", charset="UTF-8""#;
        assert_eq!(
            (prompt.status, prompt.header("www-authenticate")),
            (401, Some(challenge))
        );
    }
    assert_eq!(sandbox.node.calls(), 0);
    for (path, credentials, is_passed) in [
        ("/", "team:first", false),
        ("/hooks", "team:first", false),
        ("/hooks", "sender:own", true),
    ] {
        let answer = visit(&sandbox, with_password(path, credentials)).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        assert_eq!(answer.text().contains("Basic "), is_passed, "{answer:?}");
    }

    set_password(&sandbox, "second").await;
    assert_eq!(
        visit(&sandbox, with_password("/", "team:first"))
            .await
            .status,
        401
    );
    assert_eq!(
        visit(&sandbox, with_password("/", "team:second"))
            .await
            .status,
        200
    );

    sandbox
        .node
        .store
        .delete("secrets/shop/password", None)
        .await
        .unwrap();
    let registry = &sandbox.node.records().registry;
    eventually("the secret is gone", || {
        registry.get().closed_records().len() == 1
    })
    .await;
    assert_eq!(
        visit(&sandbox, with_password("/", "team:second"))
            .await
            .status,
        503
    );
}

#[tokio::test]
async fn wrong_passwords_throttle_only_their_sender() {
    let sandbox = staging().await;
    let from = |address: &str, call: Call| visit(&sandbox, call.header("x-forwarded-for", address));
    for _ in 0..20 {
        assert_eq!(from("192.0.2.1", Call::get("/")).await.status, 401);
    }
    let mut guesses = 0;
    while from("192.0.2.1", with_password("/", "team:guess"))
        .await
        .status
        == 401
    {
        guesses += 1;
        assert!(guesses < 30, "the client is never throttled");
    }
    assert!(guesses >= 10, "{guesses}");
    assert_eq!(
        from("192.0.2.2", with_password("/", "team:first"))
            .await
            .status,
        200
    );
    assert_eq!(from("192.0.2.1", Call::get("/hooks")).await.status, 200);
}

#[tokio::test]
async fn redirect_keeps_path_and_query_while_its_target_exists() {
    let sandbox = start();
    add(
        &sandbox,
        &json!({"name": "new.example", "functionId": "web"}),
    )
    .await;
    let redirect =
        json!({"name": "shop.example", "functionId": "web", "redirectTo": "new.example"});
    add(&sandbox, &redirect).await;
    let call =
        Call::post("//other.example/a%20b?c=d", "text").header("x-forwarded-host", "other.example");
    let answer = visit(&sandbox, call).await;
    let location = "http://new.example:80//other.example/a%20b?c=d";
    assert_eq!(
        (answer.status, answer.header("location")),
        (308, Some(location))
    );

    let deleted = change(&sandbox, "DELETE", "domains/new.example", &json!({})).await;
    assert_eq!(deleted.status, 204);
    serve_records(&sandbox).await;
    assert_eq!(visit(&sandbox, Call::get("/")).await.status, 404);
    assert_eq!(sandbox.node.calls(), 0);
}

#[tokio::test]
async fn only_a_domain_that_opts_in_compresses() {
    let sandbox = start();
    let function = json!({"functionId": "web", "type": "http", "provider": {"url": "http://a.example"}, "eventFormat": "raw"});
    change(&sandbox, "POST", "functions", &function).await;
    add(
        &sandbox,
        &json!({"name": "shop.example", "functionId": "web", "compress": true}),
    )
    .await;
    add(
        &sandbox,
        &json!({"name": "shop.example/plain", "functionId": "web"}),
    )
    .await;
    let page = || "<p>text</p>".repeat(200);
    sandbox.node.on_invoke(move |_| async move {
        let mut completed = replied(Some("text/html"), page());
        let fields = [
            ("etag", "\"a\""),
            ("set-cookie", "a=1"),
            ("set-cookie", "b=2"),
        ];
        completed.reply.headers = Headers::from_iter(fields);
        Ok(completed)
    });
    let request = |method: &str, path: &str| {
        visit(
            &sandbox,
            Call::new(method, path).header("accept-encoding", "gzip"),
        )
    };

    let answer = request("GET", "/").await;
    let mut decoded = String::new();
    flate2::read::GzDecoder::new(&answer.body[..])
        .read_to_string(&mut decoded)
        .unwrap();
    assert_eq!(decoded, page());
    assert_eq!(
        answer.all("content-length"),
        [answer.body.len().to_string()]
    );
    assert_eq!(answer.all("set-cookie"), ["a=1", "b=2"]);
    assert_eq!(answer.all("etag"), ["\"a-hearth-gzip\""]);
    let head = request("HEAD", "/").await;
    assert_eq!(
        (
            head.header("content-encoding"),
            head.header("content-length")
        ),
        (Some("gzip"), None)
    );
    let plain = request("GET", "/plain").await;
    assert_eq!((plain.text(), plain.header("vary")), (&*page(), None));
}

#[tokio::test]
async fn unknown_restriction_closes_only_its_record() {
    let sandbox = start();
    add(
        &sandbox,
        &json!({"name": "shop.example", "functionId": "web"}),
    )
    .await;
    let domain =
        json!({"name": "shop.example/admin", "functionId": "web", "public": ["/admin/up"]});
    add(&sandbox, &domain).await;
    let route = json!({"event": "http", "method": "GET", "path": "/orders", "functionId": "web"});
    assert_eq!(
        change(&sandbox, "POST", "subscriptions", &route)
            .await
            .status,
        201
    );
    let store = &sandbox.node.store;
    for prefix in ["domains/shop/shop.example/admin", "subscriptions/shop/"] {
        let entry = store.list(prefix).await.unwrap().entries.remove(0);
        let mut record: Value = serde_json::from_slice(&entry.value).unwrap();
        record["requires"] = json!(["later"]);
        store
            .put(&entry.key, record.to_string().into(), None)
            .await
            .unwrap();
    }
    let registry = &sandbox.node.records().registry;
    eventually("both are reported", || {
        registry.get().closed_records().len() == 2
    })
    .await;
    serve_records(&sandbox).await;

    for (path, status) in [
        ("/", 200),
        ("/admin", 503),
        ("/admin/up", 503),
        ("/%61dmin", 400),
    ] {
        assert_eq!(
            visit(&sandbox, Call::get(path)).await.status,
            status,
            "{path}"
        );
    }
    let call = Call::get("/orders")
        .header("space", "shop")
        .header("authorization", TOKEN);
    assert_eq!(call.send(sandbox.addresses.events).await.status, 503);
    assert_eq!(sandbox.node.calls(), 1);
}
