//! The audit log: who changed what, and when. Entries are buffered in memory and written to the config store in
//! batches.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use config::settings::{AuthMode, AuthSettings};
use parking_lot::Mutex;
use protocol::Space;
use protocol::retention::RetentionIndex;
use protocol::time::duration_ms;
use serde::Serialize;
use store::{Entry, Store};
use support::clock::retention_ms;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::{Caller, Error, Scope};

mod end;
mod entry;
#[cfg(test)]
mod tests;
mod writer;

use entry::Share;
pub use entry::{ActorKind, AuditActor, AuditEntry, AuditOutcome};

/// The maximum number of buffered entries.
const PENDING_MAX: usize = 5_000;

/// Entries that are read from the store at once.
const SCAN_PAGE_LEN: usize = 1_000;

/// The maximum size of a text field in an entry.
const TEXT_BYTES_MAX: usize = 400;

/// The audit log of the cluster; cheap to clone.
#[derive(Debug, Clone)]
pub struct AuditLog(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    store: Arc<dyn Store>,
    node: Arc<str>,
    is_auth_off: bool,
    max_age: Duration,
    entries_max: usize,
    pending: Mutex<Pending>,
    has_pending: Notify,
    /// The permit to write the pending entries.
    writing: Semaphore,
}

/// Entries that have not been stored yet.
#[derive(Debug, Default)]
struct Pending {
    /// Maps each ID to its store key and entry.
    entries: BTreeMap<u128, (String, AuditEntry)>,
    shares: RetentionIndex<Share, u128, u128>,
    drops: FailureLog,
}

/// A finished mutating request. See [`AuditEntry`] for the fields.
#[derive(Debug)]
pub struct AuditedRequest {
    /// `None` if the request needs no credential.
    pub caller: Option<Caller>,
    pub address: IpAddr,
    pub method: String,
    pub path: String,
    pub space: Option<Space>,
    pub name: Option<String>,
    pub status: Option<u16>,
    pub annotation: Annotation,
}

/// Audit details supplied by the request handler.
#[derive(Debug, Default)]
pub struct Annotation {
    /// The sender, if it authenticated through the request body.
    pub actor: Option<AuditActor>,
    /// The space that the sender was granted access to. Members of that space can read the entry.
    pub space: Option<Space>,
    pub target: Option<String>,
    pub details: BTreeMap<String, String>,
    /// The outcome, if the status does not show it.
    pub outcome: Option<AuditOutcome>,
}

/// Selects entries.
#[derive(Debug, Default)]
pub struct AuditFilter {
    /// The space whose log is read; `None` for all entries.
    pub space: Option<Space>,
    /// Only entries of this time or later.
    pub since_ms: Option<u64>,
    /// Only entries before this time.
    pub until_ms: Option<u64>,
    /// Only entries of the user with this email, in any case.
    pub email: Option<String>,
    /// `next` of the previous page.
    pub after: Option<String>,
}

impl AuditFilter {
    fn accepts(&self, actor: &AuditActor) -> bool {
        let email = actor.email.as_deref().unwrap_or_default();
        let wanted = self.email.as_deref();
        wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(email))
    }
}

/// A page of the audit log.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct AuditPage {
    /// The entries, newest first.
    pub entries: Vec<AuditEntry>,
    /// The `after` of the next page. In a search by email, earlier pages may be short or empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl AuditLog {
    pub(crate) fn new(store: Arc<dyn Store>, settings: &AuthSettings, node: Arc<str>) -> Self {
        Self(Arc::new(Inner {
            store,
            node,
            is_auth_off: settings.mode == AuthMode::Off,
            max_age: settings.audit_max_age,
            entries_max: settings.audit_entries_max,
            pending: Mutex::default(),
            has_pending: Notify::new(),
            writing: Semaphore::new(1),
        }))
    }

    /// Adds an entry without waiting for the store. Unauthenticated requests are recorded only if they succeed.
    pub fn record(&self, request: AuditedRequest) {
        let caller = request.caller.as_ref();
        let annotation = request.annotation;
        if caller.is_none()
            && annotation.actor.is_none()
            && !matches!(request.status, Some(200..=299))
        {
            return;
        }
        // Require access to the space. Otherwise anyone could write to any space's log, and gain a retention share for
        // every invented space name.
        let readers = request.space.as_ref().filter(|space| {
            let mut scopes = [Scope::Read, Scope::Write].into_iter();
            scopes.any(|scope| caller.is_some_and(|caller| caller.can_access(space, scope)))
        });
        let id = entry::new_id();
        let key = entry::record_key(annotation.space.as_ref().or(readers), id);
        let known = caller.filter(|caller| !self.0.is_auth_off || caller.user_id().is_some());
        let actor = annotation.actor.or_else(|| known.map(Caller::actor));
        let entry = AuditEntry {
            id: format!("{id:032x}"),
            at_ms: entry::time_of(id),
            actor: actor.unwrap_or_default(),
            address: request.address.to_string(),
            node: self.0.node.to_string(),
            method: request.method,
            path: request.path,
            space: annotation.space.or(request.space),
            name: request.name,
            status: request.status,
            target: annotation.target,
            details: annotation.details,
            outcome: annotation.outcome,
        };
        self.0.pending.lock().insert(id, key, entry);
        self.0.has_pending.notify_one();
    }

    /// Reads up to `limit` entries, newest first.
    ///
    /// # Errors
    /// [`Error::Field`], [`Error::Store`].
    pub async fn list(&self, filter: &AuditFilter, limit: usize) -> Result<AuditPage, Error> {
        let after = filter.after.as_deref().map_or(Ok(u128::MAX), parse_id)?;
        let until = filter.until_ms.map_or(u128::MAX, entry::first_id_at);
        let since = entry::first_id_at(filter.since_ms.unwrap_or(0));
        let ids = since.max(self.retention_cutoff_id())..after.min(until);
        // Flush first, so that a client sees its latest change. Reads may work even if the flush fails.
        self.try_flush().await;
        // The email is not part of the key, so a search for it compares a whole batch of entries.
        let compared_max = filter.email.as_ref().map_or(limit, |_| SCAN_PAGE_LEN);
        let stored = match &filter.space {
            Some(space) => {
                let prefix = entry::prefix_of(Some(space));
                let start = entry::record_key(Some(space), ids.end);
                let page = self.0.store.list_page(&prefix, Some(&start), compared_max);
                page.await?
            }
            None => self.read_newest(&ids, compared_max).await?,
        };
        let mut found: Vec<_> = with_ids(stored)
            .filter(|(id, _)| ids.contains(id))
            .collect();
        found.sort_unstable_by_key(|(id, _)| Reverse(*id));
        let mut entries = Vec::new();
        let mut next = None;
        for (index, (id, stored)) in found.iter().enumerate() {
            entries.extend(parse(stored).filter(|entry| filter.accepts(&entry.actor)));
            if entries.len() == limit || index + 1 == compared_max {
                next = Some(format!("{id:032x}"));
                break;
            }
        }
        Ok(AuditPage { entries, next })
    }

    fn retention_cutoff_id(&self) -> u128 {
        entry::first_id_at(retention_ms().saturating_sub(duration_ms(self.0.max_age)))
    }

    async fn read_all(&self) -> Result<Vec<Entry>, Error> {
        self.read_newest(&(0..u128::MAX), usize::MAX).await
    }

    /// Reads at least the newest `len` entries of each space within `ids`. The result may include others too.
    async fn read_newest(&self, ids: &Range<u128>, len: usize) -> Result<Vec<Entry>, Error> {
        let mut read: Vec<Entry> = Vec::new();
        loop {
            let last_key = read.last().map(|last| last.key.clone());
            let after = last_key.max(key_to_skip_to(&read, ids, len));
            let page = self
                .0
                .store
                .list_page(entry::PREFIX, after.as_deref(), SCAN_PAGE_LEN)
                .await?;
            let is_last = page.len() < SCAN_PAGE_LEN;
            read.extend(page);
            if is_last {
                return Ok(read);
            }
        }
    }
}

impl Pending {
    fn insert(&mut self, id: u128, key: String, entry: AuditEntry) {
        self.shares.insert(&entry.share(&key), id, id, 0);
        self.entries.insert(id, (key, entry));
        if let Some(excess) = self.shares.pop_excess(PENDING_MAX, u64::MAX) {
            self.entries.remove(&excess);
            if let Some(FailureSummary { times, .. }) = self.drops.record(Instant::now()) {
                tracing::warn!(
                    times,
                    "audit entry dropped: too many wait for the config store"
                );
            }
        }
    }

    fn remove(&mut self, id: u128) {
        if let Some((key, entry)) = self.entries.remove(&id) {
            self.shares.remove(&entry.share(&key), id);
        }
    }
}

/// Truncates text to the size limit of an audit field.
pub fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// Returns the key up to which a scan can skip within the space that it has reached: to the newest entry within `ids`, or
/// to the end once it has `len` of these entries or has passed them all.
fn key_to_skip_to(read: &[Entry], ids: &Range<u128>, len: usize) -> Option<String> {
    let last = read.last()?;
    let prefix = &last.key[..=last.key.rfind('/')?];
    let is_wanted = |stored: &Entry| {
        stored.key.starts_with(prefix) && entry::id_of(&stored.key).is_some_and(|id| id < ids.end)
    };
    let first_index = read.len().checked_sub(len);
    let first = first_index.and_then(|index| read.get(index));
    let is_done = first.is_some_and(is_wanted) || entry::id_of(&last.key)? < ids.start;
    Some(entry::key_in(prefix, if is_done { 0 } else { ids.end }))
}

fn with_ids(stored: Vec<Entry>) -> impl Iterator<Item = (u128, Entry)> {
    let stored = stored.into_iter();
    stored.filter_map(|stored| Some((entry::id_of(&stored.key)?, stored)))
}

fn parse(stored: &Entry) -> Option<AuditEntry> {
    let mut entry: AuditEntry = stored.decode().ok()?;
    // The outcome is stored only if the status does not imply it.
    entry.outcome = entry
        .outcome
        .or_else(|| entry.status.map(AuditOutcome::of_status));
    Some(entry)
}

fn parse_id(text: &str) -> Result<u128, Error> {
    let id = u128::from_str_radix(text, 16).ok();
    id.filter(|_| text.len() == 32).ok_or_else(|| Error::Field {
        field: "after",
        value: format!("{:?}", text.chars().take(100).collect::<String>()),
        expected: "the `next` value from the previous page (32 hexadecimal digits)",
    })
}
