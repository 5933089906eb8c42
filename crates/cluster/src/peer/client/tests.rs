use std::assert_matches;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream as streams;
use parking_lot::Mutex;
use peer_requests::Rejection;
use protocol::invocation::{BodyStream, Call, Headers, StartKind};
use protocol::peer::{ReplyOutcome, StreamHead};
use protocol::{Effect, ErrorCode, Failure, Generation, InstanceKey, InvocationId, NodeId, Phases};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::*;
use crate::membership::{LocalState, Member};
use crate::peer::PeerHandler;
use crate::peer::server::{self, PeerServer};

mod burst;
mod drain;
mod duplex;
mod faults;
mod link;
mod requests;
mod stale;
mod stream;

const BOUND: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 1024 * 1024;

/// A handler whose behaviour the payload selects.
#[derive(Debug, Default)]
struct Scenario {
    started: AtomicUsize,
    dropped: AtomicUsize,
    finished: AtomicUsize,
    release: CancellationToken,
    remaining_ms: AtomicUsize,
    /// The pieces of the next response, if it is to be streamed.
    pieces: Mutex<Option<mpsc::UnboundedReceiver<Result<Bytes, Failure>>>>,
}

struct Running<'a>(&'a Scenario);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.dropped.fetch_add(1, Ordering::SeqCst);
    }
}

#[boxed_async]
impl PeerHandler for Scenario {
    async fn invoke(&self, head: InvokeHead, payload: Bytes) -> (ReplyHead, Body) {
        if let Some(call) = head.call.as_deref().filter(|call| call.stream.is_some()) {
            return duplex::answer(call).await;
        }
        let running = Running(self);
        self.started.fetch_add(1, Ordering::SeqCst);
        self.remaining_ms.store(
            usize::try_from(head.remaining_ms).unwrap(),
            Ordering::SeqCst,
        );
        let pieces = self.pieces.lock().take();
        let body = match &payload[..] {
            b"hang" => std::future::pending().await,
            b"panic" => panic!("the test asked for it"),
            b"large" => Bytes::from(vec![7; BODY_BYTES_MAX]),
            b"wait" => {
                self.release.cancelled().await;
                Bytes::from_static(b"released")
            }
            b"flood" => Bytes::from(vec![7; BODY_BYTES_MAX + FRAME_BYTES_MAX + 1]),
            _ => payload,
        };
        std::mem::forget(running);
        self.finished.fetch_add(1, Ordering::SeqCst);
        let outcome = ReplyOutcome::Replied {
            status: 200,
            content_type: None,
            headers: Headers::default(),
            start: StartKind::Warm,
            ended: None,
        };
        let reply = ReplyHead {
            outcome,
            free_slots: 3,
            instances: 2,
            busy: 0,
            phases: Phases::default(),
            stream: pieces.as_ref().map(|_| StreamHead {
                length: None,
                remaining_ms: 5_000,
            }),
        };
        let Some(pieces) = pieces else {
            return (reply, Body::Whole(body));
        };
        let pieces = streams::unfold(pieces, |mut pieces| async move {
            let piece = pieces.recv().await?;
            Some((piece, pieces))
        });
        let deadline = Deadline::at((Instant::now() + BOUND).into_std());
        (reply, Body::Stream(BodyStream::new(None, deadline, pieces)))
    }

    async fn resolve_image(&self, image: &str) -> Option<String> {
        (image == "hello").then(|| "sha256:5".to_owned())
    }

    fn scaling(&self, space: &Space, id: &FunctionId) -> NodeScaling {
        NodeScaling {
            node: format!("node of {space}/{id}"),
            ..NodeScaling::default()
        }
    }

    async fn query(&self, query: Bytes) -> Result<Bytes, Rejection> {
        if query == "hang" {
            self.started.fetch_add(1, Ordering::SeqCst);
            std::future::pending::<()>().await;
        }
        if query == "flood" {
            return Ok(vec![7; frame::QUERY_ANSWER_BYTES_MAX + 1].into());
        }
        match &query[..] {
            b"known" => Ok("answer".into()),
            b"start-job 1" => Err(Rejection::Failed("it broke".into())),
            b"start-job 2" => Err(Rejection::Malformed("no field".into())),
            b"start-job 3" => Err(Rejection::TooLarge),
            _ if query.starts_with(b"standby ") => Ok(query.len().to_string().into()),
            _ => Err(Rejection::Unknown),
        }
    }

    async fn logs(
        &self,
        _: &Space,
        _: &FunctionId,
        follow: bool,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let lines = streams::iter([
            Ok(Bytes::from_static(b"one\n")),
            Ok(Bytes::from_static(b"two\n")),
        ]);
        if follow {
            lines.chain(streams::pending()).boxed()
        } else {
            lines.boxed()
        }
    }
}

/// A caller and a peer that know each other without gossip.
struct Pair {
    client: HttpPeerClient,
    server: PeerServer,
    scenario: Arc<Scenario>,
    peer: Peer,
    client_sees: watch::Sender<Arc<Members>>,
    server_sees: watch::Sender<Arc<Members>>,
    caller: Identity,
    callee: Identity,
    kill: CancellationToken,
    _data_dirs: [TempDir; 2],
}

fn settings() -> ClusterSettings {
    ClusterSettings::default()
}

fn identity() -> (Identity, TempDir) {
    let data_dir = tempfile::tempdir().unwrap();
    (Identity::load(data_dir.path()).unwrap(), data_dir)
}

fn peer(identity: &Identity, address: SocketAddr) -> Peer {
    Peer {
        id: identity.node_id().clone(),
        name: "n2".into(),
        address,
        fingerprint: identity.fingerprint(),
    }
}

fn member(peer: &Peer, is_alive: bool) -> Arc<Members> {
    let state = LocalState {
        allows_processes: false,
        ..crate::membership::scripted::local_state(&peer.name)
    };
    let member = Member {
        id: peer.id.clone(),
        generation: Generation(1),
        is_alive,
        state,
        peer: peer.clone(),
    };
    Arc::new(Members::from([(peer.id.clone(), Arc::new(member))]))
}

fn serve(
    identity: &Identity,
    address: SocketAddr,
    members: watch::Receiver<Arc<Members>>,
    settings: &ClusterSettings,
    kill: &CancellationToken,
) -> (PeerServer, SocketAddr, Arc<Scenario>) {
    let listener = crate::listen::PeerSockets::bind(address).unwrap().calls;
    let address = listener.local_addr().unwrap();
    let scenario = Arc::new(Scenario::default());
    let server = PeerServer::start(server::Args {
        listener,
        identity,
        settings,
        members,
        handler: scenario.clone(),
        body_bytes_max: BODY_BYTES_MAX,
        shutdown: kill.clone(),
    });
    (server.unwrap(), address, scenario)
}

fn any_port() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

impl Pair {
    fn new() -> Self {
        Self::with(&settings())
    }

    fn with(settings: &ClusterSettings) -> Self {
        let (caller, caller_dir) = identity();
        let (callee, callee_dir) = identity();
        let kill = CancellationToken::new();
        let (server_sees, members) = watch::channel(member(&peer(&caller, any_port()), true));
        let (server, address, scenario) = serve(&callee, any_port(), members, settings, &kill);
        let peer = peer(&callee, address);
        let (client_sees, members) = watch::channel(member(&peer, true));
        let client = HttpPeerClient::new(Args {
            identity: &caller,
            settings,
            members,
            body_bytes_max: BODY_BYTES_MAX,
        });
        Self {
            client,
            server,
            scenario,
            peer,
            client_sees,
            server_sees,
            caller,
            callee,
            kill,
            _data_dirs: [caller_dir, callee_dir],
        }
    }

    async fn invoke(&self, payload: &'static [u8]) -> Result<(ReplyHead, Bytes), Error> {
        self.invoke_within(payload, BOUND).await
    }

    async fn invoke_within(
        &self,
        payload: &'static [u8],
        time: Duration,
    ) -> Result<(ReplyHead, Bytes), Error> {
        invoke(&self.client, &self.peer, Bytes::from_static(payload), time).await
    }

    /// Makes a call that accepts a streamed response, and therefore needs a connection of its own.
    async fn invoke_over_http(&self, payload: &'static [u8]) -> Result<Bytes, Error> {
        let call = Call {
            may_stream: true,
            ..Call::default()
        };
        let head = InvokeHead {
            call: Some(Arc::new(call)),
            ..head()
        };
        let deadline = Deadline::at(distant().into_std());
        let invoked = self
            .client
            .invoke(&self.peer, head, payload.into(), deadline);
        Ok(invoked.await?.1.expect_whole().clone())
    }

    /// Returns another client of the same caller, which has no connections yet.
    fn new_client(&self) -> HttpPeerClient {
        HttpPeerClient::new(Args {
            identity: &self.caller,
            settings: &settings(),
            members: self.client_sees.subscribe(),
            body_bytes_max: BODY_BYTES_MAX,
        })
    }

    /// Starts a call and waits until the handler has it.
    async fn in_flight(
        &self,
        payload: &'static [u8],
    ) -> impl Future<Output = Result<(ReplyHead, Bytes), Error>> {
        let before = self.scenario.started.load(Ordering::SeqCst);
        let mut call = Box::pin(self.invoke(payload));
        let started = until("the call arrives", || {
            self.scenario.started.load(Ordering::SeqCst) > before
        });
        tokio::select! {
            outcome = &mut call => panic!("the call ended early: {outcome:?}"),
            () = started => call,
        }
    }
}

async fn invoke(
    client: &HttpPeerClient,
    peer: &Peer,
    payload: Bytes,
    time: Duration,
) -> Result<(ReplyHead, Bytes), Error> {
    let deadline = Deadline::at((Instant::now() + time).into_std());
    let (head, body) = client.invoke(peer, head(), payload, deadline).await?;
    Ok((head, body.expect_whole().clone()))
}

fn head() -> InvokeHead {
    InvokeHead {
        invocation: InvocationId::random(),
        space: Space::default_space(),
        function_id: "hello".parse().unwrap(),
        version: None,
        instance_key: InstanceKey::hash([b"hello".as_slice()]),
        from: NodeId::random(),
        remaining_ms: 0,
        content_type: "application/json".into(),
        call: None,
        may_start: true,
        may_return: false,
        waited_ms: None,
        may_decline: false,
        trace: protocol::invocation::TraceContext::default(),
        caller_remaining_ms: None,
        job: None,
    }
}

fn relay_request() -> relay::Request {
    relay::Request {
        space: Space::default_space(),
        function_id: "db".parse().unwrap(),
        versions: vec![None],
        port: 5432,
        may_wake: false,
    }
}

async fn until(what: &str, mut test: impl FnMut() -> bool) {
    let from = Instant::now();
    while !test() {
        assert!(
            from.elapsed() < BOUND,
            "did not happen within {BOUND:?}: {what}"
        );
        sleep(Duration::from_millis(2)).await;
    }
}

#[track_caller]
fn check_refused(outcome: Result<(ReplyHead, Bytes), Error>, why: &str) {
    let error = outcome.unwrap_err();
    assert_matches!(error, Error::Refused { .. } | Error::Rejected { .. });
    assert_eq!(error.effect(), Effect::Refused);
    assert!(error.to_string().contains(why), "{error}");
}

#[track_caller]
fn check_rejected(outcome: Result<(ReplyHead, Bytes), Error>, code: ErrorCode) {
    let error = outcome.unwrap_err();
    assert_eq!(
        (error.code(), error.effect()),
        (code, Effect::Refused),
        "{error}"
    );
}

/// Returns a deadline that no test reaches.
fn distant() -> Instant {
    Instant::now() + Duration::from_mins(15)
}

#[track_caller]
fn check_interrupted(outcome: Result<(ReplyHead, Bytes), Error>) {
    let error = outcome.unwrap_err();
    assert_matches!(error, Error::Interrupted { .. });
    assert_eq!(error.code(), ErrorCode::Interrupted);
}

#[tokio::test]
async fn payloads_of_any_size_go_there_and_back() {
    let pair = Pair::new();
    for bytes in [0, 1, 100, 16 * 1024, 100 * 1024, BODY_BYTES_MAX] {
        let payload: Bytes = (0..=250).cycle().take(bytes).collect();
        let (head, body) = invoke(&pair.client, &pair.peer, payload.clone(), BOUND)
            .await
            .unwrap();
        assert_eq!((head.free_slots, head.instances), (3, 2));
        assert!(body == payload, "{bytes} bytes came back as {}", body.len());
    }
    let remaining = pair.scenario.remaining_ms.load(Ordering::SeqCst);
    assert!(
        (1..=10_000).contains(&remaining),
        "the peer received {remaining} ms as the remaining time"
    );
}

#[tokio::test]
async fn one_connection_serves_calls_that_follow_each_other() {
    let pair = Pair::with(&ClusterSettings {
        peer_connections_max: 1,
        ..settings()
    });
    for _ in 0..20 {
        pair.invoke(b"hello").await.unwrap();
    }
}

#[tokio::test]
async fn concurrent_calls_run_in_parallel_over_bounded_connections() {
    let pair = Pair::with(&ClusterSettings {
        idle_connections_max: 2,
        ..settings()
    });
    let calls: Vec<_> = (0..8).map(|_| pair.invoke_over_http(b"wait")).collect();
    let all = futures_util::future::join_all(calls);
    let arrived = async {
        until("all calls arrive", || {
            pair.scenario.started.load(Ordering::SeqCst) == 8
        })
        .await;
        pair.scenario.release.cancel();
    };
    let (outcomes, ()) = tokio::join!(all, arrived);
    assert!(
        outcomes
            .into_iter()
            .all(|outcome| outcome.unwrap() == "released")
    );
    let connections = pair.client.pool.connections_to(&pair.peer).unwrap();
    assert!(
        connections.take().is_some()
            && connections.take().is_some()
            && connections.take().is_none()
    );
}

#[tokio::test]
async fn the_deadline_ends_a_call_at_both_ends() {
    let pair = Pair::new();
    let from = Instant::now();
    let error = pair
        .invoke_within(b"hang", Duration::from_millis(300))
        .await
        .unwrap_err();
    assert_matches!(error, Error::Deadline { .. });
    assert!(from.elapsed() >= Duration::from_millis(300));
    until("the handler is dropped", || {
        pair.scenario.dropped.load(Ordering::SeqCst) == 1
    })
    .await;
}

#[tokio::test]
async fn a_caller_that_hangs_up_drops_the_handler() {
    let pair = Pair::new();
    let call = pair.in_flight(b"hang").await;
    drop(call);
    until("the handler is dropped", || {
        pair.scenario.dropped.load(Ordering::SeqCst) == 1
    })
    .await;
    // The other connections of the pool are still usable.
    pair.invoke(b"hello").await.unwrap();
}

#[tokio::test]
async fn images_are_resolved() {
    let pair = Pair::new();
    let deadline = Deadline::at((Instant::now() + BOUND).into_std());
    let digest = pair
        .client
        .resolve_image(&pair.peer, "hello", deadline)
        .await
        .unwrap();
    assert_eq!(digest.as_deref(), Some("sha256:5"));
    assert_eq!(
        pair.client
            .resolve_image(&pair.peer, "other", deadline)
            .await
            .unwrap(),
        None
    );
}

#[tokio::test]
async fn scaling_is_reported() {
    let pair = Pair::new();
    let space = Space::default_space();
    let id = "hello".parse().unwrap();
    let deadline = Deadline::at((Instant::now() + BOUND).into_std());
    let report = pair.client.scaling(&pair.peer, &space, &id, deadline).await;
    assert_eq!(report.unwrap().node, "node of default/hello");
}

#[tokio::test]
async fn output_comes_as_it_is_written() {
    let pair = Pair::new();
    let space = Space::default_space();
    let id = "hello".parse().unwrap();
    let lines = pair
        .client
        .logs(&pair.peer, &space, &id, false)
        .await
        .unwrap();
    let text: Vec<Bytes> = lines.map(Result::unwrap).collect().await;
    assert_eq!(text.concat(), b"one\ntwo\n");
    let mut followed = pair
        .client
        .logs(&pair.peer, &space, &id, true)
        .await
        .unwrap();
    let mut text = Vec::new();
    while text.len() < 8 {
        text.extend_from_slice(
            &timeout(BOUND, followed.next())
                .await
                .unwrap()
                .unwrap()
                .unwrap(),
        );
    }
    assert!(
        timeout(Duration::from_millis(50), followed.next())
            .await
            .is_err(),
        "it goes on until dropped"
    );
    // The loss of the peer ends the output with an error.
    pair.client_sees.send(Arc::default()).unwrap();
    let end = timeout(BOUND, followed.next()).await.unwrap();
    assert!(end.unwrap().is_err());
    assert!(followed.next().await.is_none());
}

#[tokio::test]
async fn probes_have_a_connection_of_their_own() {
    let pair = Pair::with(&ClusterSettings {
        peer_connections_max: 2,
        ..settings()
    });
    let call = pair.in_flight(b"wait").await;
    for _ in 0..10 {
        pair.client.probe(&pair.peer, BOUND).await.unwrap();
    }
    pair.scenario.release.cancel();
    call.await.unwrap();
}
