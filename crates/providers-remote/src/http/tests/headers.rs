//! The headers that a node adds to the calls of webhooks.

use serde_json::json;

use super::*;

/// The invocation of a client's request with this header.
fn with_header(name: &str, value: &'static str) -> Invocation {
    let call = HttpCall {
        headers: Headers::from_iter([(name.to_owned(), Bytes::from_static(value.as_bytes()))]),
        ..HttpCall::default()
    };
    Invocation {
        call: Some(Arc::new(call)),
        ..invocation()
    }
}

fn with_record_headers(address: SocketAddr) -> Function {
    let headers = json!({"X-Text": "${token}", "X-Key": {"secret": "token", "prefix": "Key "}});
    let provider = json!({"url": format!("http://{address}/hook"), "headers": headers});
    let body = json!({"type": "http", "provider": provider}).to_string();
    Function::parse("default", Some("f"), body.as_bytes()).unwrap()
}

fn token(value: &str) -> HeaderSecrets {
    HeaderSecrets(vec![(
        "token".parse().unwrap(),
        value.as_bytes().to_vec().into(),
    )])
}

#[tokio::test]
async fn request_has_one_user_agent_which_is_the_clients_if_it_sent_one() {
    let (address, mut requests) = server(vec![answer("200 OK", "", "")]).await;
    for function in both_ways(address, "{}") {
        for (invocation, expected) in [
            (invocation(), USER_AGENT),
            (with_header("ce-type", "a"), USER_AGENT),
            (with_header("user-agent", "visitor"), "visitor"),
        ] {
            webhook().invoke(&function, &invocation).await.unwrap();
            let request = requests.recv().await.unwrap();
            let agents = request
                .lines()
                .filter_map(|line| line.strip_prefix("user-agent: "));
            assert_eq!(agents.collect::<Vec<_>>(), [expected], "{request}");
        }
    }
}

#[tokio::test]
async fn headers_of_the_record_replace_the_clients_and_stay_with_their_origin() {
    let (other, mut elsewhere) = server(vec![answer("200 OK", "", "")]).await;
    let (address, mut requests) = server(vec![
        answer("307 Again", "location: /next\r\n", ""),
        answer("307 Again", &format!("location: http://{other}/\r\n"), ""),
    ])
    .await;
    let function = with_record_headers(address);
    let invocation = with_header("x-key", "forged");
    let webhook = webhook();
    let secrets = token("hidden\n");
    let call = webhook.invoke_with_secrets(&secrets, None, &function, &invocation);
    call.await.unwrap();
    for _ in 0..2 {
        let request = requests.recv().await.unwrap();
        assert!(request.contains("x-key: Key hidden\r\n"), "{request}");
        assert!(request.contains("x-text: ${token}\r\n"), "{request}");
        assert!(!request.contains("forged"), "{request}");
    }
    let request = elsewhere.recv().await.unwrap();
    assert!(
        !request.contains("x-key") && !request.contains("x-text"),
        "{request}"
    );
}

#[tokio::test]
async fn secret_that_is_no_value_of_a_header_is_neither_sent_nor_shown() {
    let (address, mut requests) = server(vec![answer("200 OK", "", "")]).await;
    let function = with_record_headers(address);
    let invocation = invocation();
    let webhook = webhook();
    let secrets = token("hidden\r\nx-more: 1");
    let call = webhook.invoke_with_secrets(&secrets, None, &function, &invocation);
    let why = call.await.unwrap_err().to_string();
    assert!(why.contains("x-key") && !why.contains("hidden"), "{why}");
    assert!(requests.try_recv().is_err());
}
