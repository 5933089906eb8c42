//! Makes a function's image without an engine: the cluster gets the base image, and the client adds the layer of `files`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ignore::WalkBuilder;
use manifest::Manifest;
use protocol::image::{PullRequest, PulledImage, format_digest};
use serde_json::{Value, json};
use tar::{EntryType, Header};

use crate::api::{Api, paths};
use crate::build::layer::Layer;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::image::blob::Blob;
use crate::image::progress::Progress;
use crate::image::send::{BLOB_TIMEOUT, name_image};
use crate::options::Options;

/// A base image whose blobs the space has.
pub(super) struct Base {
    image: PulledImage,
    configuration: Value,
}

impl Base {
    /// Has the cluster copy an image into the space, and describe the directories that `files` go to.
    pub(super) async fn pull(
        options: &Options,
        image: &str,
        files: &Layer,
        console: &mut Console<'_>,
    ) -> Result<Self, Failure> {
        let request = PullRequest {
            image: image.to_owned(),
            directories: files.copies().map(|(dir, _)| dir.to_owned()).collect(),
        };
        let call = paths::pull_image(&options.space)
            .post()
            .json(&request)
            .timeout(BLOB_TIMEOUT);
        let api = Api::config(options)?;
        let progress = Progress::new("waiting for the cluster to get the image");
        let image = progress
            .track(Box::pin(api.fetch(call)), console.err)
            .await?;
        let configuration = serde_json::from_str(&image.configuration).map_err(|error| {
            Failure::new(
                Exit::Failed,
                format!("the image's configuration cannot be read: {error}"),
            )
        })?;
        Ok(Self {
            image,
            configuration,
        })
    }

    /// The part of the configuration with the ports and volumes.
    pub(super) fn settings(&self) -> &Value {
        &self.configuration["config"]
    }

    pub(super) fn layer_count(&self) -> usize {
        self.configuration["rootfs"]["diff_ids"]
            .as_array()
            .map_or(0, Vec::len)
    }

    /// Stores the image that consists of the lowest `layer_count` layers and the files, and returns its name. The same
    /// inputs give the same name on every machine.
    pub(super) async fn store(
        mut self,
        options: &Options,
        function: &Manifest,
        layer_count: usize,
        files: &Layer,
        console: &mut Console<'_>,
    ) -> Result<String, Failure> {
        let has_files = files.copies().next().is_some();
        let mut digest = self.image.digest.clone();
        if has_files || layer_count < self.layer_count() {
            let listed = self.configuration["rootfs"]["diff_ids"]
                .as_array()
                .into_iter()
                .flatten();
            let mut diff_ids: Vec<_> = listed.take(layer_count).cloned().collect();
            if has_files {
                let layer = Blob::write(|out| write_layer(&self.image, files, out))
                    .map_err(|error| function.files_error(&error))?;
                diff_ids.push(json!(format_digest(layer.sha256)));
                layer.upload(options, console).await?;
            }
            self.configuration["rootfs"]["diff_ids"] = json!(diff_ids);
            // The history is optional, but must match the layers.
            if let Some(fields) = self.configuration.as_object_mut() {
                fields.remove("history");
            }
            let configuration =
                Blob::write(|out| Ok(serde_json::to_writer(out, &self.configuration)?))?;
            digest = format_digest(configuration.sha256);
            configuration.upload(options, console).await?;
        }
        let name = format!(
            "{}:{:.12}",
            function.image_name()?,
            digest.trim_start_matches("sha256:")
        );
        let body = json!({ "digest": digest, "keep": false, "trusted": self.image.is_trusted });
        name_image(options, &name, &body, console).await?;
        Ok(name)
    }
}

/// Writes the files as a layer. They belong to root, and the directories above them stay as the image has them.
fn write_layer(image: &PulledImage, files: &Layer, out: &mut dyn Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(out);
    let mut written = BTreeSet::new();
    for (destination, staged) in files.copies() {
        let parents = image
            .directories
            .get(destination)
            .map_or(&[][..], Vec::as_slice);
        for parent in parents.iter().filter(|parent| written.insert(&parent.path)) {
            let mut header = header(EntryType::Directory, parent.mode);
            header.set_uid(parent.uid);
            header.set_gid(parent.gid);
            archive.append_data(&mut header, &parent.path, io::empty())?;
        }
        let root = Path::new(parents.last().map_or("", |dir| &dir.path));
        let walk = WalkBuilder::new(&staged)
            .standard_filters(false)
            .sort_by_file_name(Ord::cmp)
            .build();
        for entry in walk.skip(1) {
            let local = entry.map_err(io::Error::other)?.into_path();
            let path = root.join(local.strip_prefix(&staged).map_err(io::Error::other)?);
            let metadata = local.symlink_metadata()?;
            if metadata.is_symlink() {
                archive.append_link(
                    &mut header(EntryType::Symlink, 0o777),
                    path,
                    local.read_link()?,
                )?;
            } else if metadata.is_dir() {
                archive.append_data(&mut header(EntryType::Directory, 0o755), path, io::empty())?;
            } else {
                let mut header = header(EntryType::Regular, metadata.permissions().mode() & 0o777);
                header.set_size(metadata.len());
                archive.append_data(&mut header, path, File::open(local)?)?;
            }
        }
    }
    archive.finish()
}

fn header(kind: EntryType, mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    header.set_mtime(0);
    header
}
