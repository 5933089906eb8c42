//! `hearth up`: builds and deploys an application or a single function. The node checks each new version before it goes live.

use std::time::{Duration, SystemTime};

use clap::Args;
use manifest::{Artifact, Manifest, Project, is_ours};
use protocol::FunctionId;
use protocol::application::VersionCheck;
use reqwest::StatusCode;
use reqwest::header::{ETAG, HeaderMap, HeaderValue};
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::process::Command;
use tokio::time::Instant;

use self::deploy::Deployment;
use self::interrupt::Interrupt;
use crate::api::{Api, ApiPath, is_loopback, paths};
use crate::build::{self, ImageOptions, Source};
use crate::console::Console;
use crate::engine::Engine;
use crate::failure::{Exit, Failure};
use crate::function::{has_volumes, invoke};
use crate::image::send;
use crate::options::Options;
use crate::{placement, program};

mod application;
mod deploy;
mod explain;
mod images;
mod interrupt;
pub(crate) mod pin;
mod pulled;
mod secrets;
mod seeds;
mod steps;

const EXAMPLES: &str = "\
Examples:
  hearth up
  # Without a container engine, on a local node that allows local commands.
  hearth up --process
  # Preview a deploy to staging, then run it.
  hearth up --environment staging --dry-run
  hearth up --environment staging
  # Update the base image, and run all build steps again.
  hearth up --pull --no-cache
  hearth up --payload '{\"name\": \"Ada\"}'
  # Deploy to a remote cluster, uploading only the missing layers.
  hearth up --api https://node1.example.com:4001
  # Push the image to a registry instead, for the nodes to pull.
  hearth up --push registry.example.com/team/hello \\
    --api https://node1.example.com:4001

An application switches to a new release after all its new versions have passed their checks. Ctrl-C cancels a build, but a release that has begun continues.

A single function is replaced only after its new instances are ready, and one of them has passed the check. If either fails, or you interrupt the command, the old version keeps serving. The check invokes the function with its payload. Without a payload, the instance only has to start.

A single durable function is tested until its workflow first waits. The test execution keeps running if the function is new, and is \
cancelled otherwise. The image is published as a version, so running executions keep their code.

The function's result goes to standard output. Details of the build and the invocation go to standard error.

Exit codes:
  0 success, 1 the build, the API or the function failed, 64 invalid usage or hearth.toml,
  69 no container engine or no response from the node, 77 not authorised,
  130 stopped by Ctrl-C";

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct UpArgs {
    #[command(flatten)]
    source: Source,

    #[command(flatten)]
    how: ImageOptions,

    /// Run functions as local processes instead of containers, using `process.command` or else `command` in hearth.toml
    #[arg(long, conflicts_with_all = ["push", "no_cache"])]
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

    /// Switch at once, without checking the new versions or waiting for their instances
    #[arg(long, conflicts_with = "payload")]
    immediate: bool,

    /// Do not check the new versions; for a single function, this is the same as --immediate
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

impl UpArgs {
    fn skips_checks(&self) -> bool {
        self.immediate || self.no_invoke
    }
}

/// Builds and deploys the application or the function.
///
/// # Errors
/// When one of the steps fails. Completed steps are not undone.
pub(crate) async fn run(
    options: &Options,
    args: &UpArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let interrupt = Interrupt::default();
    interrupt
        .guard(Box::pin(deploy_project(options, args, &interrupt, console)))
        .await
}

async fn deploy_project(
    options: &Options,
    args: &UpArgs,
    interrupt: &Interrupt,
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
            return Box::pin(application::run(options, args, &read, interrupt, console)).await;
        }
    };
    if args.dry_run {
        let message =
            "--dry-run is for an application, but hearth.toml describes a single function";
        return Err(Failure::usage(message));
    }
    check_inputs(options, &manifest, args.process).await?;
    let payload = args.payload.as_deref().map(parse_payload).transpose()?;
    let (payload, payload_text) = payload.unzip();
    // If the node does not respond or denies access, the command should fail before the build.
    let before = existing(options, &manifest, args.replace).await?;
    let check = match payload {
        Some(payload) => Some(VersionCheck::Invoke(payload)),
        None if args.skips_checks() => None,
        None => check_of_manifest(options, &manifest, before.is_some(), console).await?,
    };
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
        options,
        args,
        manifest: &manifest,
        before,
        record: serde_json::from_slice(&record).expect("the manifest made this JSON"),
        check,
        payload_text,
    };
    interrupt.set_outcome(format!(
        "a change that has not taken effect is cancelled; check with `hearth function get {} --space {}`",
        manifest.id(),
        options.space
    ));
    let outcome = Box::pin(deployment.run(console)).await;
    let lacks_image = matches!(&outcome, Err(failure) if failure.field() == Some("provider.image"));
    if let Some(image) = unsent
        && lacks_image
    {
        send_image(options, args, &image, console).await?;
        return Box::pin(deployment.run(console)).await;
    }
    outcome
}

/// Returns the payload's value and its text.
fn parse_payload(text: &str) -> Result<(Value, Box<RawValue>), Failure> {
    let text = invoke::json(text, "the payload")?;
    let value = serde_json::from_str(text.get())
        .map_err(|error| Failure::usage(format!("cannot read the payload: {error}")))?;
    Ok((value, text))
}

/// Returns the check that the manifest of a single function asks for.
async fn check_of_manifest(
    options: &Options,
    manifest: &Manifest,
    exists: bool,
    console: &mut Console<'_>,
) -> Result<Option<VersionCheck>, Failure> {
    let check = manifest.version_check();
    if matches!(check, None | Some(VersionCheck::Starts)) {
        return Ok(check);
    }
    if let Some(warning) = manifest.ignored_check_field() {
        options.warnings.add(&warning);
    }
    let id = manifest.id();
    if exists && manifest.has_default_trial() && is_scheduled_job(options, id).await? {
        writeln!(
            console.err,
            "{id} is not invoked, because schedules are its only triggers; `trial = true` in hearth.toml changes that"
        )?;
        return Ok(Some(VersionCheck::Starts));
    }
    Ok(check)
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
async fn live_record(api: &Api, options: &Options, id: &FunctionId) -> Result<Value, Failure> {
    let response = api.call(paths::function(&options.space, id).get()).await?;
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

/// Uploads an image to the space.
async fn send_image(
    options: &Options,
    args: &UpArgs,
    image: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let engine = Engine::find(args.how.engine.as_deref()).await?;
    let limit = args.source.build_timeout;
    Box::pin(send::send(options, &engine, image, limit, console)).await
}

/// The currently deployed record.
struct LiveFunction {
    revision: HeaderValue,
    record: Value,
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

#[cfg(test)]
mod tests;
