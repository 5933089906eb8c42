//! Input that a route ignores causes a warning, or an error if data could be lost.

use config::settings::AuthMode;
use serde_json::{Value, json};

use crate::events::{http, sandbox, send};
use crate::support::{Answer, Call, Sandbox};

const SPACE: &str = "/v1/spaces/default";

fn call(method: &str, below_space: &str) -> Call {
    Call::new(method, &format!("{SPACE}/{below_space}"))
}

#[tokio::test]
async fn ignored_parameters_headers_and_bodies_are_reported() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await.has_warnings(201, &[]);
    let pause = || call("POST", "functions/f/pause");
    for (request, warnings) in [
        (call("GET", "functions?metadata.a=b&_=1"), &[][..]),
        (call("GET", "functions?limit=1"), &[r#"ignored: "limit""#]),
        (pause().header("space", "default").body("{}"), &[]),
        (pause().header("space", "other"), &["Space header"]),
        (pause().header("idempotency-key", "k"), &["idempotency-key"]),
        (
            call("GET", "functions").body(r#"{"a":5}"#),
            &["body was ignored"],
        ),
    ] {
        sandbox.admin(request).await.has_warnings(200, warnings);
    }
    let missing = Call::get("/v1/functions/g").header("space", "other");
    sandbox
        .admin(missing)
        .await
        .has_warnings(404, &["Space header"]);
    for address in [sandbox.addresses.functions, sandbox.addresses.config] {
        let answer = call("GET", "executions?limit=1&staus=failed")
            .send(address)
            .await;
        assert_eq!(answer.status, 400);
        assert!(
            answer.text().contains(r#"the nearest is \"status\""#),
            "{answer:?}"
        );
    }
}

#[tokio::test]
async fn ignored_input_that_could_lose_data_is_rejected() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    let delete = || Call::new("DELETE", "/v1/functions/f");
    let create = |path| {
        Call::post(
            path,
            r#"{"functionId":"g","type":"http","provider":{"url":"http://a.example/"}}"#,
        )
    };
    let purge = Call::post("/v1/cluster/dead-letters/delete", r#"{"untilMs":1}"#);
    for (request, expected) in [
        (delete().header("space", "other"), "Space header"),
        (purge.header("space", "default"), "Space header"),
        (
            create("/v1/functions").header("space", "other"),
            "Space header",
        ),
        (
            Call::post("/v1/subscriptions", r#"{"event":"a","functionId":"f"}"#)
                .header("space", "other"),
            "Space header",
        ),
        (create("/v1/functions?dryRun=true"), "has no dry run"),
        (
            call("POST", "functions/f/pause").header("if-match", "\"1\""),
            "if-match",
        ),
        (
            call("PATCH", "secrets")
                .header("if-none-match", "*")
                .body(r#"{"a":{"value":"a"}}"#),
            "if-none-match",
        ),
        (call("DELETE", "functions/f?dryRun=true"), "has no dry run"),
        (call("POST", "applications/shop/rollback?dry_run"), "dryRun"),
        (
            call("POST", "functions/f/pause").body(r#"{"seconds":5}"#),
            "has no fields",
        ),
    ] {
        let answer = sandbox.admin(request).await;
        assert_eq!(answer.status, 400);
        assert!(answer.text().contains(expected), "{}", answer.text());
    }
    let created = sandbox
        .admin(create("/v1/functions").header("space", "default"))
        .await;
    created.has_warnings(200, &[]);
    let deleted = sandbox.admin(delete().header("space", "default")).await;
    deleted.has_warnings(204, &[]);
    sandbox.register("f").await;
    let deleted = sandbox.admin(delete().body(r#"{"functionId":"f"}"#)).await;
    deleted.has_warnings(204, &["body was ignored"]);
}

#[tokio::test]
async fn spaceless_subscription_delete_honours_if_match() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    let create = Call::post("/v1/subscriptions", r#"{"event":"a","functionId":"f"}"#);
    let created = sandbox.admin(create).await;
    let id = created.json()["subscriptionId"].take();
    let path = format!("/v1/subscriptions/{}", id.as_str().unwrap());
    for (tag, status) in [("\"999\"", 412), (created.header("etag").unwrap(), 204)] {
        let delete = Call::new("DELETE", &path).header("if-match", tag);
        sandbox.admin(delete).await.has_warnings(status, &[]);
    }
}

#[tokio::test]
async fn every_way_to_add_a_route_warns_about_braces() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    let route = |method: &str| http(method, "/orders/{id}", "f");
    let function = json!({"type": "container", "provider": {"image": "present"}});
    let spec =
        json!({"functions": {"web": {"function": function, "subscriptions": [route("PUT")]}}});
    let cors = json!({"method": "GET", "path": "/orders/{id}"});
    for (request, body, status) in [
        (call("POST", "subscriptions"), route("GET"), 201),
        (Call::new("POST", "/v1/subscriptions"), route("POST"), 200),
        (
            call("POST", "applications/shop/releases?dryRun=true"),
            spec,
            200,
        ),
        (call("POST", "cors"), cors, 201),
    ] {
        let answer = sandbox.admin(request.body(body.to_string())).await;
        answer.has_warnings(status, &[r#"use "/orders/:id""#]);
    }
}

#[tokio::test]
async fn body_limit_above_that_of_the_node_is_reported() {
    for (bytes, warnings) in [(6 << 20, &[][..]), (30 << 20, &["limits.body_max"])] {
        let sandbox = Sandbox::start();
        let mut function = json!({"type": "container", "provider": {"image": "present"}, "limits": {"bodyBytes": bytes}});
        let spec = json!({"functions": {"web": {"function": function}}});
        function["functionId"] = json!("f");
        let release = call("POST", "applications/shop/releases?dryRun=true");
        for (request, body, status) in [
            (call("POST", "functions"), &function, 201),
            (call("PUT", "functions/f"), &function, 200),
            (release, &spec, 200),
        ] {
            let answer = sandbox.admin(request.body(body.to_string())).await;
            answer.has_warnings(status, warnings);
        }
    }
}

#[tokio::test]
async fn subscription_fields_without_effect_are_reported() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    for (field, value, warning) in [
        ("comment", json!("a"), r#"ignored: "comment""#),
        ("cors", json!({"maxAge": 5}), r#"ignored: "cors.maxAge""#),
        ("space", json!("other"), r#"the URL selects "default""#),
        ("type", json!("async"), "type was ignored"),
        ("event", json!("a.b"), "method has no effect"),
    ] {
        let mut record = http("GET", &format!("/{field}"), "f");
        record[field] = value;
        let create = call("POST", "subscriptions").body(record.to_string());
        sandbox.admin(create).await.has_warnings(201, &[warning]);
    }
}

fn container() -> Value {
    json!({"type": "container", "provider": {"image": "present"}})
}

/// Plans a release that has this function, and declares the secret `generated`.
async fn plan(sandbox: &Sandbox, web: &Value) -> Answer {
    let spec = json!({"functions": {"web": web}, "secrets": {"generated": {"generate": true}}});
    let request = call("POST", "applications/shop/releases?dryRun=true");
    sandbox.admin(request.body(spec.to_string())).await
}

fn assert_rejected(answer: &Answer, expected: &str) {
    assert_eq!(answer.status, 400, "{answer:?}");
    assert!(answer.text().contains(expected), "{answer:?}");
}

#[tokio::test]
async fn filter_of_a_route_is_rejected() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    for mut record in [
        http("GET", "/a", "f"),
        json!({"event": "invoke", "functionId": "f"}),
    ] {
        record["filter"] = json!({"source": "a"});
        for path in ["/v1/spaces/default/subscriptions", "/v1/subscriptions"] {
            let answer = sandbox.admin(Call::post(path, record.to_string())).await;
            assert_rejected(&answer, "filter is set");
        }
        let web = json!({"function": container(), "subscriptions": [record]});
        assert_rejected(&plan(&sandbox, &web).await, "filter is set");
    }
}

#[tokio::test]
async fn guard_that_leaves_routes_open_is_rejected_unless_it_guards_a_domain() {
    let sandbox = Sandbox::start();
    let open = json!({"event": "http", "method": "GET", "path": "/open"});
    let jwt = json!({"issuer": "https://id.example.com", "audience": "shop"});
    for (field, guard) in [("jwt", jwt), ("authorizerId", json!("web"))] {
        let guarded = json!({"event": "http", "method": "GET", "path": "/a", field: guard});
        let mut web = json!({"function": container(), field: guard});
        assert_rejected(
            &plan(&sandbox, &web).await,
            "a domain or a route to protect",
        );
        web["subscriptions"] = json!([guarded, open]);
        let rejected = plan(&sandbox, &web).await;
        assert_rejected(&rejected, "/open would be open");
        let path = format!("functions.web.{field}");
        assert_eq!(rejected.header("x-hearth-field"), Some(path.as_str()));
    }
    let guarded = json!({"event": "http", "method": "GET", "path": "/a", "authorizerId": "web"});
    let mut web =
        json!({"function": container(), "authorizerId": "web", "subscriptions": [guarded]});
    plan(&sandbox, &web).await.has_warnings(200, &[]);
    web["subscriptions"] = json!([open]);
    web["domains"] = json!(["shop.localhost"]);
    plan(&sandbox, &web)
        .await
        .has_warnings(200, &["/open is open"]);
}

#[tokio::test]
async fn plain_string_that_names_a_secret_is_rejected() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    let secret = call("PUT", "secrets/PW").body(r#"{"value":"a"}"#);
    assert!(sandbox.admin(secret).await.status < 300);
    let with = |env: Value| {
        let mut function = container();
        function["provider"]["env"] = env;
        function
    };
    for env in [
        json!({"URL": "db://${USER}:${PW|url}@db"}),
        json!({"PW": "${PW}"}),
    ] {
        let mut function = with(env);
        assert_rejected(
            &plan(&sandbox, &json!({"function": function})).await,
            "the secret PW",
        );
        function["functionId"] = json!("g");
        for request in [
            call("POST", "functions"),
            call("PUT", "functions/f"),
            Call::new("POST", "/v1/functions"),
            Call::new("PUT", "/v1/functions/f"),
        ] {
            let answer = sandbox.admin(request.body(function.to_string())).await;
            assert_rejected(&answer, "the secret PW");
        }
    }
    for (web, field) in [
        (
            json!({"function": with(json!({"A": "${generated}"}))}),
            "functions.web.function.provider.env.A ",
        ),
        (
            json!({"function": container(), "release": ["init", "${PW}"]}),
            "functions.web.release ",
        ),
    ] {
        assert_rejected(&plan(&sandbox, &web).await, field);
    }
    for (env, warnings) in [
        (json!({"A": "${HOME}"}), &["receives literally"][..]),
        (
            json!({"A": "${PW}", "PW": {"template": "${PW}"}}),
            &["receives literally"],
        ),
        (json!({"A": {"template": "$${PW}"}}), &[]),
    ] {
        let answer = plan(&sandbox, &json!({"function": with(env)})).await;
        answer.has_warnings(200, warnings);
    }
}

#[tokio::test]
async fn misspelled_guard_or_limit_is_rejected_and_nothing_is_stored() {
    let sandbox = Sandbox::start();
    sandbox.register("f").await;
    let route = || http("GET", "/a", "f");
    let function =
        || json!({"functionId": "g", "type": "http", "provider": {"url": "http://a.example/"}});
    let cors = json!({"method": "GET", "path": "/a"});
    for (kind, mut record, field, value, expected) in [
        (
            "subscriptions",
            route(),
            "authorizer",
            json!("f"),
            r#"nearest is "authorizerId""#,
        ),
        (
            "subscriptions",
            route(),
            "JWT",
            json!({}),
            r#"nearest is "jwt""#,
        ),
        (
            "subscriptions",
            route(),
            "basicAuth",
            json!({}),
            "expected one of",
        ),
        (
            "subscriptions",
            route(),
            "cors",
            json!({"origin": []}),
            r#"nearest is "origins""#,
        ),
        (
            "eventtypes",
            json!({"name": "a"}),
            "authorizer",
            json!("f"),
            r#"nearest is "authorizerId""#,
        ),
        (
            "cors",
            cors,
            "origins",
            json!([]),
            r#"nearest is "allowedOrigins""#,
        ),
        ("functions", function(), "jwt", json!({}), "expected one of"),
        (
            "functions",
            function(),
            "limits",
            json!({"timeout": 5}),
            r#"nearest is "timeoutMs""#,
        ),
        (
            "functions",
            function(),
            "limits",
            json!({"colour": 5}),
            "limits.colour",
        ),
    ] {
        record[field] = value;
        let before = sandbox.admin(call("GET", kind)).await.json();
        let answer = sandbox
            .admin(call("POST", kind).body(record.to_string()))
            .await;
        assert_eq!(answer.status, 400, "{record}");
        let message = answer.json()["errors"][0]["message"].take();
        let message = message.as_str().unwrap();
        assert!(
            message.contains(field) && message.contains(expected),
            "{message}"
        );
        assert_eq!(sandbox.admin(call("GET", kind)).await.json(), before);
    }
}

#[tokio::test]
async fn record_that_is_read_and_written_back_has_no_warning() {
    let sandbox = Sandbox::start();
    let function =
        json!({"functionId": "f", "type": "http", "provider": {"url": "http://a.example/"}});
    let typed = json!({"type": "async", "eventType": "a.b", "functionId": "f"});
    let schedule = json!({"scheduleId": "hourly", "every": "1h", "functionId": "f"});
    let domain = json!({"name": "Shop.localhost", "functionId": "f"});
    for (kind, id, record) in [
        ("functions", "functionId", function),
        ("eventtypes", "name", json!({"name": "a.b"})),
        ("subscriptions", "subscriptionId", http("GET", "/:id", "f")),
        ("subscriptions", "subscriptionId", typed),
        ("cors", "corsId", json!({"method": "GET", "path": "/a"})),
        ("schedules", "scheduleId", schedule),
        ("domains", "name", domain),
    ] {
        let created = sandbox
            .admin(call("POST", kind).body(record.to_string()))
            .await;
        created.has_warnings(201, &[]);
        let mut stored = created.json();
        let path = format!("{kind}/{}", stored[id].as_str().unwrap());
        let put = call("PUT", &path).header("if-match", created.header("etag").unwrap());
        sandbox
            .admin(put.body(&created.body))
            .await
            .has_warnings(200, &[]);
        stored["space"] = json!("other");
        let moved = sandbox
            .admin(call("PUT", &path).body(stored.to_string()))
            .await;
        moved.has_warnings(200, &["in the body was ignored"]);
    }
}

#[tokio::test]
async fn event_without_subscribers_is_reported() {
    let filtered = json!({"event": "user.*", "functionId": "f", "filter": {"source": "x"}});
    let sandbox = sandbox(&[("default", filtered)]);
    let emit = |name: &str| Call::post("/", "1").header("event", name);
    let events = ["user.a", "usr.a", "usr.a"]
        .map(|name| json!({"specversion": "1.0", "id": "1", "source": "/", "type": name}));
    let batch = Call::post("/", json!(events).to_string())
        .header("content-type", "application/cloudevents-batch+json");
    for (request, status, warnings) in [
        (emit("user.a"), 202, &[][..]),
        (emit("usr.a"), 202, &[r#""usr.a" has no subscribers"#]),
        (
            emit("user.a").header("space", "other"),
            202,
            &["in space other"],
        ),
        (batch, 202, &[r#""usr.a" has no subscribers"#]),
        (emit("gateway.a"), 200, &["reserved"]),
    ] {
        send(&sandbox, request).await.has_warnings(status, warnings);
    }
}

#[tokio::test]
async fn head_request_to_a_get_route_is_explained() {
    let sandbox = sandbox(&[("default", http("GET", "/a", "f"))]);
    for (path, warnings) in [("/a", &["none for HEAD"][..]), ("/b", &[])] {
        let answer = send(&sandbox, Call::new("HEAD", path)).await;
        answer.has_warnings(404, warnings);
    }
}

#[tokio::test]
async fn root_of_config_api_points_to_the_console() {
    let sandbox = Sandbox::with(|settings| settings.auth.mode = AuthMode::Required);
    sandbox
        .admin(Call::get("/"))
        .await
        .has_warnings(404, &["/console/"]);
    let page = sandbox
        .admin(Call::get("/").header("accept", "text/html,*/*"))
        .await;
    assert_eq!(
        (page.status, page.header("location")),
        (303, Some("/console/"))
    );
}
