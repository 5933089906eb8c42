use std::io::{Seek, Write};
use std::time::Duration;

use bytes::Bytes;
use bytesize::ByteSize;
use config::settings::{BuildsSettings, PackagesSettings};
use futures_util::stream::{self, StreamExt};
use protocol::build::{BuiltStep, StepRequest};
use protocol::image::Blob;

use super::{Node, nodes, space};
use crate::store::blobs::blob_name;
use crate::store::images::ImageSweep;
use crate::{Error, StepEntry};

/// The size of a layer that has one directory.
const LAYER_BYTES: u64 = 1536;

/// A layer with the directory `name`, which belongs to the user 7.
fn layer(name: &str) -> (Blob, Vec<u8>) {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_mode(0o700);
    header.set_uid(7);
    header.set_gid(7);
    header.set_size(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive
        .append_data(&mut header, name, std::io::empty())
        .unwrap();
    let bytes = archive.into_inner().unwrap();
    let blob = Blob {
        sha256: crate::archive::digest(&bytes[..]).unwrap(),
        size: bytes.len() as u64,
    };
    (blob, bytes)
}

/// A step that creates the directory `name`.
fn request(name: &str, directories: &[&str]) -> StepRequest {
    StepRequest {
        layers: vec![layer("base").0.sha256],
        architecture: "amd64".into(),
        command: vec![name.into()],
        directories: directories.iter().map(|path| (*path).to_owned()).collect(),
        ..StepRequest::default()
    }
}

impl Node {
    async fn read_step(
        &self,
        settings: &BuildsSettings,
        request: &StepRequest,
    ) -> Option<BuiltStep> {
        let space = space();
        let entry = StepEntry {
            packages: &self.packages,
            settings,
            space: &space,
            key: request.cache_key(false),
            request,
        };
        entry.read().await.unwrap()
    }

    async fn write_step(
        &self,
        settings: &BuildsSettings,
        request: &StepRequest,
    ) -> Result<BuiltStep, Error> {
        let space = space();
        let (base, bytes) = layer("base");
        let body = stream::iter([Ok(Bytes::from(bytes))]).boxed();
        self.packages
            .upload_blob(Some(&space), base.sha256, body)
            .await?;
        let entry = StepEntry {
            packages: &self.packages,
            settings,
            space: &space,
            key: request.cache_key(false),
            request,
        };
        let (blob, bytes) = layer(&request.command[0]);
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&bytes).unwrap();
        file.rewind().unwrap();
        entry.write(entry.parent().await?.layers, blob, file).await
    }

    /// Removes all that nothing retains, and returns the bytes that still count towards the quota.
    async fn sweep_blobs(&self) -> u64 {
        let mut state = ImageSweep::default();
        for _ in 0..5 {
            tokio::time::advance(self.packages.settings().keep_unused * 2).await;
            self.packages.sweep_images(&mut state).await.unwrap();
        }
        let sizes = self.packages.blob_sizes(Some(&space())).await.unwrap();
        assert_eq!(sizes.len(), self.packages.0.blobs.names().unwrap().len());
        sizes.values().sum()
    }
}

#[tokio::test(start_paused = true)]
async fn entry_retains_its_layers_until_it_expires_or_its_space_is_deleted() {
    let [node] = nodes(&PackagesSettings::default());
    let settings = BuildsSettings::default();
    let expired = BuildsSettings {
        keep_cache: Duration::ZERO,
        ..BuildsSettings::default()
    };
    node.write_step(&settings, &request("kept", &[]))
        .await
        .unwrap();
    node.write_step(&expired, &request("old", &[]))
        .await
        .unwrap();
    assert_eq!(node.read_step(&settings, &request("old", &[])).await, None);
    assert_eq!(node.sweep_blobs().await, 2 * LAYER_BYTES);
    assert!(
        node.read_step(&settings, &request("kept", &[]))
            .await
            .is_some()
    );

    node.packages.delete_cached_steps(&space()).await.unwrap();
    assert_eq!(node.sweep_blobs().await, 0);
}

#[tokio::test(start_paused = true)]
async fn step_whose_layer_is_on_no_live_node_is_not_cached() {
    let [first, second] = nodes(&PackagesSettings::default());
    let settings = BuildsSettings::default();
    let step = request("app", &[]);
    first.write_step(&settings, &step).await.unwrap();
    assert_eq!(second.read_step(&settings, &step).await, None);
    second.connect(Some(&first));
    assert!(second.read_step(&settings, &step).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn cached_step_reads_no_layer_unless_it_is_asked_for_new_directories() {
    let [node] = nodes(&PackagesSettings::default());
    let settings = BuildsSettings::default();
    node.write_step(&settings, &request("app", &["/app"]))
        .await
        .unwrap();
    let step = request("app", &["/app", "/base"]);
    let built = node.read_step(&settings, &step).await.unwrap();
    assert_eq!(built.directories["/app"][0].uid, 7);
    assert_eq!(built.directories["/base"][0].mode, 0o700);

    for name in ["base", "app"] {
        let file = blob_name(Some(&space()), layer(name).0.sha256);
        std::fs::write(node.packages.0.blobs.path().join(file), "unreadable").unwrap();
    }
    assert_eq!(node.read_step(&settings, &step).await, Some(built));
}

#[tokio::test(start_paused = true)]
async fn least_recently_used_entries_are_evicted_beyond_the_size_limit() {
    let [node] = nodes(&PackagesSettings::default());
    // A longer lifetime stands in for a later use, because the paused clock does not move the time of day.
    let at_hour = |hour: u64| BuildsSettings {
        cache_max: ByteSize(3 * LAYER_BYTES),
        keep_cache: Duration::from_hours(hour),
        ..BuildsSettings::default()
    };
    let [used, unused, new] = ["used", "unused", "new"].map(|name| request(name, &[]));
    node.write_step(&at_hour(1), &used).await.unwrap();
    node.write_step(&at_hour(2), &unused).await.unwrap();
    node.read_step(&at_hour(3), &used).await.unwrap();
    node.write_step(&at_hour(4), &new).await.unwrap();
    for (step, is_kept) in [(used, true), (unused, false), (new, true)] {
        let found = node.read_step(&at_hour(5), &step).await;
        assert_eq!(found.is_some(), is_kept, "{:?}", step.command);
    }
}

#[tokio::test(start_paused = true)]
async fn layer_beyond_the_quota_fails_its_step() {
    let [node] = nodes(&PackagesSettings {
        space_max: ByteSize(2 * LAYER_BYTES),
        ..PackagesSettings::default()
    });
    let settings = BuildsSettings::default();
    let step = request("app", &[]);
    let error = node.write_step(&settings, &step).await.unwrap_err();
    assert!(error.to_string().contains("packages.space_max"), "{error}");
    assert_eq!(node.read_step(&settings, &step).await, None);
}
