use std::ffi::OsStr;

use reqwest::Method;
use serde_json::json;

use super::*;

const CONFIG: &str = "config";

fn digest(content: &str) -> Digest {
    Digest(Sha256::digest(content).into())
}

/// Pushes blobs as an engine does, and returns those that it had to send. The first is the configuration.
async fn push(listener: &TcpListener, registry: &Registry, blobs: &[&str]) -> Vec<String> {
    support::tls::install_provider();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    let client = client.build().unwrap();
    let address = listener.local_addr().unwrap();
    let send = async |method: Method, path: &str, body: &str| {
        let request = client.request(method, format!("http://{address}{path}"));
        request.body(body.to_owned()).send().await.unwrap()
    };
    let pushing = async {
        assert_eq!(send(Method::GET, "/v2/", "").await.status(), 200);
        let mut sent = Vec::new();
        for blob in blobs {
            let name = format_digest(digest(blob));
            let path = format!("/v2/{REPOSITORY}/blobs/{name}");
            if send(Method::HEAD, &path, "").await.status() == 200 {
                continue;
            }
            let begun = send(
                Method::POST,
                &format!("/v2/{REPOSITORY}/blobs/uploads/"),
                "",
            )
            .await;
            let location = begun.headers()["location"].to_str().unwrap();
            let (first, rest) = blob.split_at(2);
            let patched = send(Method::PATCH, location, first).await;
            assert_eq!(patched.headers()["range"], "0-1");
            let finished = send(Method::PUT, &format!("{location}?digest={name}"), rest).await;
            assert_eq!(finished.status(), 201);
            assert_eq!(send(Method::HEAD, &path, "").await.status(), 200);
            sent.push((*blob).to_owned());
        }
        let describe = |blob: &&str| json!({"digest": format_digest(digest(blob))});
        let layers = Vec::from_iter(blobs[1..].iter().map(describe));
        let manifest = json!({"config": describe(&blobs[0]), "layers": layers}).to_string();
        let path = format!("/v2/{REPOSITORY}/manifests/1");
        assert_eq!(send(Method::PUT, &path, &manifest).await.status(), 201);
        sent
    };
    tokio::select! {
        sent = Box::pin(pushing) => sent,
        () = registry.serve(listener) => panic!("the listener failed"),
    }
}

fn image(engine: &Engine) -> EngineImage<'_> {
    EngineImage {
        engine,
        name: "hearth/web:1",
        id: digest(CONFIG),
        layers: ["base", "code", "code"].map(digest).into(),
    }
}

#[tokio::test]
async fn engine_sends_only_the_missing_layers() {
    let engine = Engine::find(Some(OsStr::new("true"))).await.unwrap();
    let image = image(&engine);
    let listener = image.listen().await.unwrap();
    let registry = Registry::default();
    let blobs = [CONFIG, "packed base", "packed code", "packed code"];
    let missing = [digest("code")];

    assert!(push(&listener, &registry, &blobs).await.is_empty());
    let needed = image.needed_blobs(&registry, &missing).unwrap();
    assert!(registry.parts(&needed).is_none());
    registry
        .wanted
        .lock()
        .extend(needed.iter().map(|(blob, _)| *blob));

    assert_eq!(
        push(&listener, &registry, &blobs).await,
        [CONFIG, "packed code"]
    );
    let parts = registry.parts(&needed).unwrap();
    let found = Vec::from_iter(parts.iter().map(|part| (part.sha256, part.size())));
    assert_eq!(found, [(digest(CONFIG), 6), (digest("code"), 11)]);
}

#[tokio::test]
async fn another_image_is_rejected() {
    let engine = Engine::find(Some(OsStr::new("true"))).await.unwrap();
    let image = image(&engine);
    let listener = image.listen().await.unwrap();
    let registry = Registry::default();
    push(&listener, &registry, &["other config", "base"]).await;
    assert!(image.needed_blobs(&registry, &[]).is_none());

    let forged = Arc::new(tempfile::tempfile().unwrap());
    registry.received.lock().insert(image.id, forged);
    assert!(registry.parts(&[(image.id, image.id)]).is_none());
}
