//! Ends a long response when its caller loses the access that it began with.

use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use config::settings::Secret;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::{HeaderMap, header};
use protocol::Failure;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use crate::error::Error;
use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks the caller of a request again and again.
#[derive(Debug)]
pub struct AccessWatch {
    shared: Arc<Shared>,
    caller: Caller,
    /// The admin token of a managed cluster, which can be rotated while the node runs.
    admin_token: Option<Secret>,
}

impl AccessWatch {
    /// Call it as soon as the request is admitted.
    pub fn new(shared: &Arc<Shared>, caller: &Caller, fields: &HeaderMap) -> Self {
        let value = fields
            .get(header::AUTHORIZATION)
            .and_then(|it| it.to_str().ok());
        let token = value
            .and_then(|it| it.split_once(' '))
            .map(|(_, token)| token.trim());
        Self {
            shared: Arc::clone(shared),
            caller: caller.clone(),
            admin_token: token.filter(|it| is_rotatable(shared, it)).map(Secret::new),
        }
    }

    /// Passes a stream on while the caller's credential lasts and `authorize` accepts the caller as it is then. Otherwise it drops
    /// the stream, even if the client reads nothing, and ends with the reason.
    pub fn guard<T: Send + 'static>(
        self,
        items: BoxStream<'static, Result<T, Failure>>,
        authorize: impl Fn(&Shared, &Caller) -> Result<(), Error> + Send + 'static,
    ) -> BoxStream<'static, Result<T, Failure>> {
        let tasks = self.shared.tasks.clone();
        let revoked = async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                let current = self.current_caller().await;
                if let Err(error) = current.and_then(|caller| authorize(&self.shared, &caller)) {
                    let mut failure = error.into_failure();
                    failure.message.insert_str(0, "access was revoked: ");
                    return failure;
                }
            }
        };
        forward_until(&tasks, items, Box::pin(revoked))
    }

    async fn current_caller(&self) -> Result<Caller, Error> {
        if (self.admin_token.as_ref()).is_some_and(|it| !is_rotatable(&self.shared, it.expose())) {
            return Err(Error::unauthorized());
        }
        let Some(accounts) = &self.shared.accounts else {
            return Ok(self.caller.clone());
        };
        let current = accounts.recheck(&self.caller).await;
        current.map_err(|denied| Failure::from(denied).into())
    }
}

/// Whether a token is the current admin token of a managed cluster.
fn is_rotatable(shared: &Shared, token: &str) -> bool {
    (shared.machines.get()).is_some_and(|machines| machines.is_admin_token(token.as_bytes()))
}

/// A task owns the stream, since a client that reads nothing polls nothing, but may still send input.
fn forward_until<T: Send + 'static>(
    tasks: &TaskTracker,
    mut items: BoxStream<'static, Result<T, Failure>>,
    end: impl Future<Output = Failure> + Send + 'static,
) -> BoxStream<'static, Result<T, Failure>> {
    let (sender, mut receiver) = mpsc::channel(1);
    tasks.spawn(async move {
        let forward = async {
            while let Some(item) = items.next().await {
                if sender.send(item).await.is_err() {
                    break;
                }
            }
        };
        let failure = tokio::select! {
            () = forward => return,
            () = sender.closed() => return,
            failure = end => failure,
        };
        drop(items);
        let _ = sender.send(Err(failure)).await;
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
            failure()
        };
        let guarded = forward_until(&TaskTracker::new(), items, end);
        let dropped = tokio::time::timeout(2 * CHECK_INTERVAL, source.closed());
        dropped.await.unwrap();
        assert_eq!(guarded.collect::<Vec<_>>().await, [Ok(1), Err(failure())]);
    }
}
