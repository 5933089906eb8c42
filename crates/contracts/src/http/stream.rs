//! A streamed response, which owns its connection until it finishes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http1::{Connection, RemainingBody, RequestTimeouts};
use protocol::invocation::BodyStream;
use protocol::{Deadline, Failure};
use providers::Error;
use providers::headers::timeout_error;
use providers::output::OwnedRun;
use tokio::time::Instant;

use super::Shared;

/// A streamed answer. Dropping it before its end closes its connection.
pub(super) struct Streaming {
    pub(super) shared: Arc<Shared>,
    pub(super) connection: Box<Connection>,
    pub(super) rest: Box<RemainingBody>,
    /// Whether the connection takes another request after the end, and for how long.
    pub(super) is_reusable: bool,
    pub(super) kept_for: Option<Duration>,
    pub(super) bounds: RequestTimeouts,
    /// The deadline for the whole response.
    pub(super) until: Instant,
    pub(super) run: OwnedRun,
}

impl Streaming {
    pub(super) fn into_body(self) -> BodyStream {
        let length = self.rest.length();
        let until = self.until;
        let pieces = stream::try_unfold(self, |mut streaming| async move {
            match streaming.next().await {
                Ok(Some(piece)) => Ok(Some((piece, streaming))),
                Ok(None) => {
                    streaming.finish();
                    Ok(None)
                }
                Err(error) => Err(Failure::from(&error)),
            }
        });
        BodyStream::new(length, Deadline::at(until.into_std()), pieces)
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let until = self.until;
        let idle_timeout = self.shared.limits.stream_idle_timeout;
        let idle_until = Instant::now() + idle_timeout;
        let piece = self.connection.next(&mut self.rest);
        match tokio::time::timeout_at(until.min(idle_until), piece).await {
            Ok(Ok(piece)) => Ok(piece),
            Ok(Err(error)) => Err(self.shared.failure(error, self.bounds).await),
            Err(_) if idle_until < until => Err(Error::Silent { idle_timeout }),
            Err(_) => Err(timeout_error(self.bounds.limit())),
        }
    }

    fn finish(mut self) {
        self.run.finish();
        if self.connection.is_reusable(self.kept_for) && self.is_reusable {
            self.shared.pool.put(self.connection);
        }
    }
}

#[cfg(test)]
mod tests;
