//! Tests with a runtime that is played by the test, so that it can do what AWS's never would.

use std::assert_matches;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use bytes::Bytes;
use config::settings::LimitsSettings;
use futures_util::StreamExt;
use protocol::invocation::{Call, TraceContext};
use protocol::{Deadline, Effect, ErrorCode, Hop};
use providers::AnswerLimits;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use super::*;

mod misuse;

const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const PATIENCE: Duration = Duration::from_secs(10);

/// An instance with its Runtime API. The test plays its runtime.
struct Scene {
    instance: Arc<LambdaInstance>,
    function: Arc<Function>,
    api: std::net::SocketAddr,
    end: Arc<InstanceExit>,
    broken: tokio_util::sync::CancellationToken,
}

/// A connection of the runtime.
struct Runtime(TcpStream);

/// What the API answered.
#[derive(Debug)]
struct ApiAnswer {
    status: u16,
    head: String,
    body: String,
}

fn function(slots: u32, timeout_ms: u32) -> Function {
    let record = json!({
        "space": "default", "functionId": "f", "type": "process",
        "provider": {"command": ["x"], "contract": "lambda"},
        "limits": {"concurrency": slots, "timeoutMs": timeout_ms},
    });
    serde_json::from_value(record).unwrap()
}

fn lambda() -> Lambda {
    let settings = LambdaSettings {
        next_timeout: Duration::from_millis(300),
        ..LambdaSettings::default()
    };
    Lambda::new(&settings)
}

async fn server(function: &Function) -> (Server, Arc<InstanceExit>) {
    let limits = AnswerLimits {
        whole: 64 * 1024,
        ..AnswerLimits::new(&LimitsSettings::default())
    };
    let mut server = Server::bind(
        LOCAL,
        function,
        &lambda(),
        limits,
        &tokio_util::sync::CancellationToken::new(),
    )
    .await
    .unwrap();
    let end = Arc::new(InstanceExit::default());
    server.serve(function, Arc::clone(&end), &TaskTracker::new());
    (server, end)
}

impl Scene {
    /// An instance with this many slots, whose runtime has asked for as many invocations, each on its own connection.
    async fn up(slots: u32, timeout_ms: u32) -> (Self, Vec<Runtime>) {
        let function = function(slots, timeout_ms);
        let (server, end) = server(&function).await;
        server.set_instance_address(LOCAL);
        let api = server.address();
        let mut runtimes = Vec::new();
        for _ in 0..slots {
            let mut runtime = Runtime::connect(api).await;
            runtime.request_next().await;
            runtimes.push(runtime);
        }
        server.ready().await.unwrap();
        let broken = server.broken();
        let running = Arc::new(RunningInvocations::default());
        let instance = server.into_instance(&function, running, Arc::clone(&end));
        let scene = Self {
            instance: Arc::new(instance),
            function: Arc::new(function),
            api,
            end,
            broken,
        };
        (scene, runtimes)
    }

    async fn one() -> (Self, Runtime) {
        let (scene, mut runtimes) = Self::up(1, 5_000).await;
        (scene, runtimes.remove(0))
    }

    /// Invokes in a task.
    fn invoke(&self, id: &str, call: Option<Call>) -> JoinHandle<Result<Reply, Error>> {
        let instance = Arc::clone(&self.instance);
        let function = Arc::clone(&self.function);
        let invocation = Invocation {
            id: id.parse().unwrap(),
            space: "default".parse().unwrap(),
            function_id: "f".parse().unwrap(),
            payload: Bytes::from(format!("\"{id}\"")),
            content_type: "application/json".into(),
            call: call.map(Arc::new),
            deadline: Deadline::at((Instant::now() + PATIENCE).into_std()),
            hop: Hop::Direct,
            trace: TraceContext::default(),
        };
        TaskTracker::new().spawn(async move { instance.invoke(&function, &invocation).await })
    }
}

impl Runtime {
    async fn connect(api: std::net::SocketAddr) -> Self {
        Self(TcpStream::connect(api).await.unwrap())
    }

    async fn request_next(&mut self) {
        self.send("GET", "invocation/next", "", "").await;
    }

    async fn send(&mut self, method: &str, path: &str, fields: &str, body: &str) {
        let length = body.len();
        let request = format!(
            "{method} /2018-06-01/runtime/{path} HTTP/1.1\r\nhost: x\r\n{fields}content-length: {length}\r\n\r\n{body}"
        );
        self.0.write_all(request.as_bytes()).await.unwrap();
    }

    async fn post(&mut self, path: &str, fields: &str, body: &str) -> ApiAnswer {
        self.send("POST", path, fields, body).await;
        self.read_answer().await
    }

    async fn response(&mut self, id: &str, body: &str) -> ApiAnswer {
        self.post(&format!("invocation/{id}/response"), "", body)
            .await
    }

    /// Reads the answer to a request; the status is 0 if the connection is closed instead.
    async fn read_answer(&mut self) -> ApiAnswer {
        let read = async {
            let mut text = Vec::new();
            loop {
                let whole = String::from_utf8_lossy(&text).into_owned();
                if let Some((head, body)) = whole.split_once("\r\n\r\n") {
                    let lower = head.to_lowercase();
                    let length = lower.split("content-length: ").nth(1).unwrap();
                    let length: usize = length.split("\r\n").next().unwrap().parse().unwrap();
                    if body.len() >= length {
                        return ApiAnswer {
                            status: head[9..12].parse().unwrap(),
                            head: head.to_owned(),
                            body: body.to_owned(),
                        };
                    }
                }
                if self.0.read_buf(&mut text).await.unwrap_or(0) == 0 {
                    return ApiAnswer {
                        status: 0,
                        head: whole,
                        body: String::new(),
                    };
                }
            }
        };
        tokio::time::timeout(PATIENCE, read).await.unwrap()
    }

    /// Reads the next invocation, and returns its id.
    async fn given(&mut self) -> String {
        let answer = self.read_answer().await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let (_, id) = answer
            .head
            .split_once("Lambda-Runtime-Aws-Request-Id: ")
            .unwrap();
        let id = id.split("\r\n").next().unwrap().to_owned();
        assert_eq!(answer.body, format!("\"{id}\""), "it has its payload");
        id
    }
}

impl ApiAnswer {
    fn is_error(&self, status: u16, error_type: &str) {
        let body: serde_json::Value = serde_json::from_str(&self.body).unwrap();
        assert_eq!(
            (self.status, &body["errorType"]),
            (status, &json!(error_type)),
            "{self:?}"
        );
        assert!(body["errorMessage"].is_string(), "{self:?}");
    }
}

async fn ended(call: JoinHandle<Result<Reply, Error>>) -> Result<Reply, Error> {
    tokio::time::timeout(PATIENCE, call).await.unwrap().unwrap()
}

fn text(reply: &Reply) -> &str {
    std::str::from_utf8(reply.body.expect_whole()).unwrap()
}

fn whole_answer_call(may_stream: bool) -> Option<Call> {
    Some(Call {
        answer: AnswerRule::Whole,
        may_stream,
        ..Call::default()
    })
}

#[tokio::test]
async fn successive_invocations_are_answered() {
    let (scene, mut runtime) = Scene::one().await;
    for id in ["one", "two", "three"] {
        let call = scene.invoke(id, None);
        assert_eq!(runtime.given().await, id);
        let fields = "content-type: text/plain\r\n";
        let path = format!("invocation/{id}/response");
        let answer = runtime.post(&path, fields, "done").await;
        assert_eq!(answer.status, 202, "{answer:?}");
        let reply = ended(call).await.unwrap();
        assert_eq!((reply.status, text(&reply)), (200, "done"));
        assert_eq!(reply.content_type.as_deref(), Some("text/plain"));
        runtime.request_next().await;
    }
    let call = scene.invoke("four", None);
    runtime.given().await;
    runtime.response("four", "4").await;
    let reply = ended(call).await.unwrap();
    assert_eq!(reply.content_type.as_deref(), Some("application/json"));
}

/// A frozen extension would not get the report.
#[tokio::test]
async fn instance_works_until_its_invocation_is_reported() {
    let (scene, _runtime) = Scene::one().await;
    let shared = &scene.instance.instance.shared;
    let id = "one".parse().unwrap();
    let until = Instant::now() + PATIENCE;
    drop(super::report::Report::start(shared, &id, "trace", until));
    assert!(scene.instance.is_working());
    shared.flush_reports();
    assert!(!scene.instance.is_working());
}

#[tokio::test]
async fn invocation_waits_for_the_next_request_and_is_refused_without_one() {
    let (scene, mut runtime) = Scene::one().await;
    let first = scene.invoke("one", None);
    runtime.given().await;
    runtime.response("one", "1").await;
    ended(first).await.unwrap();
    let second = scene.invoke("two", None);
    tokio::task::yield_now().await;
    // The runtime asks on another connection.
    let mut other = Runtime::connect(scene.api).await;
    other.request_next().await;
    assert_eq!(other.given().await, "two");
    assert_eq!(other.response("two", "2").await.status, 202);
    ended(second).await.unwrap();
}

#[tokio::test]
async fn answered_invocation_lasts_until_the_runtime_asks_for_the_next() {
    let (scene, mut runtimes) = Scene::up(1, 60_000).await;
    let first = scene.invoke("one", None);
    let runtime = &mut runtimes[0];
    runtime.given().await;
    runtime.response("one", "1").await;
    ended(first).await.unwrap();
    assert_eq!(scene.instance.unfinished_calls(Duration::ZERO), 1);
    let error = ended(scene.invoke("two", None)).await.unwrap_err();
    assert_matches!(error, Error::StillWorking, "{error}");
    assert_eq!(scene.instance.unfinished_calls(FINISH_GRACE), 1);
    let deadline = Deadline::at((Instant::now() + PATIENCE).into_std());
    let free = scene.instance.wait_until_free(deadline).await;
    assert_matches!(free, Err(Error::StillWorking));
    let freed = Arc::new(tokio::sync::Notify::new());
    let notice = Arc::clone(&freed);
    (scene.instance).on_slot_freed(Box::new(move || notice.notify_one()));
    runtime.request_next().await;
    let notified = tokio::time::timeout(PATIENCE, freed.notified()).await;
    notified.expect("the pool hears of the free slot");
    assert_eq!(scene.instance.unfinished_calls(Duration::ZERO), 0);
}

#[tokio::test]
async fn runtime_that_works_beyond_the_timeout_is_unreachable() {
    let (scene, mut runtimes) = Scene::up(1, 450).await;
    let first = scene.invoke("one", None);
    runtimes[0].given().await;
    runtimes[0].response("one", "1").await;
    ended(first).await.unwrap();
    let error = ended(scene.invoke("two", None)).await.unwrap_err();
    assert!(error.to_string().ends_with("beyond its timeout"), "{error}");
}

#[tokio::test]
async fn runtime_that_asks_for_fewer_invocations_than_its_slots_is_unreachable() {
    let (scene, mut runtime) = Scene::one().await;
    let _running = scene.invoke("one", None);
    runtime.given().await;
    let error = ended(scene.invoke("two", None)).await.unwrap_err();
    assert_eq!(
        (error.code(), error.effect()),
        (ErrorCode::Unreachable, Effect::Refused)
    );
    assert!(error.to_string().contains("lambda.next_timeout"), "{error}");
}

#[tokio::test]
async fn concurrent_invocations_get_their_own_answers() {
    let (scene, mut runtimes) = Scene::up(3, 5_000).await;
    let calls = ["one", "two", "three"].map(|id| (id, scene.invoke(id, None)));
    let mut ids = Vec::new();
    for runtime in &mut runtimes {
        ids.push(runtime.given().await);
    }
    // Each is answered by another connection than its own, the last one first.
    for (runtime, id) in runtimes.iter_mut().zip(ids.iter().rev()) {
        let answer = runtime.response(id, &format!("answer of {id}")).await;
        assert_eq!(answer.status, 202);
    }
    for (id, call) in calls {
        let reply = ended(call).await.unwrap();
        assert_eq!(text(&reply), format!("answer of {id}"));
    }
    assert!(!scene.broken.is_cancelled());
}

#[tokio::test]
async fn function_error_fails_the_call_and_keeps_the_instance() {
    let (scene, mut runtime) = Scene::one().await;
    let object = r#"{"errorType":"E","errorMessage":"m","stackTrace":["a"]}"#;
    let call = scene.invoke("one", None);
    runtime.given().await;
    let answer = runtime.post(
        "invocation/one/error",
        "Lambda-Runtime-Function-Error-Type: Runtime.E\r\n",
        object,
    );
    assert_eq!(answer.await.status, 202);
    let error = ended(call).await.unwrap_err();
    assert_eq!(
        (error.code(), error.effect()),
        (ErrorCode::FunctionFailed, Effect::Finished)
    );
    assert_eq!(error.to_string(), format!("the function failed: {object}"));
    runtime.request_next().await;
    let call = scene.invoke("two", whole_answer_call(false));
    runtime.given().await;
    runtime.post("invocation/two/error", "", object).await;
    let reply = ended(call).await.unwrap();
    assert_eq!(text(&reply), object);
    assert_eq!(reply.headers.to_pairs()[0].0, "x-amz-function-error");
    assert!(!scene.broken.is_cancelled());
}

#[tokio::test]
async fn answer_streams_if_the_caller_allows_it() {
    let (scene, mut runtime) = Scene::one().await;
    let head = |id: &str| {
        format!(
            "POST /2018-06-01/runtime/invocation/{id}/response HTTP/1.1\r\nLambda-Runtime-Function-Response-Mode: streaming\r\n\
             transfer-encoding: chunked\r\ncontent-type: text/plain\r\n\r\n"
        )
    };
    let call = scene.invoke("one", whole_answer_call(true));
    runtime.given().await;
    runtime
        .0
        .write_all(format!("{}3\r\nabc\r\n", head("one")).as_bytes())
        .await
        .unwrap();
    let reply = ended(call).await.unwrap();
    let Body::Stream(mut body) = reply.body else {
        panic!("it streams")
    };
    assert_eq!(body.next().await.unwrap().unwrap(), "abc");
    runtime.0.write_all(b"2\r\nde\r\n0\r\n\r\n").await.unwrap();
    assert_eq!(body.next().await.unwrap().unwrap(), "de");
    assert!(body.next().await.is_none());
    assert_eq!(runtime.read_answer().await.status, 202);
    // An error in the trailers ends the stream, and the connection can be reused.
    runtime.request_next().await;
    let call = scene.invoke("two", whole_answer_call(true));
    runtime.given().await;
    let trailers = "Lambda-Runtime-Function-Error-Type: Function.E\r\nLambda-Runtime-Function-Error-Body: eyJlcnJvclR5cGUiOiJFIn0=\r\n";
    let rest = format!("{}1\r\na\r\n0\r\n{trailers}\r\n", head("two"));
    runtime.0.write_all(rest.as_bytes()).await.unwrap();
    let Body::Stream(mut body) = ended(call).await.unwrap().body else {
        panic!("it streams")
    };
    assert_eq!(body.next().await.unwrap().unwrap(), "a");
    let failure = body.next().await.unwrap().unwrap_err();
    assert_eq!(failure.code, ErrorCode::FunctionFailed);
    assert!(
        failure.message.ends_with(r#"{"errorType":"E"}"#),
        "{failure:?}"
    );
    assert_eq!(runtime.read_answer().await.status, 202);
    // A caller that does not take streams gets a buffered answer.
    runtime.request_next().await;
    let call = scene.invoke("three", None);
    runtime.given().await;
    let rest = format!("{}1\r\na\r\n1\r\nb\r\n0\r\n\r\n", head("three"));
    runtime.0.write_all(rest.as_bytes()).await.unwrap();
    assert_eq!(text(&ended(call).await.unwrap()), "ab");
    assert_eq!(runtime.read_answer().await.status, 202);
    assert!(!scene.broken.is_cancelled());
}

/// A script sends no `Host`, may wait for `100 Continue`, and searches for headers in AWS's case.
#[tokio::test]
async fn requests_of_a_bootstrap_script_are_served() {
    let (scene, mut runtime) = Scene::one().await;
    for (id, mode) in [("one", ""), ("two", "streaming")] {
        let call = scene.invoke(id, whole_answer_call(true));
        runtime.given().await;
        let head = format!(
            "POST /2018-06-01/runtime/invocation/{id}/response HTTP/1.1\r\nLambda-Runtime-Function-Response-Mode: {mode}\r\n\
             Expect: 100-continue\r\nContent-Length: 2\r\n\r\n"
        );
        runtime.0.write_all(head.as_bytes()).await.unwrap();
        let posting = async {
            let mut interim = [0; 25];
            runtime.0.read_exact(&mut interim).await.unwrap();
            assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
            runtime.0.write_all(b"{}").await.unwrap();
            runtime.read_answer().await
        };
        let reading = async {
            match ended(call).await.unwrap().body {
                Body::Whole(body) => vec![body],
                Body::Stream(body) => body.map(Result::unwrap).collect().await,
            }
        };
        let both = tokio::time::timeout(PATIENCE, async { tokio::join!(posting, reading) });
        let (answer, pieces) = both.await.unwrap();
        assert_eq!(pieces.concat(), b"{}");
        assert_eq!(
            answer.head,
            "HTTP/1.1 202 Accepted\r\nContent-Type: application/json\r\nContent-Length: 16"
        );
        let next = b"GET /2018-06-01/runtime/invocation/next HTTP/1.1\r\n\r\n";
        runtime.0.write_all(next).await.unwrap();
    }
    assert!(!scene.broken.is_cancelled());
}

#[tokio::test]
async fn dropped_stream_closes_its_connection() {
    let (scene, mut runtime) = Scene::one().await;
    let call = scene.invoke("one", whole_answer_call(true));
    runtime.given().await;
    let head = "Lambda-Runtime-Function-Response-Mode: streaming\r\ntransfer-encoding: chunked\r\n";
    let request = format!(
        "POST /2018-06-01/runtime/invocation/one/response HTTP/1.1\r\n{head}\r\n3\r\nabc\r\n"
    );
    runtime.0.write_all(request.as_bytes()).await.unwrap();
    drop(ended(call).await.unwrap());
    assert_eq!(runtime.read_answer().await.status, 0);
}

#[tokio::test]
async fn answer_in_pieces_waits_for_no_delayed_acknowledgement() {
    let (scene, mut runtime) = Scene::one().await;
    let mut times = Vec::new();
    for round in 0..40 {
        let call = scene.invoke(&format!("call{round}"), None);
        runtime.given().await;
        let began = Instant::now();
        let line = format!("POST /2018-06-01/runtime/invocation/call{round}/response HTTP/1.1\r\n");
        for piece in [&line, "content-length: 2\r\n\r\n", "{}"] {
            runtime.0.write_all(piece.as_bytes()).await.unwrap();
        }
        ended(call).await.unwrap();
        times.push(began.elapsed());
        assert_eq!(runtime.read_answer().await.status, 202);
        runtime.request_next().await;
    }
    // Linux delays none of the first acknowledgements, and each later one by 40 ms.
    assert!(
        times[20..]
            .iter()
            .any(|time| *time < Duration::from_millis(35)),
        "{times:?}"
    );
}
