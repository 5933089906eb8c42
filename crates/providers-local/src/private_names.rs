//! `NAME.internal` in containers: `/etc/hosts` gives it a virtual address, which one rule redirects to the inner listener. The source
//! address of a connection identifies its container. See docs/adr/0017.

mod accept;
mod addresses;
mod aliases;
mod maintain;

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use boxed_async::boxed_async;
use parking_lot::Mutex;
use protocol::{Function, InstanceId, Space};
use providers::{PrivateNames, private_name};
use support::failure_log::FailureLog;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::addresses::HostEntry;
use self::addresses::{AddressTable, probe_address, range_of};
use self::aliases::with_aliases;
use crate::{Error, Outputs};

/// The [`AddressTable`], in the node's directory.
const FILE: &str = "private-names.json";
/// A container's log gets at most one line about private names in this time.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// The runtime-specific operations behind private names. Errors are messages for the function's log.
#[boxed_async]
pub(crate) trait NameRuntime: Send + Sync + 'static {
    /// The bridge of the containers that have a network.
    async fn bridge(&self) -> Result<String, String>;

    /// Adds a rule to the chain `PREROUTING` unless it has it. Returns when to check it again.
    async fn ensure_rule(&self, rule: &[&str]) -> Result<Duration, String>;

    /// Adds the entries that `/etc/hosts` of a container lacks.
    async fn add_hosts(&self, id: &InstanceId, entries: &[HostEntry]) -> Result<(), String>;

    /// Whether a container has exited unnoticed, so that another one may have its address.
    async fn has_exited(&self, _id: &InstanceId) -> bool {
        false
    }
}

/// The parts of the node that [`Names`] uses.
#[derive(Debug)]
pub(crate) struct Args {
    pub(crate) relay: Arc<dyn PrivateNames>,
    pub(crate) inner_port: u16,
    pub(crate) data_dir: PathBuf,
    pub(crate) outputs: Outputs,
    pub(crate) tasks: TaskTracker,
    pub(crate) stop: CancellationToken,
}

/// The private names of this node's containers.
#[derive(Debug)]
pub(crate) struct Names {
    args: Args,
    /// A weak reference, because the runtime owns this struct.
    runtime: Weak<dyn NameRuntime>,
    addresses: Mutex<AddressTable>,
    /// Held while `addresses` is changed and stored.
    assigning: tokio::sync::Mutex<()>,
    rule: tokio::sync::Mutex<Option<maintain::RuleState>>,
    clients: Mutex<HashMap<IpAddr, Arc<Client>>>,
    client_added: Notify,
    /// Notified when a container may lack a name.
    hosts_outdated: Notify,
    /// Notified when a connection to the probe's address arrives.
    probe_arrived: Notify,
    /// Counts the unidentified connections per source address. Each holds a clone of the `Arc`.
    unidentified: Mutex<HashMap<IpAddr, Arc<()>>>,
}

/// A container that may connect to the private names of its space.
#[derive(Debug)]
pub(crate) struct Client {
    function: Arc<Function>,
    id: InstanceId,
    address: OnceLock<IpAddr>,
    /// The entries that its `/etc/hosts` is known to have.
    hosts: Mutex<HashSet<HostEntry>>,
    /// When to try again to add entries.
    retry_at: Mutex<Instant>,
    /// When it was last known to run.
    running_at: tokio::sync::Mutex<Instant>,
    notices: Mutex<FailureLog>,
}

/// Lets a container use private names until this is dropped.
#[derive(Debug)]
pub(crate) struct Registration(Arc<Names>, Arc<Client>);

impl Names {
    /// Starts the task that keeps the rule and the containers up to date.
    pub(crate) fn start(args: Args, runtime: Arc<dyn NameRuntime>) -> Arc<Self> {
        let names = Arc::new(Self {
            runtime: Arc::downgrade(&runtime),
            addresses: Mutex::new(AddressTable::load(&args.data_dir.join(FILE))),
            assigning: tokio::sync::Mutex::default(),
            rule: tokio::sync::Mutex::default(),
            clients: Mutex::default(),
            client_added: Notify::new(),
            hosts_outdated: Notify::new(),
            probe_arrived: Notify::new(),
            unidentified: Mutex::default(),
            args,
        });
        names.spawn(Arc::clone(&names).maintain(runtime));
        names
    }

    /// The entries for a new container. If names do not work on this node it gets none, so that it fails instead of hanging.
    ///
    /// # Errors
    /// When they do not work, and the function has `needs`.
    pub(crate) async fn prepare(&self, function: &Function) -> Result<Vec<HostEntry>, Error> {
        let entries = self.entries(&function.space).await;
        if entries.is_empty() {
            return Ok(entries);
        }
        let Err(why) = self.redirect().await else {
            return Ok(with_aliases(function, &entries));
        };
        let why = describe_unavailable(&entries, &why);
        if !function.needs.is_empty() {
            return Err(Error::StartFailed { why });
        }
        self.args.outputs.add_notice(function, None, None, &why);
        Ok(Vec::new())
    }

    /// Sets or restores the rule, as for a container with names. Returns the address that a probe connects to.
    pub(crate) async fn prepare_probe(&self) -> Result<SocketAddrV4, String> {
        self.redirect().await?;
        if let Some(runtime) = self.runtime.upgrade() {
            self.restore_rule(&*runtime).await;
        }
        let port = self.args.inner_port;
        Ok(SocketAddrV4::new(probe_address(port), port))
    }

    /// Completes when a connection to that address arrives after this call.
    pub(crate) fn probe_arrival(&self) -> Notified<'_> {
        self.probe_arrived.notified()
    }

    /// Registers a container whose `/etc/hosts` has these entries.
    pub(crate) fn register(
        self: &Arc<Self>,
        function: Arc<Function>,
        id: InstanceId,
        hosts: Vec<HostEntry>,
    ) -> Registration {
        let client = Client {
            function,
            id,
            address: OnceLock::new(),
            hosts: Mutex::new(hosts.into_iter().collect()),
            retry_at: Mutex::new(Instant::now()),
            running_at: tokio::sync::Mutex::new(Instant::now()),
            notices: Mutex::new(FailureLog::every(NOTICE_INTERVAL)),
        };
        Registration(Arc::clone(self), Arc::new(client))
    }

    async fn entries(&self, space: &Space) -> Vec<HostEntry> {
        let functions = self.args.relay.functions(space);
        if functions.is_empty() {
            return Vec::new();
        }
        let _assigning = self.assigning.lock().await;
        let (entries, changed) = {
            let mut table = self.addresses.lock();
            let entries = table.assign(range_of(self.args.inner_port), space, &functions);
            (entries, table.is_dirty.then(|| serde_json::to_vec(&*table)))
        };
        if let Some(json) = changed {
            let file = self.args.data_dir.join(FILE);
            let stored = self
                .args
                .tasks
                .spawn_blocking(move || support::files::replace(&file, json?));
            match stored.await.unwrap_or_else(|panic| Err(panic.into())) {
                Ok(()) => self.addresses.lock().is_dirty = false,
                Err(error) => tracing::warn!(%error, "addresses of private names not stored"),
            }
        }
        entries
    }

    fn add_notice(&self, client: &Client, text: &str) {
        if client.notices.lock().record(Instant::now()).is_some() {
            self.args
                .outputs
                .add_notice(&client.function, Some(&client.id), None, text);
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.args
            .tasks
            .spawn(self.args.stop.child_token().run_until_cancelled_owned(task));
    }
}

impl Registration {
    /// Attributes the connections from this address to the container. Only the first address counts.
    pub(crate) fn set_address(&self, address: IpAddr) {
        let Self(names, client) = self;
        if client.address.set(address).is_ok() {
            names.clients.lock().insert(address, Arc::clone(client));
            names.client_added.notify_waiters();
            let functions = names.args.relay.functions(&client.function.space);
            let hosts = client.hosts.lock();
            let known: HashSet<_> = hosts.iter().map(|entry| &entry.name).collect();
            if functions
                .iter()
                .any(|id| !known.contains(&private_name(id)))
            {
                names.hosts_outdated.notify_one();
            }
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut clients = self.0.clients.lock();
        // Another container may have the address by now.
        if let Some(address) = self.1.address.get()
            && clients
                .get(address)
                .is_some_and(|client| Arc::ptr_eq(client, &self.1))
        {
            clients.remove(address);
        }
    }
}

fn describe_unavailable(entries: &[HostEntry], why: &str) -> String {
    let names: Vec<_> = entries.iter().map(|entry| &*entry.name).collect();
    format!(
        "private names ({}) are unavailable: {why}",
        names.join(", ")
    )
}
