//! The keys of workflows in the store. See docs/internals/formats.md.

use protocol::workflow::{ARCHIVES_PREFIX, release_prefix, version_prefix};
use protocol::{ExecutionId, FunctionId, Space};

use crate::Head;

pub(super) const HEADS: &str = "workflows/heads/";
pub(super) const TIMERS: &str = "workflows/timers/";
pub(super) const USAGE: &str = "workflows/usage/";
/// When a node last counted the heads.
pub(super) const COUNTED: &str = "workflows/counted";

pub(super) fn heads(space: &Space) -> String {
    format!("{HEADS}{space}/")
}

/// The smaller the key, the later the execution was started.
pub(super) fn head(space: &Space, id: ExecutionId) -> String {
    format!("{HEADS}{space}/{:032x}", !id.as_u128())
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

/// The keys by which a running execution keeps its version, and the functions of its release.
pub(super) fn running(head: &Head) -> impl Iterator<Item = String> {
    let prefix = version_prefix(head.space.as_str(), head.function_id.as_str(), head.version);
    let prefixes = std::iter::once(prefix).chain(head.release.as_ref().map(release_prefix));
    prefixes.map(|prefix| format!("{prefix}{}", head.id))
}

/// The timers of a time are the first keys after this.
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
