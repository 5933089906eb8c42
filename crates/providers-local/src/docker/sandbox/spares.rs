//! Keeps spare sandboxes for the networks on which this node has started containers, for as long as it runs any.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Sandbox, image, program_for};
use crate::Error;
use crate::docker::Docker;

/// The sandboxes that no instance has used.
#[derive(Debug, Default)]
pub(in crate::docker) struct Spares {
    pool: Mutex<Pool<Sandbox>>,
    changed: Notify,
}

#[derive(Debug)]
struct Pool<T> {
    /// The spares by the id of their network, each with the time of its start, oldest first.
    networks: HashMap<String, VecDeque<(T, Instant)>>,
    /// When the node last had a container.
    active_at: Instant,
    /// No spare is started before this.
    paused_until: Instant,
}

/// About the length of a start, which a new spare would slow down. In a burst of starts, spares would only add work.
const PAUSE_AFTER_TAKE: Duration = Duration::from_millis(300);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);
/// How long spares stay after the node's last container, so that an idle node leaves its engine empty.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// A sandbox has the name servers that the machine had at its start.
const AGE_MAX: Duration = Duration::from_mins(10);
/// How often to look for expired spares, and for sandboxes whose removal failed.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(2);
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

impl Spares {
    /// Takes a spare for the container with this name. From now on the network gets spares.
    pub(in crate::docker) async fn take(&self, network: &str, user: &str) -> Option<Sandbox> {
        let spare = self.pool.lock().take(network, Instant::now());
        self.changed.notify_one();
        let mut sandbox = spare?;
        sandbox.user = Some(user.to_owned());
        // The only byte of this connection, so the write does not wait.
        let stdin = &mut sandbox.attached.as_mut()?.input;
        stdin.write_all(b"\n").await.ok()?;
        stdin.flush().await.ok()?;
        Some(sandbox)
    }

    /// Forgets a spare that has exited.
    pub(in crate::docker) fn discard(&self, name: &str) {
        for spares in self.pool.lock().networks.values_mut() {
            spares.retain(|(sandbox, _)| sandbox.name != name);
        }
    }

    /// Removes all spares. The next start asks for new ones.
    pub(in crate::docker) fn clear(&self) {
        *self.pool.lock() = Pool::default();
    }
}

/// Starts spares and removes unused sandboxes until the node stops, and then removes the spares.
pub(in crate::docker) async fn maintain_spares(docker: Docker) {
    let shared = &docker.shared;
    let sweeping = shared.setup.stop.run_until_cancelled(async {
        loop {
            shared.engine.wait_until_up().await;
            docker.remove_orphaned_sandboxes().await;
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    });
    tokio::join!(sweeping, refill(&docker));
    shared.spares.clear();
}

async fn refill(docker: &Docker) {
    let setup = &docker.shared.setup;
    let spares = &docker.shared.spares;
    let count = setup.containers.spare_sandboxes;
    let mut program = None;
    while count > 0 && !setup.stop.is_cancelled() {
        let now = Instant::now();
        let has_containers = !docker.shared.instances.is_empty();
        spares.pool.lock().expire(now, has_containers);
        let next = spares.pool.lock().next_start(count);
        let wake_at = match next {
            Some((network, at)) if at <= now => {
                // Do not cancel this when the node stops: the engine would finish creating the spare after the
                // cleanup.
                match add_spare(docker, &network, &mut program).await {
                    Ok(true) => {}
                    Ok(false) => return,
                    Err(error) => {
                        tracing::warn!(%error, "network sandbox not prepared, containers start without one");
                        spares.pool.lock().record_failure(&network, Instant::now());
                    }
                }
                continue;
            }
            Some((_, at)) => at,
            None => now + EXPIRY_INTERVAL,
        };
        tokio::select! {
            () = tokio::time::sleep_until(wake_at) => {}
            () = spares.changed.notified() => {}
            () = setup.stop.cancelled() => {}
        }
    }
}

/// Returns false if this engine gets no sandboxes. `program` is determined for the first one.
async fn add_spare(
    docker: &Docker,
    network: &str,
    program: &mut Option<Vec<u8>>,
) -> Result<bool, Error> {
    if program.is_none() {
        *program = program_for(&docker.shared.engine).await?;
    }
    let Some(program) = program else {
        tracing::info!(
            "network sandboxes are not prepared: they need Docker with runc or crun, on x86-64 or 64-bit Arm"
        );
        return Ok(false);
    };
    let sandbox = Sandbox::start(docker, network, image::NAME, program).await?;
    let spares = &docker.shared.spares;
    spares.pool.lock().add(network, sandbox, Instant::now());
    Ok(true)
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self {
            networks: HashMap::new(),
            active_at: Instant::now(),
            paused_until: Instant::now(),
        }
    }
}

impl<T> Pool<T> {
    fn take(&mut self, network: &str, now: Instant) -> Option<T> {
        self.active_at = now;
        self.paused_until = self.paused_until.max(now + PAUSE_AFTER_TAKE);
        let spares = self.networks.entry(network.to_owned()).or_default();
        spares.pop_front().map(|(spare, _)| spare)
    }

    fn add(&mut self, network: &str, spare: T, now: Instant) {
        if let Some(spares) = self.networks.get_mut(network) {
            spares.push_back((spare, now));
        }
    }

    /// The network may be gone, so only another start on it leads to another attempt.
    fn record_failure(&mut self, network: &str, now: Instant) {
        self.networks.remove(network);
        self.paused_until = now + PAUSE_AFTER_FAILURE;
    }

    fn expire(&mut self, now: Instant, has_containers: bool) {
        if has_containers {
            self.active_at = now;
        } else if now >= self.active_at + IDLE_MAX {
            self.networks.clear();
        }
        for spares in self.networks.values_mut() {
            spares.retain(|(_, started_at)| now < *started_at + AGE_MAX);
        }
    }

    /// The network that lacks most of its `count` spares, and when to start one.
    fn next_start(&self, count: usize) -> Option<(String, Instant)> {
        let (network, spares) = self
            .networks
            .iter()
            .min_by_key(|(_, spares)| spares.len())?;
        (spares.len() < count).then(|| (network.clone(), self.paused_until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool_with_spare() -> (Pool<u8>, Instant) {
        let mut pool = Pool::default();
        let now = Instant::now();
        assert_eq!(pool.next_start(1), None);
        assert_eq!(pool.take("a", now), None);
        assert_eq!(
            pool.next_start(1),
            Some(("a".into(), now + PAUSE_AFTER_TAKE))
        );
        pool.add("a", 7, now);
        assert_eq!(pool.next_start(1), None);
        (pool, now)
    }

    #[test]
    fn spare_is_taken_once_and_on_its_network() {
        let (mut pool, now) = pool_with_spare();
        assert_eq!(
            ["b", "a", "a"].map(|network| pool.take(network, now)),
            [None, Some(7), None]
        );
    }

    #[test]
    fn spares_expire_when_old_or_node_is_idle() {
        for (after, has_containers, is_kept, is_replaced) in [
            (IDLE_MAX / 2, false, true, false),
            (IDLE_MAX, false, false, false),
            (IDLE_MAX, true, true, false),
            (AGE_MAX, true, false, true),
        ] {
            let (mut pool, now) = pool_with_spare();
            pool.expire(now + after, has_containers);
            assert_eq!(pool.next_start(1).is_some(), is_replaced, "{after:?}");
            assert_eq!(pool.take("a", now + after).is_some(), is_kept, "{after:?}");
        }
    }

    #[test]
    fn failure_is_retried_after_pause_and_another_start() {
        let (mut pool, now) = pool_with_spare();
        pool.record_failure("a", now);
        assert_eq!(pool.next_start(2), None);
        pool.take("a", now);
        assert_eq!(
            pool.next_start(2),
            Some(("a".into(), now + PAUSE_AFTER_FAILURE))
        );
    }
}
