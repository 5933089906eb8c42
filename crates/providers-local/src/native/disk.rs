//! Measures and stops native containers for the limits on disk space.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use boxed_async::boxed_async;
use container::disk_usage::{deleted_bytes, tree_bytes};
use container::{Cgroup, Container};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Native;
use super::background::blocking;
use crate::containers::disk::{self, DiskUser};

/// The containers whose program runs.
#[derive(Debug, Default)]
pub(super) struct DiskUsers(Mutex<Vec<Weak<DiskUse>>>);

/// The files of one container. They are measured until this is dropped.
#[derive(Debug)]
pub(super) struct DiskUse {
    id: String,
    dir: PathBuf,
    cgroup: Cgroup,
    volume_devices: Vec<u64>,
    is_build: bool,
    tasks: TaskTracker,
    pub(super) limit_mb: OnceLock<u32>,
    /// Set before `exceeded` is cancelled.
    pub(super) why: OnceLock<String>,
    /// Cancelled when the owner of the container must kill it.
    pub(super) exceeded: CancellationToken,
}

impl DiskUsers {
    /// The directories of these containers.
    pub(super) fn dirs(&self) -> HashSet<PathBuf> {
        let users = self.0.lock();
        let running = users.iter().filter_map(Weak::upgrade);
        running.map(|user| user.dir.clone()).collect()
    }
}

impl DiskUse {
    pub(super) fn track(
        native: &Native,
        container: &Container,
        limit_mb: Option<u32>,
        volume_devices: Vec<u64>,
    ) -> Arc<Self> {
        Self::register(native, container, limit_mb, volume_devices, false)
    }

    /// Like [`Self::track`], for a build step.
    pub(super) fn track_build(native: &Native, container: &Container, limit_mb: u32) -> Arc<Self> {
        Self::register(native, container, Some(limit_mb), Vec::new(), true)
    }

    fn register(
        native: &Native,
        container: &Container,
        limit_mb: Option<u32>,
        volume_devices: Vec<u64>,
        is_build: bool,
    ) -> Arc<Self> {
        let tracked = Arc::new(Self {
            id: container.id().to_owned(),
            dir: container.dir().to_owned(),
            cgroup: container.cgroup().clone(),
            volume_devices,
            is_build,
            tasks: native.0.setup.tasks.clone(),
            limit_mb: limit_mb.map(OnceLock::from).unwrap_or_default(),
            why: OnceLock::new(),
            exceeded: CancellationToken::new(),
        });
        let mut users = native.0.disk_users.0.lock();
        users.retain(|user| user.strong_count() > 0);
        users.push(Arc::downgrade(&tracked));
        tracked
    }
}

/// Enforces the limits until the node stops.
pub(super) async fn enforce(native: Native) {
    let shared = &native.0;
    let enforcing = disk::enforce(
        shared.setup.containers.disk_reserve,
        || disk::measure(shared.runtime.dir()),
        || {
            shared
                .disk_users
                .0
                .lock()
                .iter()
                .filter_map(Weak::upgrade)
                .collect()
        },
    );
    shared.setup.stop.run_until_cancelled(enforcing).await;
}

#[boxed_async]
impl DiskUser for Arc<DiskUse> {
    fn id(&self) -> &str {
        &self.id
    }

    fn limit_mb(&self) -> Option<u32> {
        self.limit_mb.get().copied()
    }

    fn is_build(&self) -> bool {
        self.is_build
    }

    async fn written_bytes(&self) -> Option<u64> {
        let usage = Arc::clone(self);
        let measure = move || {
            tree_bytes(&usage.dir)
                .saturating_add(deleted_bytes(&usage.cgroup, &usage.volume_devices))
        };
        Some(blocking(&self.tasks, measure).await)
    }

    async fn kill(&self, why: &str) {
        self.why.get_or_init(|| why.to_owned());
        self.exceeded.cancel();
    }

    async fn is_removed(&self) -> bool {
        !self.dir.exists()
    }
}
