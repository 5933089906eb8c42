//! Peers that are dead, unresponsive or unknown, and invalid messages.

use std::assert_matches;

use super::*;

#[tokio::test]
async fn unreachable_peer_is_a_refusal() {
    let pair = Pair::new();
    let vacant = std::net::TcpListener::bind(any_port())
        .unwrap()
        .local_addr()
        .unwrap();
    let outcome = invoke(
        &pair.client,
        &peer(&pair.callee, vacant),
        Bytes::new(),
        BOUND,
    )
    .await;
    check_refused(outcome, "connecting to");
    let error = pair
        .client
        .probe(&peer(&pair.callee, vacant), BOUND)
        .await
        .unwrap_err();
    assert_matches!(error, Error::Refused { .. });
}

#[tokio::test]
async fn another_certificate_than_the_gossiped_one_is_refused() {
    let pair = Pair::new();
    let (impostor, _data_dir) = identity();
    let expected = Peer {
        fingerprint: impostor.fingerprint(),
        ..pair.peer.clone()
    };
    check_refused(
        invoke(&pair.client, &expected, Bytes::new(), BOUND).await,
        "connecting to",
    );
    assert_eq!(pair.scenario.started.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn caller_with_unknown_certificate_is_refused() {
    let pair = Pair::new();
    let (stranger, _data_dir) = identity();
    let (_sees, members) = watch::channel(member(&pair.peer, true));
    let client = HttpPeerClient::new(Args {
        identity: &stranger,
        settings: &settings(),
        members,
        body_bytes_max: BODY_BYTES_MAX,
    });
    check_refused(
        invoke(&client, &pair.peer, Bytes::from_static(b"hello"), BOUND).await,
        "403",
    );
    assert_eq!(pair.scenario.started.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn caller_gossiped_shortly_after_is_admitted() {
    let pair = Pair::new();
    pair.server_sees.send(Arc::default()).unwrap();
    let late = async {
        sleep(Duration::from_millis(100)).await;
        pair.server_sees
            .send(member(&peer(&pair.caller, any_port()), true))
            .unwrap();
    };
    let (outcome, ()) = tokio::join!(pair.invoke(b"hello"), late);
    outcome.unwrap();
}

#[tokio::test]
async fn a_caller_that_is_forgotten_loses_its_connections() {
    let pair = Pair::new();
    let call = pair.in_flight(b"hang").await;
    pair.server_sees.send(Arc::default()).unwrap();
    check_interrupted(call.await);
    assert_eq!(pair.scenario.dropped.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_peer_that_dies_during_a_call_interrupts_it() {
    let pair = Pair::new();
    let call = pair.in_flight(b"hang").await;
    pair.kill.cancel();
    check_interrupted(call.await);
}

#[tokio::test]
async fn a_connection_that_died_while_idle_costs_no_call() {
    let pair = Pair::new();
    pair.invoke(b"hello").await.unwrap();
    let connections = pair.client.pool.connections_to(&pair.peer).unwrap();
    let mut idle = connections
        .take()
        .expect("the connection of the call is kept");
    pair.server_sees.send(Arc::default()).unwrap(); // closes it
    let from = Instant::now();
    while idle.is_open().await {
        assert!(
            from.elapsed() < BOUND,
            "the peer did not close the idle connection"
        );
        sleep(Duration::from_millis(2)).await;
    }
    connections.put(idle);
    pair.server_sees
        .send(member(&peer(&pair.caller, any_port()), true))
        .unwrap();
    pair.invoke(b"hello").await.unwrap();
    assert_eq!(pair.scenario.finished.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn forgotten_or_restarted_peer_interrupts_calls() {
    let pair = Pair::new();
    let call = pair.in_flight(b"hang").await;
    pair.client_sees.send(Arc::default()).unwrap();
    check_interrupted(call.await);
    pair.client_sees.send(member(&pair.peer, true)).unwrap();
    let call = pair.in_flight(b"hang").await;
    let (successor, _data_dir) = identity();
    let restarted = Peer {
        fingerprint: successor.fingerprint(),
        ..pair.peer.clone()
    };
    pair.client_sees.send(member(&restarted, true)).unwrap();
    check_interrupted(call.await);
    until("both handlers are dropped", || {
        pair.scenario.dropped.load(Ordering::SeqCst) == 2
    })
    .await;
}

/// A proxy between caller and peer that can stop forwarding.
struct TcpProxy {
    address: SocketAddr,
    is_cut: Arc<AtomicBool>,
    tasks: TaskTracker,
}

async fn start_proxy(to: SocketAddr) -> TcpProxy {
    let listener = TcpListener::bind(any_port()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let is_cut = Arc::new(AtomicBool::new(false));
    let tasks = TaskTracker::new();
    let cut = Arc::clone(&is_cut);
    let spawner = tasks.clone();
    tasks.spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(to).await.unwrap();
            let (near_in, near_out) = near.into_split();
            let (far_in, far_out) = far.into_split();
            spawner.spawn(carry(near_in, far_out, Arc::clone(&cut)));
            spawner.spawn(carry(far_in, near_out, Arc::clone(&cut)));
        }
    });
    TcpProxy {
        address,
        is_cut,
        tasks,
    }
}

async fn carry(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    is_cut: Arc<AtomicBool>,
) {
    use tokio::io::AsyncReadExt;
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
        if is_cut.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        to.write_all(&buffer[..bytes]).await.unwrap();
    }
}

#[tokio::test]
async fn peer_failing_gossip_and_probe_interrupts_calls() {
    let pair = Pair::new();
    let proxy = start_proxy(pair.peer.address).await;
    let far = Peer {
        address: proxy.address,
        ..pair.peer.clone()
    };
    pair.client_sees.send(member(&far, true)).unwrap();
    let mut call = pin!(invoke(
        &pair.client,
        &far,
        Bytes::from_static(b"hang"),
        SILENCE_MAX + BOUND
    ));
    tokio::select! {
        outcome = &mut call => panic!("the call ended early: {outcome:?}"),
        () = until("the call arrives", || pair.scenario.started.load(Ordering::SeqCst) == 1) => {}
    }
    // A peer without heartbeats that answers probes keeps its calls.
    pair.client_sees.send(member(&far, false)).unwrap();
    assert!(
        timeout(settings().probe_interval * 3, &mut call)
            .await
            .is_err()
    );
    // Without answers to probes either, they are interrupted, but only when that is more than a pause.
    proxy.is_cut.store(true, Ordering::SeqCst);
    let cut = Instant::now();
    check_interrupted(call.await);
    assert!(cut.elapsed() >= SILENCE_MAX / 2, "{:?}", cut.elapsed());
    assert!(!proxy.tasks.is_empty());
}

#[tokio::test]
async fn late_heartbeat_of_a_lost_peer_does_not_keep_calls_waiting() {
    let pair = Pair::new();
    let proxy = start_proxy(pair.peer.address).await;
    let far = Peer {
        address: proxy.address,
        ..pair.peer.clone()
    };
    pair.client_sees.send(member(&far, true)).unwrap();
    pair.client.probe(&far, BOUND).await.unwrap();
    let hang = Bytes::from_static(b"hang");
    let call = invoke(&pair.client, &far, hang, SILENCE_MAX * 2 + BOUND);
    let lose = async {
        let started = &pair.scenario.started;
        until("the call arrives", || started.load(Ordering::SeqCst) == 1).await;
        proxy.is_cut.store(true, Ordering::SeqCst);
        pair.client_sees.send(member(&far, false)).unwrap();
        let connections = pair.client.pool.connections_to(&far).unwrap();
        until("the peer is probed", || {
            let idle = connections.take_probe();
            idle.map(|idle| connections.put_probe(idle)).is_none()
        })
        .await;
        pair.client_sees.send(member(&far, true)).unwrap();
    };
    check_interrupted(tokio::join!(call, lose).0);
}

#[tokio::test]
async fn a_silent_peer_fails_a_probe_within_its_time() {
    let pair = Pair::new();
    let proxy = start_proxy(pair.peer.address).await;
    let far = Peer {
        address: proxy.address,
        ..pair.peer.clone()
    };
    pair.client.probe(&far, BOUND).await.unwrap();
    proxy.is_cut.store(true, Ordering::SeqCst);
    let from = Instant::now();
    let error = pair
        .client
        .probe(&far, Duration::from_millis(100))
        .await
        .unwrap_err();
    assert_matches!(error, Error::Deadline { .. });
    assert!(from.elapsed() < Duration::from_secs(2));
    // Connecting to a peer that does not complete the handshake ends at the deadline, and nothing ran.
    check_refused(
        invoke(&pair.client, &far, Bytes::new(), Duration::from_millis(100)).await,
        "while connecting",
    );
}

#[tokio::test]
async fn a_payload_over_the_limit_is_refused() {
    let pair = Pair::new();
    let payload = Bytes::from(vec![0; BODY_BYTES_MAX + 1]);
    check_refused(
        invoke(&pair.client, &pair.peer, payload, BOUND).await,
        "413",
    );
    let payload = Bytes::from(vec![0; BODY_BYTES_MAX + 2 * FRAME_BYTES_MAX]);
    check_refused(
        invoke(&pair.client, &pair.peer, payload, BOUND).await,
        "413",
    );
    assert_eq!(pair.scenario.started.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn an_answer_over_the_limit_is_no_answer() {
    let pair = Pair::new();
    let error = pair.invoke(b"flood").await.unwrap_err();
    assert_matches!(error, Error::Protocol { .. });
    assert_eq!(error.effect(), Effect::Interrupted);
}

#[tokio::test]
async fn other_versions_paths_and_heads_are_refused() {
    let pair = Pair::new();
    let check = async |line: &'static str, body: &'static [u8], status: u16| {
        let connections = pair.client.pool.connections_to(&pair.peer).unwrap();
        let mut connection = connections.open_probe().await.unwrap();
        let request = frame::raw_request(line, Bytes::from_static(body));
        let answer = connection.exchange(request, SMALL_BYTES_MAX).await.unwrap();
        assert_eq!(answer.status.as_u16(), status, "{line}");
        assert_matches!(
            answer.into_message(&pair.peer),
            Err(Error::Rejected { .. }),
            "{line}"
        );
    };
    check("POST /peer/v2/invoke", b"", 426).await;
    check("POST /peer/v1/sing", b"", 404).await;
    check("GET /peer/v1/invoke", b"", 404).await;
    check("POST /elsewhere", b"", 404).await;
    check("POST /peer/v1/invoke", b"", 400).await;
    check("POST /peer/v1/invoke", b"\x00\x00\x00\x04abcd", 400).await;
    check("POST /peer/v1/invoke", b"\xff\xff\xff\xffabcd", 400).await;
    check("POST /peer/v1/logs", b"\xc1", 400).await;
    check("POST /peer/v1/resolve-image", b"", 400).await;
    assert_eq!(pair.scenario.started.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn noise_and_plain_http_do_no_harm() {
    let pair = Pair::new();
    for noise in [
        b"POST /peer/v1/invoke HTTP/1.1\r\n\r\n".as_slice(),
        &[0; 4096],
        &[22, 3, 1, 255, 255],
        b"",
    ] {
        let mut stream = TcpStream::connect(pair.peer.address).await.unwrap();
        stream.write_all(noise).await.unwrap();
    }
    pair.invoke(b"hello").await.unwrap();
}

#[tokio::test]
async fn distant_peer_passes_a_probe_that_must_connect_first() {
    use tokio::io::AsyncWriteExt;
    const TIMEOUT: Duration = Duration::from_secs(2);
    let pair = Pair::with(&ClusterSettings {
        connect_timeout: TIMEOUT,
        ..settings()
    });
    let listener = tokio::net::TcpListener::bind(any_port()).await.unwrap();
    let far = peer(&pair.callee, listener.local_addr().unwrap());
    let relay = async {
        let (mut client, _) = listener.accept().await?;
        let mut server = tokio::net::TcpStream::connect(pair.peer.address).await?;
        let (mut requests, mut to_client) = client.split();
        let (answers, mut to_server) = server.split();
        let delay_answers = async {
            let mut buffer = vec![0; 1 << 16];
            loop {
                answers.readable().await?;
                sleep(TIMEOUT.mul_f32(0.55)).await;
                while let Ok(read @ 1..) = answers.try_read(&mut buffer) {
                    to_client.write_all(&buffer[..read]).await?;
                }
            }
        };
        tokio::select! {
            copied = tokio::io::copy(&mut requests, &mut to_server) => copied,
            failed = delay_answers => failed,
        }
    };
    tokio::select! {
        probed = pair.client.probe(&far, TIMEOUT) => probed.unwrap(),
        ended = relay => panic!("the relay has ended: {ended:?}"),
    }
}

#[tokio::test]
async fn query_with_too_large_an_answer_fails_and_the_next_succeeds() {
    let pair = Pair::new();
    let deadline = Deadline::at(distant().into_std());
    let query = |text: &'static str| pair.client.query(&pair.peer, text.into(), deadline);
    let outcome = query("flood").await.map(|answer| answer.len());
    assert_matches!(outcome, Err(Error::Protocol { .. }));
    assert_eq!(query("known").await.unwrap(), "answer");
}

#[tokio::test]
async fn output_that_never_begins_times_out() {
    let pair = Pair::new();
    let proxy = start_proxy(pair.peer.address).await;
    let far = Peer {
        address: proxy.address,
        ..pair.peer.clone()
    };
    invoke(&pair.client, &far, Bytes::new(), BOUND)
        .await
        .unwrap();
    proxy.is_cut.store(true, Ordering::SeqCst);
    tokio::time::pause();
    let space = Space::default_space();
    let id = "hello".parse().unwrap();
    let output = pair.client.logs(&far, &space, &id, true).await;
    assert_matches!(output.err(), Some(Error::Deadline { .. }));
}

#[tokio::test(start_paused = true)]
async fn relay_to_a_silent_peer_times_out() {
    let pair = Pair::new();
    let listener = std::net::TcpListener::bind(any_port()).unwrap();
    let silent = peer(&pair.callee, listener.local_addr().unwrap());
    let request = relay_request();
    let relay = timeout(BOUND, pair.client.relay(&silent, &request));
    let rejection = relay.await.unwrap().unwrap_err();
    assert_matches!(rejection, relay::RelayRejection::Unreachable(_));
}
