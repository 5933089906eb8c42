//! The queue's background tasks: sending heartbeats, responding to other nodes, and sweeping both periodically and on
//! demand.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_nats::{HeaderMap, Message, Subscriber};
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use super::api::RequestError;
use super::dead_index::DlqUsage;
use super::{OpenError, Shared, streams};

/// The payload of a heartbeat: the session is alive, or has ended.
const STATE_ALIVE: &str = "here";
pub(super) const STATE_LEFT: &str = "left";

/// Creates the streams, recovers this node's earlier deliveries, and starts the tasks. If NATS is down, the setup is
/// retried in the background.
pub(super) async fn begin(shared: &Arc<Shared>) -> Result<(), OpenError> {
    let client = shared.api.client();
    let subscribe = async |subject: String| {
        let subscribed = client.subscribe(subject).await;
        subscribed.map_err(|error| OpenError::Connect(error.to_string()))
    };
    let nodes = subscribe(shared.names.all_nodes()).await?;
    let requests = subscribe(shared.names.cancel(&shared.session)).await?;
    let is_set_up = match set_up(shared).await {
        Ok(()) => true,
        Err(OpenError::Unavailable(error)) => {
            tracing::warn!(%error, "the queue in NATS is not available yet, retrying: events are answered with 503");
            false
        }
        Err(error) => return Err(error),
    };
    let run = listen(Arc::clone(shared), nodes, requests);
    spawn(shared, run);
    spawn(shared, send_heartbeats(Arc::clone(shared)));
    spawn(shared, Arc::clone(shared).run_handovers());
    spawn(shared, Arc::clone(shared).watch_dead_letters());
    spawn(shared, run_sweeps(Arc::clone(shared), is_set_up));
    Ok(())
}

/// Writes all changes, and then announces the end of this session, so that the others take over its deliveries at once.
pub(super) async fn end(shared: &Shared, until: Instant) {
    if !shared.sessions.end() {
        return;
    }
    let batches: Vec<_> = shared.held.lock().batches.values().cloned().collect();
    for batch in batches {
        let _ = timeout_at(until, shared.persist_until_done(&batch)).await;
    }
    match publish_state(shared, &shared.session, STATE_LEFT).await {
        Ok(_) => tracing::info!("left the queued deliveries in NATS to the other nodes"),
        Err(failed) => {
            tracing::warn!(error = %failed, "announcing the end of this session failed: other nodes take over its deliveries after the session timeout");
        }
    }
}

fn spawn(shared: &Arc<Shared>, task: impl Future<Output = ()> + Send + 'static) {
    let stop = shared.stop.clone();
    shared.tasks.spawn(stop.run_until_cancelled_owned(task));
}

async fn set_up(shared: &Shared) -> Result<(), OpenError> {
    let result = try_set_up(shared).await;
    *shared.setup_error.lock() = result.as_ref().err().map(OpenError::to_string);
    result
}

async fn try_set_up(shared: &Shared) -> Result<(), OpenError> {
    shared.api.connected(shared.api.deadline()).await?;
    let replicas = streams::ensure(&shared.api, &shared.names, &shared.options).await?;
    shared.replicas.store(replicas, Ordering::Relaxed);
    log_durability(shared, replicas);
    shared.check_reserve().await?;
    send_heartbeat(shared).await?;
    // No other session is known to be dead yet, so this takes over only what this node had before.
    let started = Instant::now();
    shared.sweep().await?;
    shared.sessions.confirm_sweep(started);
    shared.changed.notify_one();
    check_dlq(shared, true).await?;
    let stats = shared.held.lock().stats();
    tracing::info!(
        waiting = stats.waiting,
        dead_letters = stats.dead,
        session = shared.session,
        "the queue in NATS was opened"
    );
    Ok(())
}

/// Logs which failures can still lose accepted deliveries.
fn log_durability(shared: &Shared, replicas: u64) {
    let version = shared.api.version();
    let servers = shared.api.servers();
    match replicas {
        1 => tracing::warn!(
            version,
            servers,
            "NATS acknowledges events before they are on its disk: they survive a crash of the NATS process, but not a power failure, unless the server has `jetstream {{ sync_interval: always }}` (NATS 2.10 and later), which a client cannot see"
        ),
        replicas => tracing::info!(
            version,
            servers,
            replicas,
            "NATS acknowledges events when most replicas have them in memory: they survive a power failure of fewer than half of the replicas"
        ),
    }
}

async fn send_heartbeats(shared: Arc<Shared>) {
    let mut tick = interval(shared.sessions.heartbeat_interval());
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_logged = false;
    loop {
        tick.tick().await;
        if shared.sessions.is_ended() {
            return;
        }
        match send_heartbeat(&shared).await {
            Ok(()) => is_logged = false,
            Err(failed) if !is_logged && !shared.sessions.is_held() => {
                is_logged = true;
                tracing::warn!(error = %failed, "heartbeats of this node do not reach NATS: it starts no deliveries, and other nodes may take them over");
            }
            Err(failed) => tracing::debug!(error = %failed, "a heartbeat did not reach NATS"),
        }
        for session in shared.sessions.newly_dead() {
            tracing::warn!(
                session,
                "no heartbeats from a node, taking over its deliveries"
            );
            shared.sweep.notify_one();
        }
    }
}

async fn send_heartbeat(shared: &Shared) -> Result<(), RequestError> {
    let sent_at = publish_state(shared, &shared.session, STATE_ALIVE).await?;
    if shared.sessions.is_ended() {
        // The last message must be that the session ended.
        return publish_state(shared, &shared.session, STATE_LEFT)
            .await
            .map(|_| ());
    }
    if !shared.sessions.confirm_heartbeat(sent_at) {
        shared.sweep.notify_one();
    }
    Ok(())
}

/// Publishes the state of a session to all nodes, and returns when it was sent.
pub(super) async fn publish_state(
    shared: &Shared,
    session: &str,
    state: &'static str,
) -> Result<Instant, RequestError> {
    let started = Instant::now();
    // A heartbeat that waited longer for a connection would be stale when peers receive it.
    let deadline = shared
        .api
        .deadline()
        .min(started + shared.sessions.heartbeat_interval());
    shared.api.connected(deadline).await?;
    let sent_at = Instant::now();
    let subject = shared.names.node(session);
    let body = Bytes::from_static(state.as_bytes());
    let put = shared
        .api
        .put(&subject, None, HeaderMap::new(), body, deadline);
    put.await?;
    Ok(sent_at)
}

/// Listens to the other nodes, and answers their requests.
async fn listen(shared: Arc<Shared>, mut nodes: Subscriber, mut requests: Subscriber) {
    loop {
        tokio::select! {
            Some(heartbeat) = nodes.next() => {
                if shared.names.session(&heartbeat.subject) == Some(&shared.handover_session()) {
                    continue;
                }
                let has_left = heartbeat.payload == STATE_LEFT;
                if let Some(session) = shared.names.session(&heartbeat.subject)
                    && shared.sessions.record_heartbeat(session, has_left)
                {
                    tracing::info!(session, "a session ended, taking over its deliveries");
                }
                // Sweep on every announcement, because a node hands over its records in rounds.
                if has_left {
                    shared.sweep.notify_one();
                }
            }
            Some(request) = requests.next() => answer(&shared, request),
            else => return,
        }
    }
}

fn answer(shared: &Arc<Shared>, request: Message) {
    let shared_then = Arc::clone(shared);
    let answering = async move {
        let Some(reply) = request.reply else { return };
        let answer = shared_then.answer_cancel_request(&request.payload).await;
        if let Err(error) = shared_then.api.client().publish(reply, answer).await {
            tracing::debug!(%error, "answering a cancel request failed");
        }
    };
    spawn(shared, answering);
}

/// Runs sweeps periodically and on demand.
async fn run_sweeps(shared: Arc<Shared>, mut is_set_up: bool) {
    let mut pace = interval(shared.options.settings.sweep_interval);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace.reset();
    let mut soon = interval(shared.sessions.heartbeat_interval());
    soon.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_due = true;
    let mut is_age_due = true;
    let mut listened_from = None;
    let mut last_error = None;
    loop {
        tokio::select! {
            () = shared.sweep.notified() => is_due = true,
            _ = pace.tick() => (is_due, is_age_due) = (true, true),
            _ = soon.tick() => {}
        }
        // Every live node has sent a heartbeat by now, so the records of all others can be taken over.
        if let Some(from) = shared.sessions.observing_since()
            && listened_from.replace(from) != Some(from)
        {
            is_due = true;
        }
        if shared.sessions.is_ended() {
            return;
        }
        if !is_set_up {
            match set_up(&shared).await {
                Ok(()) => is_set_up = true,
                Err(OpenError::Unavailable(error)) => {
                    tracing::debug!(%error, "the queue in NATS is not available yet");
                }
                Err(error) => {
                    // Logged once for each reason, as this is retried every few seconds.
                    let why = Some(error.to_string());
                    if last_error != why {
                        tracing::error!(%error, "the queue cannot be used: events are answered with 503");
                        last_error = why;
                    }
                }
            }
            continue;
        }
        if is_due {
            is_due = !run_sweep(&shared).await;
        }
        if let Err(failed) = shared.check_reserve().await {
            tracing::debug!(error = %failed, "checking the room in the stream failed");
        }
        match check_dlq(&shared, is_age_due).await {
            Ok(()) => is_age_due = false,
            Err(failed) => tracing::debug!(error = %failed, "checking dead letters failed"),
        }
    }
}

/// Runs a sweep; false when another one must follow soon.
async fn run_sweep(shared: &Shared) -> bool {
    let started = Instant::now();
    match shared.sweep().await {
        Ok(is_all) => {
            shared.sessions.confirm_sweep(started);
            shared.changed.notify_one();
            is_all
        }
        Err(failed) => {
            tracing::debug!(error = %failed, "a sweep failed");
            false
        }
    }
}

/// Counts the dead letters, and with `by_age` deletes the expired ones. If this node changes their number meanwhile, the
/// next call counts them.
async fn check_dlq(shared: &Shared, by_age: bool) -> Result<(), RequestError> {
    let version = shared.held.lock().dead_version();
    let info = shared.api.stream(&shared.names.dead).await?;
    let stream = info.unwrap_or_default();
    let Some(usage) = DlqUsage::of(&stream) else {
        return Ok(());
    };
    if let Some(version) = version {
        let mut held = shared.held.lock();
        held.set_dead_count(usage.count(), version);
        shared.meters.update(&mut held);
    }
    if by_age {
        shared.trim().await?;
    }
    Ok(())
}

/// Sends a request to another node. If that node is gone, NATS answers at once.
pub(super) async fn request(
    shared: &Shared,
    subject: String,
    payload: String,
) -> Result<Bytes, RequestError> {
    let response = shared.api.client().request(subject, payload.into());
    match timeout_at(shared.api.deadline(), response).await {
        Ok(Ok(answer)) => Ok(answer.payload),
        Ok(Err(error)) => Err(RequestError::Unavailable(error.to_string())),
        Err(_) => Err(RequestError::Unknown(
            "the node that holds it does not answer".to_owned(),
        )),
    }
}
