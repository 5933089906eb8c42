//! Sandboxes that are prepared ahead: a few for each network in use, and one with its image mounted for each image that started
//! recently. Each serves one instance.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use blob_store::UnpackedPackage;
use container::{Bridge, FirstProcess, Sandbox};
use images::Image;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::background::{DropInBackground, blocking};
use super::networks::Network;
use super::{Native, fault, volumes};
use crate::containers::package::mounts;
use crate::containers::volumes::hostname_for;
use crate::{Error, LaunchSpec};

#[derive(Debug, Default)]
pub(super) struct Spares {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    ready: Vec<Spare>,
    networks: HashSet<Network>,
    /// The kinds of container started within [`IN_USE`] and their start times, most recent first.
    started: Vec<(Kind, Instant)>,
}

#[derive(Debug)]
pub(super) struct Spare {
    pub(super) sandbox: DropInBackground<Sandbox>,
    pub(super) bridge: Option<Arc<Bridge>>,
    pub(super) volume_devices: Vec<u64>,
    kind: Kind,
    /// How the machine was connected when the network was set up.
    is_ipv6_only: bool,
}

#[derive(Debug, Clone)]
struct Kind {
    network: Network,
    /// The image that is mounted.
    image: Option<Arc<Image>>,
    /// The layers with mapped owners, if the container uses a user namespace.
    shifted_layers: Option<Vec<PathBuf>>,
    /// The zip package that is mounted over it.
    package: Option<UnpackedPackage>,
}

/// How long after a start another one of its image is expected.
const IN_USE: Duration = Duration::from_mins(1);
/// How often stale spares are replaced, and failed preparations repeated.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Delays the refill so that it does not compete for CPU with the start that used a spare, or with its first call.
const REFILL_DELAY: Duration = Duration::from_millis(10);

impl Spares {
    /// Keeps spares of this network from now on.
    pub(super) fn request(&self, network: Network) {
        self.state.lock().networks.insert(network);
        self.changed.notify_one();
    }
}

impl State {
    fn take(&mut self, kind: &Kind) -> Option<Spare> {
        let fits = |spare: &Spare| spare.kind == *kind && spare.is_usable();
        let index = self.ready.iter().position(fits)?;
        Some(self.ready.swap_remove(index))
    }

    fn record_start(&mut self, kind: Kind, kinds_max: usize) {
        self.started.retain(|(other, _)| *other != kind);
        self.started.insert(0, (kind, Instant::now()));
        self.started.truncate(kinds_max);
    }

    /// Drops spares that are no longer wanted, and returns one that is missing.
    fn next_missing(&mut self, sandboxes: usize) -> Option<Kind> {
        self.started.retain(|(_, at)| at.elapsed() < IN_USE);
        let plain = self
            .networks
            .iter()
            .map(|&network| (Kind::plain(network), sandboxes));
        let mounted = self.started.iter().map(|(kind, _)| (kind.clone(), 1));
        let wanted: Vec<_> = plain.chain(mounted).collect();
        self.ready.retain(|spare| {
            spare.is_usable() && wanted.iter().any(|(kind, _)| *kind == spare.kind)
        });
        let count = |kind: &Kind| {
            self.ready
                .iter()
                .filter(|spare| spare.kind == *kind)
                .count()
        };
        let missing = wanted
            .into_iter()
            .find(|(kind, wanted)| count(kind) < *wanted);
        missing.map(|(kind, _)| kind)
    }
}

impl Spare {
    fn is_usable(&self) -> bool {
        !self.sandbox.container().has_exited() && self.bridge.iter().all(|bridge| bridge.exists())
    }

    async fn prepare(
        native: &Native,
        network: Network,
        hostname: Option<String>,
        first_process: FirstProcess,
    ) -> Result<Self, Error> {
        let is_ipv6_only = container::is_ipv6_only();
        let bridge = native.0.networks.bridge(network).await?;
        let shared = Arc::clone(&native.0);
        let prepared = blocking(&native.0.setup.tasks, move || {
            // No step of this depends on a function.
            let sandbox = shared
                .runtime
                .prepare_with(bridge.as_deref(), hostname.as_deref(), first_process)
                .map_err(Error::node_fault)?;
            Ok(Self {
                sandbox: DropInBackground::new(sandbox, &shared.setup.tasks),
                bridge,
                volume_devices: Vec::new(),
                kind: Kind::plain(network),
                is_ipv6_only,
            })
        });
        prepared.await
    }

    async fn mount(mut self, native: &Native, kind: Kind) -> Result<Self, Error> {
        let Some(image) = kind.image.clone() else {
            return Ok(self);
        };
        let shared = Arc::clone(&native.0);
        let mounted = blocking(&native.0.setup.tasks, move || {
            let directories = mounts(kind.package.as_ref());
            let has_user_namespace = kind.shifted_layers.is_some();
            let layers = kind.shifted_layers.as_ref().unwrap_or(&image.layers);
            self.sandbox
                .mount(layers, &directories, has_user_namespace)
                .map_err(|error| fault::classify(&shared.runtime, &error, has_user_namespace))?;
            self.kind = kind;
            Ok(self)
        });
        mounted.await
    }
}

impl Kind {
    fn plain(network: Network) -> Self {
        Self {
            network,
            image: None,
            shifted_layers: None,
            package: None,
        }
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|kind| kind.image.as_ref().map(|image| &image.id));
        self.network == other.network
            && own == others
            && self.shifted_layers.is_some() == other.shifted_layers.is_some()
            && mounts(self.package.as_ref()) == mounts(other.package.as_ref())
    }
}

/// Returns a sandbox with the image, the package and the volumes mounted, and does now what was not done ahead.
pub(super) async fn take(
    native: &Native,
    spec: &LaunchSpec,
    network: Network,
    image: &Arc<Image>,
    shifted_layers: Option<Vec<PathBuf>>,
    package: Option<UnpackedPackage>,
) -> Result<Spare, Error> {
    let spares = &native.0.spares;
    let mounted = Kind {
        network,
        image: Some(Arc::clone(image)),
        shifted_layers,
        package,
    };
    let first_process = if spec.function.has_init() {
        FirstProcess::Init
    } else {
        FirstProcess::Program
    };
    if first_process == FirstProcess::Program && spec.volumes.is_empty() {
        let spare = Spare::prepare(native, network, None, first_process).await?;
        return spare.mount(native, mounted).await;
    }
    if !spec.volumes.is_empty() {
        let hostname = Box::pin(hostname_for(native, spec)).await?;
        let mut spare =
            Spare::prepare(native, network, Some(hostname.clone()), first_process).await?;
        let has_user_namespace = mounted.shifted_layers.is_some();
        spare.volume_devices = Box::pin(volumes::give_to(
            native,
            spec,
            &mut spare.sandbox,
            &hostname,
            has_user_namespace,
        ))
        .await?;
        return spare.mount(native, mounted).await;
    }
    let plain = Kind::plain(network);
    let found = {
        let mut state = spares.state.lock();
        state.record_start(
            mounted.clone(),
            native.0.setup.containers.spare_containers_max,
        );
        state.take(&mounted).or_else(|| state.take(&plain))
    };
    spares.request(network);
    let spare = match found.filter(|spare| spare.is_ipv6_only == container::is_ipv6_only()) {
        Some(spare) if spare.kind == mounted => return Ok(spare),
        Some(spare) => spare,
        None => Spare::prepare(native, network, None, FirstProcess::Init).await?,
    };
    spare.mount(native, mounted).await
}

/// Keeps the spares complete until the node stops, and removes them then.
pub(super) async fn maintain(native: Native) {
    let spares = &native.0.spares;
    let mut resolv_conf = container::resolv_conf();
    let refills = async {
        loop {
            let _ = tokio::time::timeout(CHECK_INTERVAL, spares.changed.notified()).await;
            tokio::time::sleep(REFILL_DELAY).await;
            // Each spare has a copy of the name servers, which change when a laptop changes its network.
            if std::mem::replace(&mut resolv_conf, container::resolv_conf()) != resolv_conf {
                spares.state.lock().ready.clear();
            }
            if let Err(error) = refill(&native).await {
                // The next start meets the same error, and reports it.
                tracing::debug!(%error, "spare sandbox not prepared");
            }
        }
    };
    native.0.setup.stop.run_until_cancelled(refills).await;
    *spares.state.lock() = State::default();
}

async fn refill(native: &Native) -> Result<(), Error> {
    let state = &native.0.spares.state;
    let next_missing = || {
        state
            .lock()
            .next_missing(native.0.setup.containers.spare_sandboxes)
    };
    while let Some(kind) = next_missing() {
        let spare = Spare::prepare(native, kind.network, None, FirstProcess::Init).await?;
        let spare = spare.mount(native, kind).await?;
        state.lock().ready.push(spare);
    }
    Ok(())
}
