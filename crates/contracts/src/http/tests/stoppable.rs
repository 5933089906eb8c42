//! The stop signal, against a server whose every byte the test writes.

use providers::StopCause;

use super::*;

const DECLARATION: &[u8] = b"HTTP/1.1 102 Processing\r\nx-hearth-stoppable: true\r\n\r\n";
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";

async fn server() -> (TcpListener, HttpInstance) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let instance = instance(listener.local_addr().unwrap());
    (listener, instance)
}

/// Accepts a request without a body, and returns its head.
async fn accept(listener: &TcpListener) -> (TcpStream, String) {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    (stream, head)
}

/// Accepts a job, and waits until the node has read the declaration.
async fn accept_and_declare(listener: &TcpListener, call: &StoppableRequest) -> TcpStream {
    let (mut job, _) = accept(listener).await;
    job.write_all(DECLARATION).await.unwrap();
    call.declared.wait().await;
    job
}

fn header<'a>(head: &'a str, name: &str) -> &'a str {
    let mut fields = head.lines().filter_map(|line| line.split_once(": "));
    fields.find(|field| field.0 == name).unwrap().1
}

#[tokio::test]
async fn declared_call_gets_the_signal_and_its_response_is_awaited_after_the_timeout() {
    let (listener, instance) = server().await;
    let call = instance.stoppable_call().unwrap();
    let function = function(1);
    let invocation = invocation("");
    let program = async {
        let (mut job, job_head) = accept(&listener).await;
        // The timeout passes, and the stop begins, before the declaration arrives.
        tokio::time::sleep(Duration::from_millis(20)).await;
        let declare = async { job.write_all(DECLARATION).await.unwrap() };
        let (is_sent, ()) = tokio::join!(call.stop(StopCause::Timeout), declare);
        assert!(is_sent);
        let (_, head) = accept(&listener).await;
        assert!(
            head.starts_with("POST /.hearth/stop HTTP/1.1\r\n"),
            "{head}"
        );
        assert_eq!(header(&head, "x-hearth-stop-reason"), "timeout");
        let name = "x-hearth-stop-token";
        assert_eq!(header(&head, name), header(&job_head, name));
        job.write_all(RESPONSE).await.unwrap();
    };
    let (result, ()) = tokio::join!(call.invoke(&function, &invocation), program);
    assert_eq!(result.unwrap().status, 200);
}

#[tokio::test]
async fn program_without_a_declaration_gets_no_second_request() {
    let (listener, instance) = server().await;
    let call = instance.stoppable_call().unwrap();
    let function = function(5_000);
    let invocation = invocation("");
    let program = async {
        let (mut job, _) = accept(&listener).await;
        let interim = b"HTTP/1.1 102 Processing\r\n\r\n";
        job.write_all(interim).await.unwrap();
        assert!(!call.stop(StopCause::Cancelled).await);
    };
    tokio::select! {
        result = call.invoke(&function, &invocation) => panic!("the call has ended: {result:?}"),
        () = program => {}
    }
    drop(call);
    assert!(instance.shared.signals.is_empty());
    assert_eq!(instance.shared.opened.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn finished_call_gets_no_signal() {
    let (listener, instance) = server().await;
    let call = StoppableRequest::new(Arc::clone(&instance.shared));
    let function = function(5_000);
    let invocation = invocation("");
    let program = async {
        let mut job = accept_and_declare(&listener, &call).await;
        job.write_all(RESPONSE).await.unwrap();
    };
    let (result, ()) = tokio::join!(call.invoke(&function, &invocation), program);
    assert_eq!(result.unwrap().status, 200);
    drop(call);
    assert!(instance.shared.signals.is_empty());
}

#[tokio::test]
async fn dropped_call_is_told_that_it_was_interrupted() {
    let (listener, instance) = server().await;
    let call = StoppableRequest::new(Arc::clone(&instance.shared));
    let function = function(5_000);
    let invocation = invocation("");
    tokio::select! {
        result = call.invoke(&function, &invocation) => panic!("the call has ended: {result:?}"),
        _ = accept_and_declare(&listener, &call) => {}
    }
    drop(call);
    let (_, head) = accept(&listener).await;
    assert_eq!(header(&head, "x-hearth-stop-reason"), "interrupted");
}
