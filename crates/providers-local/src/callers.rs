//! Authenticates calls from local instances by a token in their environment.
//!
//! Each token is random, issued to one instance, and valid while that instance runs. Only the instance's environment
//! holds the token; this module stores its digest. An adopted container's token is read from its environment or
//! restored from the digest.

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::function::{ENDPOINT_PREFIX, TOKEN_VARIABLE, URL_VARIABLE};
use protocol::invocation::Chain;
use protocol::{Function, FunctionId, InstanceId, Space, Version};
use sha2::{Digest, Sha256};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{SetOnce, mpsc};

use self::networks::ContainerNetworks;
use crate::output::RunningInvocations;
use crate::private_names::{HostEntry, Names, Registration};

mod durable;
mod networks;

/// How long a call waits until its instance's address and invocations are known, which is right after the start.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);
/// Connections that the kernel queues until the listener accepts them.
const BACKLOG: u32 = 4096;

/// The instances that may call their node. Clones share everything.
#[derive(Clone)]
pub struct Callers(Arc<Shared>);

struct Shared {
    /// The address that processes call; containers call the same port at their network's gateway.
    local: SocketAddr,
    /// Sends the listeners at gateways to the server.
    listeners: mpsc::Sender<TcpListener>,
    /// Whether the node listens there, by address.
    is_listening: Mutex<HashMap<IpAddr, bool>>,
    /// Keyed by the token's digest, so that the time of a comparison reveals nothing of the token.
    instances: Mutex<HashMap<TokenDigest, Arc<Instance>>>,
    names: OnceLock<Arc<Names>>,
    networks: ContainerNetworks,
}

type TokenDigest = [u8; 32];

/// An instance that may call its node.
#[derive(Debug)]
pub struct Instance {
    /// The space of its function.
    pub space: Space,
    /// The function that the instance runs.
    pub function_id: FunctionId,
    /// The function version that the instance runs.
    pub version: Option<Version>,
    is_durable: bool,
    address: SetOnce<IpAddr>,
    running: SetOnce<Arc<RunningInvocations>>,
}

/// The URL and the token with which one instance calls its node. Dropping this revokes the token.
pub(crate) struct InstanceToken {
    callers: Callers,
    url: String,
    /// Empty if it was restored from its digest.
    token: String,
    digest: TokenDigest,
    instance: Arc<Instance>,
    /// The environment variables that AWS clients need in an instance of a durable function.
    aws_variables: Vec<(&'static str, String)>,
    names: OnceLock<Registration>,
}

/// The data that lets a restarted node verify a token. The token cannot be recovered from it.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct StoredToken {
    pub(crate) url: String,
    digest: TokenDigest,
}

impl Callers {
    /// Creates an empty table. Processes call `local`; a listener for each network of containers is sent to `listeners`.
    pub fn new(local: SocketAddr, listeners: mpsc::Sender<TcpListener>) -> Self {
        Self(Arc::new(Shared {
            local,
            listeners,
            is_listening: Mutex::new(HashMap::from([(local.ip(), true)])),
            instances: Mutex::default(),
            names: OnceLock::new(),
            networks: ContainerNetworks::default(),
        }))
    }

    /// The port that instances call, at every address.
    pub(crate) fn port(&self) -> u16 {
        self.0.local.port()
    }

    /// Whether an address is the `HEARTH_URL` of some instances.
    #[cfg(any(feature = "docker", feature = "native"))]
    pub(crate) fn is_listening_at(&self, address: SocketAddr) -> bool {
        address.port() == self.port() && self.0.is_listening.lock().contains_key(&address.ip())
    }

    /// The private names, once a runtime of containers has started them.
    pub(crate) fn names(&self) -> &OnceLock<Arc<Names>> {
        &self.0.names
    }

    /// Takes over a connection to the inner listener that was made to a private name, and returns any other.
    pub fn divert(&self, stream: TcpStream, from: IpAddr) -> Option<TcpStream> {
        match self.names().get() {
            Some(names) => names.divert(stream, from),
            None => Some(stream),
        }
    }

    /// Whether an address belongs to a network of function containers on this machine.
    pub fn is_container(&self, address: IpAddr) -> bool {
        self.0.networks.contains(address)
    }

    /// Finds the running instance that a token was made for.
    pub fn find(&self, token: &[u8]) -> Option<Arc<Instance>> {
        self.0.instances.lock().get(&digest(token)).cloned()
    }

    /// Finds the running instance of a durable function by the key in its endpoint for Lambda's API. That is the digest of its token,
    /// since AWS's clients write the endpoint into error messages.
    pub fn find_by_endpoint(&self, key: &str) -> Option<Arc<Instance>> {
        let mut digest = TokenDigest::default();
        hex::decode_to_slice(key, &mut digest).ok()?;
        let instance = self.0.instances.lock().get(&digest).cloned();
        instance.filter(|instance| instance.is_durable)
    }

    /// Makes the token of a new process.
    pub(crate) fn issue_process_token(&self, function: &Function) -> InstanceToken {
        let instance_token = self.issue_token(function, self.url(self.0.local.ip()), new_token());
        instance_token.set_address(self.0.local.ip());
        instance_token
    }

    /// Makes the token of a new container; `None` if the node cannot listen at its gateway.
    pub(crate) fn issue_container_token(
        &self,
        function: &Function,
        gateway: IpAddr,
    ) -> Option<InstanceToken> {
        self.0.networks.invalidate();
        let url = self.listen_at(gateway)?;
        Some(self.issue_token(function, url, new_token()))
    }

    /// Accepts the token of a container that an earlier generation of the node started.
    pub(crate) fn restore_token(
        &self,
        function: &Function,
        url: &str,
        token: &str,
    ) -> InstanceToken {
        self.issue_token(function, url.to_owned(), token.to_owned())
    }

    /// Like [`Callers::restore_token`], without knowing the token.
    pub(crate) fn restore_stored_token(
        &self,
        function: &Function,
        stored: &StoredToken,
    ) -> InstanceToken {
        self.accept_digest(function, stored.url.clone(), stored.digest)
    }

    /// Returns the URL for containers on a network with this gateway, and listens there from the first call on. `None` if
    /// listening fails, which is logged once.
    pub(crate) fn listen_at(&self, gateway: IpAddr) -> Option<String> {
        let mut is_listening = self.0.is_listening.lock();
        let address = SocketAddr::new(gateway, self.0.local.port());
        let is_listening = *is_listening.entry(gateway).or_insert_with(|| {
            let listening = listen(address).and_then(|listener| {
                let sent = self.0.listeners.try_send(listener);
                sent.map_err(|_| io::Error::other("too many listeners at once"))
            });
            if let Err(error) = &listening {
                tracing::warn!(
                    %address, %error,
                    "functions in containers cannot call this node: listening at the gateway of their network failed"
                );
            }
            listening.is_ok()
        });
        is_listening.then(|| self.url(gateway))
    }

    /// Forgets the gateways where listening failed, so that it is tried again.
    pub(crate) fn forget_failures(&self) {
        let mut is_listening = self.0.is_listening.lock();
        is_listening.retain(|_, is_listening| *is_listening);
    }

    fn url(&self, host: IpAddr) -> String {
        format!("http://{}", SocketAddr::new(host, self.0.local.port()))
    }

    fn issue_token(&self, function: &Function, url: String, token: String) -> InstanceToken {
        let mut issued = self.accept_digest(function, url, digest(token.as_bytes()));
        issued.token = token;
        issued
    }

    fn accept_digest(
        &self,
        function: &Function,
        url: String,
        digest: TokenDigest,
    ) -> InstanceToken {
        let instance = Arc::new(Instance {
            space: function.space.clone(),
            function_id: function.function_id.clone(),
            version: function.version,
            is_durable: function.is_durable(),
            address: SetOnce::new(),
            running: SetOnce::new(),
        });
        self.0
            .instances
            .lock()
            .insert(digest, Arc::clone(&instance));
        let endpoint = || format!("{url}{ENDPOINT_PREFIX}{}", hex::encode(digest));
        InstanceToken {
            callers: self.clone(),
            names: OnceLock::new(),
            aws_variables: durable::variables(function, endpoint),
            url,
            token: String::new(),
            digest,
            instance,
        }
    }
}

impl Instance {
    /// Whether the instance has this address. Waits until its address is known, a few seconds at most.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn has_address(&self, address: IpAddr) -> bool {
        let known = tokio::time::timeout(ADDRESS_TIMEOUT, self.address.wait()).await;
        known.is_ok_and(|known| *known == address)
    }

    /// The chain of a request that the instance sends now, with this `traceparent`; `None` if it runs no invocation.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub async fn chain_of_request(&self, traceparent: Option<&str>) -> Option<Chain> {
        let running = tokio::time::timeout(ADDRESS_TIMEOUT, self.running.wait()).await;
        running
            .ok()?
            .chain_of_request(&self.function_id, traceparent)
    }
}

impl InstanceToken {
    /// Records where the instance's invocations are tracked. Its requests wait for this.
    pub(crate) fn set_running(&self, running: &Arc<RunningInvocations>) {
        let _ = self.instance.running.set(Arc::clone(running));
    }

    /// Records the instance's address; only the first one counts.
    pub(crate) fn set_address(&self, address: IpAddr) {
        let _ = self.instance.address.set(address);
        if let Some(registration) = self.names.get() {
            registration.set_address(address);
        }
    }

    /// Lets the container use the private names of its space. `hosts` are the entries that it is known to have.
    pub(crate) fn use_names(
        &self,
        function: Arc<Function>,
        id: &InstanceId,
        hosts: Vec<HostEntry>,
    ) {
        if let Some(names) = self.callers.names().get() {
            self.names
                .get_or_init(|| names.register(function, id.clone(), hosts));
        }
        if let Some(address) = self.instance.address.get() {
            self.set_address(*address);
        }
    }

    pub(crate) fn to_stored(&self) -> StoredToken {
        StoredToken {
            url: self.url.clone(),
            digest: self.digest,
        }
    }

    /// The variables of the instance's environment.
    pub(crate) fn variables(&self) -> Vec<(&str, &str)> {
        let own = [(URL_VARIABLE, &*self.url), (TOKEN_VARIABLE, &*self.token)];
        let of_aws = self
            .aws_variables
            .iter()
            .map(|(name, value)| (*name, &**value));
        own.into_iter().chain(of_aws).collect()
    }
}

impl Drop for InstanceToken {
    fn drop(&mut self) {
        let key = self.digest;
        let mut instances = self.callers.0.instances.lock();
        // An adopted instance has a new entry for the same token, which must stay.
        if instances
            .get(&key)
            .is_some_and(|known| Arc::ptr_eq(known, &self.instance))
        {
            instances.remove(&key);
        }
    }
}

impl fmt::Debug for InstanceToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InstanceToken")
            .field("url", &self.url)
            .field("instance", &self.instance)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Callers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Callers")
            .field("local", &self.0.local)
            .finish_non_exhaustive()
    }
}

/// The variables that tell an instance its space and function. Set them first, so that the record's own variables and secrets
/// override them.
pub(crate) fn identity_variables(function: &Function) -> [(&'static str, &str); 2] {
    [
        ("HEARTH_SPACE", function.space.as_str()),
        ("HEARTH_FUNCTION", function.function_id.as_str()),
    ]
}

/// 256 random bits, as text.
fn new_token() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

fn digest(token: &[u8]) -> TokenDigest {
    Sha256::digest(token).into()
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }?;
    // A restarted node must not wait until the kernel forgets the connections of its predecessor.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const LOCAL: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(172, 18, 0, 2));

    fn callers(port: u16) -> (Callers, mpsc::Receiver<TcpListener>) {
        let (sender, receiver) = mpsc::channel(1);
        (Callers::new(SocketAddr::new(LOCAL, port), sender), receiver)
    }

    fn function(space: &str, id: &str) -> Function {
        let record = serde_json::json!({
            "space": space, "functionId": id, "type": "process", "provider": {"command": ["true"]},
        });
        serde_json::from_value(record).unwrap()
    }

    fn token(instance_token: &InstanceToken) -> String {
        instance_token.variables()[1].1.to_owned()
    }

    #[tokio::test]
    async fn a_token_identifies_one_running_instance() {
        let (callers, _) = callers(1);
        let one = callers.issue_process_token(&function("first", "f"));
        let two = callers.issue_process_token(&function("second", "f"));
        assert_ne!(token(&one), token(&two));
        assert_eq!(token(&one).len(), 64);
        let found = callers.find(token(&one).as_bytes()).unwrap();
        assert_eq!(
            (found.space.as_str(), found.function_id.as_str()),
            ("first", "f")
        );
        assert!(found.has_address(LOCAL).await && !found.has_address(OTHER).await);
        for unknown in ["", "x", &token(&one)[..63], &format!("{} ", token(&one))] {
            assert!(callers.find(unknown.as_bytes()).is_none(), "{unknown:?}");
        }
        let revoked = token(&one);
        drop(one);
        assert!(callers.find(revoked.as_bytes()).is_none());
        assert!(callers.find(token(&two).as_bytes()).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_container_matches_only_its_first_known_address() {
        let (callers, _) = callers(1);
        let instance_token =
            callers.restore_token(&function("default", "f"), "http://gateway", "t");
        let found = callers.find(b"t").unwrap();
        assert!(!found.has_address(OTHER).await, "its address is unknown");
        let (matches, ()) = tokio::join!(found.has_address(OTHER), async {
            instance_token.set_address(OTHER);
        });
        assert!(matches, "a call that came first waits for the address");
        instance_token.set_address(LOCAL);
        assert!(!found.has_address(LOCAL).await, "an instance does not move");
    }

    #[test]
    fn an_adopted_instance_keeps_its_token() {
        let (callers, _) = callers(1);
        let before = callers.restore_token(&function("default", "f"), "http://gateway", "t");
        let after = callers.restore_token(&function("default", "f"), "http://gateway", "t");
        drop(before);
        assert!(callers.find(b"t").is_some());
        drop(after);
        assert!(callers.find(b"t").is_none());
    }

    #[test]
    fn debug_output_hides_tokens() {
        let (callers, _) = callers(1);
        let instance_token = callers.issue_process_token(&function("default", "f"));
        let shown = format!(
            "{instance_token:?} {callers:?} {:?}",
            callers.find(token(&instance_token).as_bytes())
        );
        assert!(!shown.contains(&token(&instance_token)), "{shown}");
    }

    #[tokio::test]
    async fn a_local_gateway_gets_one_listener_and_a_remote_one_none() {
        // A port that is free at both addresses: loopback has many addresses.
        let gateway = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 9));
        let free = listen(SocketAddr::new(gateway, 0)).unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        let (callers, mut listeners) = callers(port);
        let url = format!("http://127.0.0.9:{port}");
        assert_eq!(callers.listen_at(gateway), Some(url.clone()));
        assert_eq!(callers.listen_at(gateway), Some(url));
        let listener = listeners.try_recv().unwrap();
        assert_eq!(
            listener.local_addr().unwrap(),
            SocketAddr::new(gateway, port)
        );
        assert!(listeners.try_recv().is_err(), "once");
        // No machine has an address of the documentation network.
        let remote = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
        assert_eq!(callers.listen_at(remote), None);
        assert!(
            callers
                .issue_container_token(&function("default", "f"), remote)
                .is_none()
        );
    }
}
