//! Maps digests to images of the engine.

use std::collections::HashMap;
use std::sync::Arc;

use bollard::models::ImageSummary;

use super::private;
use crate::containers::reference::Reference;

/// The engine's images as last listed, and those found since.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// Image id by digest, which is a registry's or the id itself, and by private name.
    ids: HashMap<String, String>,
    images: HashMap<String, Image>,
    present: Arc<Vec<String>>,
    uses: u64,
}

/// One image.
#[derive(Debug, Clone, Default)]
pub(crate) struct Image {
    created: i64,
    pub(crate) bytes: u64,
    /// Grows with each use by a function on this node; 0 before the first.
    pub(crate) used_at: u64,
}

/// How every digest begins.
const SHA256: &str = "sha256:";

impl Index {
    /// Replaces the images by a new listing.
    pub(crate) fn replace(&mut self, listed: Vec<ImageSummary>) {
        let before = std::mem::take(&mut self.images);
        self.ids.clear();
        for summary in listed {
            let used_at = before.get(&summary.id).map_or(0, |image| image.used_at);
            let bytes = u64::try_from(summary.size).unwrap_or(0);
            self.images.insert(
                summary.id.clone(),
                Image {
                    created: summary.created,
                    bytes,
                    used_at,
                },
            );
            for name in &summary.repo_tags {
                if private::digest_of(name).is_some() {
                    self.ids.insert(name.clone(), summary.id.clone());
                }
            }
            if private::is_hidden(&summary.repo_tags, &summary.repo_digests) {
                continue;
            }
            let digests = summary
                .repo_digests
                .iter()
                .filter_map(|text| Reference::parse(text).digest);
            // An image without a digest is listed with `<none>`.
            for digest in digests.filter(|digest| digest.starts_with(SHA256)) {
                self.ids.insert(digest.to_owned(), summary.id.clone());
            }
            self.ids.insert(summary.id.clone(), summary.id);
        }
        self.publish();
    }

    /// Adds an image that a single lookup found, and marks it as used.
    pub(crate) fn add(&mut self, digest: &str, id: &str) {
        if !digest.starts_with(SHA256) {
            return;
        }
        self.uses += 1;
        let used_at = self.uses;
        self.images.entry(id.to_owned()).or_default().used_at = used_at;
        self.ids.insert(digest.to_owned(), id.to_owned());
        self.ids.insert(id.to_owned(), id.to_owned());
        self.publish();
    }

    /// Adds an image under its private name, and marks it as used.
    pub(crate) fn add_private(&mut self, name: &str, id: &str) {
        self.ids.insert(name.to_owned(), id.to_owned());
        self.use_digest(name);
        self.publish();
    }

    /// Returns the id of the image with a digest, and marks it as used.
    pub(crate) fn use_digest(&mut self, digest: &str) -> Option<String> {
        let id = self.ids.get(digest)?.clone();
        self.uses += 1;
        let used_at = self.uses;
        self.images.entry(id.clone()).or_default().used_at = used_at;
        Some(id)
    }

    /// The name under which to ask the engine for a digest. Podman finds no image by the digest of its manifest alone.
    pub(crate) fn id_or_digest(&self, digest: &str) -> String {
        self.ids
            .get(digest)
            .map_or(digest, String::as_str)
            .to_owned()
    }

    /// Forgets an image that the engine no longer has.
    pub(crate) fn remove(&mut self, id: &str) {
        self.images.remove(id);
        self.ids.retain(|_, image| image != id);
        self.publish();
    }

    pub(crate) fn image(&self, id: &str) -> Option<&Image> {
        self.images.get(id)
    }

    pub(crate) fn present(&self) -> Arc<Vec<String>> {
        Arc::clone(&self.present)
    }

    fn publish(&mut self) {
        let mut digests: Vec<(&String, &String)> = self.ids.iter().collect();
        let rank = |id: &str| {
            self.images
                .get(id)
                .map_or((0, 0), |image| (image.used_at, image.created))
        };
        digests.sort_by(|(digest, id), (other_digest, other_id)| {
            rank(other_id)
                .cmp(&rank(id))
                .then_with(|| digest.cmp(other_digest))
        });
        self.present = Arc::new(
            digests
                .into_iter()
                .map(|(key, _)| private::digest_of(key).unwrap_or_else(|| key.clone()))
                .collect(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(id: &str, created: i64, digests: &[&str]) -> ImageSummary {
        ImageSummary {
            id: format!("sha256:{id}"),
            created,
            repo_digests: digests.iter().map(|digest| (*digest).to_owned()).collect(),
            ..ImageSummary::default()
        }
    }

    #[test]
    fn image_is_found_by_its_id_and_its_digests() {
        let mut index = Index::default();
        index.replace(vec![
            summary("old", 1, &["r/x@sha256:d"]),
            summary("new", 2, &["<none>@<none>"]),
        ]);
        assert_eq!(*index.present(), ["sha256:new", "sha256:d", "sha256:old"]);
        assert_eq!(index.use_digest("sha256:d").as_deref(), Some("sha256:old"));
        assert_eq!(index.id_or_digest("sha256:d"), "sha256:old");
        assert_eq!(index.id_or_digest("sha256:e"), "sha256:e");
        index.add("sha256:e", "sha256:other");
        assert_eq!(
            *index.present(),
            [
                "sha256:e",
                "sha256:other",
                "sha256:d",
                "sha256:old",
                "sha256:new"
            ]
        );
        index.remove("sha256:old");
        assert_eq!(index.use_digest("sha256:d"), None);
    }

    #[test]
    fn loaded_image_is_found_only_by_its_private_name() {
        let name = private::name(Some(&"team".parse().unwrap()), "sha256:d");
        let mut index = Index::default();
        index.replace(vec![ImageSummary {
            repo_tags: vec![name.clone()],
            ..summary("id", 1, &[])
        }]);
        assert_eq!(*index.present(), ["sha256:d"]);
        assert_eq!(index.use_digest(&name).as_deref(), Some("sha256:id"));
        for other in ["sha256:d", "sha256:id", &private::name(None, "sha256:d")] {
            assert_eq!(index.use_digest(other), None, "{other}");
        }
    }
}
