//! Runtimes that break the protocol, and requests from other addresses.

use std::assert_matches;

use super::*;

#[tokio::test]
async fn answer_to_an_unknown_invocation_breaks_the_instance() {
    for (path, fields) in [
        ("invocation/other/response", ""),
        ("invocation/other/error", ""),
        ("invocation/not%20an%20id/response", ""),
    ] {
        let (scene, mut runtime) = Scene::one().await;
        let call = scene.invoke("one", None);
        runtime.given().await;
        runtime
            .post(path, fields, "x")
            .await
            .is_error(400, "InvalidRequestID");
        let error = ended(call).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::MalformedAnswer, "{error}");
        assert!(error.to_string().contains("broke the protocol"), "{error}");
        assert!(scene.broken.is_cancelled());
        let error = ended(scene.invoke("two", None)).await.unwrap_err();
        assert_eq!(
            error.effect(),
            Effect::Refused,
            "it gets no more invocations"
        );
    }
}

#[tokio::test]
async fn second_answer_breaks_the_instance_and_does_not_reach_the_next_invocation() {
    let (scene, mut runtimes) = Scene::up(2, 5_000).await;
    let first = scene.invoke("one", None);
    assert_eq!(runtimes[0].given().await, "one");
    assert_eq!(runtimes[0].response("one", "1").await.status, 202);
    assert_eq!(text(&ended(first).await.unwrap()), "1");
    let second = scene.invoke("two", None);
    assert_eq!(runtimes[1].given().await, "two");
    runtimes[1]
        .response("one", "again")
        .await
        .is_error(400, "InvalidRequestID");
    assert!(scene.broken.is_cancelled());
    let error = ended(second).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::MalformedAnswer, "{error}");
}

#[tokio::test]
async fn answer_after_the_timeout_is_refused() {
    let (scene, mut runtimes) = Scene::up(1, 200).await;
    let call = scene.invoke("one", None);
    let runtime = &mut runtimes[0];
    runtime.given().await;
    let error = ended(call).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::DeadlineExceeded);
    runtime
        .response("one", "late")
        .await
        .is_error(410, "InvokeTimeout");
    assert!(!scene.broken.is_cancelled(), "its owner replaces it anyway");
}

#[tokio::test]
async fn request_beyond_the_slots_breaks_the_instance() {
    let (scene, mut runtime) = Scene::one().await;
    let call = scene.invoke("one", None);
    runtime.given().await;
    let mut other = Runtime::connect(scene.api).await;
    other.request_next().await;
    other
        .read_answer()
        .await
        .is_error(403, "InvalidStateTransition");
    assert!(scene.broken.is_cancelled());
    assert!(ended(call).await.is_err());
}

#[tokio::test]
async fn request_before_next_is_answered_breaks_the_instance() {
    let (scene, mut runtime) = Scene::one().await;
    runtime.request_next().await;
    assert_eq!(runtime.read_answer().await.status, 0);
    tokio::time::timeout(PATIENCE, scene.broken.cancelled())
        .await
        .unwrap();
}

#[tokio::test]
async fn malformed_http_breaks_the_instance() {
    let (scene, _runtime) = Scene::one().await;
    let mut other = Runtime::connect(scene.api).await;
    other.0.write_all(b"hello\r\n\r\n").await.unwrap();
    other.read_answer().await.is_error(400, "InvalidRequest");
    assert!(scene.broken.is_cancelled());
}

#[tokio::test]
async fn too_large_answer_is_refused() {
    let (scene, mut runtime) = Scene::one().await;
    let call = scene.invoke("one", None);
    runtime.given().await;
    let answer = runtime.response("one", &"x".repeat(64 * 1024 + 1)).await;
    answer.is_error(413, "RequestEntityTooLarge");
    let error = ended(call).await.unwrap_err();
    assert_matches!(
        error,
        Error::AnswerTooLarge { bytes_max: 65_536 },
        "{error}"
    );
}

#[tokio::test]
async fn unknown_response_mode_fails_its_invocation() {
    let (scene, mut runtime) = Scene::one().await;
    let call = scene.invoke("one", None);
    runtime.given().await;
    let mode = "Lambda-Runtime-Function-Response-Mode: buffered\r\n";
    let answer = runtime.post("invocation/one/response", mode, "x").await;
    answer.is_error(400, "InvalidFunctionResponseMode");
    let error = ended(call).await.unwrap_err();
    assert!(error.to_string().contains("\"buffered\""), "{error}");
}

#[tokio::test]
async fn exit_fails_running_invocations_but_keeps_answers_sent_before() {
    let (scene, mut runtimes) = Scene::up(1, 5_000).await;
    let call = scene.invoke("one", None);
    runtimes[0].given().await;
    scene
        .end
        .record_exit(3, "the instance ended with exit code 3");
    let error = ended(call).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::FunctionFailed, "{error}");
    assert!(error.to_string().contains("exit code 3"), "{error}");

    let (scene, mut runtime) = Scene::one().await;
    let call = scene.invoke("one", None);
    runtime.given().await;
    runtime
        .send("POST", "invocation/one/response", "", "last words")
        .await;
    drop(runtime);
    scene
        .end
        .record_exit(3, "the instance ended with exit code 3");
    assert_eq!(text(&ended(call).await.unwrap()), "last words");
}

#[tokio::test]
async fn closed_connection_loses_its_request_for_next() {
    let (scene, runtime) = Scene::one().await;
    drop(runtime);
    let mut other = Runtime::connect(scene.api).await;
    other.request_next().await;
    let call = scene.invoke("one", None);
    assert_eq!(other.given().await, "one");
    other.response("one", "1").await;
    assert_eq!(text(&ended(call).await.unwrap()), "1");
    assert!(!scene.broken.is_cancelled());
}

#[tokio::test]
async fn init_error_is_accepted_only_before_the_first_request() {
    let (server, _end) = server(&function(1, 1_000)).await;
    server.set_instance_address(LOCAL);
    let mut runtime = Runtime::connect(server.address()).await;
    let object =
        r#"{"errorType":"Runtime.ImportModuleError","errorMessage":"no module named app"}"#;
    let answer = runtime.post("init/error", "", object).await;
    assert_eq!(answer.status, 202);
    let why = server.ready().await.unwrap_err();
    let expected =
        "the runtime failed to initialise: Runtime.ImportModuleError: no module named app";
    assert_eq!(why, expected);
    let cause = why.clone();
    let error = server.classify_failed_start(Error::NotReady { why, cause });
    let failure = protocol::Failure::from(&error);
    assert_eq!(failure.code, ErrorCode::StartFailed);
    assert_eq!(failure.answered.unwrap().said, object);
    runtime
        .post("init/error", "", object)
        .await
        .is_error(403, "InvalidStateTransition");

    let (scene, _runtime) = Scene::one().await;
    let mut other = Runtime::connect(scene.api).await;
    other
        .post("init/error", "", object)
        .await
        .is_error(403, "InvalidStateTransition");
    assert!(
        !scene.broken.is_cancelled(),
        "one of several workers may fail late"
    );
}

#[tokio::test]
async fn other_paths_and_methods_are_refused_and_the_connection_stays_open() {
    let (scene, _runtime) = Scene::one().await;
    let mut other = Runtime::connect(scene.api).await;
    other
        .post("restore/error", "", "{}")
        .await
        .is_error(404, "NotFound");
    other
        .post("invocation", "", "x")
        .await
        .is_error(404, "NotFound");
    other
        .post("invocation/next", "", "x")
        .await
        .is_error(405, "MethodNotAllowed");
    other.send("GET", "restore/next", "", "").await;
    other.read_answer().await.is_error(404, "NotFound");
    assert!(!scene.broken.is_cancelled());
}

#[tokio::test]
async fn requests_from_other_addresses_are_refused() {
    let (server, _end) = server(&function(1, 1_000)).await;
    server.set_instance_address(IpAddr::V4(Ipv4Addr::new(172, 18, 0, 2)));
    let mut stranger = Runtime::connect(server.address()).await;
    stranger.request_next().await;
    stranger.read_answer().await.is_error(403, "Forbidden");
    assert!(
        !server.broken().is_cancelled(),
        "the instance did not cause it"
    );
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_and_the_instance_keeps_working() {
    let (scene, mut runtime) = Scene::one().await;
    let mut leaked = Vec::new();
    for _ in 0..60 {
        leaked.push(Runtime::connect(scene.api).await);
    }
    assert_eq!(leaked.pop().unwrap().read_answer().await.status, 0);
    let call = scene.invoke("one", None);
    runtime.given().await;
    assert_eq!(runtime.response("one", "1").await.status, 202);
    ended(call).await.unwrap();
}

#[tokio::test]
async fn request_that_stalls_is_closed() {
    let (scene, _runtime) = Scene::one().await;
    let mut stalled = Runtime::connect(scene.api).await;
    stalled.0.write_all(b"GET /2018").await.unwrap();
    tokio::time::pause();
    let began = Instant::now();
    assert_eq!(stalled.0.read(&mut [0]).await.unwrap_or(0), 0);
    assert!(began.elapsed() >= LambdaSettings::default().request_timeout);
}

#[tokio::test]
async fn request_is_rejected_if_the_address_of_its_instance_stays_unknown() {
    let (server, _end) = server(&function(1, 1_000)).await;
    let began = Instant::now();
    let mut runtime = Runtime::connect(server.address()).await;
    runtime.request_next().await;
    tokio::time::pause();
    runtime.0.readable().await.unwrap();
    tokio::time::resume();
    assert!(began.elapsed() >= Duration::from_secs(5));
    runtime.read_answer().await.is_error(403, "Forbidden");
}

/// Registers an extension for these events, on a new connection.
async fn register(server: &Server, name: &str, events: &[&str]) -> ApiAnswer {
    let body = json!({ "events": events }).to_string();
    let length = body.len();
    let request = format!(
        "POST /2020-01-01/extension/register HTTP/1.1\r\nhost: x\r\nlambda-extension-name: {name}\r\ncontent-length: {length}\r\n\r\n{body}"
    );
    let mut extension = Runtime::connect(server.address()).await;
    extension.0.write_all(request.as_bytes()).await.unwrap();
    extension.read_answer().await
}

#[tokio::test]
async fn eleventh_extension_is_rejected() {
    let (server, _end) = server(&function(1, 1_000)).await;
    server.set_instance_address(LOCAL);
    for number in 0..10 {
        let answer = register(&server, &format!("agent-{number}"), &[]).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    let answer = register(&server, "agent-10", &[]).await;
    answer.is_error(403, "Extension.TooManyExtensions");
}

#[tokio::test]
async fn extension_that_never_finishes_delays_the_stop_by_two_seconds() {
    let (server, end) = server(&function(1, 1_000)).await;
    server.set_instance_address(LOCAL);
    let _process = server.expect_extension("agent").unwrap();
    assert_eq!(register(&server, "agent", &["SHUTDOWN"]).await.status, 200);
    tokio::time::pause();
    let began = Instant::now();
    end.stop_notice.give().await;
    assert_eq!(began.elapsed().as_secs(), 2);
}
