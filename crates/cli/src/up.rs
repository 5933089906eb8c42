//! `hearth up`: deploys an application, or builds, registers and invokes a single function. A live function is replaced
//! only after the new version responds successfully.

use std::time::{Duration, SystemTime};

use clap::Args;
use manifest::{Artifact, Manifest, Project, is_ours};
use protocol::{Function, FunctionId, Reason, Space};
use reqwest::StatusCode;
use reqwest::header::{ETAG, HeaderMap, HeaderValue};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::Instant;

use self::trial::Trial;
use crate::api::{Api, ApiPath, is_loopback, paths};
use crate::build::{self, ImageOptions, Source};
use crate::console::Console;
use crate::engine::Engine;
use crate::failure::{Exit, Failure};
use crate::function::{has_volumes, invoke};
use crate::image::progress::Progress;
use crate::image::send;
use crate::options::Options;
use crate::replaced::FieldChanges;
use crate::{placement, program};

mod application;
mod candidate;
mod explain;
mod images;
mod output;
pub(crate) mod pin;
mod pulled;
mod secrets;
mod seeds;
mod trial;
mod workflow;

const EXAMPLES: &str = "\
Examples:
  hearth up
  # Without a container engine, on a local node that allows local commands.
  hearth up --process
  # Preview a deploy to staging, then run it.
  hearth up --environment staging --dry-run
  hearth up --environment staging
  hearth up --payload '{\"name\": \"Ada\"}'
  # Deploy to a remote cluster, uploading only the missing layers.
  hearth up --api https://node1.example.com:4001
  # Push the image to a registry instead, for the nodes to pull.
  hearth up --push registry.example.com/team/hello \\
    --api https://node1.example.com:4001 --no-invoke

An application switches to a new release after all its new versions have passed their checks. The release continues even if you interrupt the command.

A single function is replaced only after its new version passes its check, and its new instances are ready. If either fails, the old version keeps serving. The check invokes the function with its payload. Without a payload, it only starts an instance.

A single durable function is tested until its workflow first waits. The test execution keeps running if the function is new, and is \
cancelled otherwise. The image is published as a version, so running executions keep their code.

The function's result goes to standard output. Details of the build and the invocation go to standard error.

Exit codes:
  0 success, 1 the build, the API or the function failed, 64 invalid usage or hearth.toml,
  69 no container engine or no response from the node, 77 not authorised,
  130 stopped by Ctrl-C, the old version stays in service";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct UpArgs {
    #[command(flatten)]
    source: Source,

    #[command(flatten)]
    how: ImageOptions,

    /// Run functions as local processes instead of containers, using `process.command` or else `command` in hearth.toml
    #[arg(long, conflicts_with = "push")]
    process: bool,

    /// With `--process`, never run a container's `command`; `hearth dev` passes this if it chose `--process` by itself
    #[arg(long, requires = "process", hide = true)]
    only_process_commands: bool,

    /// Let the cluster pull the images in `image.from`, even if docker or podman is installed
    #[arg(long, conflicts_with = "process")]
    cluster_pull: bool,

    /// Update the images in `image.from`, instead of keeping the live ones
    #[arg(long, conflicts_with = "process")]
    pull: bool,

    /// JSON payload to test a single function with [default: the payload in hearth.toml]
    #[arg(long, value_name = "JSON", allow_hyphen_values = true)]
    payload: Option<String>,

    /// Replace existing functions immediately, without testing the new versions
    #[arg(long, conflicts_with = "payload")]
    no_invoke: bool,

    /// Replace functions with the same IDs even if `hearth up` did not create them for this application
    #[arg(long)]
    replace: bool,

    /// Deploy this environment from the `environments` table in hearth.toml
    #[arg(long, value_name = "NAME")]
    environment: Option<String>,

    /// Show what deploying the application would change and invoke, without changing the cluster
    #[arg(long)]
    dry_run: bool,

    /// Also serve each domain of the application as DOMAIN.localhost, as `hearth dev` does
    #[arg(long)]
    localhost: bool,

    /// Wait up to a minute if another release is in progress
    #[arg(long)]
    wait: bool,

    /// Deploy without asking, even if files are discarded, another volume takes the place of one with data, or waiting work loses its order
    #[arg(long)]
    yes: bool,
}

/// Deploys the application, or builds, registers and invokes the function.
///
/// # Errors
/// When one of the steps fails. Completed steps are not undone.
pub(crate) async fn run(
    options: &Options,
    args: &UpArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut project = Project::read(&args.source.dir, args.environment.as_deref())?;
    if args.process && !args.only_process_commands {
        project
            .functions_mut()
            .iter_mut()
            .for_each(Manifest::fall_back_to_command);
    }
    let manifest = match project {
        Project::Function(manifest) => manifest,
        Project::Application(read) => {
            return Box::pin(application::run(options, args, &read, console)).await;
        }
    };
    if args.dry_run {
        let message =
            "--dry-run is for an application, but hearth.toml describes a single function";
        return Err(Failure::usage(message));
    }
    check_inputs(options, &manifest, args.process).await?;
    let mut trial = match &args.payload {
        Some(text) => Some(Trial::Invoke(invoke::json(text, "the payload")?)),
        None if args.no_invoke => None,
        None => manifest.version_check().map(Trial::of),
    };
    // If the node does not respond or denies access, the command should fail before the build.
    let before = existing(options, &manifest, args.replace).await?;
    if args.payload.is_none() && !matches!(trial, None | Some(Trial::Start)) {
        if let Some(warning) = manifest.ignored_check_field() {
            options.warnings.add(&warning);
        }
        let id = manifest.id();
        if before.is_some() && manifest.has_default_trial() && is_scheduled_job(options, id).await?
        {
            writeln!(
                console.err,
                "{id} is not invoked, because schedules are its only triggers; `trial = true` in hearth.toml changes that"
            )?;
            trial = None;
        }
    }
    let trial = trial.map(|trial| match trial {
        Trial::Invoke(payload) if manifest.is_durable() => Trial::Workflow {
            payload,
            // Otherwise each change under `hearth dev` would leave another execution.
            keeps_running: before.is_none(),
        },
        trial => trial,
    });
    let (record, mut unsent) = if args.process {
        compile(&manifest, args.source.build_timeout, console).await?;
        let build = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        (
            manifest.record(&options.space, Artifact::Process(&build))?,
            None,
        )
    } else {
        Box::pin(container_record(options, args, &manifest, console)).await?
    };
    // A local node usually shares our engine and already has the image, but a loopback address could also be a tunnel.
    if let Some(image) = unsent.take_if(|_| !is_loopback(&options.api)) {
        send_image(options, args, &image, console).await?;
    }
    placement::warn_if_unsatisfied(options, &record).await;
    let deployment = Deployment {
        manifest: &manifest,
        before: before.as_ref(),
        record: &record,
        trial: trial.as_ref(),
        is_graceful: !args.no_invoke,
        is_process: args.process,
        has_yes_flag: args.yes,
    };
    let outcome = Box::pin(deploy(options, deployment, console)).await;
    let lacks_image = matches!(&outcome, Err(failure) if failure.field() == Some("provider.image"));
    if let Some(image) = unsent
        && lacks_image
    {
        send_image(options, args, &image, console).await?;
        return Box::pin(deploy(options, deployment, console)).await;
    }
    outcome
}

/// Returns the record of a single function, and the name of its image if only this machine's engine has that.
async fn container_record(
    options: &Options,
    args: &UpArgs,
    manifest: &Manifest,
    console: &mut Console<'_>,
) -> Result<(Vec<u8>, Option<String>), Failure> {
    let id = manifest.id();
    let mut prepared =
        images::prepare(options, args, std::slice::from_ref(manifest), console).await?;
    build::push(&prepared.local, &args.source, &args.how, console).await?;
    let mut record =
        manifest.record_fields(&options.space, Artifact::Image(&prepared.names[id]))?;
    prepared.complete(id, &mut record);
    let unsent = prepared
        .local
        .remove(id)
        .filter(|_| args.how.push.is_none());
    Ok((Value::Object(record).to_string().into_bytes(), unsent))
}

/// The current record of a function, or null if there is none.
async fn live_record(options: &Options, id: &FunctionId) -> Result<Value, Failure> {
    let response = Api::config(options)?
        .call(paths::function(&options.space, id).get())
        .await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(Value::Null);
    }
    response.accept()?.json()
}

/// Checks that a single function has its command or its files, and its secrets.
async fn check_inputs(
    options: &Options,
    manifest: &Manifest,
    is_process: bool,
) -> Result<(), Failure> {
    if is_process {
        manifest.process()?;
    } else {
        manifest.check_build_inputs()?;
    }
    for warning in manifest.file_warnings(is_process) {
        options.warnings.add(&warning);
    }
    secrets::check(options, manifest, is_process).await
}

/// Whether schedules are the only triggers of a single function. Its manifest cannot list triggers, so the cluster is asked.
async fn is_scheduled_job(options: &Options, id: &FunctionId) -> Result<bool, Failure> {
    let api = Api::config(options)?;
    let has = async |path: ApiPath, kind: &'static str| -> Result<bool, Failure> {
        let records = api.request(path.get()).await?.list(kind)?;
        Ok(records
            .iter()
            .any(|record| record["functionId"] == id.as_str()))
    };
    let space = &options.space;
    Ok(has(paths::schedules(space), "schedules").await?
        && !has(paths::subscriptions(space), "subscriptions").await?
        && !has(paths::domains(space), "domains").await?)
}

/// A built function that is ready to register.
#[derive(Clone, Copy)]
struct Deployment<'a> {
    manifest: &'a Manifest,
    before: Option<&'a LiveFunction>,
    record: &'a [u8],
    trial: Option<&'a Trial>,
    /// Whether the old instances serve until their replacements are ready.
    is_graceful: bool,
    is_process: bool,
    has_yes_flag: bool,
}

/// Uploads an image to the space.
async fn send_image(
    options: &Options,
    args: &UpArgs,
    image: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let dir = tempfile::tempdir().map_err(|error| {
        Failure::new(
            Exit::Failed,
            format!("cannot use a temporary file: {error}"),
        )
    })?;
    let archive = dir.path().join("image.tar");
    let engine = Engine::find(args.how.engine.as_deref()).await?;
    writeln!(console.err, "saving {image} to send it")?;
    let saving = Box::pin(engine.save(image, &archive, args.source.build_timeout));
    Progress::new("saving").track(saving, console.err).await?;
    Box::pin(send::send(options, image, &archive, console)).await
}

/// Registers and invokes the function.
async fn deploy(
    options: &Options,
    deployment: Deployment<'_>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let Deployment {
        manifest,
        before,
        record,
        trial,
        is_graceful,
        is_process,
        has_yes_flag,
    } = deployment;
    let id = manifest.id();
    let space = &options.space;
    let is_update = before.is_some_and(|before| !before.is_same(space, record));
    let tried = match trial.filter(|_| is_update) {
        Some(trial) => Some(candidate::invoke(options, id, record, trial, console).await?),
        None => None,
    };
    let is_graceful = is_graceful && is_update;
    let send = |is_confirmed| {
        register(
            options,
            id,
            before,
            record.to_vec(),
            is_graceful,
            is_confirmed,
        )
    };
    let revision = match send(false).await {
        Err(rejection) if rejection.has_reason(Reason::ConfirmationRequired) => {
            crate::confirmation::obtain(rejection, has_yes_flag, console)?;
            send(true).await?
        }
        result => result?,
    };
    let verb = if before.is_none() {
        "registered"
    } else {
        "updated"
    };
    writeln!(console.err, "{verb} {id} in space {space}")?;
    if manifest.is_durable() && !is_process {
        pin::publish(options, id, &revision, "up", console).await?;
    } else if manifest.is_durable() && is_update {
        pin::warn_of_running(options, id, console).await?;
    }
    if let Some(invocation) = tried {
        return invocation.print(options, console);
    }
    let Some(trial) = trial else {
        return Ok(());
    };
    let invocation = trial.run(options, id).await?;
    if let Some(failure) = invocation.failure(|response| invoke::failure(options, id, response)) {
        output::print(options, id, id, &failure, console).await;
        return Err(failure);
    }
    invocation.print(options, console)
}

/// The currently deployed record.
struct LiveFunction {
    revision: HeaderValue,
    record: Value,
}

impl LiveFunction {
    /// Whether the new record is equivalent, in which case the instances keep running.
    fn is_same(&self, space: &Space, record: &[u8]) -> bool {
        let mut existing = self.record.clone();
        if let Some(provider) = existing["provider"].as_object_mut() {
            // The node adds the digest at registration.
            provider.remove("digest");
        }
        let parse = |record: &[u8]| Function::parse(space.as_str(), None, record).ok();
        let existing = parse(existing.to_string().as_bytes());
        existing
            .zip(parse(record))
            .is_some_and(|(existing, mut record)| {
                record.apply_defaults(Some(&existing));
                existing == record
            })
    }
}

/// The existing function, if there is one.
async fn existing(
    options: &Options,
    manifest: &Manifest,
    may_replace: bool,
) -> Result<Option<LiveFunction>, Failure> {
    let space = &options.space;
    let id = manifest.id();
    let path = paths::function(space, id);
    let response = Api::config(options)?.call(path.get()).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    let response = response.accept()?;
    let record = response.json()?;
    if has_volumes(&record) {
        let message = format!(
            "function {id} in space {space} has volumes, and this hearth.toml would run it without them"
        );
        return Err(Failure::new(Exit::Failed, message)
            .hint("`volumes` can only be declared in an application's hearth.toml"));
    }
    if !may_replace && !is_ours(&record) {
        let message =
            format!("function {id} exists in space {space}, but `hearth up` did not register it");
        return Err(Failure::new(Exit::Failed, message)
            .hint("replace it with --replace, or keep it and use another functionId in hearth.toml or another --space"));
    }
    Ok(Some(LiveFunction {
        revision: revision(&response.headers),
        record,
    }))
}

/// Returns a record's `ETag`. Nodes always send one; the fallback matches any revision.
pub(crate) fn revision(headers: &HeaderMap) -> HeaderValue {
    let any = || HeaderValue::from_static("*");
    headers.get(ETAG).cloned().unwrap_or_else(any)
}

/// Builds the program of `process.command`.
async fn compile(
    manifest: &Manifest,
    limit: Duration,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let Some((name, arguments)) = manifest.process()?.build.split_first() else {
        return Ok(());
    };
    let began = Instant::now();
    let mut command = Command::new(name);
    command.args(arguments).current_dir(&manifest.dir);
    program::run(command, limit).await?;
    Ok(writeln!(
        console.err,
        "built the program in {:.1?}",
        began.elapsed()
    )?)
}

/// Registers the function, or replaces the record if it still has the revision of `before`. Returns the new revision.
async fn register(
    options: &Options,
    id: &FunctionId,
    before: Option<&LiveFunction>,
    record: Vec<u8>,
    is_graceful: bool,
    is_confirmed: bool,
) -> Result<HeaderValue, Failure> {
    let space = &options.space;
    let function = paths::function(space, id);
    let call = match before {
        Some(LiveFunction { revision, .. }) => {
            let call = function.put().raw_json(record).header("if-match", revision);
            call.graceful(is_graceful)
        }
        None => paths::functions(space).post().raw_json(record),
    };
    let call = if is_confirmed { call.confirmed() } else { call };
    let response = Api::config(options)?.call(call).await?;
    if response.status.is_success() {
        if let (Some(before), Ok(stored)) = (before, response.json::<Value>()) {
            FieldChanges::between(&before.record, &stored)
                .warn_of_removed(options, &format!("function {id} in space {space}"));
        }
        return Ok(revision(&response.headers));
    }
    let failure = response.failure();
    let is_changed = response.status == StatusCode::PRECONDITION_FAILED
        || failure.has_reason(Reason::RecordExists)
        || failure.has_reason(Reason::RecordNotFound);
    Err(if failure.has_reason(Reason::ProcessesDisabled) {
        failure.hint("use a node on this machine that allows local commands: `hearth dev`, or `hearth node --allow-process`")
    } else if failure.has_reason(Reason::ImageUnavailable) {
        failure.hint("only this machine's engine has the image; push it to a registry that the nodes use with --push REGISTRY/NAME")
    } else if is_changed {
        failure.hint("somebody else changed the function during the build; check it with `hearth function get`, and run this command again")
    } else {
        secrets::hint_at_reported(options, failure)
    })
}

#[cfg(test)]
mod tests;
