//! The verifier, with a provider in memory.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use config::Store;
use config::store::MemoryStore;
use futures_util::future::join_all;
use http::{Request, Response};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use support::clock::now_ms;
use tokio::time::advance;
use tokio_util::task::TaskTracker;

use crate::cache::TokenCache;
use crate::fetch::Transport;
use crate::issuer::TokenSource;
use crate::{Error, VerifiedToken, Verifier};

const ISSUER: &str = "https://id.example.com";

#[derive(Default)]
struct Provider {
    key: AtomicU8,
    is_down: AtomicBool,
    fetches: AtomicUsize,
}

#[boxed_async::boxed_async]
impl Transport for Provider {
    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, Error> {
        if self.is_down.load(Relaxed) {
            return Err(Error::Unavailable("down".to_owned()));
        }
        let mut body = json!({"issuer": ISSUER, "jwks_uri": format!("{ISSUER}/keys")});
        if request.uri().path() == "/keys" {
            self.fetches.fetch_add(1, Relaxed);
            let id = self.key.load(Relaxed);
            let key = json!({"kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": BASE64.encode(pair(id).public_key())});
            body = json!({"keys": [{"kty": "future"}, {"kty": "oct", "k": "c2VjcmV0"}, key]});
        }
        Ok(Response::new(body.to_string().into_bytes()))
    }
}

fn pair(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

fn sign(key: u8, header: &Value, changes: &Value) -> String {
    let mut claims =
        json!({"iss": ISSUER, "aud": "shop", "sub": "ada", "exp": now_ms() / 1000 + 600});
    claims
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());
    let message = [header, &claims]
        .map(|part| BASE64.encode(part.to_string()))
        .join(".");
    format!(
        "{message}.{}",
        BASE64.encode(pair(key).sign(message.as_bytes()))
    )
}

fn token(key: u8) -> String {
    sign(
        key,
        &json!({"alg": "EdDSA", "kid": key.to_string()}),
        &json!({}),
    )
}

/// A provider, and the verifiers of two nodes.
fn cluster() -> (Arc<Provider>, [Verifier; 2]) {
    let provider: Arc<Provider> = Arc::default();
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    let nodes = [(); 2]
        .map(|()| Verifier::with_transport(provider.clone(), store.clone(), TaskTracker::new()));
    (provider, nodes)
}

async fn check(verifier: &Verifier, key: u8) -> Result<(), Error> {
    verifier
        .verify_uncached(&token(key), ISSUER, "shop", TokenSource::Caller)
        .await
        .map(drop)
}

#[tokio::test]
async fn invalid_token_is_refused_with_its_reason() {
    let (_, [verifier, _]) = cluster();
    let good = json!({"alg": "EdDSA"});
    let now = now_ms() / 1000;
    #[rustfmt::skip]
    let cases = [
        (sign(0, &good, &json!({"exp": now})), "has expired"),
        (sign(0, &good, &json!({"exp": null})), "has no expiry"),
        (sign(0, &good, &json!({"nbf": now + 300})), "not valid yet"),
        (sign(0, &good, &json!({"iss": "https://id.example.com/"})), "another issuer"),
        (sign(0, &good, &json!({"aud": ["shop2"]})), "another audience"),
        (sign(0, &good, &json!({"aud": null})), "another audience"),
        (sign(0, &good, &json!({"a": "a".repeat(20_000)})), "16 KiB"),
        (sign(1, &good, &json!({})), "key of its issuer"),
        (sign(0, &json!({"alg": "ES256"}), &json!({})), "key of its issuer"),
        (sign(0, &json!({"alg": "HS256"}), &json!({})), "algorithm"),
        (sign(0, &json!({"alg": "none"}), &json!({})), "not a signed JWT"),
    ];
    for (token, expected) in cases {
        let why = verifier
            .verify(token.as_bytes(), ISSUER, "shop")
            .await
            .unwrap_err()
            .to_string();
        assert!(why.contains(expected), "{why}, expected {expected}");
    }
}

#[tokio::test]
async fn cached_token_is_valid_only_for_its_issuer_and_audience() {
    let (_, [verifier, _]) = cluster();
    let token = token(0).into_bytes();
    let verified = verifier.verify(&token, ISSUER, "shop").await.unwrap();
    assert!(Arc::ptr_eq(
        &verified,
        &verifier.verify(&token, ISSUER, "shop").await.unwrap()
    ));
    assert_eq!(
        verifier.verify(&token, ISSUER, "bank").await.err(),
        Some(Error::AUDIENCE)
    );
    assert_eq!(
        verifier
            .verify(&token, "https://a.example", "shop")
            .await
            .err(),
        Some(Error::ISSUER)
    );
    let cache = TokenCache::default();
    cache.insert(&token, verified, 100_000);
    assert!(cache.find(&token, 159_999).is_some() && cache.find(&token, 160_000).is_none());
}

#[tokio::test(start_paused = true)]
async fn flood_of_unknown_keys_causes_one_fetch_a_minute() {
    let (provider, [verifier, _]) = cluster();
    check(&verifier, 0).await.unwrap();
    for _ in 0..60 {
        let verdicts = join_all((1..4).map(|key| check(&verifier, key))).await;
        assert_eq!(verdicts, [const { Err(Error::UNKNOWN_KEY) }; 3]);
        advance(Duration::from_secs(10)).await;
    }
    assert_eq!(provider.fetches.load(Relaxed), 1 + 10);
}

#[tokio::test(start_paused = true)]
async fn new_key_works_at_once_and_withdrawn_key_ends() {
    let (provider, [first, second]) = cluster();
    check(&first, 0).await.unwrap();
    check(&second, 0).await.unwrap();
    provider.key.store(1, Relaxed);
    assert_eq!(
        join_all([check(&first, 1), check(&first, 1)]).await,
        [Ok(()), Ok(())]
    );
    advance(Duration::from_secs(300)).await;
    assert_eq!(check(&second, 0).await, Err(Error::UNKNOWN_KEY));
}

#[tokio::test(start_paused = true)]
async fn keys_outlast_an_outage_on_all_nodes() {
    let (provider, [first, second]) = cluster();
    provider.is_down.store(true, Relaxed);
    assert!(matches!(check(&first, 0).await, Err(Error::Unavailable(_))));
    provider.is_down.store(false, Relaxed);
    advance(Duration::from_secs(5)).await;
    check(&first, 0).await.unwrap();
    provider.is_down.store(true, Relaxed);
    advance(Duration::from_secs(24 * 3600)).await;
    check(&first, 0).await.unwrap();
    check(&second, 0).await.unwrap();
}

proptest::proptest! {
    #[test]
    fn any_claim_fits_a_header(subject in "(?s).{0,40}") {
        let (_, token) = VerifiedToken::read(&sign(0, &json!({"alg": "EdDSA"}), &json!({"sub": subject}))).unwrap();
        assert!(token.authorization_json().bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        assert_eq!(token.authorization()["claims"]["sub"], subject);
    }
}
