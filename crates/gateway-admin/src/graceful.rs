//! Describes each kind of planned change as replacements, whose instances start before the change is stored.

use std::sync::Arc;

use actors::replacement::{Replacement, ReplacementError};
use axum::extract::Query;
use catalog::registry::Registry;
use gateway_core::{Error, GatewayState};
use http::Uri;
use protocol::version::Target;
use protocol::{Alias, Failure, Version};
use serde::Deserialize;
use utoipa::IntoParams;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct GracefulOption {
    /// Replaces running instances before the change takes effect, and responds afterwards. Nothing changes if they fail to start.
    #[serde(default)]
    graceful: bool,
}

/// Whether a request asks for a graceful change.
pub(crate) fn is_requested(uri: &Uri) -> Result<bool, Error> {
    let option = Query::<GracefulOption>::try_from_uri(uri);
    option
        .map(|option| option.graceful)
        .map_err(|_| Error::invalid("graceful is not valid, expected true or false"))
}

/// Starts replacements, and returns notes for the user.
pub(crate) async fn start(
    shared: &GatewayState,
    replacements: Vec<Replacement>,
) -> Result<Vec<String>, ReplacementError> {
    match shared.node.replacements() {
        Some(nodes) => Box::pin(nodes.start(replacements)).await,
        None => Ok(Vec::new()),
    }
}

/// Like [`start`], for a request that asked for a graceful change.
pub(crate) async fn start_requested(
    shared: &GatewayState,
    replacements: Vec<Replacement>,
) -> Result<Vec<String>, Failure> {
    start(shared, replacements).await.map_err(|error| Failure {
        message: format!("nothing was changed, because {error}"),
        ..error.failure
    })
}

/// Each version whose share of an alias's calls grows takes over that share.
pub(crate) fn of_alias(registry: &Registry, new: &Alias) -> Vec<Replacement> {
    let Some(old) = registry.alias(&new.space, &new.function_id, &new.name) else {
        return Vec::new();
    };
    let record = |version: Option<Version>| registry.callee(&new.space, &new.function_id, version);
    let old_shares = shares(old.record.target.as_ref());
    let old_records = old_shares
        .iter()
        .filter_map(|(version, _)| record(*version));
    let replaces: Vec<_> = old_records.map(|old| old.key).collect();
    let mut new_shares = shares(new.target.as_ref());
    new_shares.retain(|(version, share)| {
        !(old_shares.iter())
            .any(|(old_version, old_share)| old_version == version && old_share >= share)
    });
    let replacements = new_shares.into_iter().filter_map(|(version, share)| {
        let new = record(version)?;
        Some(Replacement {
            replaces: replaces.clone(),
            share,
            // The old versions of a split keep some of their calls.
            may_stop_first: share >= 1.0,
            ..Replacement::new(Arc::clone(&new.function), new.key)
        })
    });
    replacements.collect()
}

/// The share of calls for each version of a target. `None` stands for the current record.
fn shares(target: Option<&Target>) -> Vec<(Option<Version>, f64)> {
    let Some(target) = target else {
        return vec![(None, 1.0)];
    };
    let rest = 1.0 - target.weights.values().sum::<f64>();
    let mut shares = target.weights.clone();
    *shares.entry(target.version).or_default() += rest;
    if let Some(canary) = &target.canary {
        shares.entry(canary.version).or_default();
    }
    shares
        .into_iter()
        .map(|(version, share)| (Some(version), share))
        .collect()
}
