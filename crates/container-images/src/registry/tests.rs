//! Challenges, redirects, HEAD requests and slow downloads, against scripted registries on loopback.

use std::assert_matches;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

use super::*;

const MANIFEST: &str = "{}";

/// A server, and the heads of the requests that it has received.
struct Server {
    address: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// `respond` gets a request's head and the server's address. After an empty response, the connection stays open.
    fn start(respond: impl Fn(&str, SocketAddr) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let received = Arc::clone(&requests);
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let mut reader = BufReader::new(connection.unwrap());
                let mut head = String::new();
                while reader.read_line(&mut head).unwrap_or(0) > 2 {}
                received.lock().push(head.clone());
                let response = respond(&head, address);
                let _ = reader.get_mut().write_all(response.as_bytes());
                if response.is_empty() {
                    let _ = reader.read_line(&mut head);
                }
            }
        });
        Self { address, requests }
    }

    fn count(&self, text: &str) -> usize {
        let requests = self.requests.lock();
        requests.iter().filter(|head| head.contains(text)).count()
    }

    async fn connect(&self, credentials: Credentials, options: &RegistryOptions) -> Registry {
        let image = format!("{}/app:1", self.address);
        let connecting = Registry::connect(&image, None, credentials, options);
        Box::pin(connecting).await.unwrap()
    }

    async fn resolve(&self, options: &RegistryOptions) -> Result<String, Error> {
        let registry = self.connect(Credentials::Anonymous, options).await;
        registry.resolve().await
    }

    async fn download(&self, content: &str, options: &RegistryOptions) -> Result<Vec<u8>, Error> {
        let registry = self.connect(Credentials::Anonymous, options).await;
        let digest = Digest::of(content.as_bytes());
        let chunks: Vec<Bytes> = registry.blob(&digest).try_collect().await?;
        Ok(chunks.concat())
    }
}

fn options() -> RegistryOptions {
    support::tls::install_provider();
    RegistryOptions {
        insecure: Vec::new(),
        with_credentials: Vec::new(),
        policy: None,
        certificates_dir: "/nonexistent".into(),
        timeout: Duration::from_secs(30),
        stall_timeout: Duration::from_mins(1),
    }
}

fn response(status: u16, headers: &[String], body: &str) -> String {
    let headers = [headers, &["connection: close".to_owned()]].concat();
    format!(
        "HTTP/1.1 {status} \r\n{}\r\n\r\n{body}",
        headers.join("\r\n")
    )
}

fn redirect(to: SocketAddr, path: &str) -> String {
    response(307, &[format!("location: http://{to}{path}")], "")
}

fn path_of(head: &str) -> &str {
    head.split(' ').nth(1).unwrap_or_default()
}

fn digest() -> String {
    Digest::of(MANIFEST.as_bytes()).to_string()
}

fn manifest_response(digest: &str) -> String {
    response(200, &[format!("{DIGEST_HEADER}: {digest}")], MANIFEST)
}

/// A registry whose `/v2/` is open, and whose repository wants a token for the scope that it states.
fn with_tokens(head: &str, own: SocketAddr) -> String {
    let challenges = [
        r#"www-authenticate: Basic realm="other""#.to_owned(),
        format!(r#"www-authenticate: Bearer realm="http://{own}/token",scope="moved""#),
    ];
    match path_of(head) {
        "/v2/" => response(200, &[], ""),
        "/token?scope=moved" => response(200, &[], r#"{"token": "granted"}"#),
        _ if head.contains("Bearer granted") => manifest_response(&digest()),
        _ => response(401, &challenges, ""),
    }
}

#[tokio::test]
async fn challenge_of_the_manifest_is_followed() {
    let registry = Server::start(with_tokens);
    assert_eq!(registry.resolve(&options()).await.unwrap(), digest());
    assert_eq!(registry.count("GET /v2/app"), 0);
}

#[tokio::test]
async fn host_after_a_redirect_gets_its_own_token_and_no_credentials() {
    // The second redirect stays on that host, and must not bring the credentials back.
    let target = Server::start(|head, own| match path_of(head).strip_prefix("/old") {
        Some(path) => redirect(own, path),
        None => with_tokens(head, own),
    });
    let address = target.address;
    let alias = Server::start(move |head, _| {
        if head.contains("authorization: Basic") {
            redirect(address, &format!("/old{}", path_of(head)))
        } else {
            response(401, &["www-authenticate: Basic".to_owned()], "")
        }
    });
    let password = Credentials::Password("ada".into(), "secret".into());
    let registry = alias.connect(password, &options()).await;
    assert_eq!(registry.resolve().await.unwrap(), digest());
    assert_eq!(target.count("Basic"), 0);
    assert_eq!(alias.count("Bearer"), 0);
}

#[tokio::test]
async fn tag_is_resolved_with_get_if_head_gives_no_digest() {
    for status in [200, 404, 405, 501] {
        let registry = Server::start(move |head, _| {
            if head.starts_with("HEAD") {
                response(status, &[], "")
            } else {
                response(200, &[], MANIFEST)
            }
        });
        assert_eq!(registry.resolve(&options()).await.unwrap(), digest());
        assert_eq!(registry.count("HEAD"), 1);
    }
}

#[tokio::test]
async fn registry_of_a_user_must_serve_a_manifest_once_before_head_is_believed() {
    let policy = OutboundPolicy::new(&["127.0.0.1".to_owned()], Arc::new(Vec::new));
    let options = RegistryOptions {
        policy: Some(Arc::new(policy)),
        ..options()
    };
    let honest = Server::start(|_, _| manifest_response(&digest()));
    for _ in 0..3 {
        assert_eq!(honest.resolve(&options).await.unwrap(), digest());
    }
    assert_eq!(honest.count("GET /v2/app"), 1);

    let stated = [format!("{DIGEST_HEADER}: {}", digest())];
    let claiming = Server::start(move |_, _| response(200, &stated, "{ }"));
    assert_matches!(claiming.resolve(&options).await, Err(Error::Invalid(_)));
}

#[tokio::test]
async fn refusal_of_the_token_service_keeps_its_reason() {
    let body = r#"{"errors": [{"code": "DENIED", "message": "permission is missing"}]}"#;
    let registry = Server::start(move |head, own| {
        if path_of(head).starts_with("/token") {
            response(403, &[], body)
        } else {
            with_tokens(head, own)
        }
    });
    let message = registry.resolve(&options()).await.unwrap_err().to_string();
    assert!(message.contains("denied access"), "{message}");
    assert!(message.ends_with("permission is missing"), "{message}");
}

#[tokio::test]
async fn download_goes_on_while_each_attempt_makes_progress() {
    const CONTENT: &str = "abcdef";
    let registry = Server::start(|head, _| {
        let range = head.split("range: bytes=").nth(1).unwrap_or("0");
        let offset: usize = range[..1].parse().unwrap();
        let length = format!("content-length: {}", CONTENT.len() - offset);
        response(206, &[length], &CONTENT[offset..=offset])
    });
    // The whole download takes longer than this.
    let options = RegistryOptions {
        stall_timeout: Duration::from_secs(4),
        ..options()
    };
    let downloaded = registry.download(CONTENT, &options).await.unwrap();
    assert_eq!(downloaded, CONTENT.as_bytes());
}

#[tokio::test]
async fn download_without_data_fails_and_names_the_setting() {
    let registry = Server::start(|head, _| match path_of(head) {
        "/v2/" => response(200, &[], ""),
        _ => String::new(),
    });
    let options = RegistryOptions {
        stall_timeout: Duration::from_millis(100),
        ..options()
    };
    let failed = registry.download("a", &options).await;
    assert_matches!(failed, Err(Error::Unavailable(why)) if why.contains("docker.pull_timeout"));
}
