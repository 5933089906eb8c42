use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Cursor, Write};
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use bytesize::ByteSize;
use config::settings::PackagesSettings;
use futures_util::stream::{self, StreamExt};
use protocol::image::{ImageName, Reference, StoredImage, format_digest};
use protocol::package::Digest;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{FUNCTION, Node, answer, nodes, space};
use crate::store::blobs::blob_name;
use crate::store::images::ImageSweep;
use crate::{Args, Error, ImageRuntime, ImageUse, LayerCheck, Packages};

const LIMIT: Duration = Duration::from_mins(1);

fn digest(content: &str) -> Digest {
    crate::archive::digest(content.as_bytes()).unwrap()
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

async fn write(packages: &crate::Packages, config: &'static str) -> Result<StoredImage, Error> {
    let layers = vec![Cursor::new("layer"), Cursor::new("")];
    let writing = packages.write_image(digest(config), Vec::new(), Cursor::new(config), layers);
    writing.await
}

/// Connects each node to all others.
fn connect_all(nodes: &[&Node]) {
    for node in nodes {
        node.network.peers.lock().clear();
        for peer in nodes {
            if !std::ptr::eq(*node, *peer) {
                node.connect(Some(*peer));
            }
        }
    }
}

impl Node {
    /// Only before it is connected.
    fn args(&mut self) -> &mut Args {
        &mut Arc::get_mut(&mut self.packages.0).unwrap().args
    }

    async fn import(&self, config: &'static str) -> Result<StoredImage, Error> {
        let image = write(&self.packages, config).await?;
        let names = ["app".to_owned()];
        self.packages.publish_import(image.sha256, &names).await?;
        Ok(image)
    }

    async fn imported(&self) -> Option<Digest> {
        let name = Reference::Name("app:latest".into());
        let found = self.packages.find_image(None, &name).await.unwrap();
        found.map(|found| found.sha256)
    }

    fn blob_count(&self) -> usize {
        self.packages.0.blobs.names().unwrap().len()
    }

    async fn first_layer(&self, sha256: Digest) -> Result<String, Error> {
        let image = self
            .packages
            .locate_image(&space(), sha256, LIMIT)
            .await?
            .unwrap();
        let (_, mut layers) = self.packages.open_image(&image, LayerCheck::Digest).await?;
        Ok(io::read_to_string(layers.remove(0)).unwrap())
    }

    /// Sweeps, with more than `keep_unused` before each time.
    async fn sweep_images(&self, times: usize) {
        let mut state = ImageSweep::default();
        for _ in 0..times {
            tokio::time::advance(self.packages.settings().keep_unused * 2).await;
            self.packages.sweep_images(&mut state).await.unwrap();
        }
    }

    async fn send_blob(&self, content: &str, body: Vec<u8>) -> Result<(), Error> {
        let body = stream::iter([Ok(Bytes::from(body))]).boxed();
        let space = space();
        let uploading = self
            .packages
            .upload_blob(Some(&space), digest(content), body);
        uploading.await.map(drop)
    }

    /// Sends the configuration of an image with one layer, and names the image.
    async fn send_image(&self, layer: &str) -> Result<Digest, Error> {
        self.send_config(layer, digest(layer)).await
    }

    async fn send_config(&self, repository: &str, diff_id: Digest) -> Result<Digest, Error> {
        let config = json!({"rootfs": {"diff_ids": [format_digest(diff_id)]}}).to_string();
        self.send_blob(&config, config.clone().into()).await?;
        let name = ImageName {
            space: Some(space()),
            name: format!("{repository}:1"),
            sha256: digest(&config),
            set_at_ms: 0,
            keep: false,
            by_admin: false,
        };
        self.packages.publish_upload(&name).await?;
        Ok(name.sha256)
    }
}

#[tokio::test(start_paused = true)]
async fn import_gets_its_name_once_a_second_node_has_it() {
    let [first, second, third] = nodes(&PackagesSettings::default());
    first.connect(None);
    let error = first.import("1").await.unwrap_err().to_string();
    assert!(error.contains("reached 1 of 2 nodes"), "{error}");
    assert_eq!(first.imported().await, None);

    connect_all(&[&first, &second, &third]);
    first.connect(None);
    first.import("1").await.unwrap();
    assert_eq!(third.imported().await, Some(digest("1")));
    assert_eq!(second.blob_count() + third.blob_count(), 3);
}

#[tokio::test(start_paused = true)]
async fn start_fetches_missing_and_damaged_layers_from_a_peer() {
    let [first, late] = nodes(&PackagesSettings::default());
    let image = first.import("1").await.unwrap();
    let lost = late.first_layer(image.sha256).await.unwrap_err();
    assert_matches!(lost, Error::Unavailable(_), "{lost}");

    connect_all(&[&first, &late]);
    assert_eq!(late.first_layer(image.sha256).await.unwrap(), "layer");
    let name = blob_name(None, digest("layer"));
    fs::write(first.packages.0.blobs.path().join(name), "damaged").unwrap();
    assert_eq!(first.first_layer(image.sha256).await.unwrap(), "layer");
    let unknown = late
        .packages
        .locate_image(&space(), digest("2"), LIMIT)
        .await;
    assert_eq!(unknown.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn copies_are_restored_after_a_node_is_lost() {
    let [first, second, late] = nodes(&PackagesSettings::default());
    connect_all(&[&first, &second]);
    first.import("1").await.unwrap();
    let mut state = ImageSweep::default();
    second.packages.sweep_images(&mut state).await.unwrap();

    connect_all(&[&second, &late]);
    second.packages.sweep_images(&mut state).await.unwrap();
    assert_eq!(late.blob_count(), 3);
    late.sweep_images(3).await;
    assert_eq!(late.blob_count(), 3);
}

/// Has the images `used` and `other`. A function uses the first.
#[derive(Debug)]
struct Engine(Packages);

#[boxed_async]
impl ImageRuntime for Engine {
    async fn export(&self, sha256: Digest) -> Result<StoredImage, Error> {
        let config = if sha256 == digest("used") {
            "used"
        } else {
            "other"
        };
        write(&self.0, config).await
    }

    fn has(&self, sha256: Digest) -> bool {
        [digest("used"), digest("other")].contains(&sha256)
    }

    async fn can_export(&self, sha256: Digest) -> bool {
        [digest("used"), digest("other")].contains(&sha256)
    }

    fn uses(&self) -> Arc<BTreeSet<ImageUse>> {
        Arc::new(BTreeSet::from([ImageUse {
            sha256: digest("used"),
            space: space(),
            is_base: false,
        }]))
    }
}

#[tokio::test(start_paused = true)]
async fn lone_node_stores_used_images_for_a_backup() {
    let [node] = nodes(&PackagesSettings::default());
    let engine: Arc<dyn ImageRuntime> = Arc::new(Engine(node.packages.clone()));
    node.packages.set_runtime(Arc::downgrade(&engine));
    node.sweep_images(2).await;
    assert!(node.packages.list_code().await.unwrap().is_empty());
    Box::pin(node.packages.adopt_used_images()).await.unwrap();
    let code = node.packages.list_code().await.unwrap();
    let mut digests = code.iter().map(|code| code.content().sha256);
    assert!(digests.any(|sha256| sha256 == digest("used")), "{code:?}");
}

#[tokio::test(start_paused = true)]
async fn image_that_only_a_runtime_has_reaches_its_peers() {
    let [first, second] = nodes(&PackagesSettings::default());
    connect_all(&[&first, &second]);
    let engine: Arc<dyn ImageRuntime> = Arc::new(Engine(first.packages.clone()));
    first.packages.set_runtime(Arc::downgrade(&engine));
    first.sweep_images(2).await;
    assert_eq!(second.blob_count(), 3);
    assert_eq!(second.first_layer(digest("other")).await.unwrap(), "layer");
}

/// Has pulled the image `pulled`, whose export takes the given time.
#[derive(Debug)]
struct Cache(Packages, Duration);

#[boxed_async]
impl ImageRuntime for Cache {
    async fn export(&self, _: Digest) -> Result<StoredImage, Error> {
        sleep(self.1).await;
        write(&self.0, "pulled").await
    }

    fn has(&self, sha256: Digest) -> bool {
        sha256 == digest("pulled")
    }

    async fn can_export(&self, _: Digest) -> bool {
        false
    }

    fn uses(&self) -> Arc<BTreeSet<ImageUse>> {
        Arc::default()
    }
}

impl Node {
    fn pull(&self, export_time: Duration) -> Arc<dyn ImageRuntime> {
        let cache: Arc<dyn ImageRuntime> = Arc::new(Cache(self.packages.clone(), export_time));
        self.packages.set_runtime(Arc::downgrade(&cache));
        cache
    }

    async fn locate_pulled(&self) -> Option<StoredImage> {
        let space = space();
        let locating = self.packages.locate_image(&space, digest("pulled"), LIMIT);
        locating.await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn pulled_image_reaches_a_peer_and_is_not_stored() {
    let [first, second] = nodes(&PackagesSettings::default());
    connect_all(&[&first, &second]);
    second.connect(None);
    let _cache = first.pull(Duration::ZERO);
    assert_eq!(second.first_layer(digest("pulled")).await.unwrap(), "layer");
    assert!(second.packages.images(None).await.unwrap().is_empty());
    for node in [&first, &second] {
        node.sweep_images(3).await;
        assert_eq!(node.blob_count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_peer_leaves_a_pulled_image_to_the_registry() {
    let [first, second] = nodes(&PackagesSettings::default());
    connect_all(&[&first, &second]);
    let _cache = first.pull(LIMIT * 2);
    let located = timeout(LIMIT + Duration::from_secs(1), second.locate_pulled());
    assert_eq!(located.await.unwrap(), None);
    let next = timeout(Duration::from_secs(1), second.locate_pulled());
    assert_eq!(next.await.unwrap(), None);
    sleep(LIMIT * 2).await;
    assert_eq!(second.locate_pulled().await, None);
    sleep(LIMIT * 2).await;
    assert!(second.locate_pulled().await.is_some());
}

#[tokio::test(start_paused = true)]
async fn image_needs_room_beyond_the_disk_reserve() {
    let [node] = nodes(&PackagesSettings::default());
    node.packages.check_disk_space_for_image(1).unwrap();
    let refused = node
        .packages
        .check_disk_space_for_image(u64::MAX / 4)
        .unwrap_err();
    assert!(refused.to_string().contains("twice the image"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn damaged_layer_leaves_a_pulled_image_to_the_registry() {
    let [first, second] = nodes(&PackagesSettings::default());
    connect_all(&[&first, &second]);
    let _cache = first.pull(Duration::ZERO);
    write(&first.packages, "pulled").await.unwrap();
    let name = blob_name(None, digest("layer"));
    fs::write(first.packages.0.blobs.path().join(name), "LAYER").unwrap();
    assert_eq!(second.locate_pulled().await, None);
}

#[tokio::test(start_paused = true)]
async fn pulled_image_is_not_offered_to_other_architectures() {
    let [node] = nodes(&PackagesSettings::default());
    let _cache = node.pull(Duration::ZERO);
    let sha256 = digest("pulled");
    let own = std::env::consts::ARCH;
    for (fields, expected) in [
        (json!({"sha256": sha256, "architecture": "other"}), ""),
        (json!({"sha256": sha256, "architecture": own}), "cached"),
    ] {
        let query = json!({"CanExportImage": fields}).to_string();
        let answer = answer(&node.packages, query.clone().into()).await;
        assert_eq!(answer, expected, "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn space_has_only_the_blobs_that_it_sent() {
    let [node] = nodes(&PackagesSettings::default());
    node.import("1").await.unwrap();
    let own = space();
    let other = "other".parse::<protocol::Space>().unwrap();
    let layer = vec![digest("layer")];
    let refused = node.send_image("layer").await.unwrap_err().to_string();
    assert!(refused.contains("has no blob"), "{refused}");
    let refused = node.send_blob("layer", b"other".to_vec()).await;
    assert!(refused.unwrap_err().to_string().contains("has the SHA-256"));

    node.send_blob("layer", gzip(b"layer")).await.unwrap();
    let sha256 = node.send_image("layer").await.unwrap();
    assert_eq!(node.first_layer(sha256).await.unwrap(), "layer");
    let packages = &node.packages;
    let missing = packages.missing_blobs(&own, layer.clone()).await;
    assert!(missing.unwrap().is_empty());
    let missing = packages.missing_blobs(&other, layer.clone()).await;
    assert_eq!(missing.unwrap(), layer);
    assert_eq!(
        packages.locate_image(&other, sha256, LIMIT).await.unwrap(),
        None
    );
}

#[tokio::test(start_paused = true)]
async fn blobs_and_archives_share_the_quota_until_they_expire() {
    let [node] = nodes(&PackagesSettings {
        space_max: ByteSize::b(150),
        ..PackagesSettings::default()
    });
    let first = "1".repeat(100);
    let second = "2".repeat(100);
    for _ in 0..2 {
        node.send_blob(&first, first.clone().into()).await.unwrap();
    }
    let refused = node.send_blob(&second, second.clone().into()).await;
    assert!(refused.unwrap_err().to_string().contains("space_max"));
    let refused = node.upload("1").await;
    assert_matches!(refused, Err(Error::SpaceFull { .. }));
    node.sweep_images(4).await;
    assert_eq!(node.blob_count(), 0);
    node.upload("1").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn sweep_keeps_only_named_images_and_those_of_versions() {
    let [node] = nodes(&PackagesSettings::default());
    node.import("replaced").await.unwrap();
    node.import("named").await.unwrap();
    for layer in ["kept", "unused"] {
        node.send_blob(layer, layer.into()).await.unwrap();
    }
    node.send_image("unused").await.unwrap();
    let kept = node.send_image("kept").await.unwrap();
    let provider = json!({"image": "kept:1", "digest": format_digest(kept)});
    let function =
        json!({"space": space(), "functionId": "f", "type": "container", "provider": provider});
    let version = json!({"version": 1, "function": function, "publishedAtMs": 0, "digest": ""});
    let key = "versions/default/f/1";
    let version = version.to_string();
    node.store.put(key, version.into(), None).await.unwrap();

    node.sweep_images(5).await;
    let packages = &node.packages;
    let own = space();
    assert_eq!(packages.images(None).await.unwrap().len(), 1);
    assert_eq!(node.imported().await, Some(digest("named")));
    assert_eq!(packages.image_names(Some(&own)).await.unwrap().len(), 1);
    assert_eq!(node.first_layer(kept).await.unwrap(), "kept");
    assert_eq!(node.blob_count(), 5);

    node.store.delete(key, None).await.unwrap();
    node.sweep_images(5).await;
    assert!(packages.images(Some(&own)).await.unwrap().is_empty());
    assert_eq!(node.blob_count(), 3);
}

#[tokio::test(start_paused = true)]
async fn decompression_stops_at_the_limit_of_an_image() {
    let [mut node] = nodes(&PackagesSettings::default());
    node.args().blob_bytes_max = 1000;
    let body = gzip(&[0; 10_000]);
    assert!(body.len() < 1000);
    let refused = node.send_blob("other", body).await.unwrap_err().to_string();
    assert!(refused.contains("docker.image_disk_max"), "{refused}");
    assert_eq!(node.blob_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn blob_is_refused_below_the_disk_reserve() {
    let [mut node] = nodes(&PackagesSettings::default());
    node.args().disk_reserve_bytes = Some(u64::MAX);
    let refused = node.send_blob("layer", b"layer".to_vec()).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("containers.disk_reserve"), "{refused}");
    assert_eq!(node.blob_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn compressed_blob_is_refused_as_a_layer() {
    let [node] = nodes(&PackagesSettings::default());
    let own = space();
    for (format, content) in [
        ("gzip", gzip(b"layer")),
        ("zstd", b"\x28\xb5\x2f\xfd".to_vec()),
        ("zstd", b"\x5f\x2a\x4d\x18".to_vec()),
        ("bzip2", b"BZh9".to_vec()),
        ("xz", b"\xfd7zXZ\x00".to_vec()),
    ] {
        let sha256 = crate::archive::digest(&content[..]).unwrap();
        let body = stream::iter([Ok(Bytes::from(content))]).boxed();
        let uploading = node.packages.upload_blob(Some(&own), sha256, body);
        uploading.await.unwrap();
        let refused = node.send_config("app", sha256).await.unwrap_err();
        let expected = format!("compressed with {format}");
        assert!(refused.to_string().contains(&expected), "{refused}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_fetch_outlasts_its_caller_and_the_transfer_timeout() {
    let [first, late] = nodes(&PackagesSettings {
        transfer_timeout: Duration::from_secs(1),
        ..PackagesSettings::default()
    });
    let image = first.import("1").await.unwrap();
    late.connect(Some(&first));
    *late.network.delay.lock() = Some(Duration::from_secs(2));
    let start = Box::pin(late.first_layer(image.sha256));
    assert!(timeout(Duration::from_secs(3), start).await.is_err());
    let tasks = &late.packages.0.args.tasks;
    tasks.close();
    tasks.wait().await;
    assert!(late.packages.has_blob(None, image.layers[0]).await);
}

#[tokio::test(start_paused = true)]
async fn archives_are_copied_while_the_sweep_of_images_waits() {
    let [first, late] = nodes(&PackagesSettings::default());
    late.connect(Some(&first));
    let engine: Arc<dyn ImageRuntime> = Arc::new(Engine(late.packages.clone()));
    late.packages.set_runtime(Arc::downgrade(&engine));
    // The export of the image that is used waits for this permit.
    let name = format!("export-{}", digest("used"));
    let lease = late.packages.0.manifests.lease(&name);
    let _permit = lease.creation.acquire().await.unwrap();
    let pause = late.packages.settings().sweep_interval * 3;
    let deploy = Box::pin(async {
        sleep(pause).await;
        first.deploy("1").await;
        sleep(pause).await;
    });
    let maintenance = Box::pin(late.packages.clone().run_maintenance());
    futures_util::future::select(deploy, maintenance).await;
    assert_eq!((late.counts(), late.blob_count()), ([1, 0], 0));
}

#[tokio::test(start_paused = true)]
async fn download_passes_a_peers_blob_on_without_storing_it() {
    let [first, late] = nodes(&PackagesSettings::default());
    let layer = first.import("1").await.unwrap().layers[0];
    assert!(late.packages.stream_blob(None, layer).await.is_err());

    late.connect(Some(&first));
    let mut pieces = late.packages.stream_blob(None, layer).await.unwrap();
    assert_eq!(pieces.next().await.unwrap().unwrap(), "layer");
    assert!(pieces.next().await.is_none());
    assert_eq!(late.blob_count(), 0);

    let name = blob_name(None, layer.sha256);
    fs::write(first.packages.0.blobs.path().join(name), "other").unwrap();
    let mut pieces = late.packages.stream_blob(None, layer).await.unwrap();
    assert!(pieces.next().await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn alias_finds_and_keeps_an_image() {
    let [node] = nodes(&PackagesSettings::default());
    let packages = &node.packages;
    let own = space();
    let alias = digest("manifest");
    let config = Cursor::new("1");
    let layers = vec![Cursor::new("layer")];
    let written = packages.write_image(digest("1"), vec![alias], config, layers);
    let image = written.await.unwrap();
    packages.adopt_image(image.sha256).await.unwrap();
    let provider = json!({"image": "app", "digest": format_digest(alias)});
    let function =
        json!({"space": own, "functionId": "f", "type": "container", "provider": provider});
    let function = Bytes::from(function.to_string());
    node.store.put(FUNCTION, function, None).await.unwrap();

    node.sweep_images(5).await;
    assert_eq!(node.first_layer(alias).await.unwrap(), "layer");
    assert_eq!(packages.find_manifest(&own, alias).await, Some(image));
}

#[tokio::test(start_paused = true)]
async fn sweep_reads_no_record_while_nothing_changes() {
    let [node] = nodes(&PackagesSettings::default());
    let key = node.import("1").await.unwrap().key();
    let packages = &node.packages;
    let mut state = ImageSweep::default();
    packages.sweep_images(&mut state).await.unwrap();
    // A sweep that reads this record fails.
    node.store.put(&key, "damaged".into(), None).await.unwrap();
    tokio::time::advance(packages.settings().sweep_interval).await;
    packages.sweep_images(&mut state).await.unwrap();

    node.import("2").await.unwrap();
    assert!(packages.sweep_images(&mut state).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn evacuation_gives_archives_and_images_their_copies_on_other_nodes() {
    let [first, second, third] = nodes(&PackagesSettings::default());
    first.deploy("1").await;
    let image = first.import("1").await.unwrap();
    let provider = json!({"image": "app", "digest": format_digest(image.sha256)});
    let record =
        json!({"space": space(), "functionId": "g", "type": "container", "provider": provider});
    let stored = first
        .store
        .put("functions/default/g", record.to_string().into(), None);
    stored.await.unwrap();
    let error = first.packages.evacuate(&[]).await.unwrap_err().to_string();
    assert!(error.contains("no other node can take archive"), "{error}");

    connect_all(&[&first, &second, &third]);
    let peers: Vec<_> = first.network.peers.lock().keys().cloned().collect();
    let missing = first.packages.code_missing_from(&peers, false).await;
    assert_eq!(
        missing.unwrap(),
        ["function default/f", "function default/g"]
    );
    let missing = first.packages.code_missing_from(&peers, true).await;
    assert!(missing.unwrap().is_empty());

    first.packages.evacuate(&peers).await.unwrap();
    for node in [&second, &third] {
        assert_eq!((node.counts()[0], node.blob_count()), (1, 3));
    }
    let missing = first.packages.code_missing_from(&peers, false).await;
    assert!(missing.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn list_of_images_skips_a_damaged_record() {
    let [node] = nodes(&PackagesSettings::default());
    let key = node.import("1").await.unwrap().key();
    let intact = node.import("2").await.unwrap();
    node.store.put(&key, "{".into(), None).await.unwrap();
    assert_eq!(node.packages.images(None).await.unwrap(), [intact]);
}

#[tokio::test(start_paused = true)]
async fn damaged_layer_is_fetched_again_if_its_check_finds_the_damage() {
    let [first, second] = nodes(&PackagesSettings::default());
    connect_all(&[&first, &second]);
    let image = first.import("1").await.unwrap();
    let name = blob_name(None, digest("layer"));
    let path = first.packages.0.blobs.path().join(name);
    for (stored, check, expected) in [
        ("LAYER", LayerCheck::Size, "LAYER"),
        ("lay", LayerCheck::Size, "layer"),
        ("LAYER", LayerCheck::Digest, "layer"),
    ] {
        fs::write(&path, stored).unwrap();
        let (_, layers) = first.packages.open_image(&image, check).await.unwrap();
        assert_eq!(io::read_to_string(&layers[0]).unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn inspection_of_a_new_top_layer_reads_no_lower_layer() {
    let [node] = nodes(&PackagesSettings::default());
    let layer = |path: &str, uid: u64| {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_size(0);
        header.set_mode(0o755);
        header.set_uid(uid);
        header.set_gid(0);
        let mut archive = tar::Builder::new(Vec::new());
        archive.append_data(&mut header, path, io::empty()).unwrap();
        String::from_utf8(archive.into_inner().unwrap()).unwrap()
    };
    let base = layer("srv", 7);
    node.send_blob(&base, base.clone().into()).await.unwrap();
    let name = blob_name(Some(&space()), digest(&base));
    for uid in [1, 2] {
        let top = layer("srv/app", uid);
        let diff_ids = [digest(&base), digest(&top)].map(format_digest);
        let config = json!({"rootfs": {"diff_ids": diff_ids}}).to_string();
        for blob in [&top, &config] {
            node.send_blob(blob, blob.clone().into()).await.unwrap();
        }
        let paths = vec!["/srv/app".to_owned()];
        let own = space();
        let inspecting = node
            .packages
            .inspect_image(&own, digest(&config), paths, None);
        let (_, directories) = Box::pin(inspecting).await.unwrap();
        let owners: Vec<_> = directories["/srv/app"].iter().map(|dir| dir.uid).collect();
        assert_eq!(owners, [7, uid]);
        let of_lowest = |count: usize| {
            let paths = vec!["/srv/app".to_owned()];
            Box::pin(
                node.packages
                    .inspect_image(&own, digest(&config), paths, Some(count)),
            )
        };
        let (_, directories) = of_lowest(1).await.unwrap();
        assert_eq!(directories["/srv/app"][1].uid, 0);
        let error = of_lowest(3).await.unwrap_err().to_string();
        assert!(error.contains("layers is 3, expected at most 2"), "{error}");
        // Reading the base again would now give another owner.
        fs::write(node.packages.0.blobs.path().join(&name), layer("srv", 8)).unwrap();
    }
}
