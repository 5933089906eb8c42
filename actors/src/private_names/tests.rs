use catalog::Capabilities;
use catalog::testing::TestCatalog;
use protocol::application::ReleaseId;
use protocol::{Failure, Version};
use providers::Error as ProviderError;
use releases::{
    Candidate, Rejection, ReleaseMode, ReleaseRequest, ReleaseSource, Releases, Verifier,
};
use serde_json::{Value, json};
use store::MemoryStore;
use tokio::time::sleep;

use super::*;
use crate::fixtures::{TestNode, function, until};

/// Longer than the idle timeout and the grace period in these tests.
const LONG: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct AllImages;

#[boxed_async]
impl Capabilities for AllImages {
    async fn resolve_image(&self, _: &str) -> Result<String, Failure> {
        Ok(format!("sha256:{}", "0".repeat(64)))
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    fn allows_processes(&self) -> bool {
        false
    }
}

/// An application in which `web` needs the server `api`.
struct Shop {
    node: TestCatalog,
    /// The versions of `api` that the release command, the new `web`, the old `web` and an outsider reached during a release.
    seen: Mutex<Vec<Option<u32>>>,
}

impl Shop {
    async fn deploy(&self, revision: &str) {
        let record = |ports: &[u16], needs: &[&str]| {
            let provider = json!({"image": "a", "ports": ports, "env": {"REVISION": revision}});
            json!({"type": "container", "provider": provider, "needs": needs})
        };
        let web = json!({"function": record(&[], &["api"]), "release": ["migrate"], "check": {"health": "/"}});
        let spec = json!({"functions": {"api": {"function": record(&[8080], &[])}, "web": web}});
        let request = ReleaseRequest {
            space: Space::default_space(),
            name: "shop".parse().unwrap(),
            author: "ada@example.com".to_owned(),
            source: ReleaseSource::Spec(serde_json::from_value(spec).unwrap()),
            mode: ReleaseMode::Apply,
            is_confirmed: false,
        };
        let releases = Releases::new(self.node.catalog.clone());
        let (_, deploy) = Box::pin(releases.begin(&request)).await.unwrap();
        Box::pin(deploy.unwrap().run(self)).await.unwrap();
    }

    fn live(&self, id: &str) -> Function {
        let registry = self.node.registry.get();
        let record = registry.in_service(&Space::default_space(), &id.parse().unwrap());
        Function::clone(&record.unwrap().function)
    }

    /// The version of `api` that a caller reaches.
    fn reached(&self, caller: &Function, port: u16, is_running: bool) -> Option<u32> {
        let registry = self.node.registry.get();
        let server = targets::server(&registry, caller, &"api".parse().unwrap(), port, |_| {
            is_running
        });
        server?.function.version.map(Version::number)
    }
}

impl Verifier for Shop {
    async fn run_command(
        &self,
        _: ReleaseId,
        command: &Function,
    ) -> Result<Option<String>, Rejection> {
        *self.seen.lock() = vec![self.reached(command, 8080, false)];
        Ok(None)
    }

    async fn check(&self, candidate: &Candidate) -> Result<(), Rejection> {
        if candidate.function.function_id.as_str() == "web" {
            let callers = [
                &candidate.function,
                &self.live("web"),
                &function("outsider", &json!({})),
            ];
            self.seen
                .lock()
                .extend(callers.map(|caller| self.reached(caller, 8080, false)));
        }
        Ok(())
    }
}

#[tokio::test]
async fn caller_reaches_the_server_of_its_own_release() {
    let shop = Shop {
        node: TestCatalog::start_with(Arc::new(MemoryStore::new()), Arc::new(AllImages)),
        seen: Mutex::default(),
    };
    shop.deploy("one").await;
    assert_eq!(shop.seen.lock()[..2], [Some(1), Some(1)]);
    let old_web = shop.live("web");
    let old_api = shop.live("api");

    shop.deploy("two").await;
    assert_eq!(*shop.seen.lock(), [Some(2), Some(2), Some(1), Some(1)]);
    assert_eq!(shop.reached(&shop.live("web"), 8080, true), Some(2));
    assert_eq!(shop.reached(&old_web, 8080, false), Some(1));
    // An old server uses old instances, but wakes none.
    assert_eq!(shop.reached(&old_api, 8080, true), Some(1));
    assert_eq!(shop.reached(&old_api, 8080, false), Some(2));

    assert_eq!(shop.reached(&old_web, 22, true), None);
    let registry = shop.node.registry.get();
    let unlisted = targets::workers(&registry, &old_api.space, &old_api.function_id, 22);
    assert_eq!(unlisted.unwrap_err(), "the port of api is 8080");
}

#[test]
fn further_ports_never_lead_to_the_loopback_of_the_host() {
    let provider = json!({"image": "a", "port": 80, "ports": [4001]});
    let worker = function(
        "f",
        &json!({"type": "container", "worker": true, "provider": provider}),
    );
    for (address, port, expected) in [
        ("172.18.0.2:80", 4001, Some("172.18.0.2:4001")),
        ("172.18.0.2:80", 22, None),
        ("127.0.0.1:40000", 80, Some("127.0.0.1:40000")),
        ("127.0.0.1:40000", 4001, None),
    ] {
        let found = targets::port_address(&worker, address.parse().unwrap(), port);
        assert_eq!(
            found.map(|address| address.to_string()).as_deref(),
            expected
        );
    }
}

/// A node with a server that has no instance yet.
struct Server {
    node: TestNode,
    waker: ServerWaker,
    record: Arc<RegisteredFunction>,
}

impl Server {
    async fn register(fields: Value) -> Self {
        let node = TestNode::start().await;
        node.register("api", fields).await;
        let control = &node.running.control;
        let record = control.registry.get().iter().next().cloned();
        Self {
            waker: ServerWaker(control.invoker.clone()),
            record: record.unwrap(),
            node,
        }
    }

    /// Wakes the server as a connection does, and returns the connection's lease.
    async fn connect(&self) -> Result<impl Future<Output = ()> + use<>, RelayRejection> {
        assert_eq!(self.waker.choose_node(&self.record, &[]).await?, None);
        let slot = self.waker.wake(&self.record).await?;
        let hold = self
            .waker
            .pool(&self.record)
            .unwrap()
            .hold(slot.instance_id());
        Ok(self.waker.lease(hold.unwrap(), Arc::clone(&self.record)))
    }
}

#[tokio::test(start_paused = true)]
async fn open_connection_keeps_a_server_awake_without_taking_its_slot() {
    let server =
        Server::register(json!({"scaling": {"idleSeconds": 8, "freeze": true, "max": 1}})).await;
    let node = &server.node;
    let lease = server.connect().await.unwrap();
    sleep(LONG).await;
    let counts = node.provider.counts();
    assert_eq!((counts.starts, counts.freezes, counts.stops), (1, 0, 0));
    let call = node.running.control.invoker.invoke(node.request("api", ""));
    call.await.unwrap();

    drop(lease);
    until("the server is frozen", || {
        !node.provider.frozen().is_empty()
    })
    .await;
    let lease = server.connect().await.unwrap();
    assert!(node.provider.frozen().is_empty());

    drop(lease);
    sleep(LONG).await;
    let counts = node.provider.counts();
    assert_eq!((counts.starts, counts.stops), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn connection_to_a_replaced_server_ends_after_a_grace_period() {
    let server = Server::register(json!({})).await;
    let node = &server.node;
    let mut lease = Box::pin(server.connect().await.unwrap());
    assert!(timeout(LONG, &mut lease).await.is_err());
    let instance = node.provider.up().remove(0);
    let is_up = || node.provider.up().contains(&instance);

    node.register("api", json!({"limits": {"memoryMb": 64}}))
        .await;
    assert!(timeout(Duration::from_secs(9), &mut lease).await.is_err());
    assert!(is_up());
    timeout(Duration::from_secs(4), lease).await.unwrap();
    until("the instance stops", || !is_up()).await;
}

#[tokio::test(start_paused = true)]
async fn slow_start_outlasts_an_attempt_and_failed_start_is_reported() {
    let slow = Server::register(json!({})).await;
    slow.node.provider.delay_starts(Duration::from_secs(5));
    assert_eq!(slow.connect().await.err(), Some(RelayRejection::NotReady));
    assert!(slow.connect().await.is_ok());
    assert_eq!(slow.node.provider.counts().starts, 1);

    let broken = Server::register(json!({})).await;
    for _ in 0..10 {
        let why = "it exited".to_owned();
        broken
            .node
            .provider
            .fail_next_start(ProviderError::StartFailed { why });
    }
    let rejection = broken.connect().await.err().unwrap();
    assert!(
        describe(&rejection, "n1").contains("it exited"),
        "{rejection:?}"
    );
}
