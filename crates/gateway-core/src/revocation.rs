//! Aborts a long-running response when its caller's access is revoked.

use std::fmt;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use accounts::Caller;
use axum::body::Body;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use http::Response;
use protocol::Failure;
use protocol::invocation::BodyStream;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use crate::answer_body::AnswerBody;
use crate::error::Error;
use crate::shared::GatewayState;

/// The time between two checks of a credential.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks a caller's current permissions.
pub type Authorize = Arc<dyn Fn(&Caller) -> Result<(), Error> + Send + Sync>;

/// A response extension for streams whose client also sends input. Revocation drops such a stream even if the client is
/// not reading.
#[derive(Clone)]
pub struct Interactive {
    /// An access check in addition to the route's.
    pub authorize: Authorize,
    /// Encodes the reason as the end of the body.
    pub last_piece: fn(&Failure) -> Bytes,
}

impl fmt::Debug for Interactive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Interactive").finish_non_exhaustive()
    }
}

/// Forwards a streamed response while the caller's credential is valid and `authorize` accepts it, and then aborts it.
pub fn guard(
    shared: &Arc<GatewayState>,
    caller: Caller,
    authorize: Authorize,
    mut response: Response<AnswerBody>,
) -> Response<AnswerBody> {
    let interactive = response.extensions_mut().remove::<Interactive>();
    let mut checks = vec![authorize];
    checks.extend(
        interactive
            .as_ref()
            .map(|interactive| Arc::clone(&interactive.authorize)),
    );
    let end = revoked(Arc::clone(shared), caller, checks).boxed();
    response.map(|body| match (body, interactive) {
        (AnswerBody::Stream(pieces), _) => {
            let length = pieces.length();
            let deadline = pieces.deadline();
            AnswerBody::Stream(BodyStream::new(
                length,
                deadline,
                cut_at(pieces, end.map(Err)),
            ))
        }
        (body, None) => {
            let end = end.map(|failure| Err(axum::Error::new(failure)));
            let pieces = cut_at(Body::new(body).into_data_stream(), end);
            AnswerBody::Routed(Body::from_stream(pieces))
        }
        (body, Some(Interactive { last_piece, .. })) => {
            let end = end.map(move |failure| Ok(last_piece(&failure)));
            let pieces = Body::new(body).into_data_stream().boxed();
            AnswerBody::Routed(Body::from_stream(forward_until(&shared.tasks, pieces, end)))
        }
    })
}

/// Waits until a caller has lost its access, and returns the reason.
async fn revoked(shared: Arc<GatewayState>, caller: Caller, checks: Vec<Authorize>) -> Failure {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let current = match &shared.accounts {
            Some(accounts) => accounts.recheck(&caller).await.map_err(Failure::from),
            None => Ok(caller.clone()),
        };
        let checked = current.and_then(|caller| {
            let checked = checks.iter().try_for_each(|check| check(&caller));
            checked.map_err(Error::into_failure)
        });
        if let Err(mut failure) = checked {
            failure.message.insert_str(0, "access was revoked: ");
            return failure;
        }
    }
}

/// Stops the stream when `end` resolves, with its output as the last item. No task is needed, because a paused client
/// is checked when it resumes reading.
fn cut_at<T>(
    items: impl Stream<Item = T> + Unpin,
    end: impl Future<Output = T> + Unpin,
) -> impl Stream<Item = T> {
    let mut open = Some((items, end));
    stream::poll_fn(move |context| {
        let Some((items, end)) = &mut open else {
            return Poll::Ready(None);
        };
        let Poll::Ready(last) = end.poll_unpin(context) else {
            return items.poll_next_unpin(context);
        };
        open = None;
        Poll::Ready(Some(last))
    })
}

/// Like `cut_at`, but in a task: a client that stops reading no longer polls the stream, yet may still send input.
fn forward_until<T: Send + 'static>(
    tasks: &TaskTracker,
    mut items: BoxStream<'static, T>,
    end: impl Future<Output = T> + Send + 'static,
) -> BoxStream<'static, T> {
    let (sender, mut receiver) = mpsc::channel(1);
    tasks.spawn(async move {
        let forward = async {
            while let Some(item) = items.next().await {
                if sender.send(item).await.is_err() {
                    break;
                }
            }
        };
        let last = tokio::select! {
            () = forward => return,
            () = sender.closed() => return,
            last = end => last,
        };
        drop(items);
        let _ = sender.send(last).await;
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stream_is_dropped_at_the_end_even_if_nobody_reads() {
        let (source, mut pieces) = mpsc::channel::<Result<u8, Failure>>(3);
        for piece in 1..=3 {
            source.try_send(Ok(piece)).unwrap();
        }
        let items = stream::poll_fn(move |context| pieces.poll_recv(context)).boxed();
        let failure = || Error::unauthorized().into_failure();
        let end = async move {
            tokio::time::sleep(CHECK_INTERVAL).await;
            Err(failure())
        };
        let guarded = forward_until(&TaskTracker::new(), items, end);
        let dropped = tokio::time::timeout(2 * CHECK_INTERVAL, source.closed());
        dropped.await.unwrap();
        assert_eq!(guarded.collect::<Vec<_>>().await, [Ok(1), Err(failure())]);
    }
}
