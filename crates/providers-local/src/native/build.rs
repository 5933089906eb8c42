//! Runs a build step in a container, and packs its changes as a layer.

mod mask;

use std::convert::identity;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use container::init::{EXIT_CANNOT_RUN, EXIT_NOT_FOUND, missing_program};
use container::{Bridge, Container, Limits, Program, ReadOnlyDir, Started, id_map};
use contracts::exit::KILLED;
use images::{Changes, Config, Image, OwnerMap};
use protocol::image::Blob;
use protocol::package::Digest;
use providers::{BuildLimit, BuildLimits, BuildStep, BuiltLayer, StepOutcome};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::mask::Masker;
use super::background::{DropInBackground, blocking};
use super::disk::DiskUse;
use super::networks::Network;
use super::{Native, Shared, fault, instance};
use crate::Error;
use crate::containers::{SECRETS_DIR, disk};
use crate::output::{Pipes, Stream};

/// What package managers and `useradd` need. These are Docker's defaults without `MKNOD`, `NET_RAW` and `AUDIT_WRITE`, which
/// reach beyond the container's own files and processes.
const CAPABILITIES: [&str; 11] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// A step whose command has started.
struct StartedStep {
    changes: DropInBackground<Changes>,
    started: DropInBackground<Started>,
    masker: Masker,
    /// A lease on the layers, which are read until the changes are packed.
    _image: Arc<Image>,
}

pub(super) async fn run(
    native: &Native,
    step: BuildStep,
    output: mpsc::Sender<Bytes>,
) -> Result<StepOutcome, Error> {
    let limits = step.limits;
    let step = match Box::pin(start(native, step)).await {
        Err(Error::StartFailed { why }) => return Ok(not_started(&why)),
        step => step?,
    };
    // `started.stdin` stays open until this function returns, because the container exits when it closes.
    let started = step.started.into_inner();
    let container = DropInBackground::new(started.container, &native.0.setup.tasks);
    let disk_use = DiskUse::track_build(native, &container, limits.disk_mb);
    let (stdout, stderr) = instance::open_output(started.output)?;
    let changes = step.changes;
    let masker = step.masker;
    let finished = async {
        let exited = async {
            relay(Pipes::new(stdout, stderr), masker, output).await;
            instance::wait(&container).await
        };
        let Ok(exit) = timeout(limits.timeout, exited).await else {
            return Ok(limits.exceeded(BuildLimit::Time, KILLED));
        };
        match i64::from(exit.code) {
            // The kernel ends all other processes of a container before its init process counts as exited.
            0 => pack(native, &container, changes.into_inner(), limits).await,
            code if exit.is_out_of_memory => Ok(limits.exceeded(BuildLimit::Memory, code)),
            code if container.cgroup().has_hit_pids_limit() => {
                Ok(limits.exceeded(BuildLimit::Threads, code))
            }
            code => Ok(failed(code, None)),
        }
    };
    let outcome = disk_use.exceeded.run_until_cancelled(finished).await;
    outcome.unwrap_or_else(|| match disk_use.why.get() {
        Some(why) if why.contains(disk::OVER_LIMIT) => {
            Ok(limits.exceeded(BuildLimit::Disk, KILLED))
        }
        _ => Err(disk_is_full()),
    })
}

async fn start(native: &Native, step: BuildStep) -> Result<StartedStep, Error> {
    let image = native.0.images.ensure_stored(&step.parent).await?;
    let shifted_layers = native.0.images.shifted_layers(&image).await?;
    let bridge = native.0.networks.bridge(Network::Open).await?;
    let shared = Arc::clone(&native.0);
    blocking(&native.0.setup.tasks, move || {
        start_container(&shared, step, image, shifted_layers, bridge.as_deref())
    })
    .await
}

fn start_container(
    shared: &Shared,
    step: BuildStep,
    image: Arc<Image>,
    shifted_layers: Option<Vec<PathBuf>>,
    bridge: Option<&Bridge>,
) -> Result<StartedStep, Error> {
    let secrets = step.secrets.iter().map(|(_, value)| value.expose());
    let masker = Masker::new(secrets).map_err(Error::node_fault)?;
    let has_user_namespace = shifted_layers.is_some();
    let classify =
        |error: container::Error| fault::classify(&shared.runtime, &error, has_user_namespace);
    let prepared = shared.runtime.prepare_build(bridge);
    let mut sandbox = prepared.map_err(Error::node_fault)?;
    // An empty directory creates the mount point of the secrets before changes are tracked, which keeps it out of the layer.
    let mut directories = Vec::new();
    if !step.secrets.is_empty() {
        let source = sandbox.container().dir().join("empty");
        std::fs::create_dir(&source).map_err(Error::node_fault)?;
        let target = SECRETS_DIR.to_owned();
        directories.push(ReadOnlyDir { source, target });
    }
    let layers = shifted_layers.as_ref().unwrap_or(&image.layers);
    sandbox
        .mount(layers, &directories, has_user_namespace)
        .map_err(classify)?;
    let owner_map: OwnerMap = if has_user_namespace {
        id_map::to_container
    } else {
        identity::<u32>
    };
    let container = sandbox.container();
    let changes = Changes::track(container.upper_dir(), &container.root_path(), owner_map)
        .map_err(Error::node_fault)?;
    let limits = Limits {
        memory_bytes: u64::from(step.limits.memory_mb) << 20,
        cpus: step.limits.cpus,
        pids_max: step.limits.threads.into(),
    };
    let started = sandbox.start(program(step, &image.config), limits);
    Ok(StartedStep {
        started: DropInBackground::new(started.map_err(classify)?, &shared.setup.tasks),
        changes: DropInBackground::new(changes, &shared.setup.tasks),
        masker,
        _image: image,
    })
}

fn program(step: BuildStep, image: &Config) -> Program {
    let image_env = image.env().iter().flatten().cloned();
    let working_dir = step.working_dir.or_else(|| image.working_dir().clone());
    let user = step.user.or_else(|| image.user().clone());
    let secrets = step.secrets.into_iter();
    Program {
        args: step.command,
        env: image_env.chain(step.env).collect(),
        working_dir: working_dir.unwrap_or_default(),
        user: user.unwrap_or_default(),
        capabilities: CAPABILITIES.map(str::to_owned).into(),
        secrets_dir: SECRETS_DIR.to_owned(),
        secret_files: secrets
            .map(|(name, value)| (name, value.expose().to_vec()))
            .collect(),
        exits_with_node: true,
        ..Program::default()
    }
}

/// Sends both streams to `output` until they end.
async fn relay(mut pipes: Pipes<Receiver, Receiver>, masker: Masker, output: mpsc::Sender<Bytes>) {
    let output = &output;
    let send = |masked: Vec<u8>| async move {
        if !masked.is_empty() {
            // The step goes on without a reader.
            let _ = output.send(masked.into()).await;
        }
    };
    let mut stdout = masker.clone();
    let mut stderr = masker;
    while let Some((stream, piece)) = pipes.next().await {
        let masked = match stream {
            Stream::Stdout => stdout.push(piece),
            _ => stderr.push(piece),
        };
        send(masked).await;
    }
    send([stdout.finish(), stderr.finish()].concat()).await;
}

async fn pack(
    native: &Native,
    container: &Container,
    changes: Changes,
    limits: BuildLimits,
) -> Result<StepOutcome, Error> {
    let limit_bytes = u64::from(limits.disk_mb) << 20;
    // Below the reserve, the node would stop instances.
    let spare_bytes = disk::spare_bytes(container.dir(), native.0.setup.containers.disk_reserve);
    let packed = changes.pack(container.dir().to_owned(), limit_bytes.min(spare_bytes));
    match packed.await {
        Ok(layer) => Ok(StepOutcome::Built(BuiltLayer {
            file: layer.file,
            blob: Blob {
                sha256: Digest(layer.sha256),
                size: layer.size,
            },
        })),
        Err(images::Error::TooLarge { .. }) if spare_bytes < limit_bytes => Err(disk_is_full()),
        Err(images::Error::TooLarge { .. }) => Ok(limits.exceeded(BuildLimit::Disk, 0)),
        Err(images::Error::Invalid(why)) => {
            let reason = format!("the step's files cannot be stored as a layer: {why}");
            Ok(failed(0, Some(reason)))
        }
        Err(error) => Err(Error::node_fault(error)),
    }
}

/// Uses the exit codes of a shell.
fn not_started(why: &str) -> StepOutcome {
    match missing_program(why) {
        Some(reason) => failed(EXIT_NOT_FOUND.into(), Some(reason.to_owned())),
        None => failed(EXIT_CANNOT_RUN.into(), Some(why.to_owned())),
    }
}

fn failed(code: i64, reason: Option<String>) -> StepOutcome {
    StepOutcome::Failed {
        code,
        limit: None,
        reason,
    }
}

fn disk_is_full() -> Error {
    Error::node_fault(
        "the build step would leave less free disk space than containers.disk_reserve",
    )
}
