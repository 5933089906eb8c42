//! Runs a build step on this node: reserves its memory, passes its output on, and stores its layer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use blob_store::{Packages, StepEntry};
use bytes::Bytes;
use config::Settings;
use config::settings::BuildsSettings;
use protocol::build::{BuiltStep, StepEvent, own_architecture};
use protocol::image::StoredImage;
use protocol::{ErrorCode, InstanceKey};
use providers::{BuildLimit, BuildLimits, BuildStep, BuiltLayer, Launch, StepOutcome};
use tokio::sync::mpsc;

use super::queue::SpaceQueue;
use crate::instances::budget::one_off::{
    OneOffKind, OneOffRefusal, OneOffRequest, OneOffReservation,
};
use crate::requests::{Step, StepError};
use crate::router::site_reader::SiteReader;

/// Enough for a parallel compiler on a large machine.
const THREADS_MAX: u32 = 4096;
/// A step runs with no less than this fraction of `builds.memory`.
const MEMORY_MIN_DIVISOR: u32 = 4;
/// Keeps an event within one line of the response.
const OUTPUT_BYTES_MAX: usize = 32 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const DRAINING: &str = "it is draining";
const PREEMPTED: &str = "a function needs its memory";

/// Runs build steps on this node.
#[derive(Debug)]
pub(crate) struct StepRunner {
    pub(super) node_name: String,
    pub(super) settings: BuildsSettings,
    pub(super) site: SiteReader,
    /// Set when the node begins to shut down.
    is_stopping: Arc<AtomicBool>,
    packages: Option<Packages>,
    queue: SpaceQueue,
}

impl StepRunner {
    pub(crate) fn new(
        settings: &Settings,
        site: SiteReader,
        is_stopping: Arc<AtomicBool>,
        packages: Option<Packages>,
    ) -> Self {
        Self {
            node_name: settings.node.name.clone(),
            settings: settings.builds.clone(),
            site,
            is_stopping,
            packages,
            queue: SpaceQueue::default(),
        }
    }

    pub(super) fn can_build(&self) -> bool {
        self.launch().is_some()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(super) fn free_memory_mb(&self) -> u64 {
        let budget = &self.site.budget;
        budget
            .memory_max_mb()
            .saturating_sub(budget.used().memory_mb)
    }

    pub(super) async fn read_cache(&self, step: &Step) -> Result<Option<BuiltStep>, String> {
        match self.entry(step).filter(|_| !step.request.no_cache) {
            Some(entry) => Box::pin(entry.read())
                .await
                .map_err(|error| error.to_string()),
            None => Ok(None),
        }
    }

    /// Runs a step and caches its result. Dropping the future kills the step.
    pub(super) async fn run(
        &self,
        step: &Step,
        events: &mpsc::Sender<StepEvent>,
    ) -> Result<BuiltStep, StepError> {
        let (Some(launch), Some(entry)) = (self.launch(), self.entry(step)) else {
            return Err(StepError::Unable(
                "it does not use the native runtime".to_owned(),
            ));
        };
        self.check_suitable(&**launch, step).await?;
        let (reservation, memory_mb) = self.reserve(step).await?;
        let (output, mut printed) = mpsc::channel::<Bytes>(1);
        let build = async move {
            let command = async {
                let parent = entry.parent().await?;
                let layers = parent.layers.clone();
                let step = self.describe(step, parent, memory_mb);
                Ok::<_, StepError>((layers, into_layer(launch.build_step(step, output).await)?))
            };
            let (parent, layer) = tokio::select! {
                finished = Box::pin(command) => finished,
                () = reservation.preempted.cancelled() => Err(StepError::Interrupted(PREEMPTED.to_owned())),
                () = until(|| self.is_leaving()) => Err(StepError::Interrupted(DRAINING.to_owned())),
            }?;
            // The reservation makes an identical step wait until this result is cached, unless a function needs the memory.
            let mut write = Box::pin(entry.write(parent, layer.blob, layer.file));
            let written = reservation.preempted.run_until_cancelled(&mut write).await;
            drop(reservation);
            let written = match written {
                Some(written) => written,
                None => write.await,
            };
            written.map_err(StepError::from)
        };
        let name = &self.node_name;
        let forward = async {
            let place = format!("running on node {name} with {memory_mb} MiB of memory");
            note(events, place).await;
            while let Some(bytes) = printed.recv().await {
                for piece in bytes.chunks(OUTPUT_BYTES_MAX) {
                    // The caller notices a client that has left.
                    let _ = events.send(StepEvent::Output(bytes.slice_ref(piece))).await;
                }
            }
        };
        // Only `forward` waits for the client, so one that stops reading holds no memory beyond the time limit.
        let (built, ()) = tokio::join!(Box::pin(build), forward);
        if let Err(StepError::Unable(why)) = &built {
            note(events, format!("node {name} cannot finish the step: {why}")).await;
        }
        built
    }

    fn launch(&self) -> Option<&Arc<dyn Launch>> {
        let launch = self.site.launchers.container.as_ref();
        launch.filter(|launch| launch.can_build())
    }

    fn entry<'a>(&'a self, step: &'a Step) -> Option<StepEntry<'a>> {
        Some(StepEntry {
            packages: self.packages.as_ref()?,
            settings: &self.settings,
            space: &step.space,
            key: step.request.cache_key(step.is_admin),
            request: &step.request,
        })
    }

    fn is_leaving(&self) -> bool {
        self.site.condition.is_leaving() || self.is_stopping()
    }

    async fn check_suitable(&self, launch: &dyn Launch, step: &Step) -> Result<(), StepError> {
        let wanted = &step.request.architecture;
        let own = own_architecture();
        let why = if wanted != own {
            format!("its architecture is {own}, but the image is for {wanted}")
        } else if self.is_leaving() {
            DRAINING.to_owned()
        } else if !step.is_admin
            && let Some(missing) = launch.missing_isolation().await
        {
            format!("it lacks {missing}, so only an admin may run code there")
        } else {
            return Ok(());
        };
        Err(StepError::Unable(why))
    }

    /// Reserves `builds.memory`, or else what is free once idle instances have stopped. Also returns that size in MiB.
    async fn reserve(&self, step: &Step) -> Result<(OneOffReservation, u32), StepError> {
        let busy = |why: &str| StepError::Busy(why.to_owned());
        let budget = &self.site.budget;
        let running = budget.building_spaces();
        if !self.queue.is_next(&step.space, &running) {
            return Err(busy("other steps came first"));
        }
        let key = InstanceKey::hash([rand::random::<[u8; 16]>().as_slice()]);
        let request = |memory_mb| OneOffRequest {
            space: step.space.clone(),
            kind: OneOffKind::Build,
            memory_mb,
        };
        let wanted_mb = (self.settings.memory.as_u64() >> 20).min(budget.memory_max_mb());
        let mut memory_mb = saturating_u32(wanted_mb);
        let min_mb = memory_mb / MEMORY_MIN_DIVISOR;
        let mut reserved = budget.reserve_one_off(key, request(memory_mb)).await;
        // While another step runs, waiting for its memory is better than running with less.
        if matches!(reserved, Err(OneOffRefusal::NoRoom)) && running.is_empty() {
            memory_mb = memory_mb.min(saturating_u32(self.free_memory_mb()));
            if memory_mb >= min_mb {
                reserved = budget.reserve_one_off(key, request(memory_mb)).await;
            }
        }
        let reservation = reserved.map_err(|refusal| match refusal {
            OneOffRefusal::SpaceLimit => busy("other steps came first"),
            OneOffRefusal::NoRoom => busy("it has too little free memory"),
        })?;
        self.queue.remove(&step.space);
        Ok((reservation, memory_mb))
    }

    fn describe(&self, step: &Step, parent: StoredImage, memory_mb: u32) -> BuildStep {
        let request = &step.request;
        let secrets = request.secrets.iter();
        let secrets =
            secrets.map(|(name, secret)| (name.clone(), secret.0.clone().into_bytes().into()));
        let node_cpus = f64::from(self.site.condition.processors().total_millis) / 1000.0;
        BuildStep {
            parent,
            command: request.command.clone(),
            env: request.env.clone(),
            user: request.user.clone(),
            working_dir: request.workdir.clone(),
            secrets: secrets.collect(),
            limits: BuildLimits {
                memory_mb,
                cpus: self
                    .settings
                    .cpus
                    .unwrap_or_else(|| (node_cpus - 1.0).max(1.0)),
                threads: THREADS_MAX,
                disk_mb: saturating_u32(self.settings.disk.as_u64() >> 20),
                timeout: self.settings.timeout,
            },
        }
    }
}

impl From<blob_store::Error> for StepError {
    fn from(error: blob_store::Error) -> Self {
        match error.code() {
            ErrorCode::InvalidRequest => Self::Failed(error.to_string()),
            _ => Self::Unable(error.to_string()),
        }
    }
}

/// Sends a message of the cluster to the client.
pub(super) async fn note(events: &mpsc::Sender<StepEvent>, text: String) {
    // The caller notices a client that has left.
    let _ = events.send(StepEvent::Note(text)).await;
}

/// Resolves soon after a condition begins to hold.
pub(super) async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn into_layer(outcome: Result<StepOutcome, providers::Error>) -> Result<BuiltLayer, StepError> {
    match outcome.map_err(|error| StepError::Unable(error.to_string()))? {
        StepOutcome::Built(layer) => Ok(layer),
        StepOutcome::Failed {
            code,
            limit,
            reason,
        } => {
            let why = reason.unwrap_or_else(|| format!("the step exited with code {code}"));
            let setting = match limit {
                Some(BuildLimit::Memory) => " (builds.memory, or what the node could spare)",
                Some(BuildLimit::Disk) => " (builds.disk)",
                Some(BuildLimit::Time) => " (builds.timeout)",
                Some(BuildLimit::Threads) | None => "",
            };
            Err(StepError::Failed(why + setting))
        }
    }
}

fn saturating_u32(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}
