use protocol::ExecutionId;
use support::clock::now_ms;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::*;
use crate::{BlobState, JobBlob, JobBlobRecord};

const HOUR_MS: u64 = 3_600_000;

/// Nodes that all reach each other.
fn connected<const N: usize>(settings: &PackagesSettings) -> [Node; N] {
    let all = nodes::<N>(settings);
    connect(&all.each_ref());
    all
}

fn connect(all: &[&Node]) {
    for (index, node) in all.iter().enumerate() {
        node.network.peers.lock().clear();
        for (other, peer) in all.iter().enumerate() {
            if other != index {
                node.connect(Some(peer));
            }
        }
    }
}

fn maintain(all: &[&Node]) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for node in all {
        let blobs = node.blobs();
        tasks.spawn(async move { Box::pin(blobs.run_maintenance()).await });
    }
    tasks
}

/// Lets every node sweep three times.
async fn let_sweeps_pass() {
    sleep(PackagesSettings::default().sweep_interval * 3 + Duration::from_secs(1)).await;
}

impl Node {
    fn blobs(&self) -> JobBlobs {
        self.packages.job_blobs()
    }

    fn has(&self, blob: &JobBlob) -> bool {
        self.packages.0.jobs.path(blob.id).exists()
    }

    async fn put(&self, durability: Durability) -> Result<JobBlobRecord, Error> {
        let content = Bytes::from_static(b"content");
        Box::pin(self.blobs().put(&space(), content, durability)).await
    }

    /// Stores the payload of a new job.
    async fn payload(&self) -> JobBlob {
        let upload = self.put(Durability::Required).await.unwrap();
        let job = ExecutionId::at(support::clock::now());
        let attachment = upload.transition(BlobState::Payload(job));
        self.store.commit(attachment).await.unwrap();
        upload.blob
    }

    async fn release(&self, blob: &JobBlob) {
        let record = self.blobs().record(blob).await.unwrap().unwrap();
        let release = record.transition(BlobState::Released);
        self.store.commit(release).await.unwrap();
    }

    /// Removes what would be unused in an hour, and lets the nodes delete the files.
    async fn remove_unused(&self) {
        let_sweeps_pass().await;
        let later = now_ms() + HOUR_MS;
        self.blobs().remove_unused(later).await.unwrap();
        let_sweeps_pass().await;
    }
}

fn copies(all: &[&Node], blob: &JobBlob) -> usize {
    all.iter().filter(|node| node.has(blob)).count()
}

#[tokio::test(start_paused = true)]
async fn job_blob_has_two_copies_and_is_not_shared_by_content() {
    let nodes = connected::<4>(&PackagesSettings::default());
    let all = nodes.each_ref();
    let _tasks = maintain(&all);
    let first = nodes[0].payload().await;
    let second = nodes[0].payload().await;
    for node in all {
        assert_eq!(node.blobs().get(&first).await.unwrap(), "content");
    }
    assert_eq!([copies(&all, &first), copies(&all, &second)], [2, 2]);

    nodes[0].release(&first).await;
    nodes[1].remove_unused().await;
    assert_eq!([copies(&all, &first), copies(&all, &second)], [0, 2]);
    assert_eq!(nodes[3].blobs().total_usage().payloads, 7);
    assert_eq!(nodes[0].packages.stored_bytes(&space()).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn payload_needs_a_second_copy_but_result_gets_it_later() {
    let [node, peer] = nodes(&PackagesSettings::default());
    let _tasks = maintain(&[&node, &peer]);
    node.connect(None);
    let error = node.put(Durability::Required).await.unwrap_err();
    assert!(error.to_string().contains("packages.copies_min"), "{error}");
    let result = node.put(Durability::BestEffort).await.unwrap().blob;

    connect(&[&node, &peer]);
    let_sweeps_pass().await;
    assert!(peer.has(&result));
    assert_eq!(peer.packages.0.jobs.files.names().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn payload_goes_to_another_peer_if_the_first_is_slow() {
    let [node, slow, fast] = connected(&PackagesSettings::default());
    node.connect(None);
    *slow.network.delay.lock() = Some(Duration::from_mins(1));
    let started = Instant::now();
    for _ in 0..10 {
        assert!(fast.has(&node.payload().await));
    }
    assert!(started.elapsed() < Duration::from_secs(30));
}

#[tokio::test(start_paused = true)]
async fn lost_and_damaged_copies_of_job_blobs_are_replaced() {
    let nodes = connected::<3>(&PackagesSettings::default());
    let [lost, second, third] = nodes.each_ref();
    let _tasks = maintain(&[second, third]);
    let blob = lost.payload().await;
    connect(&[second, third]);
    let_sweeps_pass().await;
    assert_eq!(copies(&[second, third], &blob), 2);

    let path = second.packages.0.jobs.path(blob.id);
    fs::write(&path, "damaged").unwrap();
    assert_eq!(second.blobs().get(&blob).await.unwrap(), "content");
    sleep(Duration::from_mins(11)).await;
    assert_eq!(fs::read(path).unwrap(), b"content");
}

#[tokio::test(start_paused = true)]
async fn drained_node_leaves_two_copies_of_its_job_blobs() {
    let nodes = connected::<4>(&PackagesSettings::default());
    let all = nodes.each_ref();
    let _tasks = maintain(&all);
    let blob = nodes[0].payload().await;
    let_sweeps_pass().await;
    let packages = &nodes[0].packages;
    assert!(Box::pin(packages.evacuate(&[])).await.is_err());
    let peers = packages.0.args.peers.live();
    Box::pin(packages.evacuate(&peers)).await.unwrap();
    assert_eq!(copies(&all[1..], &blob), 2);
}

#[tokio::test(start_paused = true)]
async fn interrupted_upload_is_removed_and_cannot_be_used_afterwards() {
    let [node] = nodes(&PackagesSettings::default());
    let _tasks = maintain(&[&node]);
    let upload = node.put(Durability::Required).await.unwrap();
    let_sweeps_pass().await;
    node.blobs().remove_unused(now_ms()).await.unwrap();
    let_sweeps_pass().await;
    assert!(node.has(&upload.blob));

    node.remove_unused().await;
    let attachment = upload.transition(BlobState::Payload(upload.blob.id));
    assert!(!node.store.try_commit(attachment).await.unwrap());
    node.remove_unused().await;
    assert!(!node.has(&upload.blob));
    assert_eq!(node.store.count("job-blobs/").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn backup_can_copy_the_payload_of_a_job_that_finishes_meanwhile() {
    let [node] = nodes(&PackagesSettings::default());
    let _tasks = maintain(&[&node]);
    let blob = node.payload().await;
    let unfinished = node.put(Durability::Required).await.unwrap();
    node.blobs().abandon(&unfinished).await;
    let blobs = node.blobs();
    blobs.begin_backup(Duration::from_hours(6)).await.unwrap();
    node.release(&blob).await;
    node.remove_unused().await;

    let listed = node.packages.list_code().await.unwrap();
    assert_eq!(listed, [Code::Job { job: blob.clone() }]);
    let json = serde_json::to_string(&listed).unwrap();
    assert_eq!(serde_json::from_str::<Vec<Code>>(&json).unwrap(), listed);
    let restored_path = listed[0].path_in(&node.packages.0.args.dir);
    assert_eq!(fs::read(restored_path).unwrap(), b"content");

    blobs.end_backup().await.unwrap();
    node.remove_unused().await;
    assert!(!node.has(&blob));
}

#[tokio::test(start_paused = true)]
async fn job_blobs_survive_a_wiped_store() {
    let [mut node] = nodes(&PackagesSettings::default());
    let blob = node.payload().await;
    let history = History::default();
    history.verify(&*node.store).await.unwrap();
    let dir = TempDir::new().unwrap();
    let empty = EmbeddedStore::open(dir.path().join("store")).unwrap();
    let empty: Arc<dyn Store> = Arc::new(empty.with_history(history).await.unwrap());
    Arc::get_mut(&mut node.packages.0).unwrap().args.store = empty;
    let mut tasks = maintain(&[&node]);
    let_sweeps_pass().await;
    tasks.shutdown().await;
    assert!(node.has(&blob));

    let settings = &mut Arc::get_mut(&mut node.packages.0).unwrap().args.settings;
    settings.keep_after_restore = Duration::ZERO;
    let _tasks = maintain(&[&node]);
    let_sweeps_pass().await;
    assert!(!node.has(&blob));
}

#[tokio::test(start_paused = true)]
async fn job_blob_in_the_bucket_is_on_no_node_and_is_deleted_there() {
    let settings = PackagesSettings {
        bucket: Some("bucket".to_owned()),
        bucket_size_min: ByteSize::b(1),
        ..PackagesSettings::default()
    };
    let [node] = nodes(&settings);
    let _tasks = maintain(&[&node]);
    let blob = node.payload().await;
    let key = format!("test/default/jobs/{}", blob.id);
    assert!(node.network.objects.lock().contains_key(&key));
    assert!(!node.has(&blob));
    assert_eq!(node.blobs().get(&blob).await.unwrap(), "content");
    node.release(&blob).await;
    node.remove_unused().await;
    assert!(node.network.objects.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn full_disk_rejects_a_payload_but_not_a_result() {
    let [mut node] = nodes(&PackagesSettings::default());
    let args = &mut Arc::get_mut(&mut node.packages.0).unwrap().args;
    args.disk_reserve_bytes = Some(u64::MAX);
    let error = node.put(Durability::Required).await.unwrap_err();
    assert!(error.to_string().contains("disk_reserve"), "{error}");
    assert!(node.has(&node.put(Durability::BestEffort).await.unwrap().blob));
    let _tasks = maintain(&[&node]);
    let_sweeps_pass().await;
    assert_eq!(node.blobs().disk_bytes_max(), 256 << 20);
}
