//! Lets a full stream drain.
//!
//! A takeover and the start of a final attempt both replace a record, which NATS may reject in a full stream. The node
//! then opens a reserve: it raises the stream's limits and marks this in the stream's description. No node accepts
//! events while the reserve is open, so only replacements and running workflows use it. The limits are restored once
//! there is free space.
//!
//! NATS before 2.11 can accept a record beyond the byte limit and then drop the oldest one. On those servers, nodes
//! keep 1/8 of the bytes free, and workflows may use half of that.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use super::api::{Fenced, RequestError};
use super::held::Batch;
use super::{HEAD_BYTES, Shared, streams, unavailable};
use crate::backend::Error;

/// The description of a stream whose reserve is open.
const OPEN: &str =
    "Hearth raised the limits of this full stream, and restores them when it has room";
/// The size of the reserve in records, which exceeds what all nodes replace concurrently.
const RESERVE_LEN: u64 = 256;
/// The size of the reserve in bytes, as a multiple of the record that needs it.
const RESERVE_RECORDS: u64 = 16;

/// The minimum by which workflows may exceed the limits. The other half of the reserve is kept for replacements.
const WORKFLOW_RESERVE_MIN: Size = Size {
    len: RESERVE_LEN / 2,
    bytes: RESERVE_RECORDS / 2 * HEAD_BYTES as u64,
};

/// How long a rejection is reported. This must exceed the interval between checks.
const OVERFLOW_REPORTED: Duration = Duration::from_mins(2);

const NO_ANSWER: &str = "timed out checking the free space in the NATS stream";

/// What NATS stores of a record besides its body, in bytes, approximately.
const RECORD_OVERHEAD: usize = 256;

/// This node's view of the free space in the stream of deliveries.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// Whether the reserve may be open, in which case NATS would accept records beyond the configured limits.
    may_be_open: AtomicBool,
    /// The bytes that may be added before less than an eighth is free.
    bytes_left: AtomicI64,
    /// Locked while the stream is checked or reconfigured. Contains the start of the last check, and whether the
    /// reserve was open.
    checked: tokio::sync::Mutex<Option<(Instant, bool)>>,
    /// The error of the last replacement, if it failed because the stream was full.
    refusal: Mutex<Option<String>>,
    /// When and why a new record was last refused.
    overflow: Mutex<Option<(Instant, String)>>,
}

/// A number of records, and their bytes.
#[derive(Debug, Clone, Copy)]
struct Size {
    len: u64,
    bytes: u64,
}

impl Reserve {
    /// Notes that the stream refused a new record: some node may open the reserve now.
    pub(super) fn note_full(&self) {
        self.may_be_open.store(true, Ordering::Relaxed);
    }

    /// Counts a new record; false if it does not fit the bytes that are left.
    fn take_bytes(&self, bytes: usize) -> bool {
        let bytes = i64::try_from(bytes + RECORD_OVERHEAD).unwrap_or(i64::MAX);
        let take = |left: i64| (left >= bytes).then(|| left - bytes);
        self.bytes_left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
    }

    pub(super) fn note_overflow(&self, why: String) {
        *self.overflow.lock() = Some((Instant::now(), why));
    }

    pub(super) fn recent_overflow(&self) -> Option<String> {
        let last = self.overflow.lock().clone();
        let recent = last.filter(|(at, _)| at.elapsed() < OVERFLOW_REPORTED);
        self.problem().or_else(|| recent.map(|(_, why)| why))
    }

    /// Why records cannot be replaced.
    pub(super) fn problem(&self) -> Option<String> {
        self.refusal.lock().clone()
    }
}

impl Size {
    fn used(stream: &Value) -> Self {
        let state = &stream["state"];
        Self {
            len: state["messages"].as_u64().unwrap_or_default(),
            bytes: state["bytes"].as_u64().unwrap_or_default(),
        }
    }

    fn allowed(stream: &Value) -> Self {
        let config = &stream["config"];
        Self {
            len: config["max_msgs"].as_u64().unwrap_or_default(),
            bytes: config["max_bytes"].as_u64().unwrap_or_default(),
        }
    }

    fn leaves_room(self, wanted: Self, limits: Self) -> bool {
        self.len + wanted.len <= limits.len && self.bytes + wanted.bytes <= limits.bytes
    }
}

/// Whether the reserve of this stream is open.
pub(super) fn is_open(stream: &Value) -> bool {
    stream["config"]["description"] == OPEN
}

impl Shared {
    /// Writes the record of a batch in place of the one with the expected sequence, even if the stream is full.
    pub(super) async fn replace(
        &self,
        batch: &Batch,
        owner: &str,
        expected: u64,
        body: Bytes,
    ) -> Result<Fenced<u64>, RequestError> {
        let mut result = self.put(batch, owner, expected, body.clone()).await;
        if result.as_ref().is_err_and(RequestError::is_full) {
            result = match self.open_reserve(body.len()).await {
                Ok(()) => self.put(batch, owner, expected, body).await,
                Err(failed) => Err(failed),
            };
        }
        let refusal = result.as_ref().err().filter(|failed| failed.is_full());
        let stream = &self.names.held;
        *self.reserve.refusal.lock() = refusal.map(|failed| {
            format!(
                "stream {stream} is full, and NATS cannot provide the extra space needed to replace records: {failed}"
            )
        });
        result
    }

    /// Refuses a new record while the reserve is open, or if the server might drop another one for it.
    pub(super) async fn check_room(&self, bytes: usize, deadline: Instant) -> Result<(), Error> {
        let fits = streams::keeps_replicas(&self.api.version()) || self.reserve.take_bytes(bytes);
        if fits && !self.reserve.may_be_open.load(Ordering::Relaxed) {
            return Ok(());
        }
        match timeout_at(deadline, self.check_reserve()).await {
            Ok(Ok(false)) if fits || self.reserve.take_bytes(bytes) => Ok(()),
            Ok(Ok(_)) => Err(self.full(&"events are accepted again when an eighth of it is free")),
            Ok(Err(failed)) => Err(unavailable(failed)),
            Err(_) => Err(unavailable(NO_ANSWER)),
        }
    }

    /// Raises the limits of a full stream for a running workflow, unless workflows have exhausted their reserve.
    pub(super) async fn make_room_for_workflow(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<(), Error> {
        let make_room = async {
            let _checked = self.reserve.checked.lock().await;
            let stream = self.api.stream(&self.names.held).await;
            let stream = stream.map_err(unavailable)?.unwrap_or_default();
            let used = Size::used(&stream);
            let record = Size {
                len: 1,
                bytes: (bytes + RECORD_OVERHEAD) as u64,
            };
            if !used.leaves_room(record, self.workflow_limits()) {
                return Err(self.full(&"running workflows have used their reserve too"));
            }
            // Other tasks and nodes write their records at the same time.
            if used.leaves_room(WORKFLOW_RESERVE_MIN, Size::allowed(&stream)) {
                return Ok(());
            }
            self.reserve.note_full();
            let raised = self.raise_limits(&stream, (bytes + HEAD_BYTES) as u64);
            raised.await.map_err(|failed| self.full(&failed))
        };
        let made = timeout_at(deadline, make_room).await;
        made.unwrap_or_else(|_| Err(unavailable(NO_ANSWER)))
    }

    /// Closes the reserve if the stream has free space again, and returns whether it is still open. Concurrent callers
    /// share one request.
    pub(super) async fn check_reserve(&self) -> Result<bool, RequestError> {
        let asked_at = Instant::now();
        let mut checked = self.reserve.checked.lock().await;
        if let Some((_, is_open)) = checked.filter(|(at, _)| *at > asked_at) {
            return Ok(is_open);
        }
        let began = Instant::now();
        let stream = self.api.stream(&self.names.held).await?.unwrap_or_default();
        let used = Size::used(&stream);
        let limits = self.stream_limits();
        let bytes_left = (limits.bytes - limits.bytes.div_ceil(8)).checked_sub(used.bytes);
        let has_room = used.len <= limits.len - limits.len.div_ceil(8) && bytes_left.is_some();
        let bytes_left = i64::try_from(bytes_left.unwrap_or_default()).unwrap_or(i64::MAX);
        self.reserve.bytes_left.store(bytes_left, Ordering::Relaxed);
        if is_open(&stream) && has_room {
            self.set_stream_limits(&stream, limits, "").await?;
            tracing::info!(
                stream = self.names.held,
                "the stream in NATS has room again: events are accepted"
            );
        }
        if has_room {
            *self.reserve.refusal.lock() = None;
        }
        self.reserve.may_be_open.store(!has_room, Ordering::Relaxed);
        let is_open = is_open(&stream) && !has_room;
        *checked = Some((began, is_open));
        Ok(is_open)
    }

    /// Raises the limits so that a record of this size can be replaced.
    async fn open_reserve(&self, record_bytes: usize) -> Result<(), RequestError> {
        self.reserve.note_full();
        let _checked = self.reserve.checked.lock().await;
        let stream = self.api.stream(&self.names.held).await?.unwrap_or_default();
        let record = Size {
            len: 1,
            bytes: (record_bytes + HEAD_BYTES) as u64,
        };
        // Another task or node has opened it meanwhile.
        if is_open(&stream) && Size::used(&stream).leaves_room(record, Size::allowed(&stream)) {
            return Ok(());
        }
        self.raise_limits(&stream, record.bytes).await
    }

    /// Raises the limits to the current usage plus a reserve, but at most to twice the settings plus the reserve.
    async fn raise_limits(&self, stream: &Value, record_bytes: u64) -> Result<(), RequestError> {
        let used = Size::used(stream);
        let allowed = Size::allowed(stream);
        let limits = self.stream_limits();
        let raised = |allowed: u64, used: u64, limit: u64, reserve: u64| {
            allowed.max(used.min(limit.saturating_mul(2)) + reserve)
        };
        let wanted = Size {
            len: raised(allowed.len, used.len, limits.len, RESERVE_LEN),
            bytes: raised(
                allowed.bytes,
                used.bytes,
                limits.bytes,
                RESERVE_RECORDS * record_bytes,
            ),
        };
        self.set_stream_limits(stream, wanted, OPEN).await?;
        tracing::warn!(
            stream = self.names.held,
            "the stream in NATS is full: events are answered with 503 until an eighth of it is free"
        );
        Ok(())
    }

    fn stream_limits(&self) -> Size {
        let settings = &self.options.settings;
        Size {
            len: settings.len_max as u64,
            bytes: settings.bytes_max.as_u64(),
        }
    }

    /// How far the stream may be filled with the records of running workflows.
    fn workflow_limits(&self) -> Size {
        let Size { len, bytes } = self.stream_limits();
        Size {
            len: len + (len / 8).max(WORKFLOW_RESERVE_MIN.len),
            bytes: if streams::keeps_replicas(&self.api.version()) {
                bytes + (bytes / 8).max(WORKFLOW_RESERVE_MIN.bytes)
            } else {
                bytes - bytes / 16
            },
        }
    }

    async fn set_stream_limits(
        &self,
        stream: &Value,
        limits: Size,
        description: &str,
    ) -> Result<(), RequestError> {
        let mut config = stream["config"].clone();
        config["max_msgs"] = json!(limits.len);
        config["max_bytes"] = json!(limits.bytes);
        config["description"] = json!(description);
        self.api.configure(&self.names.held, true, &config).await
    }
}
