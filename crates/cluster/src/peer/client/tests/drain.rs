//! Peers that drain.

use super::*;

#[tokio::test]
async fn draining_peer_finishes_calls_and_refuses_new_ones() {
    let pair = Pair::new();
    pair.invoke(b"hello").await.unwrap(); // leaves an idle connection
    let call = pair.in_flight(b"wait").await;
    let drain = pair.server.drain(Instant::now() + BOUND);
    let meanwhile = async {
        until("new calls are refused", || pair.server.is_draining()).await;
        check_rejected(pair.invoke(b"hello").await, ErrorCode::Draining);
        check_rejected(pair.invoke(b"hello").await, ErrorCode::Draining);
        pair.scenario.release.cancel();
        assert_eq!(call.await.unwrap().1, "released");
    };
    tokio::join!(drain, meanwhile);
    check_rejected(pair.invoke(b"hello").await, ErrorCode::Draining);
    pair.server.stop().await;
    check_refused(pair.invoke(b"hello").await, "connecting to");
    assert_eq!(pair.scenario.finished.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_drain_loses_no_call() {
    let pair = Pair::new();
    let is_done = AtomicBool::new(false);
    let caller = async {
        let mut answered = 0;
        while !is_done.load(Ordering::SeqCst) {
            match pair.invoke(b"hello").await {
                Ok(_) => answered += 1,
                Err(error) => assert_eq!(error.effect(), Effect::Refused, "{error}"),
            }
            tokio::task::yield_now().await;
        }
        answered
    };
    let drain = async {
        until("calls are under way", || {
            pair.scenario.finished.load(Ordering::SeqCst) > 50
        })
        .await;
        pair.server.drain(Instant::now() + BOUND).await;
        is_done.store(true, Ordering::SeqCst);
    };
    let (answered, ()) = tokio::join!(caller, drain);
    assert_eq!(answered, pair.scenario.finished.load(Ordering::SeqCst));
}

#[tokio::test]
async fn a_drain_ends_at_its_deadline() {
    let pair = Pair::new();
    let call = pair.in_flight(b"hang").await;
    let from = Instant::now();
    pair.server.drain(from + Duration::from_millis(400)).await;
    assert!(from.elapsed() >= Duration::from_millis(400));
    check_interrupted(call.await);
    assert_eq!(pair.scenario.dropped.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn followed_output_does_not_hold_up_a_drain() {
    let pair = Pair::new();
    let space = Space::default_space();
    let id = "hello".parse().unwrap();
    let followed = pair
        .client
        .logs(&pair.peer, &space, &id, true)
        .await
        .unwrap();
    let read = followed.for_each(|_| async {});
    let drain = timeout(BOUND / 2, pair.server.drain(Instant::now() + BOUND));
    let (drained, ()) = tokio::join!(drain, read);
    drained.expect("the drain waited for output that never ends");
}

/// Checks that a probe, a query and a relay each reach the peer on a new connection.
async fn check_reachable(pair: &Pair) {
    let client = pair.new_client();
    client.probe(&pair.peer, BOUND).await.unwrap();
    let deadline = Deadline::at(distant().into_std());
    let answer = client.query(&pair.peer, "known".into(), deadline).await;
    assert_eq!(answer.unwrap(), "answer");
    let request = relay_request();
    let rejection = client.relay(&pair.peer, &request).await.unwrap_err();
    assert_eq!(
        rejection,
        relay::RelayRejection::NotReady,
        "from the handler"
    );
}

#[tokio::test]
async fn a_draining_peer_answers_probes() {
    let pair = Pair::new();
    let call = pair.in_flight(b"wait").await;
    let mut drain = pin!(pair.server.drain(distant()));
    // Longer than a drain without calls.
    let early = timeout(Duration::from_millis(500), &mut drain).await;
    assert!(early.is_err(), "the drain did not wait for the call");
    check_reachable(&pair).await;
    pair.scenario.release.cancel();
    assert_eq!(call.await.unwrap().1, "released");
    timeout(BOUND, drain).await.unwrap();
    check_reachable(&pair).await;
}

#[tokio::test]
async fn drain_waits_for_no_query_probe_or_idle_connection() {
    let pair = Pair::new();
    let deadline = Deadline::at(distant().into_std());
    let query = pair.client.query(&pair.peer, "hang".into(), deadline);
    let drain = async {
        let started = &pair.scenario.started;
        until("the query arrives", || started.load(Ordering::SeqCst) == 1).await;
        pair.invoke(b"hello").await.unwrap();
        let _silent = TcpStream::connect(pair.peer.address).await.unwrap();
        timeout(BOUND, pair.server.drain(distant())).await
    };
    tokio::select! {
        drained = drain => drained.unwrap(),
        answer = query => panic!("the query ended: {answer:?}"),
        () = keep_probing(&pair) => {}
    }
}

/// Probes as a router does while it has calls in flight.
async fn keep_probing(pair: &Pair) {
    loop {
        pair.client.probe(&pair.peer, BOUND).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn drain_waits_until_the_caller_has_read_a_finished_stream() {
    let pair = Pair::new();
    let (pieces, mut body) = stream::streaming(&pair).await;
    pieces.send(Ok("end".into())).unwrap();
    drop(pieces);
    pair.client.probe(&pair.peer, BOUND).await.unwrap();
    let mut drain = pin!(pair.server.drain(distant()));
    tokio::select! {
        () = &mut drain => panic!("the drain did not wait for the reader"),
        _ = timeout(Duration::from_millis(800), keep_probing(&pair)) => {}
    }
    assert_eq!(body.next().await.unwrap().unwrap(), "end");
    assert!(body.next().await.is_none());
    // The connection stays open in the caller's pool.
    timeout(BOUND, drain).await.unwrap();
}

#[tokio::test]
async fn drain_waits_for_a_long_call_unless_its_caller_is_dead() {
    let pair = Pair::new();
    let _call = pair.in_flight(b"hang").await;
    tokio::time::pause();
    let mut drain = pin!(pair.server.drain(distant()));
    assert!(timeout(Duration::from_mins(10), &mut drain).await.is_err());
    assert_eq!(pair.scenario.dropped.load(Ordering::SeqCst), 0);
    let dead = member(&peer(&pair.caller, any_port()), false);
    pair.server_sees.send(dead).unwrap();
    timeout(Duration::from_secs(90), drain).await.unwrap();
    assert_eq!(pair.scenario.dropped.load(Ordering::SeqCst), 1);
}
