//! Streams a webhook's response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http1::RequestTimeouts;
use protocol::invocation::BodyStream;
use protocol::{Deadline, Failure};
use tokio::time::Instant;

use super::endpoints::Attempt;
use super::plain::Host;
use super::{WebhookRoute, client};
use crate::{AnswerLimits, Error};
use providers::headers::timeout_error;

/// An answer whose body is streamed; its call is in flight until the end.
pub(super) struct Streaming {
    pub(super) rest: Box<Rest>,
    /// Held, so that the call counts as in flight.
    pub(super) _attempt: Attempt<WebhookRoute>,
    pub(super) limits: AnswerLimits,
    pub(super) bounds: RequestTimeouts,
}

/// The unread rest of a body, and its connection.
#[derive(Debug)]
pub(super) enum Rest {
    Plain {
        host: Arc<Host>,
        connection: Box<http1::Connection>,
        rest: Box<http1::RemainingBody>,
        /// Whether the connection takes another request after the end, and for how long.
        is_reusable: bool,
        kept_for: Option<Duration>,
        bytes_max: usize,
    },
    Client {
        response: reqwest::Response,
        length: Option<u64>,
        bytes_left: u64,
        bytes_max: u64,
    },
}

impl Streaming {
    pub(super) fn into_body(self) -> BodyStream {
        let length = self.rest.length();
        let deadline = Deadline::at(self.bounds.until.into_std());
        let pieces = stream::try_unfold(self, |mut streaming| async move {
            match streaming.next().await {
                Ok(Some(piece)) => Ok(Some((piece, streaming))),
                Ok(None) => {
                    streaming.rest.finish();
                    Ok(None)
                }
                Err(error) => Err(Failure::from(&error)),
            }
        });
        BodyStream::new(length, deadline, pieces)
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let idle_timeout = self.limits.stream_idle_timeout;
        let silent_at = Instant::now() + idle_timeout;
        match tokio::time::timeout_at(
            self.bounds.until.min(silent_at),
            self.rest.next(self.bounds),
        )
        .await
        {
            Ok(outcome) => outcome,
            Err(_) if silent_at < self.bounds.until => Err(Error::Silent { idle_timeout }),
            Err(_) => Err(timeout_error(self.bounds.limit())),
        }
    }
}

impl Rest {
    /// The length of the whole body, if the webhook announced it.
    fn length(&self) -> Option<u64> {
        match self {
            Self::Plain { rest, .. } => rest.length(),
            Self::Client { length, .. } => *length,
        }
    }

    async fn next(&mut self, bounds: RequestTimeouts) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Plain {
                host,
                connection,
                rest,
                bytes_max,
                ..
            } => {
                let piece = connection.next(rest).await;
                piece.map_err(|error| host.failure(error, *bytes_max, bounds))
            }
            Self::Client {
                response,
                bytes_left,
                bytes_max,
                ..
            } => {
                let piece = client::next(response).await?;
                let length = piece.as_ref().map_or(0, |piece| piece.len() as u64);
                match bytes_left.checked_sub(length) {
                    Some(left) => *bytes_left = left,
                    None => {
                        return Err(Error::AnswerTooLarge {
                            bytes_max: *bytes_max,
                        });
                    }
                }
                Ok(piece)
            }
        }
    }

    /// Returns the connection to the pool, after the body was read to its end.
    fn finish(self) {
        if let Self::Plain {
            host,
            mut connection,
            is_reusable,
            kept_for,
            ..
        } = self
            && connection.is_reusable(kept_for)
            && is_reusable
        {
            host.put(connection);
        }
    }
}

#[cfg(test)]
mod tests;
