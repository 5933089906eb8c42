//! Releases of applications over the config API.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use protocol::{Component, Effect, ErrorCode};
use serde_json::{Value, json};

use crate::support::{Answer, Call, PATIENCE, Sandbox, failed, replied};

const SHOP: &str = "/v1/spaces/default/applications/shop";

async fn deploy(sandbox: &Sandbox, query: &str, image: &str, build: &str) -> Answer {
    let function =
        json!({"type": "container", "provider": {"image": image, "env": {"BUILD": build}}});
    let web = json!({"function": function, "domains": ["shop.localhost"], "check": {"health": "/healthz"}});
    let spec = json!({"functions": {"web": web}, "commit": build});
    let call = Call::post(&format!("{SHOP}/releases{query}"), spec.to_string());
    sandbox.admin(call).await
}

/// Waits for the release in a response to finish.
pub(crate) async fn ended(sandbox: &Sandbox, accepted: Answer) -> Value {
    assert_eq!(accepted.status, 202, "{}", accepted.text());
    let path = format!("{SHOP}/releases/{}", accepted.json()["release"]["number"]);
    let polled = async {
        loop {
            let release = sandbox.admin(Call::get(&path)).await.json();
            if release["status"] != "checking" {
                return release;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, polled).await.unwrap()
}

#[tokio::test]
async fn only_a_version_that_passes_its_check_is_released() {
    let sandbox = Sandbox::start();
    let calls = AtomicUsize::new(0);
    sandbox.node.on_invoke(move |_| {
        let mut completed = replied(None, "");
        let outcome = match calls.fetch_add(1, Ordering::SeqCst) {
            0 => {
                completed.reply.status = 503;
                Ok(completed)
            }
            2 => Err(failed(
                ErrorCode::StartFailed,
                Component::Provider,
                Effect::Refused,
            )),
            _ => Ok(completed),
        };
        std::future::ready(outcome)
    });
    let first = ended(&sandbox, deploy(&sandbox, "", "present", "a").await).await;
    assert_eq!(first["status"], "live", "{first}");
    assert_eq!(sandbox.node.calls(), 2, "the check waits while it warms up");
    let call = sandbox.node.requests.lock()[0].call.clone().unwrap();
    assert_eq!((&*call.method, &*call.target), ("GET", "/healthz"));
    assert_eq!(call.headers.to_pairs()[0].1, "shop.localhost");

    let broken = ended(&sandbox, deploy(&sandbox, "", "present", "b").await).await;
    let error = "functions.web.check: the new version failed: the reason";
    assert_eq!(broken["error"], error);
    assert_eq!(sandbox.admin(Call::get(SHOP)).await.json()["release"], 1);

    ended(&sandbox, deploy(&sandbox, "", "present", "c").await).await;
    let rollback = sandbox.admin(Call::post(&format!("{SHOP}/rollback"), ""));
    let restored = ended(&sandbox, rollback.await).await;
    assert_eq!(restored["restores"], 1);
    assert_eq!(restored["commit"], "a");
    let repeat = deploy(&sandbox, "", "present", "a").await;
    assert_eq!(
        (repeat.status, repeat.json()),
        (200, json!({"changes": []}))
    );

    assert_eq!(sandbox.admin(Call::new("DELETE", SHOP)).await.status, 204);
    assert_eq!(sandbox.admin(Call::get(SHOP)).await.status, 404);
}

#[tokio::test]
async fn only_an_unbuilt_dry_run_accepts_a_missing_image() {
    let sandbox = Sandbox::start();
    for (query, status, expected) in [
        ("", 404, "functions.web.function.provider.image: "),
        (
            "?dryRun=true",
            404,
            "functions.web.function.provider.image: ",
        ),
        ("?unbuilt=true", 400, "requires dryRun=true"),
        ("?dryRun=true&unbuilt=true", 200, "shop.localhost"),
    ] {
        let answer = deploy(&sandbox, query, "missing", "a").await;
        assert_eq!(answer.status, status, "{}", answer.text());
        assert!(answer.text().contains(expected), "{}", answer.text());
    }
    assert_eq!(sandbox.admin(Call::get(SHOP)).await.status, 404);
}
