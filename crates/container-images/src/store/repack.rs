//! Rebuilds an image's files from its unpacked layers. The result has the same content but different digests.

use std::io::{self, BufWriter, Seek, Write};

use oci_spec::image::Arch;
use serde_json::json;

use super::{Image, Store};
use crate::blob::blocking;
use crate::digest::{Digest, HashingReader};
use crate::{Error, Part, Parts, layer};

impl Store {
    /// Whether an image has this id. One that was pulled is known to functions by another digest.
    pub fn has_id(&self, id: &str) -> bool {
        self.0.state.lock().index.images.contains_key(id)
    }

    /// The bytes of the layers of the image with this id or digest.
    pub fn size(&self, digest: &str) -> Option<u64> {
        let index = &self.0.state.lock().index;
        let id = index.digests.get(digest).map_or(digest, String::as_str);
        Some(
            index
                .images
                .get(id)?
                .layers
                .iter()
                .map(|(_, bytes)| bytes)
                .sum(),
        )
    }

    /// Packs an image.
    ///
    /// # Errors
    /// When the store does not have it, or the disk fails.
    pub async fn repack(&self, id: &str) -> Result<Parts, Error> {
        let missing = || Error::NotFound(format!("this node does not have {id}"));
        let image = self.lease(id).ok_or_else(missing)?;
        let store = self.clone();
        blocking(move || Ok(store.pack_image(&image)?)).await
    }

    fn pack_image(&self, image: &Image) -> io::Result<Parts> {
        let mut layers = Vec::new();
        let mut diff_ids = Vec::new();
        for root in &image.layers {
            let mut file = tempfile::tempfile_in(self.scratch_dir())?;
            layer::pack::pack(root, BufWriter::new(&file))?;
            file.rewind()?;
            let mut content = HashingReader::new(&file);
            io::copy(&mut content, &mut io::sink())?;
            diff_ids.push(content.finish());
            layers.push(Part::whole(file)?);
        }
        let json = serde_json::to_vec(&json!({
            "architecture": Arch::default().to_string(),
            "os": "linux",
            "config": image.config,
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        }))?;
        let mut config = tempfile::tempfile_in(self.scratch_dir())?;
        config.write_all(&json)?;
        Ok(Parts {
            id: Digest::of(&json).to_string(),
            digests: Vec::new(),
            config: Part::whole(config)?,
            layers,
        })
    }
}
