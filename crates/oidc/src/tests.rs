//! The verifier, with a provider in memory.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize};
use std::time::Duration;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use futures_util::future::join_all;
use http::{Request, Response};
use http_client::OutboundPolicy;
use parking_lot::Mutex;
use protocol::JwtRequirement;
use protocol::jwt::KeySource;
use serde_json::{Value, json};
use store::{MemoryStore, Store};
use support::clock::now_ms;
use tokio::time::advance;
use tokio_util::task::TaskTracker;

use crate::cache::TokenCache;
use crate::fetch::Transport;
use crate::issuer::TokenSource;
use crate::{Error, VerifiedToken, Verifier};

const ISSUER: &str = "https://id.example.com";
/// The keys of somebody who is not the issuer.
const OTHER_KEYS: &str = "https://other.example/jwks";
const OTHER_KEY: u8 = 9;

#[derive(Default)]
struct Provider {
    key: AtomicU8,
    is_down: AtomicBool,
    /// Replaces the list of keys.
    listed: Mutex<Option<Value>>,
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
            let key = public_key(self.key.load(Relaxed));
            body = json!({"keys": [{"kty": "future"}, {"kty": "oct", "k": "c2VjcmV0"}, key]});
            if let Some(listed) = self.listed.lock().clone() {
                body["keys"] = listed;
            }
        } else if request.uri() == OTHER_KEYS {
            body = json!({"keys": [public_key(OTHER_KEY)]});
        }
        Ok(Response::new(body.to_string().into_bytes()))
    }
}

fn pair(id: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[id; 32]).unwrap()
}

fn public_key(id: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": id.to_string(), "x": BASE64.encode(pair(id).public_key())})
}

/// A change to `null` removes a claim.
fn sign(key: u8, header: &Value, changes: &Value) -> String {
    let mut claims =
        json!({"iss": ISSUER, "aud": "shop", "sub": "ada", "exp": now_ms() / 1000 + 600});
    let members = claims.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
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

fn requirement(jwks_url: Option<&str>) -> JwtRequirement {
    JwtRequirement {
        issuer: ISSUER.to_owned(),
        audience: "shop".to_owned(),
        jwks_url: jwks_url.map(str::to_owned),
        ..JwtRequirement::default()
    }
}

async fn check_request(
    verifier: &Verifier,
    token: &str,
    required: &JwtRequirement,
) -> Result<(), Error> {
    let verified = verifier.verify_request(token.as_bytes(), required).await;
    verified.map(drop)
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
        (sign(0, &json!({"alg": "none"}), &json!({})), "algorithm"),
        (sign(0, &json!({"alg": "ES512"}), &json!({})), "unsupported algorithm"),
        (sign(0, &good, &json!({"events": {"http://schemas.openid.net/event/backchannel-logout": {}}})), "logout token"),
        ("opaque".to_owned(), "not a signed JWT"),
    ];
    for (token, expected) in cases {
        let why = verifier
            .verify_ci(token.as_bytes(), ISSUER, "shop")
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
    let verified = verifier.verify_ci(&token, ISSUER, "shop").await.unwrap();
    assert!(Arc::ptr_eq(
        &verified,
        &verifier.verify_ci(&token, ISSUER, "shop").await.unwrap()
    ));
    assert_eq!(
        verifier.verify_ci(&token, ISSUER, "bank").await.err(),
        Some(Error::AUDIENCE)
    );
    assert_eq!(
        verifier
            .verify_ci(&token, "https://a.example", "shop")
            .await
            .err(),
        Some(Error::ISSUER)
    );
    let cache = TokenCache::default();
    cache.insert(None, &token, verified, 100_000);
    assert!(cache.find(None, &token, 159_999).is_some());
    assert!(cache.find(None, &token, 160_000).is_none());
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
    advance(Duration::from_mins(5)).await;
    assert_eq!(check(&second, 0).await, Err(Error::UNKNOWN_KEY));
}

#[tokio::test(start_paused = true)]
async fn keys_outlast_an_outage_on_all_nodes() {
    let (provider, [first, second]) = cluster();
    provider.is_down.store(true, Relaxed);
    assert_matches!(check(&first, 0).await, Err(Error::Unavailable(_)));
    provider.is_down.store(false, Relaxed);
    advance(Duration::from_secs(5)).await;
    check(&first, 0).await.unwrap();
    provider.is_down.store(true, Relaxed);
    advance(Duration::from_hours(24)).await;
    check(&first, 0).await.unwrap();
    check(&second, 0).await.unwrap();
}

#[tokio::test]
async fn client_replaces_only_a_missing_audience_and_only_for_requests() {
    let (_, [verifier, _]) = cluster();
    for (claims, is_admitted) in [
        (json!({"aud": null, "client_id": "shop"}), true),
        (json!({"aud": null, "azp": "shop"}), true),
        (
            json!({"aud": null, "client_id": "bank", "azp": "bank"}),
            false,
        ),
        (json!({"aud": null}), false),
        (
            json!({"aud": "bank", "client_id": "shop", "azp": "shop"}),
            false,
        ),
        (json!({"aud": [], "client_id": "shop"}), true),
        (json!({"aud": [], "client_id": "bank"}), false),
    ] {
        let token = sign(0, &json!({"alg": "EdDSA"}), &claims);
        let verdict = check_request(&verifier, &token, &requirement(None)).await;
        assert_eq!(verdict.is_ok(), is_admitted, "{claims}");
        // An admitted token is in the cache by now.
        let job = verifier.verify_ci(token.as_bytes(), ISSUER, "shop").await;
        assert_eq!(job.err(), Some(Error::AUDIENCE), "{claims}");
        let person = verifier.verify_uncached(&token, ISSUER, "shop", TokenSource::Provider);
        assert_eq!(person.await.err(), Some(Error::AUDIENCE), "{claims}");
    }
}

#[tokio::test(start_paused = true)]
async fn keys_at_another_url_do_not_replace_the_issuers_own() {
    let (provider, [first, second]) = cluster();
    let discovered = requirement(None);
    let other = requirement(Some(OTHER_KEYS));
    // The second node has only the stored keys.
    for verifier in [first, second] {
        for (key, required, expected) in [
            (0, &discovered, Ok(())),
            (OTHER_KEY, &other, Ok(())),
            (OTHER_KEY, &discovered, Err(Error::UNKNOWN_KEY)),
            (0, &other, Err(Error::UNKNOWN_KEY)),
        ] {
            assert_eq!(
                check_request(&verifier, &token(key), required).await,
                expected
            );
        }
        let job = token(OTHER_KEY);
        let job = verifier.verify_ci(job.as_bytes(), ISSUER, "shop").await;
        assert_eq!(job.err(), Some(Error::UNKNOWN_KEY));
        provider.is_down.store(true, Relaxed);
    }
}

#[tokio::test(start_paused = true)]
async fn empty_list_keeps_the_keys_and_unusable_list_withdraws_them() {
    let (provider, [verifier, _]) = cluster();
    check(&verifier, 0).await.unwrap();
    let es512 = json!([{"kty": "EC", "crv": "P-521", "x": "AA", "y": "AA"}]);
    for (listed, verdict, warning) in [
        (json!([]), Ok(()), "empty list of keys"),
        (es512, Err(Error::UNKNOWN_KEY), "supported algorithm"),
    ] {
        *provider.listed.lock() = Some(listed);
        advance(Duration::from_mins(5)).await;
        let why = verifier.probe(ISSUER).await.unwrap_err().to_string();
        assert!(why.contains(warning), "{why}");
        assert_eq!(check(&verifier, 0).await, verdict);
    }
}

#[tokio::test]
async fn only_urls_that_an_admin_configured_or_allowed_use_the_proxy() {
    // Only the proxy reaches the provider.
    let behind_proxy = |allowed: &str, sign_in_issuer: Option<&str>| {
        let (direct, [verifier, _]) = cluster();
        direct.is_down.store(true, Relaxed);
        let policy = OutboundPolicy::new(&[allowed.to_owned()], Arc::new(Vec::new));
        verifier
            .with_proxy(Arc::new(Provider::default()), Some(Arc::new(policy)))
            .with_sign_in_issuer(sign_in_issuer.map(str::to_owned))
    };
    for (allowed, sign_in_issuer, jwks_url, is_proxied) in [
        ("example.com", None, None, false),
        ("ID.example.com", None, None, true),
        ("example.com", Some(ISSUER), None, true),
        ("id.example.com", Some(ISSUER), Some(OTHER_KEYS), false),
        ("other.example", None, Some(OTHER_KEYS), true),
    ] {
        let verifier = behind_proxy(allowed, sign_in_issuer);
        let probed = verifier
            .probe_keys(&requirement(jwks_url).key_source())
            .await;
        assert_eq!(probed.is_ok(), is_proxied, "{allowed} {jwks_url:?}");
    }
    let verifier = behind_proxy("example.com", None);
    let failed = verifier.probe_keys(&KeySource::discovered(ISSUER)).await;
    assert!(failed.is_err());
    let job = token(0);
    verifier
        .verify_ci(job.as_bytes(), ISSUER, "shop")
        .await
        .unwrap();
}

#[tokio::test]
async fn legacy_spelling_is_accepted_for_google_alone() {
    let (_, [verifier, _]) = cluster();
    for (host, expected) in [
        ("accounts.google.com", Ok(())),
        ("id.example.com", Err(Error::ISSUER)),
    ] {
        let token = sign(OTHER_KEY, &json!({"alg": "EdDSA"}), &json!({"iss": host}));
        let required = JwtRequirement {
            issuer: format!("https://{host}"),
            ..requirement(Some(OTHER_KEYS))
        };
        assert_eq!(check_request(&verifier, &token, &required).await, expected);
    }
}

#[test]
fn required_claim_equals_its_value_or_lists_it() {
    let claims =
        json!({"hd": "a.example", "verified": true, "id": "74", "a.b": {"roles": ["x", "y"]}});
    let (_, token) = VerifiedToken::read(&sign(0, &json!({"alg": "EdDSA"}), &claims)).unwrap();
    for (name, value, is_met) in [
        ("hd", json!("a.example"), true),
        ("hd", json!("A.example"), false),
        ("hd", json!("example"), false),
        ("verified", json!(true), true),
        ("verified", json!("true"), false),
        ("id", json!(74), false),
        ("/a.b/roles", json!("y"), true),
        ("/a.b/roles", json!("z"), false),
        ("a.b", json!("roles"), false),
        ("absent", json!(false), false),
    ] {
        let required = [(name.to_owned(), value)].into();
        assert_eq!(token.unmet_claim(&required), (!is_met).then_some(name));
    }
}

proptest::proptest! {
    #[test]
    fn any_claim_fits_a_header(subject in "(?s).{0,40}") {
        let (_, token) = VerifiedToken::read(&sign(0, &json!({"alg": "EdDSA"}), &json!({"sub": subject}))).unwrap();
        assert!(token.authorization_json().bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        assert_eq!(token.authorization()["claims"]["sub"], subject);
    }
}
