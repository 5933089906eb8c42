//! Serves a link. Each call runs in a task of its own, so that a slow one delays no other and all CPUs can work.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use foldhash::HashMap;
use http::Response;
use http_body::Body;
use http1::WhenWoken;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{self, AbortHandle, JoinError, JoinSet};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Shared;
use super::answer::{AnswerBody, run_invocation};
use super::held::Ticket;
use crate::peer::frame::Refusal;
use crate::peer::link::{
    BODY_BYTES_MAX, CallId, FRAMES_PER_POLL_MAX, Frame, FrameError, Kind, UNSENT_BYTES_MAX, Wire,
};

type Outcome = Result<Response<AnswerBody>, Refusal>;

/// The calls of one link. Dropping it cancels them.
struct LinkServer<'a, S> {
    shared: &'a Arc<Shared>,
    wire: Wire<S>,
    tasks: JoinSet<Outcome>,
    /// The call of each task, and its share of `cluster.peer_connections_max`.
    running: HashMap<task::Id, (CallId, OwnedSemaphorePermit)>,
    calls: HashMap<CallId, CallState>,
    /// Makes a drain wait until the replies in the output are written.
    unsent: Vec<TaskTrackerToken>,
}

enum CallState {
    Running(AbortHandle),
    Held { _ticket: Ticket },
}

/// Serves the link until the caller closes it.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    shared: &Arc<Shared>,
) -> io::Result<()> {
    // The caller closes the link after it has read all replies, so a drain waits for that.
    let _unread = shared.long_responses.token();
    if shared.calls.is_closed() {
        return Ok(());
    }
    let mut server = LinkServer {
        shared,
        wire: Wire::new(stream),
        tasks: JoinSet::new(),
        running: HashMap::default(),
        calls: HashMap::default(),
        unsent: Vec::new(),
    };
    server.write(Kind::Ready, 0, &[]);
    let draining = pin!(shared.draining.cancelled());
    let mut draining = pin!(WhenWoken::new(draining));
    let mut is_closing = false;
    let serving = poll_fn(|cx| {
        if !is_closing && draining.as_mut().poll(cx).is_ready() {
            is_closing = true;
            server.write(Kind::Closing, 0, &[]);
        }
        server.poll_serve(cx)
    });
    // `poll_receive` bounds the work of one poll. With tokio's budget, a flood of calls could prevent all writes.
    task::unconstrained(serving).await
}

impl<S: AsyncRead + AsyncWrite + Unpin> LinkServer<'_, S> {
    /// Does all the work that is possible now. It is ready when the link has ended.
    fn poll_serve(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A caller that reads no replies gets no more calls started.
        let is_congested = self.wire.output.len() >= UNSENT_BYTES_MAX;
        if !is_congested && self.poll_receive(cx)?.is_ready() {
            return Poll::Ready(Ok(()));
        }
        while let Poll::Ready(Some(joined)) = self.tasks.poll_join_next_with_id(cx) {
            self.finish(joined);
        }
        if !is_congested && !self.wire.output.is_empty() && !self.tasks.is_empty() {
            ready!(self.wire.poll_join_batch(cx));
        }
        ready!(self.wire.poll_send(cx))?;
        self.unsent.clear();
        if is_congested {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Handles the frames that have arrived. It is ready when the caller has closed the link.
    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        for _ in 0..FRAMES_PER_POLL_MAX {
            let Some(Frame { kind, call, body }) = ready!(self.wire.poll_receive(cx))? else {
                return Poll::Ready(Ok(()));
            };
            match kind {
                Kind::Call if !self.calls.contains_key(&call) => self.start(call, body),
                Kind::Cancel => self.cancel(call),
                _ => return Poll::Ready(Err(FrameError::Unexpected(kind).into())),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn start(&mut self, call: CallId, message: Bytes) {
        let shared = Arc::clone(self.shared);
        let permit = Arc::clone(&shared.connections).try_acquire_owned();
        let (Ok(token), Ok(permit)) = (shared.admit_call(), permit) else {
            return self.write(Kind::Declined, call, &[]);
        };
        let task = self
            .tasks
            .spawn(async move { run_invocation(&shared, token, message).await });
        self.running.insert(task.id(), (call, permit));
        self.calls.insert(call, CallState::Running(task));
    }

    fn cancel(&mut self, call: CallId) {
        if let Some(CallState::Running(task)) = self.calls.remove(&call) {
            task.abort();
            self.running.remove(&task.id());
        }
    }

    fn finish(&mut self, joined: Result<(task::Id, Outcome), JoinError>) {
        let (task, outcome) = match joined {
            Ok((task, outcome)) => (task, Some(outcome)),
            Err(error) => (error.id(), None),
        };
        // A cancelled call gets no answer.
        let Some((call, _permit)) = self.running.remove(&task) else {
            return;
        };
        self.calls.remove(&call);
        match outcome.map(|outcome| outcome.map(Response::into_parts)) {
            None => self.write(Kind::Lost, call, &[]),
            Some(Err(_)) => self.write(Kind::Declined, call, &[]),
            Some(Ok((
                _,
                AnswerBody::Whole {
                    message,
                    call: token,
                },
            ))) if message.size_hint().lower() <= BODY_BYTES_MAX as u64 => {
                self.write(Kind::Reply, call, &message.pieces());
                self.unsent.push(token);
            }
            Some(Ok((parts, body))) => {
                let ticket = self.shared.held.hold(Response::from_parts(parts, body));
                self.write(Kind::Held, call, &[&ticket.encode()]);
                self.calls.insert(call, CallState::Held { _ticket: ticket });
            }
        }
    }

    fn write(&mut self, kind: Kind, call: CallId, pieces: &[&[u8]]) {
        Frame::write(&mut self.wire.output, kind, call, pieces);
    }
}
