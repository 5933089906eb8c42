//! A worker: a program without a port, which is ready once it has stayed up for a while.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use protocol::{Function, Invocation, Reply};
use tokio::time::{Instant, timeout_at};

use super::InstanceExit;
use crate::{Error, Invoke};

/// Frameworks take seconds to load, and only then find that their settings are wrong.
const STEADY_AFTER: Duration = Duration::from_secs(5);

/// A running worker. It gets no invocation; that of a release's check succeeds if it still runs.
#[derive(Debug)]
pub(crate) struct WorkerInstance(pub(crate) Arc<InstanceExit>);

/// Waits until a worker counts as ready, at most until a time. The error is that of `ended`, if it exits before.
pub(crate) async fn wait_until_steady<E>(
    until: Instant,
    ended: impl Future<Output = E>,
) -> Result<(), E> {
    let exit = timeout_at(until.min(Instant::now() + STEADY_AFTER), ended).await;
    exit.ok().map_or(Ok(()), Err)
}

#[async_trait]
impl Invoke for WorkerInstance {
    async fn invoke(&self, _: &Function, _: &Invocation) -> Result<Reply, Error> {
        match self.0.why() {
            Some(why) => Err(Error::StartFailed {
                why: why.to_owned(),
            }),
            None => Ok(Reply {
                status: 200,
                ..Reply::default()
            }),
        }
    }
}
