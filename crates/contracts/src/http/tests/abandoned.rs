//! Calls whose callers leave before the server responds.

use futures_util::StreamExt;
use protocol::invocation::Call;
use tokio::sync::Notify;
use tokio::time::pause;

use super::*;

const TIMEOUT_MS: u32 = 15_000;

struct Server {
    listener: TcpListener,
    instance: HttpInstance,
    slot_freed: Arc<Notify>,
}

impl Server {
    async fn start(concurrency: u32) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut record = serde_json::to_value(function(TIMEOUT_MS)).unwrap();
        record["limits"]["concurrency"] = concurrency.into();
        let instance = HttpInstance::new(
            listener.local_addr().unwrap(),
            None,
            &serde_json::from_value(record).unwrap(),
            limits(),
            Arc::default(),
            Arc::default(),
        );
        let slot_freed = Arc::new(Notify::new());
        let notify = Arc::clone(&slot_freed);
        instance.on_slot_freed(Box::new(move || notify.notify_one()));
        Self {
            listener,
            instance,
            slot_freed,
        }
    }

    /// Drops a call once the server has read its body, which ends with `$`. Returns the server's end of the connection.
    async fn abandon(&self, invocation: &Invocation) -> TcpStream {
        let function = function(TIMEOUT_MS);
        let receive = async {
            let (mut socket, _) = self.listener.accept().await.unwrap();
            while socket.read_u8().await.unwrap() != b'$' {}
            socket
        };
        tokio::select! {
            outcome = self.instance.invoke(&function, invocation) => panic!("{outcome:?}"),
            socket = receive => socket,
        }
    }
}

fn is_open(socket: &TcpStream) -> bool {
    ::http1::peek(socket) == Err(nix::errno::Errno::EAGAIN)
}

async fn wait_until_closed(mut socket: TcpStream) {
    assert!(socket.read_u8().await.is_err());
}

fn upload() -> Invocation {
    let pieces = futures_util::stream::iter([Ok(Bytes::from_static(b"$"))]);
    let call = Call {
        answer: AnswerRule::Whole,
        may_stream: true,
        stream: Some(RequestStream::new(StreamKind::Length(1), pieces.boxed())),
        ..Call::default()
    };
    Invocation {
        call: Some(Arc::new(call)),
        ..invocation("")
    }
}

#[tokio::test]
async fn abandoned_call_keeps_its_slot_until_the_response_begins() {
    for invocation in [invocation("$"), upload()] {
        let server = Server::start(16).await;
        let mut socket = server.abandon(&invocation).await;
        assert_eq!(server.instance.abandoned_calls(), 1);
        assert!(is_open(&socket));

        // An endless response must not keep the slot.
        socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        server.slot_freed.notified().await;
        assert_eq!(server.instance.abandoned_calls(), 0);
        wait_until_closed(socket).await;
        assert_eq!(server.instance.shared.pool.idle_count(), 0);
    }
}

#[tokio::test]
async fn abandoned_long_poll_keeps_its_slot_only_until_its_timeout() {
    let server = Server::start(16).await;
    let begun = Instant::now();
    let socket = server.abandon(&invocation("$")).await;
    pause();
    server.slot_freed.notified().await;
    assert!(begun.elapsed() >= Duration::from_millis(TIMEOUT_MS.into()));
    assert_eq!(server.instance.abandoned_calls(), 0);
    wait_until_closed(socket).await;
}

#[tokio::test]
async fn server_with_many_slots_learns_that_a_caller_has_left() {
    let server = Server::start(40).await;
    for _ in 0..2 {
        wait_until_closed(server.abandon(&invocation("$")).await).await;
    }
    let third = server.abandon(&invocation("$")).await;
    assert!(is_open(&third));
    assert_eq!(
        server.instance.abandoned_calls(),
        3,
        "the server may still run the cancelled calls"
    );
}

#[tokio::test]
async fn abandoned_call_does_not_delay_the_shutdown_of_its_server() {
    let server = Server::start(16).await;
    let socket = server.abandon(&invocation("$")).await;
    server.instance.close_abandoned_calls();
    let closed = wait_until_closed(socket);
    tokio::time::timeout(Duration::from_secs(10), closed)
        .await
        .unwrap();
}
