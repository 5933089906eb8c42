//! The order in which a release runs its commands, and starts and checks its versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use catalog::replacement::Replacement;
use catalog::{Error, Registry, Rules};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use protocol::application::{Application, Release, ReleaseId, ReleasedFunction, VersionCheck};
use protocol::function::Contract;
use protocol::workload::Kind;
use protocol::{FieldPath, Function, FunctionId, Version, Workload};

use crate::needs::start_order;
use crate::{Deploy, Node, UnstoredRecord};

/// A version or a record that must pass its check before it gets calls.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// The function record, with its version set if it has one.
    pub function: Function,
    /// The release being checked; `None` for a single function.
    pub release: Option<ReleaseId>,
    /// The check to run.
    pub check: VersionCheck,
    /// The exact text of the check's payload, if it is known.
    pub payload_text: Option<Bytes>,
    /// Whether any response passes, because the function defines no check.
    pub accepts_any_status: bool,
    /// The host of the function's first domain.
    pub host: Option<String>,
    /// Where the record runs, if it is not stored yet.
    pub unstored: Option<UnstoredRecord>,
}

/// Why a release fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// What went wrong.
    pub why: String,
    /// The field of the spec that the failure is about.
    pub field: Option<FieldPath>,
    /// The last output of the command or the version.
    pub output: Option<String>,
}

/// Runs the code of a release. Every method must finish in bounded time.
pub trait Verifier: Sync + 'static {
    /// Runs a release command at most once, and returns the tail of its output. The command keeps running if the future
    /// is dropped.
    fn run_command(
        &self,
        release: ReleaseId,
        function: &Function,
    ) -> impl Future<Output = Result<Option<String>, Rejection>> + Send;

    /// Checks a version.
    fn check(&self, candidate: &Candidate) -> impl Future<Output = Result<(), Rejection>> + Send;

    /// The node that starts standby instances before the switch; `None` to switch without them.
    fn standby_node(&self) -> Option<&dyn Node> {
        None
    }

    /// Removes the notes for the user that the checks have left.
    fn take_notes(&self) -> Vec<String> {
        Vec::new()
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self {
            why: error.to_string(),
            field: error.field().map(|field| field.to_owned().into()),
            output: None,
        }
    }
}

impl Rejection {
    fn in_field(self, function: &FunctionId, field: &str) -> Self {
        let field = format!("functions.{function}.{field}");
        Self {
            why: format!("{field}: {}", self.why),
            field: Some(field.into()),
            ..self
        }
    }
}

impl Deploy {
    /// Returns the release with its versions, once all commands and checks have passed.
    pub(crate) async fn verify<V: Verifier>(&self, verifier: &V) -> Result<Release, Rejection> {
        let mut release = Release {
            output: None,
            ..self.release.clone()
        };
        let needed = start_order(&release)?;
        for id in &needed {
            self.start_needed(verifier, id, &mut release)
                .boxed()
                .await?;
        }
        let mut rest: Vec<FunctionId> = release.functions.keys().cloned().collect();
        rest.retain(|id| !needed.contains(id));
        // A function with volumes goes down when its command or check starts, so handle those last.
        rest.sort_by_key(|id| Workload::of(&release.functions[id].record).is_pinned());
        for id in &rest {
            self.run_command(verifier, id, &mut release).await?;
        }
        // Publish only after the commands, because nodes immediately start the new version of a running function.
        let mut release = self.publish(&release, None).boxed().await?;
        rest.retain(|id| self.is_changed(id));
        let candidates = rest
            .iter()
            .filter_map(|id| self.candidate(&release.functions[id]));
        let (workers, others): (Vec<_>, Vec<_>) =
            candidates.partition(|candidate| !Workload::of(&candidate.function).takes_calls());
        let (with_volumes, others): (Vec<_>, Vec<_>) = others
            .into_iter()
            .partition(|candidate| Workload::of(&candidate.function).is_pinned());
        self.check_all(verifier, "checking", &others).await?;
        if let Some(node) = verifier.standby_node() {
            self.start_standby(node, &mut release).boxed().await?;
        }
        self.check_all(verifier, "starting", &with_volumes).await?;
        // A worker takes real work as soon as it runs, so it comes last.
        if !workers.is_empty() {
            let begin = |application: &mut Application| {
                application.claim.get_or_insert_default().starts_workers = true;
            };
            self.lease.edit(self.lease.name.as_str(), begin).await?;
            self.check_all(verifier, "starting", &workers).await?;
        }
        add_notes(&mut release, verifier.take_notes());
        Ok(release)
    }

    /// Keeps calls from waiting for starts after the switch.
    async fn start_standby(&self, node: &dyn Node, release: &mut Release) -> Result<(), Rejection> {
        let replacements = replacements(&self.lease.catalog().registry().get(), release);
        let notes = match node.start_standby(replacements).await {
            Ok(standby) => standby.notes,
            // A rollback must be possible even if no instance can start now, for example while a database is down.
            Err(error) if release.restores.is_some() => {
                vec![format!("switching all the same, although {error}")]
            }
            Err(error) => {
                return Err(Rejection {
                    why: error.to_string(),
                    field: None,
                    output: None,
                });
            }
        };
        add_notes(release, notes);
        Ok(())
    }

    /// Starts the new version of a worker that others need, or waits until the one in service accepts connections.
    async fn start_needed<V: Verifier>(
        &self,
        verifier: &V,
        id: &FunctionId,
        release: &mut Release,
    ) -> Result<(), Rejection> {
        // Nothing connects to such a function. The others wait only for its release command and its own check.
        let is_command = release.functions[id].record.contract() == Some(Contract::Stdio);
        if self.is_changed(id) {
            self.run_command(verifier, id, release).await?;
            *release = self.publish(release, Some(id)).boxed().await?;
            let wanted = &release.functions[id];
            if is_command {
                let candidates = Vec::from_iter(self.candidate(wanted));
                return self.check_all(verifier, "checking", &candidates).await;
            }
            let worker = Function {
                version: wanted.version,
                ..wanted.record.clone()
            };
            // `check_all` does this for a function with volumes.
            if !Workload::of(&worker).is_pinned() {
                self.mark_started(&worker).await?;
            }
            let candidate = self.candidate(wanted);
            let candidate = candidate.unwrap_or_else(|| self.start_check(worker));
            return self.check_all(verifier, "starting", &[candidate]).await;
        }
        let is_awaited = release
            .functions
            .iter()
            .any(|(user, function)| function.record.needs.contains(id) && self.is_changed(user));
        let registry = self.lease.catalog().registry().get();
        // A database that is down must not block a rollback.
        if is_awaited
            && !is_command
            && release.restores.is_none()
            && let Some(worker) = registry.in_service(&release.space, id)
        {
            self.lease.set_step(&format!("waiting for {id}")).await?;
            check(
                verifier,
                &self.start_check(Function::clone(&worker.function)),
            )
            .await?;
        }
        Ok(())
    }

    async fn run_command<V: Verifier>(
        &self,
        verifier: &V,
        id: &FunctionId,
        release: &mut Release,
    ) -> Result<(), Rejection> {
        let wanted = &self.release.functions[id];
        wanted.record.wait_until_usable(self.lease.catalog()).await;
        let (Some(version), Some(mut function)) = (self.commands.get(id), wanted.command_record())
        else {
            return Ok(());
        };
        function.version = Some(*version);
        self.lease
            .set_step(&format!("running the release command of {id}"))
            .await?;
        if Workload::of(&function).is_pinned() {
            self.mark_started(&function).await?;
        }
        let ran = verifier.run_command(release.release_id(), &function).await;
        if let Some(printed) = ran.map_err(|rejection| rejection.in_field(id, "release"))? {
            release.output = Some(printed);
        }
        Ok(())
    }

    async fn check_all<V: Verifier>(
        &self,
        verifier: &V,
        verb: &str,
        candidates: &[Candidate],
    ) -> Result<(), Rejection> {
        let mut names = Vec::new();
        let mut checks = Vec::new();
        for candidate in candidates {
            if Workload::of(&candidate.function).is_pinned() {
                self.mark_started(&candidate.function).await?;
            }
            names.push(candidate.function.function_id.as_str());
            checks.push(check(verifier, candidate).boxed());
        }
        if !checks.is_empty() {
            self.lease
                .set_step(&format!("{verb} {}", names.join(", ")))
                .await?;
        }
        try_join_all(checks).await.map(drop)
    }

    /// Hands the function's volumes and private name to this version for the duration of the claim.
    async fn mark_started(&self, function: &Function) -> Result<(), Error> {
        let mark = |application: &mut Application| {
            let started = &mut application.claim.get_or_insert_default().started;
            started.extend(
                function
                    .version
                    .map(|version| (function.function_id.clone(), version)),
            );
        };
        self.lease.edit(self.lease.name.as_str(), mark).await
    }

    fn is_changed(&self, id: &FunctionId) -> bool {
        self.release
            .functions
            .get(id)
            .is_some_and(|wanted| is_changed(wanted, &self.in_service, &self.rechecked))
    }

    fn candidate(&self, wanted: &ReleasedFunction) -> Option<Candidate> {
        let record = &wanted.record;
        let mut candidate = self.start_check(Function {
            version: wanted.version,
            ..record.clone()
        });
        candidate.host = wanted
            .domains
            .first()
            .map(|domain| domain.name.host().to_owned());
        match &wanted.check {
            None | Some(VersionCheck::Starts) if needs_start_check(wanted) => Some(candidate),
            None => None,
            Some(VersionCheck::Starts) if !can_start_idle(record) => None,
            Some(check) => Some(Candidate {
                check: check.clone(),
                accepts_any_status: false,
                ..candidate
            }),
        }
    }

    /// Builds a check that only verifies that a version starts.
    fn start_check(&self, function: Function) -> Candidate {
        Candidate {
            check: if Workload::of(&function).takes_calls() {
                VersionCheck::Responds("/".to_owned())
            } else {
                VersionCheck::Invoke(serde_json::Value::Null)
            },
            payload_text: None,
            accepts_any_status: true,
            function,
            release: Some(self.release.release_id()),
            host: None,
            unstored: None,
        }
    }
}

/// The versions of a release take over from the records in service.
fn replacements(registry: &Registry, release: &Release) -> Vec<Replacement> {
    let replacements = release.versions().into_iter().filter_map(|(id, version)| {
        let old = registry.in_service(&release.space, &id)?;
        let new = registry.version(&release.space, &id, version)?;
        Some(Replacement::new(Arc::clone(&new.function), [old.key]))
    });
    replacements.collect()
}

/// Appends the notes that the release's output does not have yet.
fn add_notes(release: &mut Release, notes: Vec<String>) {
    for note in notes {
        release.output = Some(match release.output.take() {
            Some(output) if output.contains(&note) => output,
            Some(output) => format!("{output}\n{note}"),
            None => note,
        });
    }
}

/// The functions that a release calls to check them. Workers are only started.
pub(crate) fn invoked_functions(
    release: &Release,
    in_service: &BTreeMap<FunctionId, Version>,
    rechecked: &BTreeSet<FunctionId>,
) -> Vec<FunctionId> {
    let invoked = release.functions.iter().filter(|(_, wanted)| {
        Workload::of(&wanted.record).takes_calls()
            && (has_calling_check(wanted) || needs_start_check(wanted))
            && is_changed(wanted, in_service, rechecked)
    });
    invoked.map(|(id, _)| id.clone()).collect()
}

/// Whether a function's own check calls it.
pub(crate) fn has_calling_check(function: &ReleasedFunction) -> bool {
    !matches!(function.check, None | Some(VersionCheck::Starts))
}

/// Replaces a check that would run a job, unless its deploy asked for a trial, so that a rollback does not run the job.
pub(crate) fn replace_default_job_check(function: &mut ReleasedFunction) {
    let runs_job = match &function.check {
        Some(VersionCheck::Invoke(payload)) => payload.is_null(),
        Some(VersionCheck::Responds(_)) => function.is_scheduled_job(),
        // A function without a health endpoint gets the request as an ordinary invocation.
        Some(VersionCheck::Health(_)) => {
            function.is_scheduled_job() && function.record.health.is_none()
        }
        Some(VersionCheck::Starts) | None => false,
    };
    if runs_job && !function.has_job_trial && Workload::of(&function.record).takes_calls() {
        function.check = Some(VersionCheck::Starts);
    }
}

/// Whether a node can check a version without any work being done. It only looks for a `stdio` program.
pub fn can_start_idle(function: &Function) -> bool {
    function.contract().is_some() && !Workload::of(function).is_resident()
}

/// Whether the wanted version of a function is not in service, or its command or its check has changed.
fn is_changed(
    wanted: &ReleasedFunction,
    in_service: &BTreeMap<FunctionId, Version>,
    rechecked: &BTreeSet<FunctionId>,
) -> bool {
    let id = &wanted.record.function_id;
    wanted.version.is_none()
        || wanted.version != in_service.get(id).copied()
        || rechecked.contains(id)
}

/// Without a check, nothing would show that a worker does not stay up, or that a server does not start that has a single
/// instance, a private name or a health command. A scheduled job is exempt, because any request may run it.
fn needs_start_check(wanted: &ReleasedFunction) -> bool {
    let workload = Workload::of(&wanted.record);
    match workload.kind {
        Kind::Worker => true,
        Kind::Function | Kind::Server => {
            let record = &wanted.record;
            (workload.stops_first()
                || record.has_private_name()
                || !record.health_command.is_empty())
                && !wanted.is_scheduled_job()
        }
    }
}

async fn check<V: Verifier>(verifier: &V, candidate: &Candidate) -> Result<(), Rejection> {
    let checked = verifier.check(candidate).await;
    let field = if Workload::of(&candidate.function).takes_calls() {
        "check"
    } else {
        "function.worker"
    };
    checked.map_err(|rejection| rejection.in_field(&candidate.function.function_id, field))
}
