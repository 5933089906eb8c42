//! Starts the program of a function in a container, whatever its contract.

use std::net::Ipv4Addr;
use std::sync::Arc;

use blob_store::UnpackedPackage;
use container::{Bridge, Limits, Program, Started, WritablePaths};
use contracts::lambda::{Server, invalid_entrypoint};
use images::{Config, Image};
use protocol::function::{ContainerProvider, Contract};
use protocol::{Function, Phases};
use providers::Secrets;
use tokio::time::Instant;

use super::background::{DropInBackground, blocking};
use super::networks::Network;
use super::spares::{self, Spare};
use super::{Native, fault, private_names, start_error};
use crate::callers::InstanceToken;
use crate::containers::user::passwd_entry;
use crate::containers::{
    SECRETS_DIR, environment, micros, package, pids_max, prefer_image_variables, provider,
    start_timeout_error,
};
use crate::{Error, LaunchSpec};

/// A program that was started, with what it needs while it runs.
pub(super) struct StartedProgram {
    pub(super) started: Started,
    pub(super) image: Arc<Image>,
    pub(super) package: Option<UnpackedPackage>,
    pub(super) volume_devices: Vec<u64>,
    pub(super) token: Option<InstanceToken>,
    /// See [`command_template`].
    pub(super) command_template: Program,
    /// The Runtime API server, for the `lambda` contract.
    pub(super) api: Option<Server>,
}

pub(super) async fn start(
    native: &Native,
    spec: &LaunchSpec,
    phases: &mut Phases,
) -> Result<StartedProgram, Error> {
    start_in_time(native, spec, phases, false).await
}

/// Starts a container that only looks for the program.
pub(super) async fn find(native: &Native, spec: &LaunchSpec) -> Result<(), Error> {
    let found = start_in_time(native, spec, &mut Phases::default(), true).await?;
    drop(DropInBackground::new(found.started, &native.0.setup.tasks));
    Ok(())
}

async fn start_in_time(
    native: &Native,
    spec: &LaunchSpec,
    phases: &mut Phases,
    is_dry_run: bool,
) -> Result<StartedProgram, Error> {
    let until = Instant::from_std(spec.deadline.instant());
    let outcome =
        tokio::time::timeout_at(until, create_and_start(native, spec, phases, is_dry_run)).await;
    outcome.unwrap_or_else(|_| Err(start_timeout_error(phases)))
}

async fn create_and_start(
    native: &Native,
    spec: &LaunchSpec,
    phases: &mut Phases,
    is_dry_run: bool,
) -> Result<StartedProgram, Error> {
    let setup = &native.0.setup;
    let function = &spec.function;
    let contract = function.contract().unwrap_or(Contract::Http);
    let (image, pulled) = native
        .0
        .images
        .ensure(&function.space, provider(function)?)
        .await?;
    phases.pull = pulled;

    let began = Instant::now();
    let (spec, package) = package::prepare(setup, spec).await?;
    let spec = &*spec;
    let shifted_layers = if function.has_user_namespace() {
        native.0.images.shifted_layers(&image).await?
    } else {
        None
    };
    let has_user_namespace = shifted_layers.is_some();
    let network = Network::of(function);
    let spare = spares::take(
        native,
        spec,
        network,
        &image,
        shifted_layers,
        package.clone(),
    )
    .await?;
    let address = spare.sandbox.container().address();
    let token = issue_token(native, function, spare.bridge.as_deref(), address);
    if let Some(token) = &token {
        private_names::set_up(native, spec, spare.sandbox.container(), token).await?;
    }
    let api = (contract == Contract::Lambda)
        .then(|| listen(native, spec, &spare))
        .transpose()?;
    phases.create = Some(micros(began));

    let began = Instant::now();
    let variables = api.as_ref().map(|api| {
        let mut variables = api.variables(function);
        let image_env = image.config.env().as_deref().unwrap_or_default();
        prefer_image_variables(function, &mut variables, image_env);
        variables
    });
    // Unlike `function`, the record in `spec` has the variables and the directory of a zip archive.
    let env = environment(
        &spec.function,
        &spec.secrets,
        contract,
        token.as_ref(),
        &variables.unwrap_or_default(),
    )?;
    let limits = Limits {
        memory_bytes: u64::from(function.limits().memory_mb) << 20,
        cpus: function.limits().cpus,
        pids_max: pids_max(setup, function).unsigned_abs(),
    };
    let command_template = command_template(&spec.function, &image.config, env)?;
    let mut program = program(spec, &image.config, command_template.clone(), limits)?;
    let secrets = Arc::clone(&spec.secrets);
    program.extensions_api = api.as_ref().map(Server::address);
    program.is_dry_run = is_dry_run;
    let shared = Arc::clone(&native.0);
    let started = blocking(&setup.tasks, move || {
        match spare.sandbox.into_inner().start(program, limits) {
            Ok(started) => Ok(DropInBackground::new(started, &shared.setup.tasks)),
            // The init process mentions `provider.command` when the program is missing.
            Err(container::Error::Invalid(why))
                if contract == Contract::Lambda && why.contains("provider.command") =>
            {
                Err(invalid_entrypoint(&secrets.redact(&why)))
            }
            Err(container::Error::Invalid(why)) => Err(start_error(secrets.redact(&why))),
            Err(error) => Err(fault::classify(&shared.runtime, &error, has_user_namespace)),
        }
    });
    let started = started.await?.into_inner();
    phases.start = Some(micros(began));
    Ok(StartedProgram {
        started,
        image,
        package,
        volume_devices: spare.volume_devices,
        token,
        command_template,
        api,
    })
}

/// Makes a token for the container at this address; `None` if it may not call the node.
pub(super) fn issue_token(
    native: &Native,
    function: &Function,
    bridge: Option<&Bridge>,
    address: Option<Ipv4Addr>,
) -> Option<InstanceToken> {
    let bridge = bridge.filter(|_| function.sandbox().network)?;
    let callers = &native.0.setup.callers;
    let token = callers.issue_container_token(function, bridge.gateway().into())?;
    token.set_address(address?.into());
    Some(token)
}

/// As on AWS, the Runtime API is on the container's own loopback interface. So it needs no rule in the firewall.
fn listen(native: &Native, spec: &LaunchSpec, spare: &Spare) -> Result<Server, Error> {
    let setup = &native.0.setup;
    let listener = spare.sandbox.listen().map_err(Error::node_fault)?;
    listener.set_nonblocking(true).map_err(Error::node_fault)?;
    let server = listener.try_into().and_then(|listener| {
        Server::new(
            listener,
            &spec.function,
            &setup.lambda.for_start(spec),
            setup.answer_limits,
            &setup.stop,
        )
    });
    let server = server.map_err(Error::node_fault)?;
    server.set_instance_address(server.address().ip());
    Ok(server)
}

/// The settings that the program of an instance shares with the commands that enter it.
pub(super) fn command_template(
    function: &Function,
    image: &Config,
    env: Vec<String>,
) -> Result<Program, Error> {
    let working_dir = provider(function)?.working_directory.as_ref();
    let working_dir = working_dir.or_else(|| image.working_dir().as_ref());
    let user = function.user().or_else(|| image.user().as_deref());
    Ok(Program {
        env: image.env().iter().flatten().cloned().chain(env).collect(),
        working_dir: working_dir.cloned().unwrap_or_default(),
        user: user.unwrap_or_default().to_owned(),
        capabilities: function.sandbox().capabilities,
        ..Program::default()
    })
}

/// Combines the record of a function with the defaults of its image.
fn program(
    spec: &LaunchSpec,
    image: &Config,
    template: Program,
    limits: Limits,
) -> Result<Program, Error> {
    let record = provider(&spec.function)?;
    let sandbox = spec.function.sandbox();
    let files = spec.secrets.files.iter();
    Ok(Program {
        args: arguments(record, image, &spec.secrets),
        passwd_entry: passwd_entry(&spec.function).map(str::to_owned),
        reads_stdin: record.contract == Some(Contract::Stdio),
        terminal: spec.terminal.map(|size| (size.rows, size.columns)),
        volumes: image.volumes().clone().unwrap_or_default(),
        needs_tmp: record.contract == Some(Contract::Lambda),
        read_only_root: sandbox.read_only_root.then_some(WritablePaths {
            // A function that writes too much gets an error instead of being killed.
            tmp_bytes: limits.memory_bytes / 2,
        }),
        shm_mb: spec.function.shm_mb(),
        secrets_dir: SECRETS_DIR.to_owned(),
        secret_mounts: spec.secrets.mounts.clone(),
        secret_files: files
            .map(|(name, value)| (name.clone(), value.expose().to_vec()))
            .collect(),
        ..template
    })
}

/// Docker's rules: an entry point in the record also replaces the command of the image, and `[""]` stands for none.
fn arguments(record: &ContainerProvider, image: &Config, secrets: &Secrets) -> Vec<String> {
    let image_entrypoint = image.entrypoint().as_deref().unwrap_or_default();
    let own_entrypoint = secrets.fill_all(&record.entrypoint);
    let own_command = secrets.fill_all(&record.command);
    let (entrypoint, command) = match (&own_entrypoint[..], &own_command[..]) {
        ([], []) => (image_entrypoint, image.cmd().as_deref().unwrap_or_default()),
        ([], command) => (image_entrypoint, command),
        both => both,
    };
    if entrypoint == [""] {
        command.to_vec()
    } else {
        [entrypoint, command].concat()
    }
}
