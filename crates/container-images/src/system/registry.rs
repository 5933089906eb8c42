//! Pulls from `docker-registry`. Each test has its own network namespace, so the ports are free and nothing else is reachable.

use std::assert_matches;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::support::*;
use crate::{Credentials, Error, Registry, RegistryOptions};

pub(super) const HOST: &str = "127.0.0.1:5000";
/// The user `ada` with the password `secret`.
const HTPASSWD: &str = "ada:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

pub(super) async fn enable_loopback() {
    let status = Command::new("ip")
        .args(["link", "set", "lo", "up"])
        .status()
        .await;
    assert!(status.unwrap().success());
}

pub(super) async fn start(dir: &Path, mut settings: Value) -> Child {
    enable_loopback().await;
    settings["version"] = json!("0.1");
    settings["storage"] = json!({"filesystem": {"rootdirectory": dir}});
    settings["http"]["addr"] = json!(HOST);
    fs::write(dir.join("registry.yml"), settings.to_string()).unwrap();
    let child = Command::new("docker-registry")
        .arg("serve")
        .arg(dir.join("registry.yml"))
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("scripts/deps.sh test installs docker-registry");
    let listening = async {
        while TcpStream::connect(HOST).is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), listening)
        .await
        .unwrap();
    child
}

/// Pushes blobs and a manifest to the repository `app`.
async fn push(tag: &str, media_type: &str, manifest: &[u8], blobs: &[&[u8]]) {
    let client = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .build()
        .unwrap();
    for blob in blobs {
        let upload = client
            .post(format!("http://{HOST}/v2/app/blobs/uploads/"))
            .send()
            .await
            .unwrap();
        let request = client.put(upload.headers()["location"].to_str().unwrap());
        let request = request
            .query(&[("digest", digest(blob))])
            .body(blob.to_vec());
        assert_eq!(request.send().await.unwrap().status(), 201);
    }
    let request = client.put(format!("http://{HOST}/v2/app/manifests/{tag}"));
    let request = request
        .header("content-type", media_type)
        .body(manifest.to_vec());
    assert_eq!(request.send().await.unwrap().status(), 201);
}

pub(super) async fn push_image(tag: &str, config: &[u8], blobs: &[&[u8]]) -> Vec<u8> {
    let manifest = manifest(config, blobs);
    push(tag, MANIFEST, &manifest, &[blobs, &[config]].concat()).await;
    manifest
}

fn stored_blob(dir: &Path, blob: &[u8]) -> PathBuf {
    let hex = &digest(blob)[7..];
    dir.join(format!(
        "docker/registry/v2/blobs/sha256/{}/{hex}/data",
        &hex[..2]
    ))
}

pub(super) async fn connect(
    dir: &Path,
    tag: &str,
    credentials: Credentials,
) -> Result<Registry, Error> {
    let options = RegistryOptions {
        insecure: Vec::new(),
        with_credentials: Vec::new(),
        policy: None,
        certificates_dir: dir.join("certs.d"),
        timeout: Duration::from_secs(30),
        stall_timeout: Duration::from_mins(1),
    };
    Registry::connect(&format!("{HOST}/app:{tag}"), None, credentials, &options).await
}

pub(super) fn password(text: &str) -> Credentials {
    Credentials::Password("ada".into(), text.into())
}

#[test]
fn index_is_pulled_for_this_machine_and_layers_only_once() {
    isolated(async |dir| {
        let _registry = start(dir, json!({})).await;
        let store = open(dir);
        let pull = async |tag| {
            store
                .pull(&connect(dir, tag, Credentials::Anonymous).await?)
                .await
        };
        let [a, b, c] = ["a", "b", "c"].map(|name| Tar::new().file(name, name).bytes());
        let own_config = config(&architecture(), &[&a, &b, &c]);
        let own = push_image(
            "own",
            &own_config,
            &[&a, &gzip(&b), &zstd::encode_all(&*c, 1).unwrap()],
        )
        .await;
        let foreign = push_image("foreign", &config("mips", &[&a]), &[&a]).await;
        let both = index(&[("mips", &foreign), (&architecture(), &own)]);
        push("both", INDEX, &both, &[]).await;
        push("neither", INDEX, &index(&[("mips", &foreign)]), &[]).await;
        check_error(pull("foreign").await, "the image is for linux/mips");
        check_error(pull("neither").await, "the image is for linux/mips");

        let (image, same) = tokio::try_join!(pull("both"), pull("own")).unwrap();
        assert_eq!(image.layers, same.layers);
        assert_eq!(
            image.layers.iter().flat_map(list).collect::<Vec<_>>(),
            ["a", "b", "c"]
        );
        assert_eq!(store.lease(&digest(&both)).unwrap().id, digest(&own_config));

        push_image("base", &config(&architecture(), &[&a]), &[&a]).await;
        fs::remove_file(stored_blob(dir, &a)).unwrap();
        assert_eq!(pull("base").await.unwrap().layers, image.layers[..1]);
    });
}

#[test]
fn failed_pull_names_its_cause() {
    isolated(async |dir| {
        let mut registry = start(dir, json!({})).await;
        let store = open(dir);
        let pull = async |tag| {
            store
                .pull(&connect(dir, tag, Credentials::Anonymous).await?)
                .await
        };
        let layer = Tar::new().file("a", "a").bytes();
        let config = config(&architecture(), &[&layer]);
        let manifest = push_image("1", &config, &[&layer]).await;
        assert_matches!(pull("2").await, Err(Error::NotFound(_)));
        fs::write(stored_blob(dir, &layer), gzip(&layer)).unwrap();
        check_error(
            pull("1").await,
            "is broken: the download does not match its digest",
        );
        for document in [config, manifest] {
            fs::write(stored_blob(dir, &document), [&document[..], b" "].concat()).unwrap();
            assert_matches!(pull("1").await, Err(Error::Invalid(_)));
        }
        registry.kill().await.unwrap();
        assert_matches!(pull("1").await, Err(Error::Unavailable(_)));
        check_empty(&store, dir).await;
    });
}

#[test]
fn private_registry_needs_its_authority_and_password() {
    isolated(async |dir| {
        let mut public = start(dir, json!({})).await;
        let store = open(dir);
        let pull = async |credentials| store.pull(&connect(dir, "1", credentials).await?).await;
        let layer = Tar::new().file("a", "a").bytes();
        push_image("1", &config(&architecture(), &[&layer]), &[&layer]).await;
        public.kill().await.unwrap();

        let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".into()]).unwrap();
        let own = generate();
        fs::write(dir.join("cert"), own.cert.pem()).unwrap();
        fs::write(dir.join("key"), own.signing_key.serialize_pem()).unwrap();
        fs::write(dir.join("users"), HTPASSWD).unwrap();
        let settings = json!({
            "http": {"tls": {"certificate": dir.join("cert"), "key": dir.join("key")}},
            "auth": {"htpasswd": {"realm": "test", "path": dir.join("users")}},
        });
        let _private = start(dir, settings).await;
        let authorities = dir.join("certs.d").join(HOST);
        fs::create_dir_all(&authorities).unwrap();
        fs::write(authorities.join("ca.crt"), generate().cert.pem()).unwrap();
        check_error(pull(password("secret")).await, "certificate");
        fs::write(authorities.join("ca.crt"), own.cert.pem()).unwrap();
        check_error(pull(Credentials::Anonymous).await, "denied access");
        check_error(pull(password("wrong")).await, "denied access");
        assert_eq!(
            list(&pull(password("secret")).await.unwrap().layers[0]),
            ["a"]
        );
    });
}

/// Answers as a registry with a token service, which `docker-registry` lacks.
fn answer_with_tokens(connection: &TcpStream) {
    let mut reader = BufReader::new(connection);
    let mut request = String::new();
    while reader.read_line(&mut request).unwrap() > 2 {}
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader
        .take(length.unwrap_or(0))
        .read_to_string(&mut request)
        .unwrap();
    let has = |text| request.contains(text);
    let is_known = has("Basic YWRhOnNlY3JldA==") || has("refresh_token=identity");
    let (status, body) =
        match is_known && has("service=test") && has("scope=repository%3Aapp%3Apull") {
            true => (200, r#"{"access_token":"granted"}"#),
            false if has("Bearer granted") => (200, "{}"),
            false => (401, ""),
        };
    let challenge =
        format!("www-authenticate: Bearer realm=\"http://{HOST}/token\",service=\"test\"");
    let response = format!("HTTP/1.1 {status} \r\n{challenge}\r\nconnection: close\r\n\r\n{body}");
    (&*connection).write_all(response.as_bytes()).unwrap();
}

#[test]
fn password_and_identity_token_are_exchanged_for_a_token() {
    isolated(async |dir| {
        enable_loopback().await;
        let listener = TcpListener::bind(HOST).unwrap();
        std::thread::spawn(move || {
            listener
                .incoming()
                .for_each(|connection| answer_with_tokens(&connection.unwrap()));
        });
        let resolve = async |credentials| connect(dir, "1", credentials).await?.resolve().await;
        for valid in [
            password("secret"),
            Credentials::IdentityToken("identity".into()),
        ] {
            assert_eq!(resolve(valid).await.unwrap(), digest(b"{}"));
        }
        for invalid in [
            password("wrong"),
            Credentials::IdentityToken("wrong".into()),
        ] {
            check_error(resolve(invalid).await, "denied access");
        }
    });
}
