//! Which images the personal space of a member may use, in both runtimes and through any node.

use std::sync::atomic::{AtomicU32, Ordering};

use cluster_tests::api::send;
use cluster_tests::{Answer, Node, Sandbox};
use reqwest::Method;
use serde_json::json;

use super::{Fixture, import};

/// The user `ada` with the password `secret`.
const HTPASSWD: &str = "ada:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

async fn register(node: &Node, space: &str, image: &str) -> Answer {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let id = format!("f{}", COUNT.fetch_add(1, Ordering::Relaxed));
    let provider = json!({ "image": image });
    let record = json!({"functionId": id, "type": "container", "provider": provider});
    let path = format!("/v1/spaces/{space}/functions");
    node.config(Method::POST, &path, Some(&record)).await
}

/// Checks, on each node, that a team may use an image, and whether a personal space may.
async fn check(fixture: &Fixture, personal: &str, image: &str, is_for_all: bool) {
    for node in fixture.sandbox.nodes() {
        let of_team = register(&node, "team", image).await;
        assert_eq!(of_team.status, 201, "{image}: {of_team:?}");
        let answer = register(&node, personal, image).await;
        let is_expected = if is_for_all {
            answer.status == 201
        } else {
            answer.status == 404 && answer.body.contains("docker.spaces")
        };
        assert!(is_expected, "{image} on {}: {answer:?}", node.name());
    }
}

async fn private_images_stay_out_of_personal_spaces(runtime: &str) {
    let logins = tempfile::NamedTempFile::new().expect("make a file");
    std::fs::write(&logins, "{}").expect("write a file");
    let builder = Sandbox::builder().auth_required().env(
        "HEARTH_DOCKER__CREDENTIALS_FILE",
        &logins.path().to_string_lossy(),
    );
    let fixture = &Fixture::start_with(builder, &[(runtime, true), ("native", false)]).await;
    let node = fixture.sandbox.node(0);
    let image = fixture.image.as_str();
    let user = json!({"email": "ada@example.com", "password": "password123"});
    let user = node.config(Method::POST, "/v1/users", Some(&user)).await;
    let personal = &format!("u-{}", user.json()["id"].as_str().expect("an id"));

    let built = fixture.build("built").await;
    check(fixture, personal, image, true).await;
    check(fixture, personal, &built, true).await;
    fixture.docker(&["rmi", image]).await;

    let (registry, digest) = fixture.push(json!({})).await;
    let by_digest = format!("{image}@{digest}");
    check(fixture, personal, image, true).await;
    check(fixture, personal, &by_digest, true).await;

    drop(registry);
    std::fs::write(fixture.path("users"), HTPASSWD).expect("write a file");
    let auth = json!({"htpasswd": {"realm": "test", "path": fixture.path("users")}});
    let _registry = fixture.serve(json!({ "auth": auth })).await;
    let login = json!({"auths": {&fixture.registry: {"username": "ada", "password": "secret"}}});
    std::fs::write(&logins, login.to_string()).expect("write a file");
    fixture.register("pulled", &digest).await;
    assert_eq!(fixture.invoke("pulled").await.result(), "pushed");
    check(fixture, personal, image, false).await;
    check(fixture, personal, &by_digest, false).await;

    let (imported, archive) = fixture.archive("imported").await;
    let name = format!("{image}-imported");
    assert_eq!(import(&node, &archive, &name).await.status, 200);
    check(fixture, personal, &name, false).await;
    check(fixture, personal, &imported, false).await;

    for shared in [image, &name] {
        let share = node.request(Method::PUT, &node.config_url("/v1/images/shared"));
        let answer = send(share.query(&[("name", shared)])).await;
        assert_eq!(answer.expect("the node answers").status, 200);
        check(fixture, personal, shared, true).await;
    }
    let disguised = register(&node, personal, &format!("{image}@{imported}")).await;
    assert_eq!(disguised.status, 404, "{disguised:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn engine_keeps_private_images_out_of_personal_spaces() {
    Box::pin(private_images_stay_out_of_personal_spaces("engine")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_native_runtime_keeps_private_images_out_of_personal_spaces() {
    Box::pin(private_images_stay_out_of_personal_spaces("native")).await;
}
