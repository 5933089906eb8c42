//! Divides the disk space for buffers among requests, clients, functions and spaces.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{FunctionId, Space};
use support::Disk;
use support::failure_log::FailureLog;
use tokio::time::Instant;

use crate::client::counted_address;

/// A space, a client and a request can each use the whole divided by these numbers.
const SPACE_DIVISOR: u64 = 2;
const CLIENT_DIVISOR: u64 = 4;
const REQUEST_DIVISOR: u64 = 8;

/// How long a measurement of the free disk space is used.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_secs(1);

/// The function and the client whose shares a buffer counts against.
#[derive(Debug, Clone)]
pub struct BufferOwner {
    space: Space,
    function: FunctionId,
    client: Option<IpAddr>,
}

/// One of those that have a share.
#[derive(Debug, PartialEq, Eq, Hash)]
enum Account {
    Client(IpAddr),
    Space(Space),
    Function(Space, FunctionId),
}

/// The limit that keeps a buffer from growing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BufferFull {
    Request,
    Client,
    Space,
    Function,
    Node,
    /// The file cannot be created or written.
    Disk,
}

#[derive(Debug)]
pub(super) struct Budget {
    bytes_max: u64,
    dir: PathBuf,
    /// The value of `containers.disk_reserve`.
    reserve_bytes: Option<u64>,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: u64,
    accounts: HashMap<Account, u64>,
    /// How much all buffers may use, and when that was measured.
    capacity: Option<(u64, Instant)>,
    full_log: FailureLog,
}

/// The disk space of one buffer, which is given back on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    budget: Arc<Budget>,
    owner: BufferOwner,
    bytes: u64,
    /// Whether the buffer has reached a limit, which is reported only once.
    was_full: bool,
}

impl BufferOwner {
    /// Loopback addresses have no share of their own, because they belong to the operator or to a proxy for all clients.
    pub fn new(space: Space, function: FunctionId, client: Option<IpAddr>) -> Self {
        let client = client.filter(|address| !address.to_canonical().is_loopback());
        Self {
            space,
            function,
            client: client.map(counted_address),
        }
    }

    fn accounts(&self) -> impl Iterator<Item = Account> {
        let space = Account::Space(self.space.clone());
        let function = Account::Function(self.space.clone(), self.function.clone());
        let client = self.client.map(Account::Client);
        client.into_iter().chain([space, function])
    }
}

impl Account {
    /// The limit of this account, and its part of the capacity. A function leaves a quarter of its space's part to its neighbours.
    fn limit(&self, capacity: u64) -> (BufferFull, u64) {
        match self {
            Self::Client(_) => (BufferFull::Client, capacity / CLIENT_DIVISOR),
            Self::Space(_) => (BufferFull::Space, capacity / SPACE_DIVISOR),
            Self::Function(..) => (BufferFull::Function, capacity / SPACE_DIVISOR / 4 * 3),
        }
    }
}

impl BufferFull {
    fn label(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Client => "client",
            Self::Space => "space",
            Self::Function => "function",
            Self::Node => "node",
            Self::Disk => "disk",
        }
    }
}

impl Budget {
    pub(super) fn new(bytes_max: u64, dir: PathBuf, reserve_bytes: Option<u64>) -> Self {
        Self {
            bytes_max,
            dir,
            reserve_bytes,
            usage: Mutex::default(),
        }
    }

    pub(super) fn request_bytes_max(&self) -> u64 {
        self.bytes_max / REQUEST_DIVISOR
    }

    pub(super) fn reserve(self: &Arc<Self>, owner: BufferOwner) -> Reservation {
        Reservation {
            budget: Arc::clone(self),
            owner,
            bytes: 0,
            was_full: false,
        }
    }

    #[cfg(test)]
    pub(super) fn used_bytes(&self) -> u64 {
        self.usage.lock().total
    }

    /// How much all buffers may use now. They take at most half of the space above the reserve, because the node stops
    /// containers when the disk reaches it.
    fn capacity(&self) -> io::Result<u64> {
        let known = self.usage.lock().capacity;
        if let Some((capacity, _)) = known.filter(|(_, at)| at.elapsed() < MEASUREMENT_AGE_MAX) {
            return Ok(capacity);
        }
        let disk = Disk::of(&self.dir)?;
        let mut usage = self.usage.lock();
        let available = disk
            .free_bytes
            .saturating_add(usage.total)
            .saturating_sub(disk.reserve_bytes(self.reserve_bytes));
        let capacity = if disk.size_bytes == 0 {
            self.bytes_max
        } else {
            self.bytes_max.min(available / 2)
        };
        usage.capacity = Some((capacity, Instant::now()));
        Ok(capacity)
    }
}

impl Reservation {
    /// Reserves more bytes. This may block while it measures the disk.
    pub(super) fn grow(&mut self, bytes: u64) -> Result<(), BufferFull> {
        let capacity = self.budget.capacity();
        let capacity = capacity.map_err(|error| self.disk_failed(&error))?;
        let mut usage = self.budget.usage.lock();
        let mut limits = vec![(
            BufferFull::Request,
            self.bytes,
            self.budget.request_bytes_max(),
        )];
        for account in self.owner.accounts() {
            let (full, bytes_max) = account.limit(capacity);
            let used = usage.accounts.get(&account).copied().unwrap_or(0);
            limits.push((full, used, bytes_max));
        }
        limits.push((BufferFull::Node, usage.total, capacity));
        let reached = limits
            .into_iter()
            .find(|(_, used, max)| used + bytes > *max);
        if let Some((full, _, bytes_max)) = reached {
            drop(usage);
            return Err(self.report(full, &format_args!("the limit is {bytes_max} bytes")));
        }
        self.bytes += bytes;
        usage.total += bytes;
        for account in self.owner.accounts() {
            *usage.accounts.entry(account).or_default() += bytes;
        }
        metrics::gauge!("hearth_buffer_bytes").set(usage.total as f64);
        Ok(())
    }

    pub(super) fn shrink(&mut self, bytes: u64) {
        let mut usage = self.budget.usage.lock();
        self.bytes -= bytes;
        usage.total -= bytes;
        for account in self.owner.accounts() {
            match usage.accounts.get_mut(&account) {
                Some(used) if *used > bytes => *used -= bytes,
                _ => drop(usage.accounts.remove(&account)),
            }
        }
        metrics::gauge!("hearth_buffer_bytes").set(usage.total as f64);
    }

    pub(super) fn disk_failed(&mut self, error: &io::Error) -> BufferFull {
        self.report(BufferFull::Disk, error)
    }

    fn report(&mut self, full: BufferFull, why: &dyn std::fmt::Display) -> BufferFull {
        if std::mem::replace(&mut self.was_full, true) {
            return full;
        }
        let limit = full.label();
        metrics::counter!("hearth_buffer_full_total", "limit" => limit).increment(1);
        // One large body is no reason to call the operator.
        let is_due = full != BufferFull::Request
            && self
                .budget
                .usage
                .lock()
                .full_log
                .record(Instant::now())
                .is_some();
        if is_due {
            tracing::warn!(space = %self.owner.space, function = %self.owner.function, limit, %why, "buffer for slow clients is full (limits.buffer_max, containers.disk_reserve)");
        }
        full
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(self.bytes);
    }
}
