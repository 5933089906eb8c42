//! Refreshes a context's addresses, node list, preferred node and CA certificate after a command.

use std::time::{Duration, SystemTime};

use protocol::time::unix_ms;
use reqwest::StatusCode;
use url::Url;

use super::authority;
use super::store::{Context, LockedContexts, Node, SelectedContext};
use crate::api::types::NodeList;
use crate::api::{self, Api, Endpoint, may_replace, paths};
use crate::failure::Failure;
use crate::options::Options;
use crate::warnings::Warnings;

/// How long a context is used without asking the cluster for changes, in milliseconds.
const REFRESH_INTERVAL_MS: u64 = 60_000;
/// The command has done its work, so each request may delay its exit only briefly.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum nodes stored in a context, which bounds the failover attempts per request.
const NODES_MAX: usize = 64;

/// Whether to refresh the node list and CA certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refresh {
    Never,
    /// Refresh if the interval has elapsed or a node has failed.
    IfDue,
    Now,
}

/// Saves what the command learned about its context's cluster. On failure, the context is left unchanged.
pub(crate) async fn update(options: &Options, refresh: Refresh) {
    let selected = options.context.as_ref();
    let Some(selected) = selected.filter(|_| !options.has_selected_address()) else {
        return;
    };
    let mut options = Options {
        timeout: Some(REFRESH_TIMEOUT),
        warnings: Warnings::default(),
        ..options.clone()
    };
    let mut record = selected.record.clone();
    if let Some(authority) = record.current_authority() {
        record.authority = Some(authority);
    }
    let current = options.nodes.first();
    let has_moved = current.as_ref() != record.nodes_in_order().first();
    if has_moved {
        record.last_node = current.map(|node| node.api.to_string());
    }
    let now_ms = unix_ms(SystemTime::now());
    let is_fresh = |at_ms: u64| now_ms.abs_diff(at_ms) < REFRESH_INTERVAL_MS;
    let is_due = has_moved || !record.refreshed_at_ms.is_some_and(is_fresh);
    if refresh == Refresh::Now || (refresh == Refresh::IfDue && is_due) {
        record.refreshed_at_ms = Some(now_ms);
        let _ = refresh_record(&mut options, &mut record).await;
    }
    record.own.functions_api.clone_from(&options.functions_api);
    record.own.events_api.clone_from(&options.events_api);
    record.assumed.clone_from(&options.assumed);
    if record != selected.record {
        // The config directory may be read-only.
        let _ = save(&options, selected, record);
    }
}

async fn refresh_record(options: &mut Options, record: &mut Context) -> Result<(), Failure> {
    if let Some(authority) = authority::replacement(options).await {
        record.authority = Some(authority);
        // The file contains the old CA, whose key a removed machine still has.
        record.ca_file = None;
    }
    if !options.assumed.is_empty() {
        api::discover(options).await?;
    }
    // Do not store nodes while any address is a guess, because only the original node can confirm it.
    if !options.assumed.is_empty() {
        return Ok(());
    }
    let api = Api::config(options)?;
    let response = api.call(paths::cluster_addresses().get()).await?;
    if response.status == StatusCode::UNAUTHORIZED {
        // The next command may have a credential.
        record.refreshed_at_ms = None;
    }
    let NodeList { mut nodes } = response.accept()?.json()?;
    if !are_usable(record, &nodes) {
        nodes.clear();
        record.last_node = None;
    }
    nodes.retain(|node| may_replace(&record.own.api, node.url(Endpoint::Config)));
    nodes.truncate(NODES_MAX);
    record.nodes = nodes;
    Ok(())
}

/// Whether the reported addresses reach the same cluster from this machine. Behind a tunnel or proxy, they could reach
/// a different cluster, which must not receive the token.
fn are_usable(record: &Context, reported: &[Node]) -> bool {
    let is_reported = |api: &Url| reported.iter().any(|node| node.api == *api);
    let verifies_nodes = record.own.api.scheme() == "https" && record.authority.is_some();
    // The stored nodes already passed this check, so they remain trusted after the context's own node is removed.
    verifies_nodes
        || is_reported(&record.own.api)
        || record.nodes.iter().any(|node| is_reported(&node.api))
}

/// Replaces the context, unless another command has changed it meanwhile.
fn save(options: &Options, selected: &SelectedContext, record: Context) -> Result<(), Failure> {
    let mut held = LockedContexts::open(options)?;
    let stored = held.contexts.contexts.get_mut(&selected.name);
    match stored.filter(|stored| **stored == selected.record) {
        Some(stored) => *stored = record,
        None => return Ok(()),
    }
    held.save()
}

#[cfg(test)]
mod tests;
