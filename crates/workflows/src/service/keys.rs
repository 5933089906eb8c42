//! The keys of workflows in the store. See docs/internals/formats.md.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::application::ReleaseId;
use protocol::workflow::{ARCHIVES_PREFIX, release_prefix, resumable_until, version_prefix};
use protocol::{ExecutionId, FunctionId, Space, Version};

use crate::{Head, Status};

pub(super) const HEADS: &str = "workflows/heads/";
pub(super) const TIMERS: &str = "workflows/timers/";
pub(super) const USAGE: &str = "workflows/usage/";
/// Stores the time of the last usage recount.
pub(super) const COUNTED: &str = "workflows/counted";
/// Stores the backfill cursor: the last head whose [`of_end`] keys are known to exist.
pub(super) const INDEXED: &str = "workflows/indexed";

/// The bits of an id that follow its time.
const ID_RANDOM_BITS: u32 = 80;

/// All keys that follow from a head, with their values. Each change of a head writes the difference.
pub(super) fn derived(head: &Head) -> BTreeMap<String, Bytes> {
    let mut keys = of_end(head);
    keys.insert(timer_of(head), Bytes::new());
    if let Some(own) = &head.name {
        let key = name(&head.space, &head.function_id, own);
        keys.insert(key, head.id.to_string().into());
    }
    if head.status == Status::Running {
        keys.extend(running(head, head.version, head.release.as_ref()));
    }
    if let Some(code) = head
        .trial
        .as_ref()
        .and_then(|trial| trial.resumption.code.as_ref())
    {
        keys.extend(running(head, code.version, code.release.as_ref()));
    }
    keys
}

/// The derived keys that index finished executions. Nodes without `workflows.summaries` neither write nor delete them.
pub(super) fn of_end(head: &Head) -> BTreeMap<String, Bytes> {
    let space = &head.space;
    let mut keys = BTreeMap::new();
    if head.status.is_failure() && head.durable.is_some() {
        for function_id in [None, Some(&head.function_id)] {
            keys.insert(
                newest_first(&failed(space, function_id), head.id),
                Bytes::new(),
            );
        }
        if let (Some(release), Some(at_ms)) = (&head.release, head.ended_at_ms) {
            let prefix = resumable_until(release, at_ms + head.retention_ms());
            keys.insert(format!("{prefix}/{}", head.id), Bytes::new());
        }
    }
    if let Some(at_ms) = head.ended_at_ms.filter(|_| head.is_reducible()) {
        let key = format!("{}/{}", reducible_at(space, at_ms), head.id);
        keys.insert(key, head.stored_bytes().to_string().into());
    }
    keys
}

pub(super) fn heads(space: &Space) -> String {
    format!("{HEADS}{space}/")
}

pub(super) fn head(space: &Space, id: ExecutionId) -> String {
    newest_first(&heads(space), id)
}

/// The upper key bound for heads that started after this time.
pub(super) fn heads_since(space: &Space, at_ms: u64) -> String {
    head(
        space,
        ExecutionId::from_u128(u128::from(at_ms) << ID_RANDOM_BITS),
    )
}

/// The execution in the key of a head.
pub(super) fn parse_head(key: &str) -> Option<(Space, ExecutionId)> {
    let (space, _) = key.strip_prefix(HEADS)?.split_once('/')?;
    Some((space.parse().ok()?, parse_newest_first(key)?))
}

/// The prefix of the failed and timed-out executions of a space, or of one function.
pub(super) fn failed(space: &Space, function_id: Option<&FunctionId>) -> String {
    let function = function_id.map_or("*", |id| id.as_str());
    format!("workflows/failed/{space}/{function}/")
}

/// A key below [`heads`] or [`failed`]. The smaller it is, the later the execution was started.
pub(super) fn newest_first(prefix: &str, id: ExecutionId) -> String {
    format!("{prefix}{:032x}", !id.as_u128())
}

pub(super) fn parse_newest_first(key: &str) -> Option<ExecutionId> {
    let inverted = u128::from_str_radix(key.rsplit_once('/')?.1, 16).ok()?;
    Some(ExecutionId::from_u128(!inverted))
}

/// The prefix of the executions that may be reduced to summaries, in the order of their ends.
pub(super) fn reducible(space: &Space) -> String {
    format!("workflows/reducible/{space}/")
}

/// The lower key bound for executions that finished at this time or later.
pub(super) fn reducible_at(space: &Space, at_ms: u64) -> String {
    format!("{}{at_ms:015}", reducible(space))
}

pub(super) fn parse_reducible(key: &str) -> Option<ExecutionId> {
    key.rsplit_once('/')?.1.parse().ok()
}

pub(super) fn log(space: &Space, id: ExecutionId) -> String {
    format!("workflows/log/{space}/{id}/")
}

pub(super) fn archives(space: &Space, id: ExecutionId) -> String {
    format!("{ARCHIVES_PREFIX}{space}/{id}/")
}

/// The key of an entry below [`log`] or [`archives`].
pub(super) fn entry(prefix: &str, number: u32) -> String {
    format!("{prefix}{number:08x}")
}

pub(super) fn name(space: &Space, function_id: &FunctionId, name: &str) -> String {
    format!("workflows/names/{space}/{function_id}/{name}")
}

/// The keys that pin a running execution's version and its release's functions.
fn running(
    head: &Head,
    version: Option<Version>,
    release: Option<&ReleaseId>,
) -> impl Iterator<Item = (String, Bytes)> {
    let prefix = version_prefix(head.space.as_str(), head.function_id.as_str(), version);
    let prefixes = std::iter::once(prefix).chain(release.map(release_prefix));
    prefixes.map(move |prefix| (format!("{prefix}{}", head.id), Bytes::new()))
}

/// The lower key bound for timers at this time or later.
pub(super) fn timers_at(at_ms: u64) -> String {
    format!("{TIMERS}{at_ms:015}")
}

pub(super) fn timer(at_ms: u64, space: &Space, id: ExecutionId) -> String {
    format!("{}/{space}/{id}", timers_at(at_ms))
}

pub(super) fn timer_of(head: &Head) -> String {
    timer(head.timer.indexed_ms, &head.space, head.id)
}

/// The execution in the key of a timer.
pub(super) fn parse_timer(key: &str) -> Option<(Space, ExecutionId)> {
    let (rest, id) = key.rsplit_once('/')?;
    Some((rest.rsplit_once('/')?.1.parse().ok()?, id.parse().ok()?))
}
