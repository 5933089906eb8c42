//! The caller's end of a link: calls add their frames to a buffer, and the link's task writes it and hands out the
//! answers. The task never waits for a call, so a slow one delays no other.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use foldhash::HashMap;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::peer::link::{
    BODY_BYTES_MAX, CallId, FRAMES_PER_POLL_MAX, Frame, FrameError, Kind, UNSENT_BYTES_MAX, Wire,
};

/// The state that a link's task shares with the calls.
#[derive(Debug)]
pub(super) struct Link(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The frames that the task has not taken yet.
    output: BytesMut,
    next_call: CallId,
    /// No byte of this call or a later one has been passed to the socket.
    first_unsent: CallId,
    waiting: HashMap<CallId, oneshot::Sender<Answer>>,
    /// The number of [`Call`]s. It includes those that are collecting a held reply.
    calls: usize,
    frames_received: u64,
    /// The link takes no more calls, and closes after the last one.
    is_retired: bool,
    idle_since: Instant,
    task: Option<Waker>,
}

/// How a call on a link ended.
#[derive(Debug)]
pub(super) enum Answer {
    /// The handler's reply.
    Reply(Bytes),
    /// The ticket of a reply that the peer keeps until the [`Call`] is dropped.
    Held(Bytes),
    /// The handler did not see the call.
    NotRun,
    /// The handler may have run.
    Lost(String),
}

/// A call on a link. Dropping it cancels it at the peer.
#[derive(Debug)]
pub(super) struct Call {
    link: Arc<Link>,
    id: CallId,
    answer: oneshot::Receiver<Answer>,
    frames_received_before: u64,
    is_held: bool,
}

impl Link {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            output: BytesMut::new(),
            next_call: 1,
            first_unsent: 1,
            waiting: HashMap::default(),
            calls: 0,
            frames_received: 0,
            is_retired: false,
            idle_since: Instant::now(),
            task: None,
        })))
    }

    /// Sends an invocation; `None` if it is too large, or the link is retired or congested.
    pub(super) fn send(self: &Arc<Self>, head: &[u8], payload: &[u8]) -> Option<Call> {
        let (sender, answer) = oneshot::channel();
        let mut state = self.0.lock();
        if state.is_retired
            || state.output.len() >= UNSENT_BYTES_MAX
            || head.len() + payload.len() > BODY_BYTES_MAX
        {
            return None;
        }
        let id = state.next_call;
        state.next_call += 1;
        state.calls += 1;
        state.waiting.insert(id, sender);
        Frame::write(&mut state.output, Kind::Call, id, &[head, payload]);
        let frames_received_before = state.frames_received;
        wake_task(state);
        Some(Call {
            link: Arc::clone(self),
            id,
            answer,
            frames_received_before,
            is_held: false,
        })
    }

    pub(super) fn is_retired(&self) -> bool {
        self.0.lock().is_retired
    }

    /// Takes no more calls, and closes the link once those in flight have ended.
    pub(super) fn retire(&self) {
        let mut state = self.0.lock();
        state.is_retired = true;
        wake_task(state);
    }

    pub(super) fn has_been_idle_for(&self, time: Duration) -> bool {
        let state = self.0.lock();
        state.calls == 0 && state.idle_since.elapsed() >= time
    }

    /// Exchanges frames until the link is retired and has no calls, or fails. Calls `on_answers` after each batch of
    /// answers.
    pub(super) async fn run<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut wire: Wire<S>,
        on_answers: impl Fn(),
    ) -> io::Result<()> {
        // Reading comes first, so that no call is written to a connection that is known to be closed.
        let running = poll_fn(|cx| {
            if self.receive(&mut wire, cx)? > 0 {
                on_answers();
            }
            self.poll_send(&mut wire, cx)
        });
        // `receive` bounds the work of one poll. With tokio's budget, a flood of answers could prevent all writes.
        tokio::task::unconstrained(running).await
    }

    /// Ends the calls that still wait, after the link's task has stopped.
    pub(super) fn close(&self, why: &str) {
        let mut state = self.0.lock();
        state.is_retired = true;
        state.output = BytesMut::new();
        let first_unsent = state.first_unsent;
        for (id, sender) in state.waiting.drain() {
            let answer = if id >= first_unsent {
                Answer::NotRun
            } else {
                Answer::Lost(why.to_owned())
            };
            let _ = sender.send(answer);
        }
    }

    /// Hands out the frames that have arrived, and returns their number.
    fn receive<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        wire: &mut Wire<S>,
        cx: &mut Context<'_>,
    ) -> io::Result<usize> {
        for count in 0..FRAMES_PER_POLL_MAX {
            match wire.poll_receive(cx)? {
                Poll::Ready(Some(frame)) => self.deliver(frame)?,
                Poll::Ready(None) => return Err(io::Error::other("the connection was closed")),
                Poll::Pending => return Ok(count),
            }
        }
        cx.waker().wake_by_ref();
        Ok(FRAMES_PER_POLL_MAX)
    }

    fn deliver(&self, frame: Frame) -> Result<(), FrameError> {
        let answer = match frame.kind {
            Kind::Reply => Answer::Reply(frame.body),
            Kind::Held => Answer::Held(frame.body),
            Kind::Declined => Answer::NotRun,
            Kind::Lost => Answer::Lost("its handler of the call panicked".into()),
            Kind::Closing => {
                self.retire();
                return Ok(());
            }
            Kind::Call | Kind::Cancel | Kind::Ready => {
                return Err(FrameError::Unexpected(frame.kind));
            }
        };
        let mut state = self.0.lock();
        state.frames_received += 1;
        // A call that was cancelled while its answer was in transit has no sender. Sending under the lock ensures that
        // a call that is being dropped finds either its sender or its answer.
        if let Some(sender) = state.waiting.remove(&frame.call) {
            let _ = sender.send(answer);
        }
        Ok(())
    }

    /// Writes the frames of the calls. It is ready when the link should close.
    fn poll_send<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        wire: &mut Wire<S>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let is_sent = wire.poll_send(cx)?.is_ready();
            let mut state = self.0.lock();
            if state.is_retired && state.calls == 0 {
                return Poll::Ready(Ok(()));
            }
            if !is_sent || state.output.is_empty() {
                state.task = Some(cx.waker().clone());
                return Poll::Pending;
            }
            ready!(wire.poll_join_batch(cx));
            state.first_unsent = state.next_call;
            std::mem::swap(&mut state.output, &mut wire.output);
        }
    }
}

impl Call {
    /// Waits for the peer's answer; `None` if the deadline passes first.
    pub(super) async fn answer(&mut self, deadline: Instant) -> Option<Answer> {
        let Ok(answer) = timeout_at(deadline, &mut self.answer).await else {
            // A firewall may have dropped the connection silently, and later calls must not be lost in it too.
            if self.link.0.lock().frames_received == self.frames_received_before {
                self.link.retire();
            }
            return None;
        };
        self.is_held = matches!(answer, Ok(Answer::Held(_)));
        Some(answer.expect("a sender is dropped unused only together with its call"))
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut state = self.link.0.lock();
        // The answer may have arrived without being read.
        let is_held = self.is_held || matches!(self.answer.try_recv(), Ok(Answer::Held(_)));
        state.calls -= 1;
        if state.calls == 0 {
            state.idle_since = Instant::now();
        }
        let is_at_peer = state.waiting.remove(&self.id).is_some() || is_held;
        if is_at_peer {
            Frame::write(&mut state.output, Kind::Cancel, self.id, &[]);
        }
        if is_at_peer || state.is_retired {
            wake_task(state);
        }
    }
}

fn wake_task(mut state: MutexGuard<'_, State>) {
    let task = state.task.take();
    drop(state);
    if let Some(task) = task {
        task.wake();
    }
}
