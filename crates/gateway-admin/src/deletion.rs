//! Deletes users: checks what would be lost, revokes their credentials, and removes their records. Any node can finish
//! an interrupted deletion.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use accounts::{Accounts, User, UserId, UserState};
use boxed_async::boxed_async;
use catalog::{Catalog, PreviousSecrets, Rules};
use gateway_core::{Error, GatewayState};
use protocol::package::LayerVersion;
use protocol::{
    CorsRecord, Domain, EventSourceMapping, EventTypeRecord, Function, Record, ScheduleRecord,
    SecretRecord, Space, Subscription,
};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

#[derive(Debug, thiserror::Error)]
enum DeletionError {
    #[error(transparent)]
    Catalog(#[from] catalog::Error),
    #[error(transparent)]
    Accounts(#[from] accounts::Error),
    #[error(transparent)]
    Workflows(#[from] workflows::Error),
    #[error(transparent)]
    Executions(#[from] background::executions::Error),
}

/// Removes records of deleted users, and expired values of secrets, until dropped. Sends no request to the store while
/// there are none.
#[boxed_async]
pub async fn sweep(shared: &GatewayState, accounts: &Accounts, interval: Duration) {
    tokio::join!(
        sweep_users(shared, accounts, interval),
        PreviousSecrets(shared.catalog()).sweep()
    );
}

async fn sweep_users(shared: &GatewayState, accounts: &Accounts, interval: Duration) {
    let mut failing = FailureLog::default();
    loop {
        // Two nodes may remove the same records at once: a missing record counts as removed.
        tokio::time::sleep(interval).await;
        let mut has_failed = false;
        let mut log_failure = |user, result: Result<(), DeletionError>| {
            let Err(error) = result else { return };
            has_failed = true;
            if let Some(FailureSummary { times, seconds }) = failing.record(Instant::now()) {
                tracing::warn!(%user, %error, times, seconds, "cannot delete the records of a deleted user, retrying");
            }
        };
        for user in accounts.users_being_deleted() {
            let result = try_remove(shared, accounts, &user).await;
            log_failure(user, result);
        }
        let spaces = shared.catalog().spaces();
        let mut deleted_users = accounts.recently_deleted_users();
        deleted_users.retain(|user| spaces.contains(&user.own_space()));
        for user in deleted_users {
            let result = remove_late(shared, accounts, &user).await;
            log_failure(user, result);
        }
        if !has_failed {
            failing.reset(Instant::now());
        }
    }
}

/// Removes the records of a user whose deletion has begun. The sweep retries what fails, and logs it.
async fn remove(shared: &GatewayState, accounts: &Accounts, user: &UserId) {
    if let Err(error) = try_remove(shared, accounts, user).await {
        tracing::debug!(%user, %error, "records of deleted user not removed yet");
    }
}

async fn try_remove(
    shared: &GatewayState,
    accounts: &Accounts,
    user: &UserId,
) -> Result<(), DeletionError> {
    let space = user.own_space();
    // The second pass finds records of a call that was admitted before the deletion.
    for _ in 0..2 {
        empty_space(shared, &space).await?;
    }
    accounts
        .set_space(&space, accounts::SpaceSettings::default())
        .await?;
    accounts.finish_delete(user).await?;
    tracing::info!(%user, "user and its records deleted");
    Ok(())
}

/// Removes records created by slow requests that were admitted before the deletion.
async fn remove_late(
    shared: &GatewayState,
    accounts: &Accounts,
    user: &UserId,
) -> Result<(), DeletionError> {
    match accounts.user(user).await {
        // The store decides whether the user is deleted: a backup that was imported since may have restored it.
        Err(accounts::Error::NoUser { .. }) => {
            empty_space(shared, &user.own_space()).await?;
            tracing::info!(%user, "late records of deleted user removed");
            Ok(())
        }
        result => result.map(drop).map_err(DeletionError::from),
    }
}

/// Deletes all records in a space, dependents first.
async fn empty_space(shared: &GatewayState, space: &Space) -> Result<(), DeletionError> {
    if let Ok(workflows) = shared.emitter.workflows() {
        Box::pin(workflows.delete_space(space)).await?;
    }
    Box::pin(shared.emitter.executions().delete_delayed(space)).await?;
    let catalog = shared.catalog();
    let space = space.as_str();
    shared.releases().forget_applications(space).await?;
    delete_all::<Subscription>(catalog, space).await?;
    delete_all::<ScheduleRecord>(catalog, space).await?;
    delete_all::<EventSourceMapping>(catalog, space).await?;
    delete_all::<EventTypeRecord>(catalog, space).await?;
    delete_all::<CorsRecord>(catalog, space).await?;
    delete_all::<Domain>(catalog, space).await?;
    delete_all::<Function>(catalog, space).await?;
    catalog.layers().delete_all(space).await?;
    catalog.images().delete_names(space).await?;
    catalog.delete_certificates(space).await?;
    Ok(delete_all::<SecretRecord>(catalog, space).await?)
}

async fn delete_all<R: Rules>(catalog: &Catalog, space: &str) -> Result<(), catalog::Error> {
    for stored in catalog.list_stored::<R>(space).await? {
        let id = stored.record.id();
        match catalog.delete::<R>(space, id.borrow(), None).await {
            // Another node has deleted it meanwhile.
            Ok(()) | Err(catalog::Error::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Requires that deleting the user destroys no records and leaves an admin.
async fn require_harmless(shared: &GatewayState, user: &User) -> Result<(), Error> {
    if user.state == UserState::Deleting {
        return Ok(());
    }
    let mut losses = Vec::new();
    if shared.accounts()?.is_last_admin(user).await? {
        losses.push("removes the last admin".to_owned());
    }
    let space = user.id.own_space();
    if let Some(contents) = describe_contents(shared.catalog(), &space).await? {
        losses.push(format!("permanently deletes space {space} with {contents}"));
    }
    if losses.is_empty() {
        return Ok(());
    }
    let message = format!("deleting {} {}", user.email, losses.join(", and "));
    Err(Error::unconfirmed(message))
}

/// Returns `None` for an empty space. Counts in the store, because this node's registry may lag.
async fn describe_contents(
    catalog: &Catalog,
    space: &Space,
) -> Result<Option<String>, catalog::Error> {
    let name = space.as_str();
    let store = catalog.store();
    let mut counts = Vec::new();
    for (noun, prefix) in [
        ("function", Function::prefix_of(name)),
        ("secret", SecretRecord::prefix_of(name)),
        ("layer version", LayerVersion::prefix_of(name)),
    ] {
        match store.list(&prefix).await?.entries.len() {
            0 => {}
            1 => counts.push(format!("1 {noun}")),
            count => counts.push(format!("{count} {noun}s")),
        }
    }
    if counts.is_empty() {
        let has_others =
            catalog.spaces().contains(space) || catalog.images().has_names(space).await?;
        return Ok(has_others.then(|| "everything in it".to_owned()));
    }
    Ok(Some(counts.join(", ")))
}

/// Revokes all access of a user, and starts to remove its records. Returns its email. Without a confirmation,
/// the deletion must be harmless.
pub(crate) async fn begin_delete(
    shared: &Arc<GatewayState>,
    id: &UserId,
    is_confirmed: bool,
) -> Result<String, Error> {
    let accounts = shared.accounts()?.clone();
    if !is_confirmed {
        require_harmless(shared, &accounts.user(id).await?).await?;
    }
    let user = accounts.try_begin_delete(id, !is_confirmed).await?;
    let shared = Arc::clone(shared);
    let tasks = shared.tasks.clone();
    // Spawn a task so that a client disconnect does not cancel the removal. The sweep finishes it after a failure.
    tasks.spawn(async move { remove(&shared, &accounts, &user.id).await });
    Ok(user.email)
}
