//! A streamed response, which owns its connection and returns it when finished.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use http1::{RemainingBody, answer};
use protocol::Failure;
use protocol::invocation::{BodyStream, Deadline};
use providers::Error;
use providers::headers::timeout_error;
use providers::output::OwnedRun;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::connection::Connection;
use super::function_error::FunctionError;
use super::report::{Report, Status};
use super::{Bounds, Instance};

/// A streamed body and its connection.
#[derive(Debug)]
pub(super) struct Streaming {
    pub(super) connection: Connection,
    pub(super) rest: RemainingBody,
    pub(super) content_type: Option<String>,
    /// Where the connection goes at the end.
    pub(super) given_back: oneshot::Sender<Connection>,
}

/// A body that is read when it is polled.
struct Reading {
    streaming: Streaming,
    instance: Arc<Instance>,
    bounds: Bounds,
    run: OwnedRun,
    report: Report,
}

impl Streaming {
    pub(super) fn into_body(
        self,
        instance: &Arc<Instance>,
        bounds: Bounds,
        run: OwnedRun,
        report: Report,
    ) -> BodyStream {
        let length = self.rest.length();
        let reading = Reading {
            streaming: self,
            instance: Arc::clone(instance),
            bounds,
            run,
            report,
        };
        let pieces = stream::try_unfold(reading, |mut reading| async move {
            match reading.next().await {
                Ok(Some(piece)) => {
                    reading.report.produced_bytes += piece.len();
                    Ok(Some((piece, reading)))
                }
                Ok(None) => match reading.finish() {
                    None => Ok(None),
                    Some(error) => Err(Failure::from(&error.into_error())),
                },
                Err(error) => Err(Failure::from(&error)),
            }
        });
        BodyStream::new(length, Deadline::at(bounds.until.into_std()), pieces)
    }
}

impl Reading {
    /// Reads the next piece; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Bounds { until, limit } = self.bounds;
        let limits = self.instance.shared.limits;
        let idle_timeout = limits.stream_idle_timeout;
        let left = until.saturating_duration_since(Instant::now());
        let Streaming {
            connection, rest, ..
        } = &mut self.streaming;
        match connection.piece(rest, left.min(idle_timeout)).await {
            Some(Ok(piece)) => Ok(piece),
            Some(Err(answer::Error::TooLarge)) => Err(Error::AnswerTooLarge {
                bytes_max: limits.stream as u64,
            }),
            Some(Err(answer::Error::Malformed(why))) => Err(Error::Malformed { why }),
            Some(Err(answer::Error::Cut)) => {
                let why = "the connection closed before the response was complete";
                Err(self.instance.classify_lost_call(why).await)
            }
            None if idle_timeout < left => Err(Error::Silent { idle_timeout }),
            None => Err(timeout_error(limit)),
        }
    }

    /// Gives the connection back, and returns the error in the body's trailers, if there is one.
    fn finish(self) -> Option<FunctionError> {
        self.instance.shared.note_stream_end(self.bounds.until);
        let Self {
            streaming,
            run,
            mut report,
            ..
        } = self;
        run.finish();
        let rest = streaming.rest;
        let error = FunctionError::from_trailers(|name| rest.trailer(name));
        report.status = if error.is_some() {
            Status::Error
        } else {
            Status::Success
        };
        // A server that has stopped does not take it.
        let _ = streaming.given_back.send(streaming.connection);
        error
    }
}
