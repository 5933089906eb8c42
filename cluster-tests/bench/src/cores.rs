//! Assigns processor cores: one to the load generator, and another to all servers.

use anyhow::Context;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// The cores of a run. Processes inherit the cores of the thread that starts them.
#[derive(Debug, Clone)]
pub(super) struct Cores {
    /// The core of the load generator.
    pub(super) generator: usize,
    /// The core that functions, nginx and nodes share.
    pub(super) servers: usize,
    all: CpuSet,
}

impl Cores {
    /// Assigns the cores that this process may use.
    ///
    /// # Errors
    /// When there is only one: the load generator would compete with the servers.
    pub(super) fn of_this_process() -> anyhow::Result<Self> {
        let all = sched_getaffinity(current()).context("read which cores this process may use")?;
        let mut usable = (0..CpuSet::count()).filter(|core| all.is_set(*core).unwrap_or(false));
        let generator = usable.next();
        let servers = usable.next();
        let (Some(generator), Some(servers)) = (generator, servers) else {
            anyhow::bail!(
                "the load generator and the servers need a core each, and there is one core only"
            );
        };
        Ok(Self {
            generator,
            servers,
            all,
        })
    }

    /// Pins the calling thread, and everything it starts from now on, to one core.
    pub(super) fn pin(core: usize) -> anyhow::Result<()> {
        let mut set = CpuSet::new();
        set.set(core)?;
        sched_setaffinity(current(), &set).with_context(|| format!("keep to core {core}"))
    }

    /// Moves the calling thread to the generator's core for the time of `work`.
    pub(super) async fn on_generator<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let before = sched_getaffinity(current())?;
        Self::pin(self.generator)?;
        let outcome = work.await;
        sched_setaffinity(current(), &before)?;
        outcome
    }

    /// Lets the calling thread use all cores again.
    pub(super) fn release(&self) -> anyhow::Result<()> {
        sched_setaffinity(current(), &self.all).context("use all cores again")
    }
}

/// The id that stands for the calling thread.
fn current() -> Pid {
    Pid::from_raw(0)
}
