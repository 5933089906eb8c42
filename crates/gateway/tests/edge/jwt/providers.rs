//! The identity providers of docs/reference/authentication.md. `providers.json` has their documents and tokens,
//! shortened from their public documentation. The mock serves `https://HOST/PATH` as `/HOST/PATH`.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::settings::{OidcSettings, Secret};
use oidc::{Attempt, SignIn};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use store::MemoryStore;
use tokio_util::task::TaskTracker;

use super::{MockProvider, create, merged, start_edge};
use crate::domains::serve_records;
use crate::support::{Call, Sandbox};

#[tokio::test]
async fn documented_providers_sign_people_in_and_protect_domains() {
    let mock = MockProvider::start().await;
    let table = include_str!("providers.json").replace("https://", &mock.base);
    let providers: Vec<Value> = serde_json::from_str(&table).unwrap();
    let sandbox = start_edge();
    let function =
        json!({"functionId": "web", "type": "http", "provider": {"url": "http://a.example/b"}});
    create(&sandbox, "shop/functions", &function).await;
    for provider in &providers {
        publish_keys(&mock, provider);
        if provider.get("signIn").is_some() {
            check_sign_in(&mock, provider).await;
        }
        if provider.get("domain").is_some() {
            check_domain(&mock, &sandbox, provider).await;
        }
    }
}

fn publish_keys(mock: &MockProvider, provider: &Value) {
    let discovery = &provider["discovery"];
    if let Some(issuer) = discovery["issuer"].as_str() {
        let issuer = issuer.trim_end_matches('/');
        let url = format!("{issuer}/.well-known/openid-configuration");
        mock.serve(&url, discovery.clone());
    }
    let url = discovery["jwks_uri"].as_str();
    let url = url.or_else(|| provider["domain"]["jwt"]["jwksUrl"].as_str());
    let keys = provider["keys"].as_array().unwrap();
    let keys: Vec<_> = keys.iter().map(|key| mock.public_key(key)).collect();
    mock.serve(url.unwrap(), json!({"keys": keys}));
}

async fn check_sign_in(mock: &MockProvider, provider: &Value) {
    let name = &provider["name"];
    let discovery = &provider["discovery"];
    let row = &provider["signIn"];
    let settings = OidcSettings {
        issuer: discovery["issuer"].as_str().map(str::to_owned),
        client_id: Some("hearth".to_owned()),
        redirect_url: Some("http://127.0.0.1/api/v1/oidc/callback".to_owned()),
        groups_claim: row["groupsClaim"].as_str().unwrap().to_owned(),
        required_claims: serde_json::from_value(row["requiredClaims"].clone()).unwrap_or_default(),
        ..OidcSettings::default()
    };
    let secret = Secret::new("secret");
    let store = Arc::new(MemoryStore::new());
    let sign_in = SignIn::new(&settings, Some(&secret), store, TaskTracker::new()).unwrap();

    let verifier = "v".repeat(43);
    let attempt = Attempt::new(URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier)));
    let page = sign_in
        .authorization_url(&attempt, "state".to_owned())
        .await;
    let page = page.unwrap();
    let (_, nonce) = page.query_pairs().find(|(key, _)| key == "nonce").unwrap();
    let common = json!({"iss": discovery["issuer"], "aud": "hearth", "nonce": nonce});
    let id_token = mock.sign(&provider["header"], &merged(&common, &row["idToken"]));
    let tokens = json!({"access_token": "opaque", "token_type": "Bearer", "expires_in": 3600, "id_token": id_token});
    mock.serve(discovery["token_endpoint"].as_str().unwrap(), tokens);
    let subject = &row["idToken"]["sub"];
    let userinfo = merged(&json!({"sub": subject}), &row["userinfo"]);
    mock.serve(discovery["userinfo_endpoint"].as_str().unwrap(), userinfo);

    let [code, verifier] = ["code", verifier.as_str()].map(Secret::new);
    let user = sign_in.finish(&attempt, &code, &verifier).await;
    let user = user.unwrap_or_else(|error| panic!("{name}: {error}"));
    assert_eq!(*subject, user.subject, "{name}");
    assert_eq!(row["groups"], json!(user.groups), "{name}");
}

async fn check_domain(mock: &MockProvider, sandbox: &Sandbox, provider: &Value) {
    let host = format!("{}.example", provider["name"].as_str().unwrap());
    let row = &provider["domain"];
    let jwt = &row["jwt"];
    let domain = json!({"name": host, "functionId": "web", "jwt": jwt});
    create(sandbox, "shop/domains", &domain).await;
    serve_records(sandbox).await;

    let claims = merged(&json!({"iss": jwt["issuer"]}), &row["token"]);
    let visit = async |changes: &Value| {
        let token = mock.sign(&provider["header"], &merged(&claims, changes));
        let call = Call::get("/").header("host", &host);
        let call = match (
            jwt["from"]["header"].as_str(),
            jwt["from"]["cookie"].as_str(),
        ) {
            (Some(name), _) => call.header(name, &token),
            (_, Some(name)) => call.header("cookie", &format!("{name}={token}")),
            _ => call.header("authorization", &format!("Bearer {token}")),
        };
        call.send(sandbox.addresses.events).await
    };
    let answer = visit(&Value::Null).await;
    assert_eq!(answer.status, 200, "{host}: {answer:?}");
    let event = answer.json();
    let authorization = &event["extensions"]["eventgateway"]["authorization"];
    assert_eq!(authorization["principalId"], claims["sub"], "{host}");
    for (status, changes) in row["rejected"].as_object().unwrap() {
        let answer = visit(changes).await;
        assert_eq!(answer.status.to_string(), *status, "{host}: {changes}");
    }
}
