//! A function that hangs, or whose clients are slow, leaves its neighbours what they need.

use actors::invoker::Request;
use bytes::Bytes;
use bytesize::ByteSize;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::domains::serve_records;
use crate::support::{Answer, Call, PATIENCE, Sandbox, eventually, replied};
use crate::websockets::{change, web_server};

/// The number of [`requests`] for a function.
const ENTRY_POINTS: usize = 8;

/// A request to a function through each entry point, and the listener that it goes to.
type Requests = [(std::net::SocketAddr, Call); ENTRY_POINTS];

/// Registers a function, and exposes it in every way.
async fn requests(sandbox: &Sandbox, name: &str) -> Requests {
    let mut function = web_server("1");
    function["functionId"] = json!(name);
    change(sandbox, "POST", "functions", &function).await;
    let host = format!("{name}.example");
    let domain = json!({"name": host, "functionId": name});
    change(sandbox, "POST", "domains", &domain).await;
    let path = format!("/{name}");
    let route = json!({"functionId": name, "event": "http", "method": "GET", "path": path});
    change(sandbox, "POST", "subscriptions", &route).await;
    let invoke = json!({"functionId": name, "event": "invoke"});
    change(sandbox, "POST", "subscriptions", &invoke).await;
    let functions = sandbox.addresses.functions;
    let events = sandbox.addresses.events;
    let url = Call::post(
        &format!("/2021-10-31/functions/{name}/url"),
        r#"{"AuthType":"NONE"}"#,
    );
    let url = url.send(functions).await.json();
    let url: http::Uri = url["FunctionUrl"].as_str().unwrap().parse().unwrap();
    let url_host = url.host().unwrap();
    let registry = &sandbox.node.records().registry;
    eventually("the URL is loaded", || {
        let url_id = url_host.split('.').next().unwrap();
        let registry = registry.get();
        let urls = registry.table::<protocol::FunctionUrl>();
        urls.by_global_id(url_id).is_some()
    })
    .await;
    serve_records(sandbox).await;
    let invocation = json!({"function_name": name}).to_string();
    let lambda = format!("/2015-03-31/functions/{name}/invocations");
    let lambda_stream = format!("/2021-11-15/functions/{name}/response-streaming-invocations");
    let invoke_event = Call::post("/", "{}").header("event", "invoke");
    [
        (functions, Call::post("/invoke", invocation)),
        (functions, Call::get(&format!("/function/{name}"))),
        (functions, Call::post(&lambda, "{}")),
        (functions, Call::post(&lambda_stream, "{}")),
        (events, Call::get("/").header("host", &host)),
        (events, Call::get("/").header("host", url_host)),
        (events, Call::get(&path)),
        (events, invoke_event.header("function-id", name)),
    ]
}

/// Sends a request on a connection that receives little before it is read.
async fn open((address, call): &(std::net::SocketAddr, Call)) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    let mut stream = socket.connect(*address).await.unwrap();
    stream.write_all(&call.bytes()).await.unwrap();
    stream
}

async fn send((address, call): &(std::net::SocketAddr, Call)) -> Answer {
    call.send(*address).await
}

fn assert_rejected(answer: &Answer, limit: &str) {
    assert_eq!(answer.status, 429, "{limit}");
    assert_eq!(answer.header("retry-after"), Some("1"));
    assert!(answer.text().contains(limit), "{}", answer.text());
}

#[tokio::test]
async fn hanging_function_is_rejected_first_at_every_entry_point() {
    let sandbox = Sandbox::with(|settings| settings.limits.in_flight_max = 16);
    let hanging = requests(&sandbox, "hanging").await;
    let healthy = requests(&sandbox, "healthy").await;
    sandbox.node.on_invoke(async |request: Request| {
        if request.function_id.as_str() == "hanging" {
            std::future::pending::<()>().await;
        }
        Ok(replied(Some("application/json"), "{}"))
    });
    let mut clients = Vec::new();
    for request in hanging.iter().cycle().take(14) {
        clients.push(open(request).await);
        eventually("the call", || sandbox.node.calls() == clients.len()).await;
    }
    for (hanging, healthy) in hanging.iter().zip(&healthy) {
        assert_rejected(&send(hanging).await, "limits.in_flight_max");
        let answer = send(healthy).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
}

#[tokio::test]
async fn unread_response_counts_at_every_entry_point_until_it_is_sent() {
    // The kernel's buffers take less than this.
    const RESULT_BYTES: usize = 12 << 20;
    let sandbox = Sandbox::with(|settings| {
        settings.limits.answer_max = ByteSize::mib(16);
        settings.lambda.answer_max = ByteSize::mib(16);
        settings.limits.bodies_max = ByteSize::mib(20);
    });
    let export = requests(&sandbox, "export").await;
    let healthy = requests(&sandbox, "healthy").await;
    let result = Bytes::from(vec![b'x'; RESULT_BYTES]);
    sandbox.node.on_invoke(move |request: Request| {
        let is_export = request.function_id.as_str() == "export";
        let length = if is_export { RESULT_BYTES } else { 1 };
        let completed = replied(Some("text/plain"), result.slice(..length));
        async { Ok(completed) }
    });
    for request in &export {
        let mut slow = open(request).await;
        let mut status = [0; 12];
        slow.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        assert_rejected(&send(request).await, "limits.bodies_max");
        assert_eq!(send(&healthy[0]).await.status, 200);
        let mut sink = tokio::io::sink();
        let rest = timeout(PATIENCE, tokio::io::copy(&mut slow, &mut sink)).await;
        assert!(rest.unwrap().unwrap() > RESULT_BYTES as u64);
    }
}
