//! Lets a stopping node wait for the requests that are running now, while it accepts others.
//!
//! It observes connections, so that the warm path counts nothing.

use axum::body::Body;
use gateway_core::{AnswerBody, Endless};
use http::{Response, StatusCode};
use http_body_util::BodyExt;

use super::{Connection, Entry, FIRST_REQUEST_DELAY, OpenFiles};
use crate::listener::Listener;

/// The client connections that had a request in progress at one moment.
#[derive(Debug)]
pub(crate) struct RunningRequests {
    files: OpenFiles,
    connections: Vec<u64>,
}

/// Counts the responses of one connection that never end by themselves, such as WebSockets.
#[derive(Debug, Clone)]
pub(crate) struct EndlessResponses {
    files: OpenFiles,
    connection: u64,
}

/// Counts one endless response until it is dropped.
struct EndlessGuard(EndlessResponses);

impl RunningRequests {
    pub(crate) fn now(files: &OpenFiles) -> Self {
        let connections = files.shared.connections.lock();
        let open = connections.open.iter();
        let busy = open.filter(|(_, open)| open.listener != Listener::Inner && is_busy(open));
        Self {
            files: files.clone(),
            connections: busy.map(|(id, _)| *id).collect(),
        }
    }

    /// Whether each of the connections has since been closed, or seen without a request.
    pub(crate) fn have_finished(&mut self) -> bool {
        let connections = self.files.shared.connections.lock();
        self.connections
            .retain(|id| connections.open.get(id).is_some_and(is_busy));
        self.connections.is_empty()
    }
}

impl EndlessResponses {
    pub(crate) fn of(entry: &Entry) -> Self {
        Self {
            files: entry.files.clone(),
            connection: entry.id,
        }
    }

    /// Counts a response for as long as its body exists, if it is endless.
    pub(crate) fn watch(&self, response: Response<AnswerBody>) -> Response<AnswerBody> {
        if !response.body().is_streamed() || !is_endless(&response) {
            return response;
        }
        self.update(|count| count + 1);
        response.map(|body| EndlessGuard(self.clone()).hold(body))
    }

    fn update(&self, change: fn(usize) -> usize) {
        let mut connections = self.files.shared.connections.lock();
        if let Some(connection) = connections.open.get_mut(&self.connection) {
            connection.endless = change(connection.endless);
        }
    }
}

impl EndlessGuard {
    fn hold(self, body: AnswerBody) -> AnswerBody {
        match body {
            AnswerBody::Pieces(_) => body,
            AnswerBody::Stream(stream) => AnswerBody::Stream(stream.on_end(move |_| drop(self))),
            AnswerBody::Routed(body) => AnswerBody::Routed(Body::new(body.map_err(move |error| {
                let _held = &self;
                error
            }))),
            AnswerBody::Counted(body, permit) => {
                AnswerBody::Counted(Box::new(self.hold(*body)), permit)
            }
        }
    }
}

impl Drop for EndlessGuard {
    fn drop(&mut self) {
        self.0.update(|count| count - 1);
    }
}

/// Whether a connection has a request that will finish, or is so new that its first request may be in transit.
fn is_busy(connection: &Connection) -> bool {
    match connection.idle.idle_since() {
        Some((since, had_request)) => !had_request && since.elapsed() < FIRST_REQUEST_DELAY,
        None => connection.idle.requests() > connection.endless,
    }
}

/// A function's event stream does not count, because many end by themselves, such as the output of a language model.
fn is_endless(response: &Response<AnswerBody>) -> bool {
    response.status() == StatusCode::SWITCHING_PROTOCOLS
        || response.extensions().get::<Endless>().is_some()
}
