use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use bytesize::ByteSize;
use parking_lot::Mutex;
use peer_requests::{Handlers, Transport};
use protocol::NodeId;
use protocol::package::Package;
use serde_json::json;
use store::{EmbeddedStore, History, MemoryStore};
use tempfile::TempDir;

use super::sweep::KnownUses;
use super::*;
use crate::archive::tests::zip;
use crate::unused::UnusedSince;

mod code;
mod jobs;
mod steps;
mod stored_images;

/// What one node reaches. A peer that is `None` counts as alive, but does not answer.
#[derive(Debug, Default)]
struct Network {
    peers: Mutex<BTreeMap<NodeId, Option<Packages>>>,
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// How long each answer of a peer takes.
    delay: Mutex<Option<Duration>>,
}

#[boxed_async]
impl Transport for Network {
    fn nodes(&self) -> Vec<peer_requests::Node> {
        let peers = self.peers.lock();
        let nodes = peers.keys().map(|id| peer_requests::Node {
            id: id.clone(),
            name: id.to_string(),
            is_alive: true,
        });
        nodes.collect()
    }

    async fn send(
        &self,
        peer: &NodeId,
        message: Bytes,
        _: Duration,
    ) -> Result<Bytes, peer_requests::Error> {
        let delay = *self.delay.lock();
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        let peer = self.peers.lock()[peer].clone();
        let peer = peer.ok_or_else(|| peer_requests::Error::Unheard("no answer".into()))?;
        Ok(answer(&peer, message).await)
    }
}

async fn answer(packages: &Packages, message: Bytes) -> Bytes {
    let handlers = Handlers::default();
    packages.add_handlers(&handlers);
    handlers.dispatch(message).await.unwrap()
}

#[boxed_async]
impl ObjectStore for Network {
    async fn get(
        &self,
        _: Option<&Space>,
        _: &str,
        key: &str,
        _: Option<&str>,
        _: u64,
    ) -> Result<Bytes, Error> {
        Ok(self.objects.lock()[key].clone())
    }

    async fn put(&self, _: &str, key: &str, body: Bytes) -> Result<(), Error> {
        self.objects.lock().insert(key.into(), body);
        Ok(())
    }

    async fn delete(&self, _: &str, key: &str) -> Result<(), Error> {
        self.objects.lock().remove(key);
        Ok(())
    }
}

struct Node {
    packages: Packages,
    store: Arc<dyn Store>,
    network: Arc<Network>,
    unused: UnusedSince,
    uses: KnownUses,
    _dir: TempDir,
}

const FUNCTION: &str = "functions/default/f";

fn nodes<const N: usize>(settings: &PackagesSettings) -> [Node; N] {
    let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
    std::array::from_fn(|_| {
        let dir = TempDir::new().unwrap();
        let network = Arc::<Network>::default();
        let packages = Packages::new(Args {
            settings: settings.clone(),
            blob_bytes_max: u64::MAX,
            disk_reserve_bytes: Some(0),
            dir: dir.path().to_owned(),
            cluster: "test".into(),
            store: store.clone(),
            peers: Peers::new(network.clone()),
            objects: network.clone(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        Node {
            packages,
            store: store.clone(),
            network,
            unused: UnusedSince::default(),
            uses: KnownUses::default(),
            _dir: dir,
        }
    })
}

fn space() -> Space {
    Space::default_space()
}

impl Node {
    fn connect(&self, peer: Option<&Self>) {
        let peer = peer.map(|peer| peer.packages.clone());
        self.network.peers.lock().insert(NodeId::random(), peer);
    }

    async fn upload(&self, content: &str) -> Result<Package, Error> {
        let checked = self.packages.check(zip(&[("app", content)])).await?;
        let code = checked.archive();
        self.packages.put(&space(), checked).await?;
        Ok(Package {
            runtime: "python3.12".into(),
            code,
            layers: Vec::new(),
        })
    }

    async fn deploy(&self, content: &str) -> Package {
        let package = self.upload(content).await.unwrap();
        let provider = json!({"image": "base", "package": package});
        let record =
            json!({"space": space(), "functionId": "f", "type": "container", "provider": provider});
        self.store
            .put(FUNCTION, record.to_string().into(), None)
            .await
            .unwrap();
        package
    }

    async fn read(&self, package: &Package) -> String {
        let unpacked = self.packages.unpack(&space(), package).await.unwrap();
        fs::read_to_string(unpacked.code().join("app")).unwrap()
    }

    /// Sweeps, with more than `keep_unused` before each time.
    async fn sweep(&mut self, times: usize) {
        for _ in 0..times {
            tokio::time::advance(self.packages.settings().keep_unused * 2).await;
            self.sweep_now().await.unwrap();
        }
    }

    async fn sweep_now(&mut self) -> Result<(), Error> {
        self.packages.sweep(&mut self.unused, &mut self.uses).await
    }

    /// The numbers of archives and of trees on its disk.
    fn counts(&self) -> [usize; 2] {
        [&self.packages.0.archives, &self.packages.0.trees].map(|dir| dir.names().unwrap().len())
    }
}

#[tokio::test(start_paused = true)]
async fn upload_needs_a_second_copy_and_new_nodes_catch_up() {
    let [first, second, mut late] = nodes(&PackagesSettings::default());
    first.connect(None);
    let error = first.upload("1").await.unwrap_err().to_string();
    assert!(error.contains("reached 1 of 2 nodes"), "{error}");
    first.connect(Some(&second));
    second.connect(Some(&first));
    let package = first.deploy("1").await;
    assert_eq!(second.counts(), [1, 0]);
    late.connect(Some(&second));
    late.sweep(1).await;
    assert_eq!(late.counts(), [1, 0]);

    let copy = first
        .packages
        .0
        .archives
        .path()
        .join(file_name(&space(), &package.code));
    fs::write(copy, "damaged").unwrap();
    assert_eq!(first.read(&package).await, "1");
}

#[tokio::test(start_paused = true)]
async fn digest_gives_another_space_nothing() {
    let [node] = nodes(&PackagesSettings::default());
    let package = node.deploy("1").await;
    let other = "other".parse().unwrap();
    assert_eq!(node.read(&package).await, "1");
    assert_eq!(
        node.packages
            .find(&other, package.code.sha256)
            .await
            .unwrap(),
        None
    );
    assert!(node.packages.unpack(&other, &package).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn sweep_keeps_only_what_records_or_instances_use() {
    let [mut node] = nodes(&PackagesSettings::default());
    let old = node.deploy("1").await;
    let running = node.packages.unpack(&space(), &old).await.unwrap();
    let new = node.deploy("2").await;
    assert_eq!(node.read(&new).await, "2");
    node.sweep(4).await;
    assert_eq!(node.counts(), [1, 2]);
    drop(running);
    node.sweep(2).await;
    assert_eq!(node.counts(), [1, 1]);
    assert_eq!(node.read(&new).await, "2");
}

#[tokio::test(start_paused = true)]
async fn sweep_reads_functions_again_only_when_an_archive_may_be_unused() {
    let [mut node] = nodes(&PackagesSettings::default());
    node.deploy("1").await;
    node.sweep_now().await.unwrap();
    // A sweep that reads this record fails.
    let damaged = node.store.put("functions/default/x", "{".into(), None);
    damaged.await.unwrap();
    node.sweep_now().await.unwrap();
    node.upload("2").await.unwrap();
    assert!(node.sweep_now().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn new_upload_postpones_removal() {
    let [mut node] = nodes(&PackagesSettings::default());
    for _ in 0..3 {
        let code = node.upload("1").await.unwrap().code;
        node.sweep(1).await;
        assert_eq!(
            node.packages.find(&space(), code.sha256).await.unwrap(),
            Some(code)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn bucket_keeps_large_archives_while_they_are_used() {
    let [mut node] = nodes(&PackagesSettings {
        bucket: Some("code".into()),
        bucket_size_min: ByteSize::b(1),
        ..PackagesSettings::default()
    });
    let package = node.deploy("1").await;
    node.sweep(2).await;
    assert_eq!(node.counts(), [0, 0]);
    assert_eq!(node.read(&package).await, "1");
    node.store.delete(FUNCTION, None).await.unwrap();
    node.sweep(2).await;
    assert_eq!(node.counts(), [0, 0]);
    assert!(node.network.objects.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn interrupted_removal_refuses_uploads_until_a_sweep_finishes_it() {
    let [mut node] = nodes(&PackagesSettings {
        bucket: Some("code".into()),
        ..PackagesSettings::default()
    });
    let archive = node
        .packages
        .check(zip(&[("app", "1")]))
        .await
        .unwrap()
        .archive();
    let tombstone = ArchiveRecord {
        space: space(),
        archive,
        in_bucket: true,
        deleting: true,
    };
    node.store
        .put(&tombstone.key(), tombstone.encode(), None)
        .await
        .unwrap();
    assert_matches!(node.upload("1").await, Err(Error::Unavailable(_)));
    node.sweep(2).await;
    node.upload("1").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn full_space_refuses_only_new_archives() {
    let [node] = nodes(&PackagesSettings {
        space_max: ByteSize::b(150),
        ..PackagesSettings::default()
    });
    node.upload("1").await.unwrap();
    assert_matches!(node.upload("2").await, Err(Error::SpaceFull { .. }));
    node.upload("1").await.unwrap();
    assert_eq!(node.counts(), [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn archives_outlast_a_wiped_store_until_the_operator_ends_that() {
    let [mut node] = nodes(&PackagesSettings::default());
    let package = node.deploy("1").await;
    let history = History::default();
    history.verify(&*node.store).await.unwrap();
    let dir = TempDir::new().unwrap();
    let empty = EmbeddedStore::open(dir.path().join("store")).unwrap();
    let empty: Arc<dyn Store> = Arc::new(empty.with_history(history).await.unwrap());
    Arc::get_mut(&mut node.packages.0).unwrap().args.store = empty;
    node.sweep(4).await;
    assert_eq!(node.counts(), [1, 0]);
    assert_eq!(node.read(&package).await, "1");

    let settings = &mut Arc::get_mut(&mut node.packages.0).unwrap().args.settings;
    settings.keep_after_restore = Duration::ZERO;
    node.sweep(4).await;
    assert_eq!(node.counts(), [0, 0]);
}

/// Returns one archive, and counts its calls.
#[derive(Clone)]
struct FakeCompiler(Bytes, Arc<Mutex<u32>>);

#[boxed_async]
impl Compiler for FakeCompiler {
    async fn compile(&self, _: Tree) -> Result<Vec<Bytes>, String> {
        *self.1.lock() += 1;
        Ok(vec![self.0.clone()])
    }
}

fn on_image(package: &Package, digest: &str) -> protocol::Function {
    let provider = json!({"image": "base", "digest": digest, "package": package});
    let record =
        json!({"space": space(), "functionId": "f", "type": "container", "provider": provider});
    serde_json::from_value(record).unwrap()
}

#[tokio::test]
async fn bytecode_is_compiled_once_for_an_archive_and_an_image() {
    for (path, is_used) in [("__pycache__/app.pyc", true), ("../app.pyc", false)] {
        let [node] = nodes(&PackagesSettings::default());
        let packages = &node.packages;
        let package = node.upload("source").await.unwrap();
        let function = on_image(&package, "sha256:1");
        let compiler = FakeCompiler(zip(&[(path, "compiled")]), Arc::default());
        let tasks = &packages.0.args.tasks;
        tasks.close();
        for _ in 0..2 {
            packages.compile_in_background(&function, compiler.clone());
            packages.compile_in_background(&function, compiler.clone());
            tasks.wait().await;
        }
        assert_eq!(*compiler.1.lock(), 1);
        let original = packages.unpack(&space(), &package).await.unwrap();
        let used = packages.with_bytecode(&function, original.clone());
        assert_eq!(fs::read(used.code().join("app")).unwrap(), b"source");
        assert_eq!(used.code().join(path).exists(), is_used, "{path}");
        let other = packages.with_bytecode(&on_image(&package, "sha256:2"), original.clone());
        assert_eq!(other.code(), original.code());
    }
}

#[tokio::test(start_paused = true)]
async fn archive_is_not_reported_as_lost_while_a_peer_does_not_respond() {
    let [holder, empty, node] = nodes(&PackagesSettings::default());
    let archive = holder.upload("app").await.unwrap().code;
    let space = space();
    node.connect(Some(&empty));
    let error = node
        .packages
        .fetch_from_peers(peers::Item::Archive(&space, archive))
        .await
        .unwrap_err();
    assert_eq!(error.to_string(), "no live peer has it");
    node.connect(None);
    let error = node
        .packages
        .fetch_from_peers(peers::Item::Archive(&space, archive))
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "no peer that responded has it, and no answer"
    );
}
