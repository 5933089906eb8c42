//! `hearth up` for an application: builds its functions, and asks the cluster for a release.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use manifest::{Application, Artifact, Manifest};
use protocol::application::{ApplicationSpec, RecordChange, ReleasePlan};
use protocol::{DomainName, FunctionId, Reason, Space};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::interrupt::Interrupt;
use super::{UpArgs, compile, explain, images, secrets, seeds, send_image};
use crate::api::{Api, ApiPath, is_loopback, paths};
use crate::app::release;
use crate::build::{self, Images};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::{placement, project_space, sources};

/// Validates everything except that the images exist, and stores nothing.
const DRY_RUN: &str = "dryRun=true&unbuilt=true";
/// Placeholder tag used before the build. The node treats such an image as unchanged.
const UNBUILT: &str = "unbuilt";
/// Timeout for git, and for optional lookups.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `--wait` waits for another release. A release on a killed node expires after about 20 s.
const OTHER_RELEASE_WAIT_MAX: Duration = Duration::from_mins(1);
const OTHER_RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What each function runs: the name of an image, or the hash of a directory.
type Builds = BTreeMap<FunctionId, String>;

struct Deploy<'a> {
    options: &'a Options,
    args: &'a UpArgs,
    application: &'a Application,
    interrupt: &'a Interrupt,
    commit: Option<String>,
}

/// Deploys the application, or prints what that would change.
///
/// # Errors
/// When a build fails, the API rejects the application, or the release fails. The release before it then stays in service.
pub(super) async fn run(
    options: &Options,
    args: &UpArgs,
    application: &Application,
    interrupt: &Interrupt,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if args.payload.is_some() {
        return Err(Failure::usage(
            "--payload is for a single function, but hearth.toml describes an application",
        )
        .hint("set `payload` in the table of a function"));
    }
    let options = &project_space::of_application(application, options)?;
    application.check_buildable(args.process)?;
    for function in &application.functions {
        let of_check = function.ignored_check_field().into_iter();
        for warning in of_check.chain(function.file_warnings(args.process)) {
            options.warnings.add(&warning);
        }
    }
    for warning in manifest::compose::review(&application.dir)? {
        options.warnings.add(&warning);
    }
    options.warnings.print(console);
    let mut unbuilt = Builds::new();
    for function in &application.functions {
        let image = format!("{}:{UNBUILT}", function.image_name()?);
        unbuilt.insert(function.id().clone(), image);
    }
    let deploy = Deploy {
        options,
        args,
        application,
        interrupt,
        commit: commit(&application.dir).await,
    };
    if args.process {
        for lacking in application
            .functions
            .iter()
            .filter_map(Manifest::process_limitations)
        {
            writeln!(console.err, "warning: {lacking}")?;
        }
        // With a placeholder, every function would count as changed, which could exceed the release size limit.
        unbuilt = deploy.hash_sources()?;
    }
    let checked = deploy.post(&deploy.spec(&unbuilt)?, DRY_RUN, console).await;
    let checked = match checked {
        Ok(checked) => checked,
        Err(failure) => return Err(Box::pin(deploy.explain(failure)).await),
    };
    // Warn before the build, while the user can still interrupt the deploy.
    release::print_warnings(options, &checked, console);
    let (mut spec, images) = if args.process {
        (
            deploy.spec(&deploy.build_programs(console).await?)?,
            Images::new(),
        )
    } else {
        Box::pin(deploy.container_spec(console)).await?
    };
    if is_loopback(&options.api) {
        keep_local_names(&mut spec, &checked.changes);
    }
    for function in spec.functions.values() {
        let record = serde_json::to_vec(&function.function).expect("a JSON object has a JSON form");
        placement::warn_if_unsatisfied(options, &record).await;
    }
    let plan = if args.dry_run {
        deploy.post(&spec, DRY_RUN, console).await
    } else {
        Box::pin(deploy.send(&spec, images, console)).await
    };
    let plan = match plan {
        Ok(plan) => plan,
        Err(failure) => return Err(Box::pin(deploy.explain(failure)).await),
    };
    release::finish(options, &application.name, plan, args.dry_run, console).await?;
    if !args.dry_run && !options.json {
        deploy.print_urls(&spec, console).await?;
    }
    Ok(())
}

impl Deploy<'_> {
    fn spec(&self, builds: &Builds) -> Result<ApplicationSpec, Failure> {
        let mut functions = BTreeMap::new();
        for function in &self.application.functions {
            let build = builds[function.id()].as_str();
            let runs = if self.args.process {
                Artifact::Process(build)
            } else {
                Artifact::Image(build)
            };
            let mut spec = function.spec(&self.options.space, runs)?;
            if self.args.skips_checks() {
                spec.check = None;
                spec.trial = false;
            }
            if self.args.localhost {
                add_local_names(&mut spec.domains, |_| true);
            }
            functions.insert(function.id().clone(), spec);
        }
        Ok(ApplicationSpec {
            functions,
            secrets: self.application.secrets.clone(),
            commit: self.commit.clone(),
            replace: self.args.replace,
        })
    }

    async fn post(
        &self,
        spec: &ApplicationSpec,
        query: &str,
        console: &mut Console<'_>,
    ) -> Result<ReleasePlan, Failure> {
        let name = &self.application.name;
        let began = Instant::now();
        let mut is_announced = false;
        loop {
            let path = paths::new_release(&self.options.space, name);
            let call = || path.post().query(query).json(spec);
            let posted = release::begin(self.options, call, self.args.yes, console).await;
            let is_blocked =
                matches!(&posted, Err(failure) if failure.has_reason(Reason::ReleaseInProgress));
            if !is_blocked || !self.args.wait || began.elapsed() >= OTHER_RELEASE_WAIT_MAX {
                return posted;
            }
            if !is_announced {
                writeln!(
                    console.err,
                    "waiting for another release of {name} to finish"
                )?;
                is_announced = true;
            }
            sleep(OTHER_RELEASE_POLL_INTERVAL).await;
        }
    }

    /// Adds the line of the manifest and hints to an error of the API.
    async fn explain(&self, failure: Failure) -> Failure {
        let mut failure = hint_at_space(self.options, explain::locate(self.application, failure));
        if failure.has_reason(Reason::ImageUnavailable) && !self.args.pull {
            failure = failure
                .hint("if the deploy kept a live image that is gone, get it again with --pull");
        }
        secrets::hint_at_all(self.options, self.application, self.args.process, failure).await
    }

    async fn build_programs(&self, console: &mut Console<'_>) -> Result<Builds, Failure> {
        // A build changes the files that running instances use.
        if !self.args.dry_run {
            for function in &self.application.functions {
                compile(function, self.args.source.build_timeout, console).await?;
            }
        }
        self.hash_sources()
    }

    fn hash_sources(&self) -> Result<Builds, Failure> {
        // Exclude the manifest: its values are already in the records, and editing one function must not redeploy the
        // others.
        let file = self.application.dir.join(manifest::FILE);
        let hashes = self.application.functions.iter().map(|function| {
            let hash = sources::hash(&function.dir, &file);
            hash.map(|hash| (function.id().clone(), hash))
                .map_err(|why| Failure::new(Exit::Failed, why))
        });
        hashes.collect()
    }

    /// Returns the spec with the real images and seeds, and the images that this machine's engine has made.
    async fn container_spec(
        &self,
        console: &mut Console<'_>,
    ) -> Result<(ApplicationSpec, Images), Failure> {
        let functions = &self.application.functions;
        let prepared = images::prepare(self.options, self.args, functions, console).await?;
        let mut spec = self.spec(&prepared.names)?;
        for (id, function) in &mut spec.functions {
            prepared.complete(id, &mut function.function);
        }
        seeds::add(
            self.options,
            functions,
            &mut spec,
            self.args.dry_run,
            console,
        )
        .await?;
        Ok((spec, prepared.local))
    }

    /// Pushes the images, or sends those that the cluster lacks, and begins the release.
    async fn send(
        &self,
        spec: &ApplicationSpec,
        mut unsent: Images,
        console: &mut Console<'_>,
    ) -> Result<ReleasePlan, Failure> {
        let options = self.options;
        let args = self.args;
        if !unsent.is_empty() {
            // The first dry run treated all images as unchanged. New images can make the release too large.
            self.post(spec, DRY_RUN, console).await?;
        }
        if args.how.push.is_some() {
            build::push(&unsent, &args.source, &args.how, console).await?;
            unsent.clear();
        }
        // A local node usually shares our engine and already has the images.
        if !unsent.is_empty() && !is_loopback(&options.api) {
            let stored = self.list(paths::images, "images").await;
            let missing = unsent.values().filter(|image| !is_stored(&stored, image));
            let missing: BTreeSet<_> = missing.collect();
            for image in missing {
                send_image(options, args, image, console).await?;
            }
        }
        self.interrupt.set_outcome(format!(
            "a release that has begun continues in the cluster; check with `hearth releases {} --space {}`",
            self.application.name, options.space
        ));
        let query = if args.immediate { "graceful=false" } else { "" };
        loop {
            let failure = match self.post(spec, query, console).await {
                Ok(plan) => return Ok(plan),
                Err(failure) => failure,
            };
            let subject = failure
                .field()
                .and_then(|field| self.application.subject(field));
            let lacking = subject.filter(|(_, rest)| *rest == ".function.provider.image");
            let Some(image) = lacking.and_then(|(function, _)| unsent.remove(function.id())) else {
                return Err(failure);
            };
            unsent.retain(|_, other| *other != image);
            send_image(options, args, &image, console).await?;
        }
    }

    /// Prints the URLs of the domains, and the state of certificates that are not valid.
    async fn print_urls(
        &self,
        spec: &ApplicationSpec,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let functions = spec.functions.iter();
        let names =
            functions.flat_map(|(id, spec)| spec.domains.iter().map(move |name| (id, name)));
        let names: Vec<_> = names.collect();
        if self.args.localhost {
            let events = &self.options.events_api;
            let scheme = events.scheme();
            let port = events.port_or_known_default().unwrap_or_default();
            for (id, name) in names.iter().filter(|(_, name)| is_local(name)) {
                let host = name.host();
                let prefix = name.prefix();
                console.text(&format!("{id}: {scheme}://{host}:{port}{prefix}"))?;
            }
            return Ok(());
        }
        if names.is_empty() {
            return Ok(());
        }
        let domains = self.list(paths::domains, "domains").await;
        let certificates = self.list(paths::certificates, "certificates").await;
        for (id, name) in names {
            let domain = domains
                .iter()
                .find(|domain| domain["name"] == name.as_str());
            let urls = domain.and_then(|domain| domain["urls"].as_array());
            let certificate = certificates
                .iter()
                .find(|status| status["host"] == name.host());
            for url in urls.into_iter().flatten().filter_map(Value::as_str) {
                let certificate = certificate.filter(|_| url.starts_with("https:"));
                let note = certificate.and_then(certificate_note).unwrap_or_default();
                console.text(&format!("{id}: {url}{note}"))?;
            }
        }
        Ok(())
    }

    /// Lists records in the space, or returns an empty list on error.
    async fn list<T>(&self, path: fn(&Space) -> ApiPath<T>, name: &'static str) -> Vec<Value> {
        let path = path(&self.options.space);
        let Ok(api) = Api::config(self.options) else {
            return Vec::new();
        };
        let response = api.call(path.get().timeout(LOOKUP_TIMEOUT)).await;
        let listed = response.and_then(|response| response.accept()?.list(name));
        listed.unwrap_or_default()
    }
}

/// Whether one of the listed images has this name, with or without a registry before it.
fn is_stored(images: &[Value], image: &str) -> bool {
    let names = images.iter().filter_map(|image| image["names"].as_array());
    let mut names = names.flatten().filter_map(Value::as_str);
    names.any(|name| name.trim_prefix("docker.io/") == image)
}

fn certificate_note(certificate: &Value) -> Option<String> {
    let state = certificate["state"]
        .as_str()
        .filter(|state| *state != "valid")?;
    Some(match certificate["error"].as_str() {
        Some(error) => format!(" (certificate: {state}: {error})"),
        None => format!(" (certificate: {state})"),
    })
}

fn is_local(name: &DomainName) -> bool {
    name.host().ends_with(".localhost")
}

/// Returns a domain's `.localhost` equivalent, or `None` if it is already local.
fn local_name(name: &DomainName) -> Option<DomainName> {
    let local = format!("{}.localhost{}", name.host(), name.prefix());
    local.parse().ok().filter(|_| !is_local(name))
}

/// Preserves the `.localhost` domains added by `hearth dev`, which these changes would otherwise delete.
fn keep_local_names(spec: &mut ApplicationSpec, changes: &[RecordChange]) {
    let is_deleted = |name: &DomainName| {
        changes.iter().any(|change| {
            change.action == "delete" && change.kind == "domain" && change.name == name.as_str()
        })
    };
    for function in spec.functions.values_mut() {
        add_local_names(&mut function.domains, is_deleted);
    }
}

/// Appends the wanted `.localhost` names. The first domain stays first, because redirects lead to it.
fn add_local_names(domains: &mut Vec<DomainName>, is_wanted: impl Fn(&DomainName) -> bool) {
    let local = domains.iter().filter_map(local_name);
    let added: Vec<_> = local
        .filter(|name| is_wanted(name) && !domains.contains(name))
        .collect();
    domains.extend(added);
}

/// Suggests how two applications can each have a function such as `db`.
fn hint_at_space(options: &Options, failure: Failure) -> Failure {
    if failure.has_reason(Reason::SpaceAccessDenied) {
        return project_space::hint_at_joining(options, failure);
    }
    if failure.has_reason(Reason::FunctionTaken) {
        return failure.hint(
            "functions and private names are unique within a space; give this application its own `space` in hearth.toml, or rename the function",
        );
    }
    failure
}

/// The commit of a directory, with `-dirty` if its files differ from it.
async fn commit(dir: &Path) -> Option<String> {
    let commit = git(dir, &["rev-parse", "--short=12", "HEAD"]).await?;
    let changes = git(dir, &["status", "--porcelain", "--", "."]).await;
    let is_clean = changes.is_some_and(|changes| changes.is_empty());
    Some(if is_clean {
        commit
    } else {
        format!("{commit}-dirty")
    })
}

async fn git(dir: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command
        .arg("--no-optional-locks")
        .args(arguments)
        .current_dir(dir)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(LOOKUP_TIMEOUT, command.output()).await;
    let output = output.ok()?.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
