//! The service that applies every planned change: it starts the new instances, checks one, and stores the change. The nodes
//! then stop the old instances. See docs/adr/0042.

use std::fmt;
use std::sync::Arc;

use accounts::{Accounts, Caller};
use catalog::replacement::{Replacement, ReplacementError};
use catalog::staging::conflict;
use catalog::{Catalog, Error};
use futures_util::FutureExt;
use protocol::application::{ReleaseId, ReleasePlan};
use protocol::{Component, Effect, ErrorCode, Failure, NodeId};
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::node_verifier::NodeVerifier;
use crate::{Node, ReleaseRequest, Releases, audit};

mod alias;
mod deploy;
mod function;
mod secrets;
mod workflow_check;

pub use alias::AliasChange;
pub use deploy::FunctionDeploy;
pub use function::FunctionUpdate;
pub use secrets::SecretsChange;

/// How many changes of a node can outlive their clients. Further ones are cancelled by a disconnect, which bounds the work that
/// clients can leave behind without rejecting anybody.
const DETACHED_MAX: usize = 128;

/// Applies changes to functions, aliases and secrets, and runs releases. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ChangeService {
    pub releases: Releases,
    pub(crate) node: Arc<dyn Node>,
    /// Has the audit log, which records how each release ends.
    pub(crate) accounts: Option<Accounts>,
    /// Runs what outlives its client. A node that shuts down waits for it.
    pub(crate) tasks: TaskTracker,
    /// Cancelled when the node shuts down, which stops the retries of checks.
    pub(crate) closing: CancellationToken,
    detached: Arc<Semaphore>,
}

/// How a change is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeMode {
    /// The new instances start first. The change continues after a disconnect, because the client may have a short timeout.
    Graceful,
    /// The new instances start first, and a disconnect cancels the change.
    Cancellable,
    /// It is stored at once.
    Immediate,
}

/// A change that was stored.
#[derive(Debug)]
pub struct Applied<T> {
    pub stored: T,
    /// Notes for the user.
    pub notes: Vec<String>,
}

/// The steps of one kind of change, in the order in which [`ChangeService::apply`] runs them. It displays as its subject,
/// such as `function f in space s`.
pub trait Change: fmt::Display + Send + Sync + Sized + 'static {
    type Stored: Send + 'static;

    /// Rejects a change that must not be made in any mode.
    fn validate(&self, _: &ChangeService) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Lists the records that will take over calls. An immediate change skips this step and the next two.
    fn replacements(
        &mut self,
        service: &ChangeService,
    ) -> impl Future<Output = Result<Vec<Replacement>, Error>> + Send;

    /// Words the error for a replacement that did not start.
    fn explain(
        &self,
        _: &ChangeService,
        error: ReplacementError,
    ) -> impl Future<Output = Failure> + Send {
        async move {
            Failure {
                message: format!("nothing was changed, because {error}"),
                ..error.failure
            }
        }
    }

    /// Checks the new instance on `_node`. By default, its start is check enough.
    fn check(
        &mut self,
        _: &ChangeService,
        _node: Option<NodeId>,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Stores the change. If it `has_waited` for instances, it must not overwrite a change that was made in the meantime.
    fn store(
        self,
        service: &ChangeService,
        has_waited: bool,
    ) -> impl Future<Output = Result<Self::Stored, Error>> + Send;
}

impl ChangeService {
    pub fn new(
        releases: Releases,
        node: Arc<dyn Node>,
        accounts: Option<Accounts>,
        tasks: TaskTracker,
        closing: CancellationToken,
    ) -> Self {
        Self {
            releases,
            node,
            accounts,
            tasks,
            closing,
            detached: Arc::new(Semaphore::new(DETACHED_MAX)),
        }
    }

    /// Applies a change with the rights of `caller`.
    ///
    /// # Errors
    /// Fails without storing anything if the change is invalid, or if its instances do not start or fail their check.
    pub async fn apply<C: Change>(
        &self,
        caller: &Caller,
        change: C,
        mode: ChangeMode,
    ) -> Result<Applied<C::Stored>, Error> {
        let subject = change.to_string();
        let service = Self {
            releases: self.releases.on_behalf_of(caller),
            ..self.clone()
        };
        let work = service.run(change, mode).boxed();
        let permit = Arc::clone(&self.detached).try_acquire_owned().ok();
        let Some(permit) = permit.filter(|_| mode != ChangeMode::Cancellable) else {
            return work.await;
        };
        let (sender, receiver) = oneshot::channel();
        self.tasks.spawn(async move {
            match sender.send(work.await) {
                Ok(()) => {}
                Err(Ok(_)) => tracing::info!(subject, "change stored after its client left"),
                Err(Err(error)) => {
                    tracing::warn!(subject, %error, "change failed after its client left");
                }
            }
            drop(permit);
        });
        receiver.await.map_err(|_| lost())?
    }

    /// Starts a release with the rights of `caller`. Until the application is claimed, dropping the future cancels the
    /// release and leaves no work behind. After that, it continues in a task in every mode. An immediate release runs its
    /// checks, but starts no further instances.
    ///
    /// # Errors
    /// Fails like [`Releases::begin`].
    pub async fn start_release(
        &self,
        caller: &Caller,
        request: ReleaseRequest,
        mode: ChangeMode,
    ) -> Result<ReleasePlan, Error> {
        let releases = self.releases.on_behalf_of(caller);
        let (plan, deploy) = releases.begin(&request).boxed().await?;
        if let Some((deploy, release)) = deploy.zip(plan.release.as_ref()) {
            let id = ReleaseId {
                space: request.space.clone(),
                application: request.name,
                number: release.number,
            };
            let service = self.clone();
            let job = async move {
                let verifier = NodeVerifier::new(&service, mode);
                if let Err(error) = deploy.run(&verifier).boxed().await {
                    tracing::warn!(space = %id.space, application = %id.application, %error, "end of release not stored; a sweep or a rollback ends it");
                }
                audit::record_end(&service, &id).boxed().await;
            };
            self.tasks.spawn(job.boxed());
        }
        Ok(plan)
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.releases.catalog
    }

    async fn run<C: Change>(
        self,
        mut change: C,
        mode: ChangeMode,
    ) -> Result<Applied<C::Stored>, Error> {
        change.validate(&self).boxed().await?;
        let mut notes = Vec::new();
        let mut has_waited = false;
        if mode != ChangeMode::Immediate {
            let replacements = change.replacements(&self).boxed().await?;
            let standby = match self.node.start_standby(replacements).await {
                Ok(standby) => standby,
                Err(error) => {
                    let failure = change.explain(&self, error).boxed().await;
                    return Err(Error::Application(failure));
                }
            };
            notes = standby.notes;
            has_waited = standby.node.is_some();
            tokio::select! {
                checked = change.check(&self, standby.node).boxed() => checked?,
                never = standby.renewal => match never {},
            }
        }
        let stored = change.store(&self, has_waited).boxed().await?;
        Ok(Applied { stored, notes })
    }
}

/// The error for a change whose subject was changed by another request while it waited.
fn overtaken(subject: &impl fmt::Display) -> Error {
    let why = format!(
        "nothing was changed, because another request changed {subject} while the new instances started"
    );
    conflict(None, why)
}

/// The error for a change whose task has panicked.
fn lost() -> Error {
    Error::Application(Failure::new(
        ErrorCode::Internal,
        Component::Gateway,
        Effect::Interrupted,
        "the change was lost because of an internal error, and may have been stored",
    ))
}
