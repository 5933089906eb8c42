use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{
    KeyPair, RSA_PKCS1_2048_8192_SHA256, RsaKeyPair, RsaPublicKeyComponents,
};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use protocol::{Effect, ErrorCode};
use serde_json::{Value, json};

use super::*;
use crate::Remote;
use crate::http::tests::{answer, closed_port, invocation, limits, server};

/// Made for these tests.
const KEY: &str = include_str!("tests/key.pem");

fn webhook() -> Webhook {
    // A second test of the process finds it installed already.
    support::tls::install_provider();
    let cloud = CloudSettings {
        backoff: Duration::from_millis(1),
        ..CloudSettings::default()
    };
    new_webhook((&HttpSettings::default(), &cloud), limits(), None).unwrap()
}

fn function(url: &str, token_uri: &str, private_key: &str) -> Function {
    let key = json!({
        "type": "service_account", "project_id": "p", "private_key_id": "k1",
        "private_key": private_key, "client_email": "a@p.iam.gserviceaccount.com", "token_uri": token_uri,
    });
    let record = json!({
        "functionId": "f", "type": "gcloudfunction", "provider": {"url": url, "serviceAccountKey": key},
    });
    Function::parse("default", None, record.to_string().as_bytes()).unwrap()
}

/// An ID token with an expiry. Only the called service checks its signature.
fn token(name: &str, lasts: Duration) -> String {
    let ends = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + lasts;
    let claims = json!({"exp": ends.as_secs(), "jti": name}).to_string();
    format!("e30.{}.{name}", URL_SAFE_NO_PAD.encode(claims))
}

fn issued(token: &str) -> String {
    answer("200 OK", "", &json!({"id_token": token}).to_string())
}

/// Checks the assertion of a request for a token and returns its claims.
fn claims(request: &str) -> Value {
    let (_, form) = request.split_once("\r\n\r\n").unwrap();
    let fields: Vec<(String, String)> = url::form_urlencoded::parse(form.as_bytes())
        .into_owned()
        .collect();
    assert_eq!(fields[0].1, "urn:ietf:params:oauth:grant-type:jwt-bearer");
    let (signed, signature) = fields[1].1.rsplit_once('.').unwrap();
    let signature = URL_SAFE_NO_PAD.decode(signature).unwrap();
    let der: String = KEY.lines().filter(|line| !line.starts_with('-')).collect();
    let pair = RsaKeyPair::from_pkcs8(&STANDARD.decode(der).unwrap()).unwrap();
    let public = RsaPublicKeyComponents::<Vec<u8>>::from(pair.public_key());
    public
        .verify(&RSA_PKCS1_2048_8192_SHA256, signed.as_bytes(), &signature)
        .expect("it is signed with the key");
    let (header, claims) = signed.split_once('.').unwrap();
    let read =
        |part| -> Value { serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).unwrap()).unwrap() };
    assert_eq!(
        read(header),
        json!({"alg": "RS256", "typ": "JWT", "kid": "k1"})
    );
    read(claims)
}

#[tokio::test]
async fn a_token_is_requested_once_and_used_until_it_expires() {
    let one = token("one", Duration::from_hours(1));
    let two = token("two", Duration::from_secs(30));
    let (tokens, mut token_requests) = server(vec![issued(&two), issued(&one)]).await;
    let (address, mut requests) = server(vec![answer("200 OK", "", "done")]).await;
    let url = format!("http://{address}/f?a=1");
    let token_uri = format!("http://{tokens}/token");
    let function = function(&url, &token_uri, KEY);
    let webhook = webhook();
    // The first one expires within a minute, so it is not used twice.
    for expected in [&two, &one, &one] {
        let reply = webhook.invoke(&function, &invocation()).await.unwrap();
        assert_eq!(reply.body.expect_whole(), "done");
        let sent = requests.recv().await.unwrap();
        assert!(sent.starts_with("POST /f?a=1 HTTP/1.1"), "{sent}");
        assert!(
            sent.contains(&format!("authorization: Bearer {expected}\r\n")),
            "{sent}"
        );
    }
    let claims = claims(&token_requests.recv().await.unwrap());
    assert_eq!(claims["target_audience"], format!("http://{address}/f"));
    assert_eq!(
        (&claims["iss"], &claims["aud"]),
        (&json!("a@p.iam.gserviceaccount.com"), &json!(token_uri))
    );
    assert_eq!(
        claims["exp"].as_u64().unwrap() - claims["iat"].as_u64().unwrap(),
        3600
    );
    assert!(token_requests.recv().await.is_some());
    assert!(token_requests.try_recv().is_err(), "it was cached");
}

#[tokio::test]
async fn concurrent_calls_share_one_token_and_a_changed_record_gets_another() {
    let hour = Duration::from_hours(1);
    let one = token("one", hour);
    let two = token("two", hour);
    let (tokens, mut token_requests) = server(vec![issued(&one), issued(&two)]).await;
    let (address, mut requests) = server(vec![answer("200 OK", "", "done")]).await;
    let url = format!("http://{address}/f");
    let token_uri = format!("http://{tokens}/token");
    let webhook = webhook();
    let first = function(&url, &token_uri, KEY);
    let invocation = invocation();
    let calls = (0..5).map(|_| webhook.invoke(&first, &invocation));
    for reply in futures_util::future::join_all(calls).await {
        assert_eq!(reply.unwrap().body.expect_whole(), "done");
        assert!(requests.recv().await.unwrap().contains(&one));
    }
    assert!(token_requests.recv().await.is_some() && token_requests.try_recv().is_err());
    // The record changes, and `forget` is not called in between.
    let mut second = first.clone();
    if let Provider::GcloudFunction(provider) = &mut second.provider {
        provider.audience = Some("https://other".to_owned());
    }
    webhook.invoke(&second, &invocation).await.unwrap();
    assert!(requests.recv().await.unwrap().contains(&two));
    assert_eq!(
        claims(&token_requests.recv().await.unwrap())["target_audience"],
        "https://other"
    );
}

#[tokio::test]
async fn a_refused_token_is_replaced_once() {
    let hour = Duration::from_hours(1);
    let names = ["one", "two", "three"];
    let tokens = names.map(|name| token(name, hour));
    let (issuer, _requests) = server(tokens.iter().map(|token| issued(token)).collect()).await;
    let challenge = "www-authenticate: Bearer error=\"invalid_token\"\r\n";
    let refused = || answer("401 Unauthorized", challenge, "");
    let done = || answer("200 OK", "", "done");
    let answers = vec![done(), refused(), done(), refused()];
    let (address, mut requests) = server(answers).await;
    let url = format!("http://{address}/f");
    let token_uri = format!("http://{issuer}/token");
    let function = function(&url, &token_uri, KEY);
    let webhook = webhook();
    let mut check = async |shown: &[&String]| {
        for token in shown {
            let sent = requests.recv().await.unwrap();
            assert!(sent.contains(*token), "{sent}");
        }
        assert!(requests.try_recv().is_err());
    };
    webhook.invoke(&function, &invocation()).await.unwrap();
    check(&[&tokens[0]]).await;
    webhook.invoke(&function, &invocation()).await.unwrap();
    check(&[&tokens[0], &tokens[1]]).await;
    let error = webhook.invoke(&function, &invocation()).await.unwrap_err();
    check(&[&tokens[1], &tokens[2]]).await;
    assert_eq!(error.code(), ErrorCode::Unreachable, "{error}");
}

#[tokio::test]
async fn token_and_function_errors_are_distinguished() {
    let hour = Duration::from_hours(1);
    let challenge = "www-authenticate: Bearer error=\"invalid_token\"\r\n";
    let check =
        async |tokens: String, function_says: String, private_key: &str, code, message: &str| {
            let (tokens, _token_requests) = server(vec![tokens]).await;
            let (address, _requests) = server(vec![function_says]).await;
            let url = format!("http://{address}/f");
            let token_uri = format!("http://{tokens}/token");
            let function = function(&url, &token_uri, private_key);
            let error = webhook()
                .invoke(&function, &invocation())
                .await
                .unwrap_err();
            assert_eq!(error.code(), code, "{error}");
            assert!(error.to_string().contains(message), "{error}");
            let is_of_function = code == ErrorCode::FunctionFailed;
            assert_eq!(
                error.effect() == Effect::Finished,
                is_of_function,
                "{error}"
            );
        };
    let good = || issued(&token("good", hour));
    let done = || answer("200 OK", "", "done");
    let unreachable = ErrorCode::Unreachable;
    let failed = ErrorCode::FunctionFailed;
    let grant = r#"{"error":"invalid_grant","error_description":"Invalid JWT Signature."}"#;
    check(
        answer("400 Bad Request", "", grant),
        done(),
        KEY,
        unreachable,
        "Invalid JWT Signature.",
    )
    .await;
    check(
        answer("503 Later", "", ""),
        done(),
        KEY,
        unreachable,
        "status 503",
    )
    .await;
    check(
        answer("200 OK", "", "{}"),
        done(),
        KEY,
        unreachable,
        "no id_token",
    )
    .await;
    let refused = answer("401 Unauthorized", challenge, "");
    check(
        good(),
        refused,
        KEY,
        unreachable,
        "as a@p.iam.gserviceaccount.com: status 401: Bearer error",
    )
    .await;
    check(
        good(),
        answer("401 Unauthorized", "", "not you"),
        KEY,
        failed,
        "status 401: not you",
    )
    .await;
    check(
        good(),
        answer("500 Oh", "", "broken"),
        KEY,
        failed,
        "status 500: broken",
    )
    .await;
    let no_key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----";
    check(
        good(),
        done(),
        no_key,
        unreachable,
        "provider.serviceAccountKey.private_key",
    )
    .await;
}

#[tokio::test]
async fn failing_token_endpoint_is_named() {
    let token_uri = format!("http://{}/token", closed_port().await);
    let function = function("http://127.0.0.1:1/f", &token_uri, KEY);
    let error = webhook()
        .invoke(&function, &invocation())
        .await
        .unwrap_err();
    assert_eq!(
        (error.code(), error.effect()),
        (ErrorCode::Unreachable, Effect::Refused)
    );
    let why = error.to_string();
    let origin = protocol::shown_origin(&token_uri);
    assert!(why.contains(&origin) && !why.contains(&token_uri), "{why}");
}
