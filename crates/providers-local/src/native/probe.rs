//! Starts the probe's container in the native runtime. It is never saved, so a restarted node removes it.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use container::{Bridge, Limits, Program, Started};
use tokio::net::unix::pipe::Sender;

use super::background::{DropInBackground, blocking};
use super::networks::Network;
use super::{Native, Shared, instance};
use crate::containers::probe::{Connector, bytes_of};
use crate::containers::programs::connect_program;
use crate::{ProbeFailure, ProbeScope};

const PROGRAM: &str = "probe";
const LIMITS: Limits = Limits {
    memory_bytes: 128 << 20,
    cpus: 1.0,
    pids_max: 16,
};

pub(super) async fn probe(native: &Native, scope: ProbeScope) -> Result<(), ProbeFailure> {
    let setup = &native.0.setup;
    let bridge = native.0.networks.bridge(Network::Open).await;
    let bridge = bridge.map_err(ProbeFailure::start)?;
    let gateway = bridge.as_deref().map(Bridge::gateway);
    let shared = Arc::clone(&native.0);
    let started = blocking(&setup.tasks, move || {
        let started = start(&shared, bridge.as_deref());
        started.map(|started| DropInBackground::new(started, &shared.setup.tasks))
    });
    let started = started.await?.into_inner();
    let _removed_on_drop = DropInBackground::new(started.container, &setup.tasks);
    let mut stdin = Sender::from_owned_fd_unchecked(started.stdin).map_err(ProbeFailure::start)?;
    let (mut stdout, _stderr) =
        instance::open_output(started.output).map_err(ProbeFailure::start)?;
    let connector = Connector {
        input: &mut stdin,
        output: bytes_of(&mut stdout),
    };
    connector.probe(setup, gateway, scope).await
}

fn start(shared: &Shared, bridge: Option<&Bridge>) -> Result<Started, ProbeFailure> {
    let mut sandbox = shared
        .runtime
        .prepare(bridge)
        .map_err(ProbeFailure::start)?;
    let layers = write_layers(sandbox.container().dir())
        .map_err(|error| ProbeFailure::Start(format!("writing to node.data_dir: {error}")))?;
    let has_user_namespace = shared.user_namespace_failure.is_none();
    let mounted = sandbox.mount(&layers, &[], has_user_namespace);
    mounted.map_err(ProbeFailure::start)?;
    let program = Program {
        args: vec![format!("/{PROGRAM}")],
        reads_stdin: true,
        ..Program::default()
    };
    sandbox.start(program, LIMITS).map_err(ProbeFailure::start)
}

/// Creates a layer with the program, and an empty one, which a container with a user namespace needs above it.
fn write_layers(dir: &Path) -> io::Result<[PathBuf; 2]> {
    let layers = ["layer", "shifted"].map(|name| dir.join(name));
    layers.iter().try_for_each(fs::create_dir)?;
    let file = layers[0].join(PROGRAM);
    let program = connect_program(std::env::consts::ARCH).ok_or(io::ErrorKind::Unsupported)?;
    fs::write(&file, program)?;
    fs::set_permissions(file, Permissions::from_mode(0o555))?;
    Ok(layers)
}
