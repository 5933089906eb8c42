//! Starts a release: validates it on staged records, then claims the application.

use std::collections::{BTreeMap, BTreeSet};

use catalog::staging::{conflict, describe, is_unchanged, record_change, refused};
use catalog::{Catalog, Change, Error, Rules};
use futures_util::FutureExt;
use protocol::application::{
    Application, ApplicationClaim, ApplicationSpec, RecordChange, Release, ReleasePlan,
    ReleasedFunction,
};
use protocol::function::Provider;
use protocol::stored::encode;
use protocol::workflow::running_prefix;
use protocol::workload::Kind;
use protocol::{
    ApplicationName, ErrorCode, Function, FunctionId, Reason, RoutedWorkload, Space, Version,
};
use store::{Entry, retry_on_conflict};
use support::clock::now_ms;

use crate::deploy::Deploy;
use crate::lease::Lease;
use crate::plan::{
    Ownership, Planner, dropped_functions, has_new_check, has_new_command, live_release,
};
use crate::releases::{in_field, unconfirmed};
use crate::verify::{invoked_functions, replace_default_job_check};
use crate::{
    Releases, cron_defaults, generated_secrets, image_volumes, protection, rollback_guards,
    unmounted,
};

const APPLICATIONS_PER_SPACE_MAX: usize = 50;

/// The maximum size of a release's records. The switch writes them twice, and etcd limits a request to 1.5 MiB.
const RELEASE_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of records per application. Each function needs an image lookup, and each route is compared with
/// all others.
const RECORDS_MAX: usize = 400;

/// The tag that clients use for an image that they have not built yet.
const UNBUILT_TAG: &str = ":unbuilt";

/// A request to deploy or roll back an application.
#[derive(Debug, Clone)]
pub struct ReleaseRequest {
    /// The space of the application.
    pub space: Space,
    /// The application.
    pub name: ApplicationName,
    /// The user who requested the release.
    pub author: String,
    /// What to put into service.
    pub source: ReleaseSource,
    /// Whether to apply the release or only plan it.
    pub mode: ReleaseMode,
    /// Whether the release may discard or expose data, or reorder waiting work.
    pub is_confirmed: bool,
}

/// What a release puts into service.
#[derive(Debug, Clone)]
pub enum ReleaseSource {
    /// A new application spec.
    Spec(ApplicationSpec),
    /// An earlier release. Without a number, cancels the deploy in progress, or else restores the release before the
    /// live one.
    Rollback(Option<u64>),
}

/// Whether a request is applied or only planned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseMode {
    /// Create and run the release.
    Apply,
    /// Validate the release and report its changes without storing anything.
    DryRun,
    /// A dry run that does not look up images.
    Unbuilt,
}

/// A validated release that has not claimed its application yet.
struct PreparedRelease {
    /// Creates missing functions, and the versions that run release commands.
    change: Change,
    claim: ApplicationClaim,
    commands: BTreeMap<FunctionId, Version>,
    rechecked: BTreeSet<FunctionId>,
    warnings: Vec<String>,
    notes: Vec<String>,
}

impl Releases {
    /// Validates a release and claims its application, unless it is a dry run or changes nothing. The caller must run
    /// the returned [`Deploy`].
    ///
    /// # Errors
    /// Fails without storing anything if a record is rejected, a confirmation is missing, or another release is in progress.
    pub async fn begin(
        &self,
        request: &ReleaseRequest,
    ) -> Result<(ReleasePlan, Option<Deploy>), Error> {
        let space = &request.space;
        let name = &request.name;
        let mut of_spec = None;
        let mut of_defaults = ReleasePlan::default();
        if let ReleaseSource::Spec(spec) = &request.source {
            let release = self.release_of_spec(request, spec, &mut of_defaults);
            of_spec = Some(release.boxed().await?);
        }
        if request.mode == ReleaseMode::Apply {
            let recovered = self.recover_application(space.as_str(), name.as_str());
            recovered.boxed().await?;
        }
        let is_step_back = matches!(request.source, ReleaseSource::Rollback(None));
        if is_step_back && let Some(number) = self.cancel_deploy(request).boxed().await? {
            let cancelled = record_change("cancel", "release", &number.to_string(), Vec::new());
            let plan = ReleasePlan {
                changes: vec![cancelled],
                ..ReleasePlan::default()
            };
            return Ok((plan, None));
        }
        let is_rollback = of_spec.is_none();
        if is_rollback && request.mode == ReleaseMode::Apply {
            self.cancel_release(request).boxed().await?;
        }
        let replace = matches!(&request.source, ReleaseSource::Spec(spec) if spec.replace);
        retry_on_conflict!(describe::<Application>(name.as_str()), {
            let owners = Ownership::read(&self.catalog, (space, name), replace).await?;
            let application = &owners.application;
            let would_cancel = is_rollback && application.deploying().is_some();
            if request.mode == ReleaseMode::Apply
                || (!would_cancel && self.is_leased(application).await?)
            {
                require_unclaimed(application)?;
            }
            require_capacity(&owners)?;
            let mut plan = of_defaults.clone();
            let mut release = match &of_spec {
                Some(release) => Release {
                    previous: application.live,
                    ..release.clone()
                },
                None => {
                    self.release_to_restore(request, &owners, &mut plan.notes)
                        .boxed()
                        .await?
                }
            };
            release.number = application.last_release + 1;
            let prepared = self.prepare_release(request, &owners, &mut release);
            let prepared = prepared.boxed().await;
            // Another release probably just started. The next attempt reports which one.
            if matches!(prepared, Err(Error::Contended(_))) {
                continue;
            }
            let prepared = prepared?;
            plan.changes.clone_from(&release.changes);
            plan.notes.extend(prepared.notes);
            plan.warnings.extend(prepared.warnings);
            if request.mode != ReleaseMode::Apply {
                plan.invokes =
                    invoked_functions(&release, &application.functions, &prepared.rechecked);
                return Ok((plan, None));
            }
            // Record a rollback even if both releases are equal, or repeated rollbacks would never get past them.
            if plan.changes.is_empty() && !is_step_back {
                return Ok((plan, None));
            }
            let mut change = prepared.change;
            let mut next = Application {
                last_release: release.number,
                claim: Some(prepared.claim),
                ..application.clone()
            };
            let lease = Lease::grant(self, &mut next, &mut change);
            owners.store(&next, &mut change);
            change.replace(None, &release);
            if self.commit_applied(change).boxed().await? {
                plan.release = Some(release.view(&next));
                let deploy = Deploy {
                    lease,
                    release,
                    replace,
                    commands: prepared.commands,
                    rechecked: prepared.rechecked,
                    in_service: next.functions,
                };
                return Ok((plan, Some(deploy)));
            }
        })
    }

    /// Cancels the release in progress, unless the rollback that replaces it would be rejected.
    async fn cancel_release(&self, request: &ReleaseRequest) -> Result<(), Error> {
        let space = &request.space;
        let name = &request.name;
        retry_on_conflict!(describe::<Application>(name.as_str()), {
            let owners = Ownership::read(&self.catalog, (space, name), false).await?;
            let (Some(entry), Some(number)) = (&owners.entry, owners.application.deploying())
            else {
                return Ok(());
            };
            let mut release = self
                .release_to_restore(request, &owners, &mut Vec::new())
                .boxed()
                .await?;
            release.number = owners.application.last_release + 1;
            let prepared = self.prepare_release(request, &owners, &mut release);
            match prepared.boxed().await {
                Ok(_) | Err(Error::Contended(_)) => {}
                Err(refusal) => return Err(refusal),
            }
            if self.cancel_claim(request, entry, number).boxed().await? {
                return Ok(());
            }
        })
    }

    /// Cancels a deploy that has not switched yet, and returns its number. A dry run only returns the number.
    async fn cancel_deploy(&self, request: &ReleaseRequest) -> Result<Option<u64>, Error> {
        let space = &request.space;
        let name = &request.name;
        retry_on_conflict!(describe::<Application>(name.as_str()), {
            let owners = Ownership::read(&self.catalog, (space, name), false).await?;
            let (Some(entry), Some(number)) = (&owners.entry, owners.application.deploying())
            else {
                return Ok(None);
            };
            let id = Release::id_of(name.as_str(), number);
            let release = self.catalog.read::<Release>(space.as_str(), &id).await?;
            // Merely cancelling a rollback would leave in service the release that both rollbacks want to replace.
            if release.is_none_or(|release| release.has_served || release.restores.is_some()) {
                return Ok(None);
            }
            if request.mode != ReleaseMode::Apply
                || self.cancel_claim(request, entry, number).boxed().await?
            {
                return Ok(Some(number));
            }
        })
    }

    /// Takes over a release's claim and cleans up after it. Returns `false` on a conflict.
    async fn cancel_claim(
        &self,
        request: &ReleaseRequest,
        entry: &Entry,
        number: u64,
    ) -> Result<bool, Error> {
        let Some(lease) = self.take_claim(entry, Change::default()).await? else {
            return Ok(false);
        };
        let cancel = |release: &mut Release| {
            if !release.has_served && release.error.is_none() {
                release.error = Some(format!("cancelled by a rollback of {}", request.author));
            }
        };
        lease
            .edit(&Release::id_of(request.name.as_str(), number), cancel)
            .await?;
        lease.end().boxed().await?;
        Ok(true)
    }

    /// Builds a release from a spec, resolving its images. Describes its defaults in `plan`.
    async fn release_of_spec(
        &self,
        request: &ReleaseRequest,
        spec: &ApplicationSpec,
        plan: &mut ReleasePlan,
    ) -> Result<Release, Error> {
        let invalid = |why: String| refused(ErrorCode::InvalidRequest, why);
        let mut functions = spec.records(&request.space)?;
        let bytes = encode(&functions).len();
        if bytes > RELEASE_BYTES_MAX {
            return Err(invalid(format!(
                "the records of the application have {bytes} bytes, expected at most {RELEASE_BYTES_MAX}"
            )));
        }
        let count: usize = functions.values().map(count_records).sum();
        if count > RECORDS_MAX {
            return Err(invalid(format!(
                "the application has {count} functions, domains, subscriptions and schedules, expected at most {RECORDS_MAX}"
            )));
        }
        let cron_functions = self.fill_release_defaults(request, &mut functions, plan);
        let cron_functions = cron_functions.boxed().await?;
        for (id, function) in &mut functions {
            let resolved = match request.mode {
                ReleaseMode::Unbuilt => self.reuse_digest(&mut function.record).await,
                _ => function.record.prepare(&self.catalog).boxed().await,
            };
            resolved.map_err(|error| in_field(id, "function", error))?;
        }
        Ok(Release {
            space: request.space.clone(),
            application: request.name.clone(),
            number: 0,
            author: request.author.clone(),
            commit: spec.commit.clone(),
            created_at_ms: now_ms(),
            restores: None,
            previous: None,
            functions,
            cron_functions,
            changes: Vec::new(),
            has_served: false,
            error: None,
            error_field: None,
            output: None,
        })
    }

    /// Fills in the defaults of each function, also for servers, workers and scheduled commands. Returns the
    /// functions that have the defaults of cron.
    async fn fill_release_defaults(
        &self,
        request: &ReleaseRequest,
        functions: &mut BTreeMap<FunctionId, ReleasedFunction>,
        plan: &mut ReleasePlan,
    ) -> Result<BTreeSet<FunctionId>, Error> {
        let space = request.space.as_str();
        let live = match self.catalog.read(space, request.name.as_str()).await? {
            Some(application) => live_release(&self.catalog, &application).await?,
            None => None,
        };
        let (mut live, had_cron_defaults) = live
            .map(|live| (live.functions, live.cron_functions))
            .unwrap_or_default();
        let mut cron_functions = BTreeSet::new();
        for (id, function) in functions {
            let previous = match live.remove(id) {
                Some(live) => Some(live.record),
                None => self.catalog.read::<Function>(space, id.as_str()).await?,
            };
            let previous = previous.as_ref();
            if cron_defaults::fill(function, had_cron_defaults.contains(id), plan) {
                cron_functions.insert(id.clone());
            }
            if previous.is_none() {
                plan.notes.extend(scale_to_zero_note(function));
            }
            let record = &mut function.record;
            record.apply_defaults(previous);
            if RoutedWorkload::of(record, !function.domains.is_empty()).gets_server_defaults() {
                record.fill_server_defaults(|name| self.catalog.allows_default_capability(name));
            }
            if previous.is_some_and(Function::disables_user_namespace)
                && let Some(capability) = record.ineffective_capability()
            {
                plan.warnings.push(format!(
                    "{id} gets a user namespace, in which its capability {capability} has no effect; if it needs the \
                     capability, set sandbox.userNamespace = false"
                ));
            }
        }
        Ok(cron_functions)
    }

    /// Reuses the stored digest if the image has the same name or is not built yet. Otherwise the image would count as
    /// a change, which could exceed the caller's rights or the transaction size limit.
    async fn reuse_digest(&self, function: &mut Function) -> Result<(), Error> {
        let space = function.space.as_str();
        let id = function.function_id.as_str();
        let stored = self.catalog.read::<Function>(space, id).await?;
        if let Some(Provider::Container(stored)) = stored.map(|stored| stored.provider)
            && let Provider::Container(container) = &mut function.provider
            && (container.image == stored.image || container.image.ends_with(UNBUILT_TAG))
        {
            container.image = stored.image;
            container.digest = stored.digest;
        }
        Ok(())
    }

    /// Copies the release that a rollback names. The copy keeps its `previous`, so that the next rollback goes further back.
    async fn release_to_restore(
        &self,
        request: &ReleaseRequest,
        owners: &Ownership,
        notes: &mut Vec<String>,
    ) -> Result<Release, Error> {
        let space = request.space.as_str();
        let name = request.name.as_str();
        if owners.entry.is_none() {
            return Err(Error::not_found::<Application>(name));
        }
        let releases = self.stored_releases(space, name).await?;
        let find = |number: u64| releases.iter().find(|release| release.number == number);
        let number = match request.source {
            ReleaseSource::Rollback(Some(number)) => Some(number),
            _ => (owners.application.live).and_then(|live| find(live)?.previous),
        };
        let Some(number) = number else {
            let why = format!("application {name} has no earlier release to roll back to");
            return Err(refused(ErrorCode::Conflict, why));
        };
        let found = find(number).ok_or_else(|| Error::not_found::<Release>(number))?;
        if !found.has_served {
            let why = format!(
                "cannot roll back to release {number}, because it has failed and was never in service"
            );
            return Err(refused(ErrorCode::Conflict, why));
        }
        let mut release = Release {
            author: request.author.clone(),
            created_at_ms: now_ms(),
            restores: Some(number),
            has_served: false,
            ..Release::clone(found)
        };
        if let Some(live) = owners.application.live.and_then(find) {
            notes.extend(rollback_guards::keep(live, &mut release));
            image_volumes::keep_temporary(live, &mut release);
        }
        for (id, function) in &mut release.functions {
            replace_default_job_check(function);
            // A deleted version is republished, so check that the space may still use its image. If the function was
            // recreated, the number may now belong to a different version.
            let version = function.version.map_or(0, Version::number);
            let stored = self
                .catalog
                .stored_version(space, id.as_str(), version)
                .await?;
            if stored.is_none_or(|stored| !is_unchanged(&stored.record, &function.record)) {
                let checked = function
                    .record
                    .check_adjusted(None, &self.catalog)
                    .boxed()
                    .await;
                checked.map_err(|error| in_field(id, "function", error))?;
            }
        }
        Ok(release)
    }

    /// The functions of the release in service.
    async fn live_functions(
        &self,
        application: &Application,
    ) -> Result<BTreeMap<FunctionId, ReleasedFunction>, Error> {
        let live = live_release(&self.catalog, application).await?;
        Ok(live.map(|live| live.functions).unwrap_or_default())
    }

    /// Stages each step of a release on top of the previous one, and fills in `release.changes`.
    async fn prepare_release(
        &self,
        request: &ReleaseRequest,
        owners: &Ownership,
        release: &mut Release,
    ) -> Result<PreparedRelease, Error> {
        let planner = Planner::new(&self.catalog);
        let mut claim = ApplicationClaim {
            release: Some(release.number),
            ..ApplicationClaim::default()
        };
        self.check_needs(&owners.application, release).await?;
        if release.restores.is_none() {
            self.check_aliases(&owners.application, release)?;
        }
        let generated = generated_secrets::stage(&planner.catalog, request);
        let generated = generated.boxed().await?;
        let mut changes: Vec<RecordChange> = generated
            .iter()
            .map(|name| record_change("create", "secret", name.as_str(), Vec::new()))
            .collect();
        changes.extend(planner.stage_volumes(release).boxed().await?);
        let mut commands = BTreeMap::new();
        let live = self.live_functions(&owners.application).await?;
        if release.restores.is_none() {
            let protected = planner.catalog.protected_memory();
            let checked = protected.check_release(&owners.application, &live, release);
            checked.boxed().await?;
        }
        for (id, wanted) in &mut release.functions {
            let change = planner
                .stage_function(owners, live.get(id), wanted, &mut claim)
                .await;
            changes.extend(change.map_err(|error| in_field(id, "function", error))?);
            // Force a new version, because a disk is only resized when an instance starts. A failed release or a
            // rollback may have left it at another size.
            if changes.iter().any(|change| {
                change.kind == "volume" && wanted.record.volumes.contains_key(change.name.as_str())
            }) && release.restores.is_none()
            {
                wanted.version = None;
            }
        }
        let mut rechecked = BTreeSet::new();
        for (id, wanted) in &release.functions {
            let is_new_command = has_new_command(live.get(id), wanted);
            if is_new_command || has_new_check(live.get(id), wanted) {
                rechecked.insert(id.clone());
            }
            // A rollback runs no command, but keeps it for the comparison with the next deploy.
            if release.restores.is_none()
                && (wanted.version.is_none() || is_new_command)
                && let Some(record) = wanted.command_record()
            {
                let version = planner
                    .catalog
                    .publish_for(release.number, &record)
                    .boxed()
                    .await;
                let version = version.map_err(|error| in_field(id, "function", error))?;
                commands.insert(id.clone(), version);
            }
        }
        let change = self.check_size(planner.transaction())?;

        let planner = Planner::new(&planner.catalog);
        let mut trial = release.clone();
        planner.stage_versions(&mut trial, None).await?;
        self.check_size(planner.transaction())?;

        let planner = Planner::new(&planner.catalog);
        changes.extend(planner.stage_switch(owners, &trial).boxed().await?);
        self.check_size(planner.transaction())?;

        let dropped = dropped_functions(&owners.application, release);
        for id in &dropped {
            // A function that is still in use must not block a rollback. Running workflows do not block a deploy either:
            // the function is retained for them.
            let space = release.space.as_str();
            let is_rollback = release.restores.is_some();
            if !is_rollback
                && !self
                    .catalog
                    .has_workflows(&running_prefix(space, id.as_str()))
                    .await?
            {
                let removed = planner
                    .catalog
                    .delete_if_present::<Function>(space, id.as_str())
                    .await;
                removed.map_err(|error| in_field(id, "function", error))?;
            }
            changes.push(record_change("delete", "function", id.as_str(), Vec::new()));
        }
        release.changes = changes;
        let mut warnings = Vec::new();
        let risks = self.find_risks(request, &live, &planner.catalog, release, &mut warnings);
        let risks = risks.boxed().await?;
        let mut notes = Vec::new();
        if !risks.is_empty() && !release.changes.is_empty() && !request.is_confirmed {
            if request.mode == ReleaseMode::Apply {
                return Err(unconfirmed(risks.join("\n")));
            }
            notes.push("this release needs a confirmation".to_owned());
        }
        // A client that confirms has already seen them.
        warnings.extend(risks.into_iter().filter(|_| !request.is_confirmed));
        let waiting = self.waiting_work(&release.space, &dropped).boxed().await;
        notes.extend(waiting.notes());
        warnings.extend(crate::needs::port_warnings(release));
        warnings.extend(unrestored_files_warning(&live, release));
        warnings.extend(generated_secrets::warnings(&self.catalog, release, &generated).await?);
        Ok(PreparedRelease {
            change,
            claim,
            commands,
            rechecked,
            warnings,
            notes,
        })
    }

    /// Describes what needs a confirmation in a release that has been applied to `staged`. Lesser risks become `warnings`.
    async fn find_risks(
        &self,
        request: &ReleaseRequest,
        live: &BTreeMap<FunctionId, ReleasedFunction>,
        staged: &Catalog,
        release: &mut Release,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<String>, Error> {
        let catalog = &self.catalog;
        let mut replaced: Vec<_> = live.values().map(|live| live.record.clone()).collect();
        let space = release.space.as_str();
        for id in release.functions.keys() {
            if !live.contains_key(id) {
                replaced.extend(catalog.read::<Function>(space, id.as_str()).await?);
            }
        }
        let is_unbuilt = request.mode == ReleaseMode::Unbuilt;
        let losses = image_volumes::losses(catalog, live, &replaced, release, is_unbuilt);
        let mut risks = losses.boxed().await?;
        let volumes = unmounted::changes(catalog, &replaced, release)
            .boxed()
            .await?;
        risks.extend(volumes.replacements);
        warnings.extend(volumes.warnings);
        let weakened = protection::losses(catalog, staged, release).boxed().await?;
        // The author of a deploy has written its guards, but nobody has reviewed the guards in a rollback's target.
        if release.restores.is_some() {
            risks.extend(weakened);
        } else {
            warnings.extend(weakened);
        }
        for function in release.functions.values() {
            risks.extend(self.reordering(&function.record).boxed().await?);
        }
        Ok(risks)
    }
}

/// Warns that a rollback cannot restore the code of processes, because a release does not store their files.
fn unrestored_files_warning(
    live: &BTreeMap<FunctionId, ReleasedFunction>,
    release: &Release,
) -> Option<String> {
    let restored = release.restores?;
    let processes = release.functions.iter().filter(|(id, function)| {
        let is_replaced = live
            .get(*id)
            .is_none_or(|current| current.record != function.record);
        is_replaced && matches!(function.record.provider, Provider::Process(_))
    });
    let ids: Vec<_> = processes.map(|(id, _)| id.as_str()).collect();
    (!ids.is_empty()).then(|| {
        format!(
            "a rollback restores the settings of processes, but not their files; to run the code of release {restored}, restore the files of: {}",
            ids.join(", ")
        )
    })
}

pub(crate) fn require_unclaimed(application: &Application) -> Result<(), Error> {
    let name = &application.name;
    match application.claim.as_ref().map(|claim| claim.release) {
        None => Ok(()),
        Some(None) => Err(refused(
            ErrorCode::Conflict,
            format!("application {name} is being deleted"),
        )),
        Some(Some(number)) => Err(conflict(
            Some(Reason::ReleaseInProgress),
            format!("release {number} of application {name} is under way: wait until it has ended"),
        )),
    }
}

/// Tells the author of a new server that it will not always run, unless the spec has chosen that.
fn scale_to_zero_note(function: &ReleasedFunction) -> Option<String> {
    let record = &function.record;
    let workload = RoutedWorkload::of(record, !function.domains.is_empty());
    let own_min = record.scaling.as_ref().and_then(|scaling| scaling.min);
    let is_server = workload.kind() == Kind::Server;
    (is_server && own_min.is_none() && record.scaling().min == 0).then(|| {
        format!(
            "{} scales to zero when it is idle, which also stops its own timers and background threads; set scaling.min = 1 to keep it running",
            record.function_id
        )
    })
}

fn count_records(function: &ReleasedFunction) -> usize {
    1 + function.domains.len() + function.subscriptions.len() + function.schedules.len()
}

fn require_capacity(owners: &Ownership) -> Result<(), Error> {
    if owners.entry.is_some() || owners.others.len() < APPLICATIONS_PER_SPACE_MAX {
        return Ok(());
    }
    let space = &owners.application.space;
    let why = format!("space {space} has {APPLICATIONS_PER_SPACE_MAX} applications, the maximum");
    Err(refused(ErrorCode::Conflict, why))
}
