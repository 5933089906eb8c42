//! Requests as browsers send them: preflights, cookies and WebSocket handshakes.

use actors::invoker::Request;
use protocol::invocation::Headers;
use serde_json::{Value, json};

use super::{MockProvider, create, merged, start_edge};
use crate::domains::serve_records;
use crate::support::{Answer, Call, Sandbox, replied};
use crate::websockets::web_server;

const HOST: &str = "api.example";
const LISTED: &str = "https://app.example";
const FOREIGN: &str = "https://other.example";

/// A function in the space `shop`, behind the domain [`HOST`] and the routes `GET /orders` and `POST /orders`. It lets
/// [`FOREIGN`] send credentials, as does a server that reflects every origin.
struct Shop {
    sandbox: Sandbox,
    jwt: Value,
    token: String,
}

impl Shop {
    async fn start(options: &Value) -> Self {
        let mock = MockProvider::start().await;
        let keys_url = format!("{}keys", mock.base);
        mock.serve(&keys_url, json!({"keys": [mock.public_key(&Value::Null)]}));
        let issuer = "https://id.example";
        let jwt = json!({"issuer": issuer, "audience": "shop", "jwksUrl": keys_url});
        let claims = json!({"iss": issuer, "aud": "shop", "sub": "ada", "hd": "example.com"});
        let shop = Self {
            sandbox: start_edge(),
            jwt: merged(&jwt, options),
            token: mock.sign(&Value::Null, &claims),
        };
        let sandbox = &shop.sandbox;
        create(sandbox, "shop/functions", &web_server("1")).await;
        let domain = json!({"name": HOST, "functionId": "web", "jwt": shop.jwt});
        create(sandbox, "shop/domains", &domain).await;
        for method in ["GET", "POST"] {
            let route = shop.route(method, FOREIGN);
            create(sandbox, "shop/subscriptions", &route).await;
        }
        shop.serve().await;
        shop
    }

    fn route(&self, method: &str, origin: &str) -> Value {
        let cors = json!({"origins": [origin], "headers": ["*"], "allowCredentials": true});
        json!({"event": "http", "method": method, "path": "/orders", "functionId": "web", "jwt": self.jwt, "cors": cors})
    }

    async fn serve(&self) {
        serve_records(&self.sandbox).await;
        self.sandbox.node.on_invoke(async |_: Request| {
            let mut completed = replied(Some("text/plain"), "ran");
            completed.reply.headers = Headers::from_iter([
                ("access-control-allow-origin", FOREIGN),
                ("access-control-allow-credentials", "true"),
            ]);
            Ok(completed)
        });
    }

    async fn send(&self, call: Call, headers: &[(&str, &str)]) -> Answer {
        let call = headers
            .iter()
            .fold(call, |call, (name, value)| call.header(name, value));
        call.send(self.sandbox.addresses.events).await
    }
}

/// A request to the domain, and one to the route.
fn entrances(method: &str) -> [Call; 2] {
    [("host", HOST), ("space", "shop")]
        .map(|(name, value)| Call::new(method, "/orders").header(name, value))
}

fn handshake(target: &str) -> Call {
    let call = Call::get(target).header("host", HOST);
    let call = call.header("connection", "upgrade, close");
    call.header("upgrade", "websocket")
}

fn preflight(host: &str, origin: &str) -> Call {
    Call::new("OPTIONS", "/orders")
        .header("host", host)
        .header("origin", origin)
        .header("access-control-request-method", "POST")
        .header("access-control-request-headers", "authorization,space")
}

/// The allowed origins, and whether credentials are allowed.
fn granted(answer: &Answer) -> (Vec<&str>, bool) {
    let credentials = answer.header("access-control-allow-credentials");
    (
        answer.all("access-control-allow-origin"),
        credentials.is_some(),
    )
}

fn cookie_options() -> Value {
    json!({"from": {"cookie": "session"}, "origins": [LISTED]})
}

#[tokio::test]
async fn query_token_opens_only_websockets_and_does_not_reach_the_functions_log() {
    let shop = Shop::start(&Value::Null).await;
    let target = format!("/chat?room=1&access_token={}", shop.token);
    let plain = shop.send(Call::get(&target), &[("host", HOST)]).await;
    assert_eq!(plain.status, 401);
    let invalid = shop.send(handshake("/chat?access_token=a.b.c"), &[]).await;
    assert_eq!(invalid.status, 401);

    let answer = shop.send(handshake(&target), &[("origin", FOREIGN)]).await;
    assert_eq!(answer.text(), "ran");
    let requests = shop.sandbox.node.requests.lock();
    let calls: Vec<_> = requests.iter().flat_map(|request| &request.call).collect();
    assert_eq!(calls.len(), 1);
    assert_eq!(calls[0].target, "/chat?room=1");
}

#[tokio::test]
async fn foreign_pages_cannot_act_with_a_cookie() {
    let shop = Shop::start(&cookie_options()).await;
    let cookie = format!("theme=dark; session={}", shop.token);
    let cookie = ("cookie", cookie.as_str());
    #[rustfmt::skip]
    let cases: [(&[(&str, &str)], u16); 10] = [
        (&[], 200),
        (&[("origin", LISTED), ("sec-fetch-site", "cross-site")], 200),
        (&[("origin", "http://api.example")], 200),
        (&[("origin", "null"), ("sec-fetch-site", "same-origin")], 200),
        (&[("origin", FOREIGN)], 403),
        (&[("origin", "null")], 403),
        (&[("origin", "http://api.example:8080")], 403),
        (&[("origin", "https://app.example.other.example")], 403),
        (&[("origin", "https://blog.api.example"), ("sec-fetch-site", "same-site")], 403),
        (&[("sec-fetch-site", "cross-site")], 403),
    ];
    for (headers, status) in cases {
        let [post, _] = entrances("POST");
        for call in [post, handshake("/chat")] {
            let answer = shop.send(call, &[headers, &[cookie]].concat()).await;
            assert_eq!(answer.status, status, "{headers:?}");
        }
    }
    let bearer = format!("Bearer {}", shop.token);
    let bearer = ("authorization", bearer.as_str());
    let foreign = ("origin", FOREIGN);
    for (headers, status) in [
        (vec![cookie], 200),
        (vec![foreign, cookie], 403),
        (vec![foreign, bearer], 200),
        (vec![foreign, bearer, cookie], 403),
        (vec![bearer, ("cookie", "session=unverified")], 401),
        (vec![cookie, ("cookie", "session=unverified")], 401),
    ] {
        for call in entrances("POST") {
            assert_eq!(
                shop.send(call, &headers).await.status,
                status,
                "{headers:?}"
            );
        }
    }
}

#[tokio::test]
async fn route_with_a_cookie_hides_a_hearth_credential_from_its_function() {
    let shop = Shop::start(&cookie_options()).await;
    let cookie = format!("session={}", shop.token);
    let admin = "Bearer 0123456789abcdef";
    for (authorization, is_forwarded) in [(admin, false), ("Bearer own", true)] {
        let [_, route] = entrances("GET");
        let headers = [("cookie", &*cookie), ("authorization", authorization)];
        assert_eq!(shop.send(route, &headers).await.status, 200);
        let request = shop.sandbox.node.requests.lock().pop().unwrap();
        let call = request.call.unwrap();
        let mut names = call.headers.iter_bytes().map(|(name, _)| name);
        assert_eq!(names.any(|name| name == b"authorization"), is_forwarded);
    }
}

#[tokio::test]
async fn only_listed_origins_may_send_credentials() {
    let shop = Shop::start(&cookie_options()).await;
    for (host, foreign) in [(HOST, "*"), ("node.example", FOREIGN)] {
        let answer = shop.send(preflight(host, LISTED), &[]).await;
        assert_eq!(granted(&answer), (vec![LISTED], true), "{host}");
        let answer = shop.send(preflight(host, FOREIGN), &[]).await;
        assert_eq!(granted(&answer), (vec![foreign], false), "{host}");
    }
    assert_eq!(shop.sandbox.node.calls(), 0);
    let cookie = format!("session={}", shop.token);
    for (origin, cookie, status) in [
        (LISTED, cookie.as_str(), 200),
        (LISTED, "session=expired", 401),
        (FOREIGN, cookie.as_str(), 200),
    ] {
        for call in entrances("GET") {
            let answer = shop
                .send(call, &[("origin", origin), ("cookie", cookie)])
                .await;
            assert_eq!(answer.status, status, "{answer:?}");
            assert_eq!(granted(&answer), (vec![origin], origin == LISTED));
        }
    }
}

#[tokio::test]
async fn routes_of_other_spaces_do_not_block_a_preflight() {
    let shop = Shop::start(&Value::Null).await;
    for (space, origin) in [("default", "https://blog.example"), ("zoo", LISTED)] {
        create(
            &shop.sandbox,
            &format!("{space}/functions"),
            &web_server("1"),
        )
        .await;
        let route = shop.route("POST", origin);
        create(&shop.sandbox, &format!("{space}/subscriptions"), &route).await;
    }
    shop.serve().await;
    for origin in [FOREIGN, LISTED] {
        let answer = shop.send(preflight("node.example", origin), &[]).await;
        assert_eq!(granted(&answer), (vec![origin], true), "{answer:?}");
    }
    let unknown = preflight("node.example", "https://unknown.example");
    assert_eq!(granted(&shop.send(unknown, &[]).await), (vec![], false));
    assert_eq!(shop.sandbox.node.calls(), 0);
}

#[tokio::test]
async fn cached_token_must_meet_the_claims_of_each_domain() {
    let shop = Shop::start(&json!({"claims": {"hd": "example.com"}})).await;
    let jwt = merged(&shop.jwt, &json!({"claims": {"hd": "bank.example"}}));
    let bank = json!({"name": "bank.example", "functionId": "web", "jwt": jwt});
    create(&shop.sandbox, "shop/domains", &bank).await;
    shop.serve().await;
    let bearer = format!("Bearer {}", shop.token);
    for (host, status) in [(HOST, 200), ("bank.example", 403)] {
        let headers = [("host", host), ("authorization", bearer.as_str())];
        assert_eq!(shop.send(Call::get("/"), &headers).await.status, status);
    }
}
