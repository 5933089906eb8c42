//! Runs a release that has claimed its application: commands, new versions, their checks, and the switch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::retry_on_conflict;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use protocol::application::{Application, LIVE_ALIAS, Release, ReleaseId, VersionCheck};
use protocol::{
    Alias, Domain, Feature, Function, FunctionId, PublishedVersion, Record, ScheduleRecord,
    Subscription, Version,
};

use super::lease::{Lease, lost_lease};
use super::plan::{Owners, dropped_functions, ids_of};
use crate::records::describe;
use crate::registry::Registry;
use crate::{Catalog, Change, Error, Rules};

/// How long functions stay after the switch that removed their routes, for nodes that see it later.
const REMOVAL_DELAY: Duration = Duration::from_secs(1);

const ERROR_CHARS_MAX: usize = 4000;

/// A release that has claimed its application. If it is dropped, the release fails once its lease has expired.
#[derive(Debug)]
pub struct Deploy {
    pub(super) lease: Lease,
    pub(super) release: Release,
    pub(super) replace: bool,
    /// The versions that run the release commands.
    pub(super) commands: BTreeMap<FunctionId, Version>,
    /// The functions whose command or check has changed. They are checked even if their version stays.
    pub(super) rechecked: BTreeSet<FunctionId>,
    /// The versions in service before it.
    pub(super) in_service: BTreeMap<FunctionId, Version>,
}

/// A version that must pass its check before the switch.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// Its record, with the version.
    pub function: Function,
    /// Its release.
    pub release: ReleaseId,
    /// The check.
    pub check: VersionCheck,
    /// The host of its first domain.
    pub host: Option<String>,
}

/// Why a release fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// What went wrong.
    pub why: String,
    /// The last output of the command or the version.
    pub output: Option<String>,
}

/// Runs the code of a release. Each call ends within a bounded time.
pub trait Verifier: Sync + 'static {
    /// Runs a version whose program is a release command, at most once, and to its end even if the future is dropped. Returns its
    /// last output.
    fn run_command(
        &self,
        release: ReleaseId,
        function: &Function,
    ) -> impl Future<Output = Result<Option<String>, Rejection>> + Send;

    /// Checks a version.
    fn check(&self, candidate: &Candidate) -> impl Future<Output = Result<(), Rejection>> + Send;
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self {
            why: error.to_string(),
            output: None,
        }
    }
}

impl Rejection {
    fn in_field(self, function: &FunctionId, field: &str) -> Self {
        let why = format!("functions.{function}.{field}: {}", self.why);
        Self { why, ..self }
    }
}

impl Deploy {
    /// Runs the release to its end, and stores whether it succeeded.
    ///
    /// # Errors
    /// When the end cannot be stored. [`Catalog::recover_application`] then ends the release, on any node.
    pub async fn run<V: Verifier>(&self, verifier: &V) -> Result<(), Error> {
        let work = self.release_or_reject(verifier).boxed();
        self.lease.hold(work).await?;
        self.lease.end().boxed().await
    }

    async fn release_or_reject<V: Verifier>(&self, verifier: &V) -> Result<(), Error> {
        let (space, application) = (&self.release.space, &self.release.application);
        let number = self.release.number;
        let Err(rejection) = self.verify_and_switch(verifier).await else {
            tracing::info!(%space, %application, release = number, "release in service");
            return Ok(());
        };
        let why: String = rejection.why.chars().take(ERROR_CHARS_MAX).collect();
        tracing::info!(%space, %application, release = number, error = %why, "release failed");
        // A switch whose answer was lost has happened by now, or is refused because of this write.
        let reject = |release: &mut Release| {
            if !release.has_served {
                release.error = Some(why.clone());
                release.output.clone_from(&rejection.output);
            }
        };
        self.lease.edit::<Release>(&self.release.id(), reject).await
    }

    async fn verify_and_switch<V: Verifier>(&self, verifier: &V) -> Result<(), Rejection> {
        let catalog = &self.lease.catalog;
        let mut output = None;
        for (id, wanted) in &self.release.functions {
            wanted.record.wait_until_usable(catalog).await;
            if let Some(version) = self.commands.get(id)
                && let Some(mut function) = wanted.command_record()
            {
                function.version = Some(*version);
                let step = format!("running the release command of {id}");
                self.lease.set_step(&step).await?;
                let ran = verifier
                    .run_command(self.release.release_id(), &function)
                    .await;
                let printed = ran.map_err(|rejection| rejection.in_field(id, "release"))?;
                output = printed.or(output);
            }
        }
        // Only now, since nodes start a new version of a running function at once.
        let mut release = self.publish().boxed().await?;
        release.output = output;
        let candidates = self.candidates(&release).into_iter();
        let (workers, others): (Vec<_>, Vec<_>) = candidates.partition(|it| it.function.worker);
        self.check_all(verifier, "checking", &others).await?;
        // A worker takes real work as soon as it runs, so it comes last.
        if !workers.is_empty() {
            let begin =
                |it: &mut Application| it.claim.get_or_insert_default().starts_workers = true;
            self.lease.edit(self.lease.name.as_str(), begin).await?;
            self.check_all(verifier, "starting", &workers).await?;
        }
        self.lease.set_step("switching").await?;
        self.create_aliases(&release).boxed().await?;
        if self.switch(&release).boxed().await? {
            tokio::time::sleep(REMOVAL_DELAY).await;
        }
        Ok(())
    }

    async fn check_all<V: Verifier>(
        &self,
        verifier: &V,
        verb: &str,
        candidates: &[Candidate],
    ) -> Result<(), Rejection> {
        let (mut names, mut checks) = (Vec::new(), Vec::new());
        for candidate in candidates {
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

    /// Publishes the new versions, lists those of the release in the application, and returns the release with them.
    async fn publish(&self) -> Result<Release, Error> {
        let catalog = &self.lease.catalog;
        retry_on_conflict!(describe::<Application>(self.lease.name.as_str()), {
            let mut release = self.release.clone();
            let (staged, staging) = catalog.stage();
            staged.stage_versions(&mut release).await?;
            let mut change = catalog.bounded(staging.transaction())?;
            if catalog.require_features([Feature::ReleaseVersions]).is_ok() {
                let owners =
                    Owners::read(catalog, (&release.space, &release.application), false).await?;
                let mut next = owners.application.clone();
                // An earlier version of Hearth may have made the release in service.
                next.releases
                    .extend(next.live.map(|live| (live, next.functions.clone())));
                next.releases.insert(release.number, release.versions());
                change.replace(owners.entry.as_ref(), &next);
            }
            if change.transaction.writes.is_empty() || catalog.commit_applied(change).await? {
                return Ok(release);
            }
        })
    }

    /// The versions with a check that are not in service, or whose command or check has changed.
    fn candidates(&self, release: &Release) -> Vec<Candidate> {
        let changed = release.functions.iter().filter(|(id, wanted)| {
            let is_new = self.release.functions[id.as_str()].version.is_none();
            is_new
                || self.rechecked.contains(id.as_str())
                || wanted.version != self.in_service.get(id.as_str()).copied()
        });
        let candidates = changed.filter_map(|(_, wanted)| {
            let domain = wanted.domains.first();
            // Nothing else would show that a worker does not stay up.
            let of_worker = || {
                wanted
                    .record
                    .worker
                    .then_some(protocol::application::VersionCheck::Invoke(
                        serde_json::Value::Null,
                    ))
            };
            Some(Candidate {
                function: Function {
                    version: wanted.version,
                    ..wanted.record.clone()
                },
                release: release.release_id(),
                check: wanted.check.clone().or_else(of_worker)?,
                host: domain.map(|domain| domain.name.host().to_owned()),
            })
        });
        candidates.collect()
    }

    /// Creates the aliases that nothing calls yet. Nodes watch each kind of record separately, and must know an alias before a
    /// route that names it.
    async fn create_aliases(&self, release: &Release) -> Result<(), Error> {
        let (catalog, space) = (&self.lease.catalog, &release.space);
        for (id, version) in release.versions() {
            let alias_id = Alias::id_of(id.as_str(), LIVE_ALIAS);
            if !self.in_service.contains_key(&id)
                && (catalog.read::<Alias>(space.as_str(), &alias_id).await?).is_none()
            {
                catalog.set_live(space, &id, version).await?;
            }
        }
        Ok(())
    }

    /// Puts the release into service with one transaction. Returns whether functions are left to delete.
    async fn switch(&self, release: &Release) -> Result<bool, Error> {
        let (catalog, place) = (&self.lease.catalog, (&release.space, &release.application));
        let served = Release {
            has_served: true,
            ..release.clone()
        };
        retry_on_conflict!(describe::<Application>(self.lease.name.as_str()), {
            let owners = Owners::read(catalog, place, self.replace).await?;
            let entry = catalog.store.get(&release.key()).await?;
            let entry = entry.ok_or_else(lost_lease)?;
            let (staged, staging) = catalog.stage();
            staged.stage_switch(&owners, release).boxed().await?;
            let mut change = catalog.bounded(staging.transaction())?;
            owners.store(&switched(&owners.application, release), &mut change);
            change.replace(Some(&entry), &served);
            if catalog.commit_applied(change).await? {
                return Ok(!dropped_functions(&owners.application, release).is_empty());
            }
        })
    }
}

impl Catalog {
    /// Commits a change of several kinds of records, and waits until this node's registry has all of it. False when a concurrent
    /// change came first.
    pub(super) async fn commit_applied(&self, change: Change) -> Result<bool, Error> {
        let keys = change.transaction.writes.iter().map(|write| write.key());
        let kinds = keys.filter_map(|key| key.split_inclusive('/').next());
        let kinds: BTreeSet<String> = kinds.map(str::to_owned).collect();
        let Some(revision) = self.commit(change).await? else {
            return Ok(false);
        };
        let is_known = |registry: &Registry| {
            let mut known = [
                progress::<Application>(registry),
                progress::<Function>(registry),
                progress::<Domain>(registry),
                progress::<Subscription>(registry),
                progress::<ScheduleRecord>(registry),
                (PublishedVersion::PREFIX, registry.versions_revision),
                (Alias::PREFIX, registry.aliases_revision),
            ]
            .into_iter();
            known.all(|(prefix, reached)| reached >= revision || !kinds.contains(prefix))
        };
        self.applied_as(revision, is_known).await;
        Ok(true)
    }
}

/// The prefix of a kind of record, and the revision up to which a registry has it.
fn progress<R: Rules>(registry: &Registry) -> (&'static str, config::Revision) {
    (R::PREFIX, R::index(registry).revision())
}

async fn check<V: Verifier>(verifier: &V, candidate: &Candidate) -> Result<(), Rejection> {
    let checked = verifier.check(candidate).await;
    let field = if candidate.function.worker {
        "function.worker"
    } else {
        "check"
    };
    checked.map_err(|rejection| rejection.in_field(&candidate.function.function_id, field))
}

/// An application with a release in service.
fn switched(before: &Application, release: &Release) -> Application {
    let mut next = Application {
        live: Some(release.number),
        functions: release.versions(),
        domains: ids_of::<Domain>(release),
        subscriptions: ids_of::<Subscription>(release),
        schedules: ids_of::<ScheduleRecord>(release),
        ..before.clone()
    };
    next.versions
        .retain(|id, _| release.functions.contains_key(id));
    next.retained
        .retain(|id| !release.functions.contains_key(id));
    for (id, version) in release.versions() {
        let versions = next.versions.entry(id).or_default();
        versions.insert(version, release.number);
    }
    if let Some(claim) = &mut next.claim {
        claim.adopting.clear();
        claim.leftovers = BTreeSet::from_iter(dropped_functions(before, release));
    }
    next
}
