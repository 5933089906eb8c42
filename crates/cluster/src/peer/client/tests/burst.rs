//! Many calls at once, and peers that are busy or full.

use futures_util::future::join_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::*;

const BURST: usize = 2_000;

/// Lets this process hold both ends of a burst's connections.
fn raise_open_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = Rlimit {
        current: maximum,
        maximum,
    };
    setrlimit(Resource::Nofile, limit).unwrap();
}

/// Makes `count` calls that each need a connection and are all in flight at once, while the peer is probed.
async fn burst(pair: &Pair, count: usize) {
    let mut calls = pin!(join_all((0..count).map(|_| async {
        pair.invoke_over_http(b"wait").await.unwrap();
    })));
    let probes = async {
        while pair.scenario.started.load(Ordering::SeqCst) < count {
            pair.client.probe(&pair.peer, BOUND).await.unwrap();
            sleep(Duration::from_millis(20)).await;
        }
        pair.scenario.release.cancel();
    };
    tokio::join!(&mut calls, probes);
}

pub(super) fn take_idle(pair: &Pair) -> usize {
    let connections = pair.client.pool.connections_to(&pair.peer).unwrap();
    std::iter::from_fn(|| connections.take()).count()
}

/// Returns a peer whose kernel accepts connections, but whose process never responds.
fn silent_peer(pair: &Pair) -> (Peer, std::net::TcpListener) {
    let listener = std::net::TcpListener::bind(any_port()).unwrap();
    (peer(&pair.callee, listener.local_addr().unwrap()), listener)
}

#[tokio::test]
async fn burst_succeeds_and_keeps_its_connections_for_the_next() {
    raise_open_file_limit();
    let pair = Pair::new();
    burst(&pair, BURST).await;
    // A lower limit of open files allows fewer idle connections.
    let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let budget = usize::try_from(files_max / 8).unwrap();
    assert_eq!(take_idle(&pair), BURST.min(64 + budget));
}

#[tokio::test]
async fn idle_connections_leave_half_of_the_limit_to_other_callers() {
    let pair = Pair::with(&ClusterSettings {
        peer_connections_max: 20,
        ..settings()
    });
    burst(&pair, 18).await;
    assert!(take_idle(&pair) <= 11);
}

#[tokio::test]
async fn idle_connections_to_all_peers_share_a_budget() {
    raise_open_file_limit();
    // The budget is twice this limit, so four peers use it up.
    let pair = Pair::with(&ClusterSettings {
        idle_connections_max: 128,
        ..settings()
    });
    let real = pair.client.pool.connections_to(&pair.peer).unwrap();
    let mut peers = Vec::new();
    for _ in 0..5 {
        let (other, listener) = silent_peer(&pair);
        let connections = pair.client.pool.connections_to(&other).unwrap();
        for _ in 0..128 {
            connections.put(real.acquire().await.unwrap().0);
        }
        peers.push((connections, listener));
    }
    let kept: Vec<_> = peers
        .iter()
        .map(|(connections, _)| std::iter::from_fn(|| connections.take()).count())
        .collect();
    assert_eq!(kept, [128, 128, 128, 128, 64]);
}

#[tokio::test]
async fn connection_beyond_the_reserve_waits_until_another_closes() {
    raise_open_file_limit();
    let pair = Pair::with(&ClusterSettings {
        peer_connections_max: 1,
        ..settings()
    });
    let mut silent = Vec::new();
    for _ in 0..=1024 {
        silent.push(TcpStream::connect(pair.peer.address).await.unwrap());
    }
    let short = Duration::from_millis(200);
    pair.client.probe(&pair.peer, short).await.unwrap_err();
    silent.truncate(1000);
    pair.client.probe(&pair.peer, BOUND).await.unwrap();
}

#[tokio::test]
async fn full_peer_rejects_calls_as_overload_and_answers_probes_and_queries() {
    let pair = Pair::with(&ClusterSettings {
        peer_connections_max: 1,
        ..settings()
    });
    let call = pair.in_flight(b"wait").await;
    pair.client.probe(&pair.peer, BOUND).await.unwrap();
    check_rejected(pair.invoke(b"hello").await, ErrorCode::Overloaded);
    let deadline = Deadline::at(distant().into_std());
    let answer = pair.client.query(&pair.peer, "known".into(), deadline);
    assert_eq!(answer.await.unwrap(), "answer");
    pair.scenario.release.cancel();
    call.await.unwrap();
    pair.invoke(b"hello").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_a_silent_peer_all_fail_after_one_connect_timeout() {
    raise_open_file_limit();
    let pair = Pair::new();
    let (silent, _listener) = silent_peer(&pair);
    let calls = (0..200).map(|_| invoke(&pair.client, &silent, Bytes::new(), BOUND));
    let outcomes = timeout(settings().connect_timeout * 3 / 2, join_all(calls));
    for outcome in outcomes.await.unwrap() {
        check_refused(outcome, "took over 1s");
    }
}

#[tokio::test]
async fn peer_that_responds_but_accepts_no_connection_is_overloaded_and_passes_probes() {
    let pair = Pair::new();
    pair.invoke(b"hello").await.unwrap();
    let real = pair.client.pool.connections_to(&pair.peer).unwrap();
    let mut connection = real.take().unwrap();
    let (busy, _listener) = silent_peer(&pair);
    let connections = pair.client.pool.connections_to(&busy).unwrap();
    tokio::time::pause();
    // Returning a connection is what a call does after a response.
    let responses = async {
        loop {
            sleep(Duration::from_millis(100)).await;
            connections.put(connection);
            connection = connections.take().unwrap();
        }
    };
    let calls = async {
        let outcome = invoke(&pair.client, &busy, Bytes::new(), BOUND).await;
        assert!(
            outcome
                .as_ref()
                .is_err_and(|error| error.to_string().contains("for 5s"))
        );
        check_rejected(outcome, ErrorCode::Overloaded);
        let short = Duration::from_millis(500);
        let outcome = invoke(&pair.client, &busy, Bytes::new(), short).await;
        check_rejected(outcome, ErrorCode::Overloaded);
        pair.client.probe(&busy, short).await.unwrap();
    };
    tokio::select! {
        () = calls => {}
        () = responses => {}
    }
}

#[tokio::test]
async fn idle_connection_expires_after_a_minute() {
    let pair = Pair::new();
    pair.invoke(b"hello").await.unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(61)).await;
    assert_eq!(take_idle(&pair), 0);
}

#[tokio::test]
async fn listener_queues_a_burst_of_connections() {
    raise_open_file_limit();
    let kernel_max = std::fs::read_to_string("/proc/sys/net/core/somaxconn");
    let kernel_max = kernel_max.map_or(128, |text| text.trim().parse().unwrap());
    let sockets = crate::listen::PeerSockets::bind(any_port()).unwrap();
    let mut queued = Vec::new();
    for _ in 0..BURST.min(kernel_max) {
        let connected = timeout(BOUND, TcpStream::connect(sockets.address)).await;
        queued.push(connected.expect("the queue is full").unwrap());
    }
}

#[tokio::test]
async fn connection_without_a_handshake_is_closed() {
    let pair = Pair::new();
    let mut stream = TcpStream::connect(pair.peer.address).await.unwrap();
    // The server accepts in order, so after this it has accepted the silent connection.
    pair.invoke(b"hello").await.unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(6)).await;
    tokio::time::resume();
    let closed = http1::server::wait_for_close(&mut stream);
    timeout(BOUND, closed).await.unwrap();
}
