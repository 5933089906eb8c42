//! The images that the cluster stores: those that an admin imported, and those that a space sent. See docs/adr/0064.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use packages::FoundImage;
use protocol::image::{Reference, format_digest, parse_digest};
use protocol::{Failure, Feature, Space};

use crate::{Catalog, Error};

impl Catalog {
    /// Gives the cluster the images that this node has imported, by name. While a node of an earlier version is there, they stay here.
    pub(crate) async fn publish_imports(
        &self,
        images: &BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        let is_supported = self.cluster.nodes_without(Feature::StoredImages).is_empty();
        let (Some(packages), true) = (self.packages(), is_supported) else {
            return Ok(());
        };
        let mut names = BTreeMap::<_, Vec<String>>::new();
        for (name, digest) in images {
            if let Some(sha256) = parse_digest(digest) {
                names.entry(sha256).or_default().push(name.clone());
            }
        }
        for (sha256, names) in names {
            let published = packages.publish_import(sha256, &names).await;
            published.map_err(|error| Failure {
                message: format!(
                    "{} is only on this node until you import it again: {error}",
                    names.join(", ")
                ),
                ..Failure::from(&error)
            })?;
            self.cluster.release_tags(names).await;
        }
        Ok(())
    }

    /// Resolves a reference with the imported images. An image that this node's engine has built or tagged since then counts instead.
    pub(crate) async fn resolve_imported(&self, image: &str) -> Result<Option<String>, Error> {
        let Some(found) = self.find_stored(None, image).await? else {
            return Ok(None);
        };
        if let Some(name) = &found.name
            && let Some((digest, tagged_at)) = self.cluster.resolve_tag_here(image).await
            && tagged_at > SystemTime::UNIX_EPOCH + Duration::from_millis(name.set_at_ms)
        {
            return Ok(Some(digest));
        }
        Ok(Some(format_digest(found.sha256)))
    }

    async fn find_stored(
        &self,
        space: Option<&Space>,
        image: &str,
    ) -> Result<Option<FoundImage>, Error> {
        let (Some(packages), Ok(reference)) = (self.packages(), image.parse::<Reference>()) else {
            return Ok(None);
        };
        Ok(Box::pin(packages.find_image(space, &reference)).await?)
    }
}
