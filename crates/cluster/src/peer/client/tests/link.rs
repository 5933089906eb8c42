//! Small calls that share one connection.

use std::assert_matches;
use std::future::poll_fn;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, DuplexStream};

use super::burst::take_idle;
use super::*;
use crate::peer::link::{Frame, Kind, Wire};

fn connections(pair: &Pair) -> Arc<PeerConnections> {
    pair.client.pool.connections_to(&pair.peer).unwrap()
}

/// Opens the pair's link, and makes it seem that a call is always in flight, so that every small call uses the link.
pub(super) async fn open_link(pair: &Pair) -> Arc<Link> {
    let connections = connections(pair);
    std::mem::forget(connections.link.count_small_call());
    LinkSlot::request(&connections, &pair.client.tasks);
    until("the link is open", || connections.link.current().is_some()).await;
    connections.link.current().unwrap()
}

async fn linked() -> Pair {
    let pair = Pair::new();
    open_link(&pair).await;
    pair
}

async fn until_dropped(pair: &Pair, count: usize) {
    let dropped = &pair.scenario.dropped;
    until("the handlers are dropped", || {
        dropped.load(Ordering::SeqCst) == count
    })
    .await;
}

/// Sends a call on the link without the client, which would collect a held reply.
fn send(link: &Arc<Link>, payload: &[u8]) -> Option<super::super::link::Call> {
    link.send(&protocol::peer::encode(&head(), &[]), payload)
}

/// Runs a link whose other end the test controls.
fn scripted_link(tasks: &TaskTracker) -> (Arc<Link>, DuplexStream) {
    let (near, far) = tokio::io::duplex(1024);
    let link = Link::new();
    let running = Arc::clone(&link);
    tasks.spawn(async move {
        if let Err(error) = running.run(Wire::new(near), || {}).await {
            running.close(&error.to_string());
        }
    });
    (link, far)
}

#[tokio::test]
async fn first_burst_opens_a_link_instead_of_a_connection_for_each_call() {
    let pair = Pair::new();
    let time = distant() - Instant::now();
    let calls = join_all((0..2_000).map(|_| pair.invoke_within(b"wait", time)));
    let release = async {
        while pair.scenario.started.load(Ordering::SeqCst) < 2_000 {
            pair.client.probe(&pair.peer, BOUND).await.unwrap();
        }
        pair.scenario.release.cancel();
    };
    let (outcomes, ()) = tokio::join!(calls, release);
    assert!(
        outcomes
            .into_iter()
            .all(|outcome| outcome.unwrap().1 == "released")
    );
    let opened = take_idle(&pair);
    assert!(opened < 500, "{opened} connections");
}

#[tokio::test]
async fn calls_that_never_overlap_open_no_link() {
    let pair = Pair::new();
    for _ in 0..20 {
        pair.invoke(b"hello").await.unwrap();
    }
    assert!(connections(&pair).link.current().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_gets_its_own_reply() {
    let pair = Arc::new(linked().await);
    let tasks = TaskTracker::new();
    let callers = (0..32).map(|caller| {
        let pair = Arc::clone(&pair);
        tasks.spawn(async move {
            for call in 0..50 {
                let payload = Bytes::from(format!("{caller}/{call};").repeat(call * 10));
                let reply = invoke(&pair.client, &pair.peer, payload.clone(), BOUND).await;
                assert_eq!(reply.unwrap().1, payload);
            }
        })
    });
    for caller in join_all(callers).await {
        caller.unwrap();
    }
    assert_eq!(take_idle(&pair), 0, "a call used a connection of its own");
    assert!((1..=10_000).contains(&pair.scenario.remaining_ms.load(Ordering::SeqCst)));
}

#[tokio::test]
async fn large_payloads_and_calls_that_may_stream_use_their_own_connections() {
    let pair = linked().await;
    for (bytes, expected) in [(16 * 1024, 0), (16 * 1024 + 1, 1)] {
        let payload = Bytes::from(vec![1; bytes]);
        invoke(&pair.client, &pair.peer, payload, BOUND)
            .await
            .unwrap();
        assert_eq!(take_idle(&pair), expected, "{bytes} bytes");
    }
    pair.invoke_over_http(b"hello").await.unwrap();
    assert_eq!(take_idle(&pair), 1);
}

#[tokio::test]
async fn slow_call_and_slow_reader_delay_no_other_call() {
    let pair = linked().await;
    let _slow = pair.in_flight(b"hang").await;
    let link = connections(&pair).link.current().unwrap();
    let _unread: Vec<_> = (0..20).map(|_| send(&link, b"large").unwrap()).collect();
    for _ in 0..100 {
        assert_eq!(pair.invoke(b"hello").await.unwrap().1, "hello");
    }
    assert_eq!(take_idle(&pair), 0);
}

#[tokio::test]
async fn cancellation_deadline_and_panic_end_only_their_own_call() {
    let pair = linked().await;
    let other = pair.in_flight(b"wait").await;
    drop(pair.in_flight(b"hang").await);
    until_dropped(&pair, 1).await;
    check_interrupted(pair.invoke(b"panic").await);
    let late = pair
        .invoke_within(b"hang", Duration::from_millis(300))
        .await;
    assert_matches!(late, Err(Error::Deadline { .. }));
    until_dropped(&pair, 3).await;
    pair.scenario.release.cancel();
    assert_eq!(other.await.unwrap().1, "released");
    assert_eq!(take_idle(&pair), 0);
}

#[tokio::test]
async fn large_reply_is_collected_without_running_the_call_again() {
    let pair = linked().await;
    assert_eq!(pair.invoke(b"large").await.unwrap().1.len(), BODY_BYTES_MAX);
    assert_eq!(pair.scenario.started.load(Ordering::SeqCst), 1);
    assert_eq!(take_idle(&pair), 1);
    let error = pair.invoke(b"flood").await.unwrap_err();
    assert_eq!(error.effect(), Effect::Interrupted, "{error}");
}

#[tokio::test]
async fn reply_that_cannot_be_collected_is_not_a_refusal() {
    let pair = Pair::new();
    let link = open_link(&pair).await;
    let call = send(&link, b"large").unwrap();
    // Answers keep their order, so the ticket has arrived after this one.
    pair.invoke(b"hello").await.unwrap();
    pair.server.stop().await;
    let reply = reply_on_link(&connections(&pair), call, distant(), usize::MAX).await;
    let error = reply.unwrap_err();
    assert_eq!(error.effect(), Effect::Interrupted, "{error}");
    assert!(
        error.to_string().contains("could not be collected"),
        "{error}"
    );
}

#[tokio::test]
async fn drain_waits_for_a_held_reply_until_its_caller_leaves() {
    let pair = Pair::new();
    let link = open_link(&pair).await;
    let call = send(&link, b"large").unwrap();
    let _other = send(&link, b"hello").unwrap();
    pair.invoke(b"hello").await.unwrap();
    let mut drain = pin!(pair.server.drain(distant()));
    // Longer than a drain without calls.
    assert!(
        timeout(Duration::from_millis(800), &mut drain)
            .await
            .is_err()
    );
    drop(call);
    timeout(BOUND, drain).await.unwrap();
}

#[tokio::test]
async fn drain_finishes_running_calls_refuses_new_ones_and_loses_none() {
    let pair = linked().await;
    let running = pair.in_flight(b"wait").await;
    let is_stopped = AtomicBool::new(false);
    let callers = join_all((0..16).map(|_| async {
        let mut answered = 0;
        while !is_stopped.load(Ordering::SeqCst) {
            match pair.invoke(b"hello").await {
                Ok(_) => answered += 1,
                Err(error) => {
                    assert_eq!(error.code(), ErrorCode::Draining, "{error}");
                    break;
                }
            }
        }
        answered
    }));
    let finished = &pair.scenario.finished;
    let drain = async {
        until("calls are under way", || {
            finished.load(Ordering::SeqCst) > 200
        })
        .await;
        timeout(BOUND, pair.server.drain(distant())).await.unwrap();
        is_stopped.store(true, Ordering::SeqCst);
    };
    let finish = async {
        until("the link is retired", || {
            connections(&pair).link.current().is_none()
        })
        .await;
        pair.scenario.release.cancel();
        running.await.unwrap()
    };
    let (answered, (), (_, reply)) = tokio::join!(callers, drain, finish);
    assert_eq!(reply, "released");
    assert_eq!(
        answered.iter().sum::<usize>() + 1,
        finished.load(Ordering::SeqCst)
    );
}

#[tokio::test]
async fn full_peer_rejects_calls_on_a_link_as_overload() {
    let pair = Pair::with(&ClusterSettings {
        peer_connections_max: 2,
        ..settings()
    });
    open_link(&pair).await;
    let first = pair.in_flight(b"hang").await;
    let _second = pair.in_flight(b"hang").await;
    check_rejected(pair.invoke(b"hello").await, ErrorCode::Overloaded);
    drop(first);
    pair.invoke(b"hello").await.unwrap();
}

#[tokio::test]
async fn lost_peer_interrupts_the_calls_on_its_link() {
    let losses: [fn(&Pair); 4] = [
        |pair| pair.kill.cancel(),
        |pair| pair.client.disconnect(&pair.peer),
        |pair| pair.client_sees.send(Arc::default()).unwrap(),
        |pair| pair.server_sees.send(Arc::default()).unwrap(),
    ];
    for lose in losses {
        let pair = linked().await;
        let first = pair.in_flight(b"hang").await;
        let second = pair.in_flight(b"hang").await;
        lose(&pair);
        check_interrupted(first.await);
        check_interrupted(second.await);
        until_dropped(&pair, 2).await;
    }
}

#[tokio::test]
async fn call_that_was_not_written_when_the_link_failed_has_not_run() {
    let (link, mut far) = scripted_link(&TaskTracker::new());
    // It fills the connection, so that the next call stays in the buffer.
    let mut written = send(&link, &[0; 4096]).unwrap();
    far.read_u8().await.unwrap();
    let mut unwritten = send(&link, b"hello").unwrap();
    drop(far);
    assert!(matches!(
        written.answer(distant()).await,
        Some(Answer::Lost(_))
    ));
    assert!(matches!(
        unwritten.answer(distant()).await,
        Some(Answer::NotRun)
    ));
    assert!(send(&link, b"hello").is_none());
}

#[tokio::test]
async fn invalid_frame_ends_the_link() {
    let (link, mut far) = scripted_link(&TaskTracker::new());
    let mut call = send(&link, b"hello").unwrap();
    far.read_u8().await.unwrap();
    far.write_all(&[0xff; 13]).await.unwrap();
    let answer = call.answer(distant()).await;
    assert_matches!(&answer, Some(Answer::Lost(why)) if why.contains("unknown kind"));
}

#[tokio::test(start_paused = true)]
async fn link_that_is_silent_for_a_whole_call_takes_no_more() {
    let (link, _far) = scripted_link(&TaskTracker::new());
    let mut call = send(&link, b"hello").unwrap();
    assert!(call.answer(Instant::now() + BOUND).await.is_none());
    assert!(link.is_retired());
}

#[tokio::test]
async fn congested_link_takes_no_more_calls() {
    let (link, _far) = scripted_link(&TaskTracker::new());
    let calls: Vec<_> = (0..100)
        .map_while(|_| send(&link, &[0; 16 * 1024]))
        .collect();
    assert_eq!(calls.len(), 64);
}

#[tokio::test]
async fn peer_starts_no_more_calls_for_a_caller_that_reads_no_replies() {
    let pair = Pair::new();
    let mut wire = link_slot::open(&connections(&pair)).await.unwrap();
    let message = protocol::peer::encode(&head(), &[0; 60_000]);
    let mut sent = 0;
    loop {
        sent += 1;
        assert!(sent < 4_000, "the peer buffers replies without a limit");
        Frame::write(&mut wire.output, Kind::Call, sent, &[&message]);
        let sending = poll_fn(|cx| wire.poll_send(cx));
        if timeout(Duration::from_millis(500), sending).await.is_err() {
            break;
        }
    }
    for _ in 0..sent {
        let frame = poll_fn(|cx| {
            let _ = wire.poll_send(cx)?;
            wire.poll_receive(cx)
        });
        assert_eq!(
            timeout(BOUND, frame).await.unwrap().unwrap().unwrap().kind,
            Kind::Reply
        );
    }
}

#[tokio::test]
async fn calls_that_are_ready_together_share_one_write() {
    let tasks = TaskTracker::new();
    let (link, mut far) = scripted_link(&tasks);
    for _ in 0..8 {
        let link = Arc::clone(&link);
        tasks.spawn(async move { link.send(b"a", b"b").unwrap().answer(distant()).await });
    }
    assert_eq!(far.read(&mut [0; 1024]).await.unwrap(), 8 * (13 + 2));
}

#[tokio::test]
async fn idle_link_closes_after_a_minute_and_is_replaced() {
    let pair = Pair::new();
    let link = open_link(&pair).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(91)).await;
    tokio::time::resume();
    until("the link is retired", || link.is_retired()).await;
    pair.invoke(b"hello").await.unwrap();
    until("another link is open", || {
        connections(&pair).link.current().is_some()
    })
    .await;
}

#[tokio::test]
async fn peer_without_heartbeats_keeps_its_calls_but_gets_new_ones_over_http() {
    let pair = Pair::new();
    let link = open_link(&pair).await;
    let call = pair.in_flight(b"wait").await;
    pair.client_sees.send(member(&pair.peer, false)).unwrap();
    until("the link is retired", || link.is_retired()).await;
    pair.invoke(b"hello").await.unwrap();
    assert_eq!(take_idle(&pair), 1);
    pair.scenario.release.cancel();
    assert_eq!(call.await.unwrap().1, "released");
}

#[tokio::test]
async fn peer_that_rejects_links_gets_its_calls_over_http() {
    let pair = Pair::new();
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let rejecting = peer(&pair.callee, listener.local_addr().unwrap());
    let rejected = AtomicUsize::new(0);
    let tasks = TaskTracker::new();
    // The proxy ends each handshake that asks for a link.
    let proxy = async {
        loop {
            let (mut near, _) = listener.accept().await.unwrap();
            let mut hello = [0; 4096];
            let length = near.peek(&mut hello).await.unwrap();
            if String::from_utf8_lossy(&hello[..length]).contains("hearth-link/1") {
                rejected.fetch_add(1, Ordering::SeqCst);
                continue;
            }
            let mut far = TcpStream::connect(pair.peer.address).await.unwrap();
            tasks.spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    };
    let callers = join_all((0..8).map(|_| async {
        for _ in 0..10 {
            invoke(&pair.client, &rejecting, "hello".into(), BOUND)
                .await
                .unwrap();
        }
    }));
    let from = Instant::now();
    tokio::select! {
        _ = callers => {}
        () = proxy => {}
    }
    let attempts_max = usize::try_from(1 + from.elapsed().as_secs() / 5).unwrap();
    assert!((1..=attempts_max).contains(&rejected.load(Ordering::SeqCst)));
}
