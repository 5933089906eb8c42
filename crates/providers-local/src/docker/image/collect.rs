//! Evicts images that this node pulled once they exceed the disk limit, or the disk is nearly full. Other images are never removed.

use std::path::{Path, PathBuf};

use bollard::query_parameters::RemoveImageOptionsBuilder;
use serde::{Deserialize, Serialize};

use crate::containers::disk::{self, IDLE_IMAGES_FACTOR, IMAGE_IDLE_TIME};
use crate::docker::engine::CallError;
use crate::docker::{Docker, now_seconds};

/// The images this node pulled, oldest first, kept in a file across restarts.
#[derive(Debug)]
pub(super) struct PulledImages {
    path: PathBuf,
    images: Vec<PulledImage>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct PulledImage {
    id: String,
    at_seconds: u64,
}

const FILE: &str = "pulled-images.json";

impl PulledImages {
    /// Treats a missing or unreadable file as empty. The images that it listed are then never removed.
    pub(super) fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let images = match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "the list of pulled images could not be read, so they will not be removed");
                Vec::new()
            }),
            Err(_) => Vec::new(),
        };
        Self { path, images }
    }

    pub(super) fn add(&mut self, id: &str) {
        self.images.retain(|image| image.id != id);
        self.images.push(PulledImage {
            id: id.to_owned(),
            at_seconds: now_seconds(),
        });
        self.save();
    }

    fn remove(&mut self, id: &str) {
        self.images.retain(|image| image.id != id);
        self.save();
    }

    /// Blocks only briefly: the file has a few hundred bytes, and a pull takes much longer.
    fn save(&self) {
        let text = serde_json::to_vec(&self.images).expect("strings and numbers can be serialized");
        if let Err(error) = support::files::replace(&self.path, text) {
            tracing::warn!(path = %self.path.display(), %error, "the list of pulled images could not be written");
        }
    }
}

/// Removes pulled images, least recently used first, until the rest is within the limit and the disk has enough free
/// space. The engine itself refuses to remove one that a container uses.
pub(super) async fn collect(docker: &Docker) {
    let images = &docker.shared.images;
    let (mut bytes, candidates) = {
        let index = images.index.lock();
        let pulled = images.pulled.lock();
        let mut present: Vec<(String, u64, u64, u64)> = pulled
            .images
            .iter()
            .filter_map(|image| {
                index.image(&image.id).map(|known| {
                    (
                        image.id.clone(),
                        known.bytes,
                        known.used_at,
                        image.at_seconds,
                    )
                })
            })
            .collect();
        // Sorting is stable, so the oldest goes first among those unused since the node started.
        present.sort_by_key(|(_, _, used_at, _)| *used_at);
        (
            present.iter().map(|(_, bytes, ..)| bytes).sum::<u64>(),
            present,
        )
    };
    let reserve = docker.shared.setup.containers.disk_reserve;
    let is_disk_short = || {
        let dir = docker.shared.engine.local_dir();
        dir.and_then(|dir| disk::shortage(dir, reserve, IDLE_IMAGES_FACTOR))
            .is_some()
    };
    for (id, size, _, pulled_at) in candidates {
        // A new image has no container yet, but a start is waiting for it.
        let is_old = now_seconds().saturating_sub(pulled_at) >= IMAGE_IDLE_TIME.as_secs();
        let why = if bytes > images.disk_bytes_max {
            "images exceeded their disk limit"
        } else if is_old && is_disk_short() {
            "the disk is nearly full"
        } else {
            continue;
        };
        let options = RemoveImageOptionsBuilder::new().force(false).build();
        let name = id.clone();
        let call = docker
            .shared
            .engine
            .call("removing an image", |client| async move {
                client.remove_image(&name, Some(options), None).await
            });
        match call.await {
            Ok(_) | Err(CallError::Answered { status: 404, .. }) => {
                bytes -= size;
                images.index.lock().remove(&id);
                images.pulled.lock().remove(&id);
                tracing::info!(image = id, bytes = size, "removed an unused image: {why}");
            }
            // 409: in use, or someone tagged it.
            Err(error) => tracing::debug!(image = id, ?error, "an image could not be removed"),
        }
    }
}
