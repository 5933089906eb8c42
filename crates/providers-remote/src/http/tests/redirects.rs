//! Webhooks that answer with redirects.

use std::assert_matches;

use protocol::Failure;

use super::*;

/// One call for each of these rules of what counts as an answer.
fn calls(answers: &[AnswerRule]) -> Vec<Option<Arc<HttpCall>>> {
    let by = |answer: &AnswerRule| {
        Some(Arc::new(HttpCall {
            answer: *answer,
            ..HttpCall::default()
        }))
    };
    answers.iter().map(by).collect()
}

/// Calls a webhook that redirects to another server with this status. Returns the outcome, the location, and the requests that
/// the other server got.
async fn redirected(
    way: usize,
    call: Option<Arc<HttpCall>>,
    status: &str,
) -> (Result<Reply, Error>, String, Vec<String>) {
    let (target, mut requests) = server(vec![answer("200 OK", "", "there")]).await;
    let location = format!("http://{target}/other");
    let headers = format!("location: {location}\r\nset-cookie: a=1\r\nset-cookie: b=2\r\n");
    let (address, _first) = server(vec![answer(status, &headers, "away")]).await;
    let invocation = Invocation {
        call,
        ..invocation()
    };
    let function = &both_ways(address, "{}")[way];
    let outcome = webhook().invoke(function, &invocation).await;
    let mut received = Vec::new();
    while let Ok(request) = requests.try_recv() {
        received.push(request);
    }
    (outcome, location, received)
}

/// A GET without the payload would deliver nothing, but its answer would count as a success.
#[tokio::test]
async fn an_event_or_invocation_is_never_lost_to_a_redirect() {
    let mut deliveries = calls(&[AnswerRule::Success, AnswerRule::Output]);
    deliveries.push(None);
    // Events that wait in memory, where any status but 500 is a success.
    deliveries.push(Some(Arc::new(HttpCall {
        answer: AnswerRule::Envelope,
        redirects: Some(RedirectRule::Repeat),
        ..HttpCall::default()
    })));
    for (number, call) in deliveries.into_iter().enumerate() {
        let way = number % 2;
        for status in ["301 Moved", "302 Found", "303 See Other"] {
            let (outcome, location, requests) = redirected(way, call.clone(), status).await;
            let failure = Failure::from(&outcome.unwrap_err());
            let code = &status[..3];
            let origin = location.strip_suffix("/other").unwrap();
            let why = format!("status {code}, a redirect to {origin} that was not followed");
            assert!(failure.message.contains(&why), "{failure}");
            let answered = failure.answered.unwrap();
            assert_eq!(answered.status.to_string(), code, "so it is final");
            assert_eq!(requests, [""; 0], "{status}");
        }
        for status in ["307 Temporary Redirect", "308 Permanent Redirect"] {
            let (outcome, _, requests) = redirected(way, call.clone(), status).await;
            assert_eq!(outcome.unwrap().body.expect_whole(), "there");
            let [request] = &requests[..] else {
                panic!("{requests:?}");
            };
            assert!(request.starts_with("POST /other "), "{request}");
            assert!(
                request.contains("content-type: application/json"),
                "{request}"
            );
            assert!(request.ends_with("{\"a\":1}"), "{request}");
        }
    }
}

/// Event Gateway's rule for requests that wait for an answer.
#[tokio::test]
async fn with_an_envelope_every_redirect_is_followed() {
    for way in 0..2 {
        for (status, method, body) in [
            ("302 Found", "GET", ""),
            ("307 Temporary Redirect", "POST", "{\"a\":1}"),
        ] {
            let call = calls(&[AnswerRule::Envelope]).remove(0);
            let (outcome, _, requests) = redirected(way, call, status).await;
            assert_eq!(outcome.unwrap().body.expect_whole(), "there");
            let (head, sent) = requests[0].split_once("\r\n\r\n").unwrap();
            assert!(head.starts_with(&format!("{method} /other ")), "{head}");
            assert_eq!(sent, body, "{head}");
            assert_eq!(head.contains("content-type"), !body.is_empty(), "{head}");
        }
    }
}

#[tokio::test]
async fn a_client_that_gets_the_whole_answer_gets_the_redirect() {
    for way in 0..2 {
        for status in [
            "301 Moved",
            "302 Found",
            "303 See Other",
            "307 Again",
            "308 Again",
        ] {
            let call = calls(&[AnswerRule::Whole]).remove(0);
            let (outcome, location, requests) = redirected(way, call, status).await;
            let reply = outcome.unwrap();
            assert_eq!(reply.status.to_string(), &status[..3]);
            assert_eq!(reply.body.expect_whole(), "away");
            let header = |name: &str, value: &str| (name.to_owned(), Bytes::from(value.to_owned()));
            let expected = [
                header("location", &location),
                header("set-cookie", "a=1"),
                header("set-cookie", "b=2"),
            ];
            assert_eq!(reply.headers.to_pairs(), expected, "{status}");
            assert_eq!(requests, [""; 0], "{status}");
        }
    }
}

/// The function answered, so it may have run and must not be called again automatically.
#[tokio::test]
async fn a_redirect_to_an_unreachable_server_is_a_failure() {
    let (address, mut requests) = server(vec![answer(
        "308 Moved",
        "location: http://127.0.0.1:9/\r\n",
        "",
    )])
    .await;
    for way in 0..2 {
        let function = &both_ways(address, "{}")[way];
        let failed = webhook().invoke(function, &invocation()).await.unwrap_err();
        let why = "the function failed: it redirects to a URL that cannot be reached: ";
        assert!(failed.to_string().starts_with(why), "{failed}");
        assert_matches!(failed, Error::Failed { .. });
        requests.try_recv().unwrap();
        assert!(requests.try_recv().is_err(), "it was called once");
    }
}
