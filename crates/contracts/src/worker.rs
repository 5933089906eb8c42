//! Workers: programs that receive no invocations. A worker is ready once it accepts connections or, if it has no port,
//! once it has stayed up for a while.

mod recovery;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use protocol::{Function, Invocation, Reply};
use providers::{Error, Invoke};
use tokio::time::{Instant, timeout_at};

use crate::InstanceExit;
use crate::ready::{NotReady, ready_until, wait_ready};

/// Frameworks take seconds to load, and only then find that their settings are wrong.
const STEADY_AFTER: Duration = Duration::from_secs(5);

/// How long a check tries to connect to a worker whose start timeout has passed.
const CHECK_TIME_MIN: Duration = Duration::from_secs(2);

/// Explains why a running instance does not accept connections.
pub trait Diagnose: Debug + Send + Sync {
    /// Returns clauses that each begin with a semicolon, or nothing.
    fn diagnose(&self) -> String;
}

/// A running worker. Only a release check invokes it, and succeeds if the worker is still running and listening on its
/// port.
#[derive(Debug)]
pub struct WorkerInstance {
    end: Arc<InstanceExit>,
    /// The address of its container.
    address: Option<SocketAddr>,
    /// The worker's `port`.
    port: Option<u16>,
    /// The end of its start timeout, unless it was adopted.
    ready_by: Option<Instant>,
    started: Instant,
    diagnosis: Option<Box<dyn Diagnose>>,
}

impl WorkerInstance {
    pub fn new(end: Arc<InstanceExit>) -> Self {
        Self {
            end,
            address: None,
            port: None,
            ready_by: None,
            started: Instant::now(),
            diagnosis: None,
        }
    }

    /// A worker in a container, which the node reaches at this address if it has a port.
    pub fn at(function: &Function, address: SocketAddr, end: Arc<InstanceExit>) -> Self {
        Self {
            address: Some(address),
            port: function.private_port(),
            ..Self::new(end)
        }
    }

    /// Sets what explains a failed check of its port.
    pub fn set_diagnosis(&mut self, diagnosis: impl Diagnose + 'static) {
        self.diagnosis = Some(Box::new(diagnosis));
    }

    /// Waits until it accepts a connection or is steady. One that does not listen keeps running: a database may be recovering, and
    /// the port of an earlier record may be unused.
    ///
    /// A database also gets a few seconds to finish its recovery, because it would reject the connections that wait for this start.
    pub async fn wait_until_started<E>(
        &mut self,
        until: Instant,
        ended: impl Future<Output = E>,
    ) -> Result<(), E> {
        self.ready_by = Some(until);
        // An engine accepts at a published port whether or not the worker listens.
        let Some((port, address)) = self
            .port
            .zip(self.address)
            .filter(|(_, address)| !address.ip().is_loopback())
        else {
            return wait_until_steady(until, ended).await;
        };
        let mut ended = pin!(ended);
        let steady_at = until.min(Instant::now() + STEADY_AFTER);
        match wait_ready(address, steady_at, &mut ended).await {
            Err(NotReady::Ended(why)) => return Err(why),
            Err(NotReady::TimedOut(_)) => return Ok(()),
            Ok(_) => {}
        }
        tokio::select! {
            biased;
            steady = wait_until_steady(until, ended) => steady,
            () = recovery::wait(port, address) => Ok(()),
        }
    }

    async fn check_port(&self, function: &Function, deadline: Instant) -> Result<(), Error> {
        let Some((port, address)) = self.port.zip(self.address) else {
            return Ok(());
        };
        let until = self
            .ready_by
            .unwrap_or(deadline)
            .max(Instant::now() + CHECK_TIME_MIN);
        match wait_ready(address, until.min(ready_until(deadline)), self.end.wait()).await {
            Err(NotReady::TimedOut(last)) => {
                // The node's default is not known here.
                let waited = function.own_start_timeout();
                let seconds = waited
                    .unwrap_or_default()
                    .max(self.started.elapsed())
                    .as_secs();
                let diagnosis = self.diagnosis.as_deref().map(Diagnose::diagnose);
                let diagnosis = diagnosis.unwrap_or_default();
                Err(Error::StartFailed {
                    why: format!(
                        "nothing listened on port {port} within {seconds} s ({last}){diagnosis}; a worker with a `port` must listen on \
                         0.0.0.0:{port}, not on 127.0.0.1 or localhost; remove the field if it takes no connections, or raise \
                         limits.startTimeoutSeconds"
                    ),
                })
            }
            Ok(_) => wait_until_recovered(port, address, ready_until(deadline)).await,
            Err(NotReady::Ended(_)) => Ok(()),
        }
    }
}

async fn wait_until_recovered(port: u16, address: SocketAddr, until: Instant) -> Result<(), Error> {
    timeout_at(until, recovery::wait(port, address))
        .await
        .map_err(|_| Error::StartFailed {
            why: format!(
                "the database on port {port} is still recovering: raise limits.startTimeoutSeconds"
            ),
        })
}

/// Waits until a worker counts as ready, but not past `until`. Fails with the result of `ended` if the worker exits
/// first.
pub async fn wait_until_steady<E>(until: Instant, ended: impl Future<Output = E>) -> Result<(), E> {
    let exit = timeout_at(until.min(Instant::now() + STEADY_AFTER), ended).await;
    exit.ok().map_or(Ok(()), Err)
}

#[boxed_async]
impl Invoke for WorkerInstance {
    fn private_address(&self) -> Option<SocketAddr> {
        self.address.filter(|_| self.is_listening())
    }

    /// A failed check does not stop it.
    fn is_listening(&self) -> bool {
        self.end.why().is_none()
    }

    async fn invoke(&self, function: &Function, check: &Invocation) -> Result<Reply, Error> {
        self.check_port(function, check.deadline.instant().into())
            .await?;
        match self.end.why() {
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

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::sync::Notify;
    use tokio::time::sleep;

    use super::*;

    /// A PostgreSQL server that rejects its first clients, as it does during recovery.
    struct Database {
        listener: TcpListener,
        rejections: usize,
        clients: AtomicUsize,
        rejected: Notify,
    }

    impl Database {
        async fn rejecting(rejections: usize) -> Self {
            Self {
                listener: TcpListener::bind("127.0.0.1:0").await.unwrap(),
                rejections,
                clients: AtomicUsize::new(0),
                rejected: Notify::new(),
            }
        }

        async fn serve(&self) {
            loop {
                let (mut stream, _) = self.listener.accept().await.unwrap();
                if !matches!(stream.read(&mut [0; 64]).await, Ok(1..)) {
                    continue;
                }
                if self.clients.fetch_add(1, Ordering::SeqCst) < self.rejections {
                    let _ = stream.write_all(b"E\0\0\0\x13SFATAL\0C57P03\0\0").await;
                    self.rejected.notify_one();
                }
            }
        }

        /// Serves clients until a worker that runs this database has started.
        async fn start(
            &self,
            timeout: Duration,
            ended: impl Future<Output = &'static str>,
        ) -> Result<(), &'static str> {
            let port = self.listener.local_addr().unwrap().port();
            let mut worker = WorkerInstance {
                // This reaches the listener too, but does not look like a port that an engine has published.
                address: Some((Ipv4Addr::UNSPECIFIED, port).into()),
                port: Some(5432),
                ..WorkerInstance::new(Arc::default())
            };
            tokio::select! {
                started = worker.wait_until_started(Instant::now() + timeout, ended) => started,
                () = self.serve() => unreachable!("the server never stops"),
            }
        }
    }

    #[tokio::test]
    async fn start_of_a_database_waits_for_its_recovery() {
        let database = Database::rejecting(2).await;
        let started = database.start(Duration::from_secs(30), pending()).await;
        assert_eq!(started, Ok(()));
        assert_eq!(database.clients.into_inner(), 3);
    }

    #[tokio::test]
    async fn slow_recovery_does_not_fail_the_start() {
        let database = Database::rejecting(usize::MAX).await;
        let started = database.start(Duration::from_millis(200), pending()).await;
        assert_eq!(started, Ok(()));
    }

    #[tokio::test]
    async fn exit_during_recovery_fails_the_start() {
        let database = Database::rejecting(usize::MAX).await;
        let ended = async {
            database.rejected.notified().await;
            "exit code 1"
        };
        let started = database.start(Duration::from_secs(30), ended).await;
        assert_eq!(started, Err("exit code 1"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_early_exit_fails_the_start_of_a_worker() {
        for (exits_after, is_started) in [(4, false), (20, true)] {
            let until = Instant::now() + Duration::from_secs(30);
            let exit = sleep(Duration::from_secs(exits_after));
            assert_eq!(wait_until_steady(until, exit).await.is_ok(), is_started);
        }
    }
}
