//! Instances that cannot be connected to in a burst.

use std::assert_matches;

use nix::errno::Errno;
use tokio::net::TcpSocket;
use tokio::time::{pause, timeout};

use super::*;

/// Returns a listener whose queue is full, and the connections that fill it.
async fn full_listener() -> (TcpListener, [TcpStream; 2]) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    // Linux queues one connection more than the backlog.
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    let first = TcpStream::connect(address).await.unwrap();
    let second = TcpStream::connect(address).await.unwrap();
    (listener, [first, second])
}

#[tokio::test]
async fn full_listen_queue_is_awaited_only_while_the_instance_serves_other_calls() {
    let (listener, _queued) = full_listener().await;
    let instance = instance(listener.local_addr().unwrap());
    let function = function(60_000);
    let other = invocation("other");
    let mut waiting = invocation("waiting");
    let until = Instant::now() + Duration::from_mins(1);
    waiting.deadline = Deadline::at(until.into_std());
    let running = &instance.shared.running;
    let other_run = running.enter_call(&other.id, &other.trace, until);
    pause();
    let mut call = instance.invoke(&function, &waiting);
    let early = timeout(CONNECT_TIMEOUT * 5, &mut call).await;
    assert!(early.is_err(), "{early:?}");
    drop(other_run);
    let error = call.await.unwrap_err();
    assert_matches!(error, Error::Unreachable { .. });
}

#[tokio::test]
async fn node_without_file_descriptors_does_not_blame_the_instance() {
    let instance = instance(([127, 0, 0, 1], 0).into());
    let bounds = RequestTimeouts::new(CONNECT_TIMEOUT, invocation("x").deadline);
    let error = ::http1::Error::NotSent(Errno::EMFILE.into());
    let error = instance.shared.failure(error, bounds).await;
    assert_eq!(error.code(), protocol::ErrorCode::FunctionBusy);
    assert_eq!(error.effect(), Effect::Refused);
}
