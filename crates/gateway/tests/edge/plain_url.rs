//! `/function/NAME/PATH` on the functions listener and on the inner one.

use actors::invoker::Request;
use config::settings::AuthMode;
use protocol::{Component, Effect, ErrorCode, FailureResponse};
use serde_json::{Value, json};

use crate::domains::serve_records;
use crate::support::{Answer, Call, Sandbox, failed, replied};
use crate::websockets::web_server;

const TOKEN: &str = "Bearer 0123456789abcdef";

/// Starts an edge with a function `web` in two spaces, which responds with 404 and a description of its request.
async fn start(mode: AuthMode, records: &[(&str, Value)]) -> Sandbox {
    let sandbox = Sandbox::with(|settings| settings.auth.mode = mode);
    let web = [
        ("default/functions", web_server("1")),
        ("other/functions", web_server("1")),
    ];
    for (path, record) in web.iter().chain(records) {
        let call = Call::post(&format!("/v1/spaces/{path}"), record.to_string());
        let answer = sandbox.admin(call.header("authorization", TOKEN)).await;
        assert!(answer.status < 300, "{answer:?}");
    }
    serve_records(&sandbox).await;
    sandbox.node.on_invoke(async |request: Request| {
        let call = request.call.unwrap();
        let headers = call.headers.iter().map(|(name, value)| (name.to_owned(), json!(String::from_utf8_lossy(value))));
        let seen = json!({
            "function": format!("{}/{}", request.space, request.function_id),
            "request": format!("{} {} {}", call.method, call.target, String::from_utf8_lossy(&request.payload)),
            "headers": serde_json::Map::from_iter(headers),
            "hops": request.trace.chain.map(|chain| chain.hops),
        });
        let mut completed = replied(Some("text/html"), seen.to_string());
        completed.reply.status = 404;
        let headers = [
            ("x-own", "1"),
            ("set-cookie", "a=1"),
            ("service-worker-allowed", "/"),
            ("access-control-allow-origin", "*"),
            ("content-security-policy", "script-src *"),
        ];
        completed.reply.headers = headers.into_iter().collect();
        Ok(completed)
    });
    sandbox
}

async fn send(sandbox: &Sandbox, call: Call) -> Answer {
    call.header("authorization", TOKEN)
        .send(sandbox.addresses.functions)
        .await
}

/// openfaas/faas#714, openfaas/nats-queue-worker#85 and Azure/azure-functions-host#5619: paths were changed on the way.
#[tokio::test]
async fn request_and_response_pass_unchanged() {
    let sandbox = start(
        AuthMode::Required,
        &[("default/functions/web/versions", json!({}))],
    )
    .await;
    for (sent, received) in [
        ("web", "/"),
        ("web/", "/"),
        ("web?a=b", "/?a=b"),
        ("web//a%2Fb/../c/?d=%zz", "//a%2Fb/../c/?d=%zz"),
        ("web:1/function/web", "/function/web"),
        ("web%3A%24LATEST/a", "/a"),
    ] {
        let call = Call::new("PATCH", &format!("/function/{sent}")).body("text");
        let answer = send(
            &sandbox,
            call.header("x-amz-target", "AmazonSQS.SendMessage"),
        )
        .await;
        assert_eq!(
            (answer.status, answer.header("x-own")),
            (404, Some("1")),
            "{answer:?}"
        );
        assert_eq!(answer.json()["request"], format!("PATCH {received} text"));
        assert_eq!(answer.header("x-hearth-error"), None);
    }
    let answer = send(
        &sandbox,
        Call::get("/function/web:1").header("space", "default"),
    )
    .await;
    assert_eq!(answer.header("x-hearth-version"), Some("1"));
    assert_eq!(
        answer.json()["headers"]["x-forwarded-prefix"],
        "/function/web:1"
    );
    let answer = send(
        &sandbox,
        Call::get("/function/web").header("space", "other"),
    )
    .await;
    assert_eq!(answer.json()["function"], "other/web");
}

#[tokio::test]
async fn function_sees_neither_credentials_nor_forged_identities() {
    for mode in [AuthMode::Required, AuthMode::Off] {
        let sandbox = start(mode, &[]).await;
        let forged = [
            "x-hearth-authorization",
            "x_hearth_authorization",
            "x-hearth-attempt",
            "x-forwarded-for",
            "x-real-ip",
        ];
        let call = forged
            .iter()
            .fold(Call::get("/function/web"), |call, name| {
                call.header(name, "forged")
            });
        let answer = send(&sandbox, call).await;
        assert_eq!(answer.json()["headers"]["x-real-ip"], "127.0.0.1");
        assert!(
            !answer.text().contains("forged") && !answer.text().contains("Bearer"),
            "{}",
            answer.text()
        );
        let anonymous = Call::get("/function/web")
            .send(sandbox.addresses.functions)
            .await;
        assert_eq!(anonymous.status == 401, mode == AuthMode::Required);
    }
}

#[tokio::test]
async fn pages_cannot_request_it_and_responses_cannot_act_on_the_origin() {
    let sandbox = start(AuthMode::Off, &[]).await;
    for (name, value) in [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
        ("sec-fetch-dest", "script"),
        ("service-worker", "script"),
        ("origin", "https://a.example"),
        ("host", "rebound.example"),
    ] {
        let answer = send(&sandbox, Call::get("/function/web").header(name, value)).await;
        assert_eq!(answer.status, 403, "{name}: {value}");
    }
    assert_eq!(sandbox.node.calls(), 0);

    let typed = Call::get("/function/web").header("sec-fetch-site", "none");
    let answer = send(&sandbox, typed.header("sec-fetch-dest", "document")).await;
    assert_eq!(
        answer.all("content-security-policy"),
        ["sandbox; default-src 'none'; frame-ancestors 'none'"]
    );
    assert_eq!(answer.header("x-content-type-options"), Some("nosniff"));
    for name in [
        "set-cookie",
        "service-worker-allowed",
        "access-control-allow-origin",
    ] {
        assert_eq!(answer.header(name), None, "{name}");
    }
}

#[tokio::test]
async fn own_errors_have_the_format_of_invoke_and_say_what_to_use() {
    let worker = json!({"functionId": "db", "type": "container", "provider": {"image": "present"}, "worker": true});
    let flow = json!({"functionId": "flow", "type": "container", "provider": {"image": "present", "contract": "lambda"}, "durable": {}});
    let sandbox = start(
        AuthMode::Required,
        &[("default/functions", worker), ("default/functions", flow)],
    )
    .await;
    sandbox.node.on_invoke(async |_| {
        Err(failed(
            ErrorCode::DeadlineExceeded,
            Component::Function,
            Effect::Interrupted,
        ))
    });
    for (name, status, text) in [
        ("missing", 404, "Function not found"),
        ("web:next", 404, ""),
        ("", 400, "/function/NAME"),
        ("db", 400, "db.internal"),
        ("flow", 400, "POST /invoke"),
        ("web", 504, "the reason"),
    ] {
        let answer = send(&sandbox, Call::post(&format!("/function/{name}"), "text")).await;
        assert_eq!(answer.status, status, "{name}: {}", answer.text());
        assert!(
            answer.json()["error"].as_str().unwrap().contains(text),
            "{}",
            answer.text()
        );
        assert!(answer.header("x-hearth-error").is_some());
    }
}

#[tokio::test]
async fn instance_calls_its_own_space_unless_a_route_or_an_event_takes_the_path() {
    let route = json!({"event": "http", "method": "GET", "path": "/function/web/routed", "functionId": "web"});
    let sandbox = start(AuthMode::Required, &[("other/subscriptions", route)]).await;
    let send = async |call: Call| {
        call.header("authorization", "Bearer mine")
            .send(sandbox.inner)
            .await
    };
    let seen = send(Call::get("/function/web/a")).await.json();
    assert_eq!(
        [&seen["function"], &seen["request"]],
        ["other/web", "GET /a "]
    );
    assert_eq!(
        (&seen["hops"], &seen["headers"]["authorization"]),
        (&json!(1), &Value::Null)
    );
    let routed = send(Call::get("/function/web/routed")).await;
    assert_eq!(routed.json()["request"], "GET /function/web/routed ");
    let emitted = send(Call::post("/function/web", "").header("event", "user.created")).await;
    assert_eq!(emitted.status, 202);
    assert_eq!(
        send(Call::get("/function/web").header("space", "default"))
            .await
            .status,
        403
    );
}

#[tokio::test]
async fn invoke_reports_the_status_and_body_of_a_failed_function() {
    let sandbox = Sandbox::start();
    sandbox.node.on_invoke(async |_| {
        let mut error = failed(
            ErrorCode::FunctionFailed,
            Component::Function,
            Effect::Finished,
        );
        let said = r#"{"missing":7}"#.to_owned();
        error.failure.answered = Some(Box::new(FailureResponse {
            status: 404,
            said,
            retry_after_ms: None,
        }));
        Err(error)
    });
    let answer = sandbox.invoke(r#"{"function_name":"web"}"#).await;
    let error = answer.json();
    assert_eq!(
        (answer.status, &error["error"]),
        (502, &json!("the reason"))
    );
    assert_eq!(
        (&error["function_status"], &error["function_body"]),
        (&json!(404), &json!(r#"{"missing":7}"#))
    );
}
