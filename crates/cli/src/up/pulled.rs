//! Makes a function's image without an engine: the cluster gets the base image and runs the steps, and the client writes
//! the layers of files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use bytesize::ByteSize;
use ignore::WalkBuilder;
use manifest::{Manifest, Step};
use protocol::build::{BuiltStep, StepRequest};
use protocol::image::{
    ImageDirectory, PullOutput, PullProgress, PullRequest, PulledImage, format_digest, parse_digest,
};
use protocol::one_off::JsonLines;
use protocol::package::Digest;
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::{Method, Response};
use serde_json::{Value, json};
use tar::{EntryType, Header};

use crate::api::{Api, paths};
use crate::build::layer::{Layer, MTIME_MIN};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::image::blob::Blob;
use crate::image::progress::Progress;
use crate::image::send::{BLOB_TIMEOUT, missing_blobs, name_image};
use crate::options::Options;

const JSON_LINES: &str = "application/x-ndjson";

type Directories = BTreeMap<String, Vec<ImageDirectory>>;

/// An image under construction, whose blobs the space has.
pub(super) struct Draft<'a> {
    api: &'a Api,
    options: &'a Options,
    /// The pulled image. Its `directories` follow the steps.
    image: PulledImage,
    configuration: Value,
    layers: Vec<Digest>,
    is_changed: bool,
}

impl<'a> Draft<'a> {
    /// Has the cluster copy an image into the space.
    pub(super) async fn pull(
        api: &'a Api,
        options: &'a Options,
        request: &PullRequest,
        console: &mut Console<'_>,
    ) -> Result<Self, Failure> {
        let call = paths::pull_image(&options.space)
            .post()
            .json(request)
            .header("accept", &HeaderValue::from_static(JSON_LINES))
            .timeout(BLOB_TIMEOUT);
        let progress = Progress::new("waiting for the cluster to get the image");
        let response = progress
            .track(Box::pin(api.open(call)), console.err)
            .await?;
        let content_type = response.headers().get(CONTENT_TYPE);
        let image: PulledImage = if content_type.is_some_and(|value| value == JSON_LINES) {
            follow_pull(api, response, console).await?
        } else {
            api.read(response, &Method::POST).await?.json()?
        };
        let configuration: Value = serde_json::from_str(&image.configuration).map_err(|error| {
            Failure::new(
                Exit::Failed,
                format!("the image's configuration cannot be read: {error}"),
            )
        })?;
        let diff_ids = configuration["rootfs"]["diff_ids"].as_array();
        let layers = diff_ids.into_iter().flatten().filter_map(Value::as_str);
        let layers = layers.filter_map(parse_digest).collect();
        Ok(Self {
            api,
            options,
            image,
            configuration,
            layers,
            is_changed: false,
        })
    }

    /// The part of the configuration with the ports and volumes.
    pub(super) fn settings(&self) -> &Value {
        &self.configuration["config"]
    }

    pub(super) fn layer_count(&self) -> usize {
        self.layers.len()
    }

    /// Removes all layers except the lowest `count`.
    pub(super) fn keep_layers(&mut self, count: usize) {
        self.is_changed |= count < self.layers.len();
        self.layers.truncate(count);
    }

    /// Adds a layer with the files, if there are any, and uploads it unless the space has it.
    pub(super) async fn add_files(
        &mut self,
        files: &Layer,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        if files.copies().next().is_none() {
            return Ok(());
        }
        files.warn_of_skipped(console)?;
        let layer = Blob::write(|out| write_layer(&self.image.directories, files, out));
        let layer = layer.map_err(|error| {
            Failure::new(
                Exit::Failed,
                format!("cannot write a layer to a temporary file: {error}"),
            )
        })?;
        let sha256 = layer.sha256;
        if !missing_blobs(self.api, &self.options.space, &[sha256])
            .await?
            .is_empty()
        {
            layer.upload(self.api, &self.options.space, console).await?;
        }
        self.layers.push(sha256);
        self.is_changed = true;
        Ok(())
    }

    /// The request that runs a step's command on the layers so far. It has no secrets yet.
    pub(super) fn step_request(&self, step: &Step) -> StepRequest {
        let text = |value: &Value| {
            value
                .as_str()
                .filter(|text| !text.is_empty())
                .map(str::to_owned)
        };
        let env = self.settings()["Env"].as_array().into_iter().flatten();
        StepRequest {
            layers: self.layers.clone(),
            architecture: text(&self.configuration["architecture"]).unwrap_or_default(),
            command: step.command.clone(),
            env: env.filter_map(text).collect(),
            user: step.user.clone(),
            workdir: step
                .workdir
                .clone()
                .or_else(|| text(&self.settings()["WorkingDir"])),
            directories: self.image.directories.keys().cloned().collect(),
            ..StepRequest::default()
        }
    }

    pub(super) fn add_step(&mut self, built: BuiltStep) {
        self.layers.push(built.layer);
        self.image.directories = built.directories;
        self.is_changed = true;
    }

    /// Stores the image, and returns its name and digest. The same layers give the same name on every machine.
    pub(super) async fn store(
        mut self,
        function: &Manifest,
        console: &mut Console<'_>,
    ) -> Result<(String, String), Failure> {
        let space = &self.options.space;
        let mut digest = self.image.digest.clone();
        if self.is_changed {
            let diff_ids = self.layers.iter().copied().map(format_digest);
            self.configuration["rootfs"]["diff_ids"] = diff_ids.collect();
            // The history is optional, but must match the layers.
            if let Some(fields) = self.configuration.as_object_mut() {
                fields.remove("history");
            }
            let configuration =
                Blob::write(|out| Ok(serde_json::to_writer(out, &self.configuration)?))?;
            digest = format_digest(configuration.sha256);
            configuration.upload(self.api, space, console).await?;
        }
        let name = format!(
            "{}:{:.12}",
            function.image_name()?,
            digest.trim_start_matches("sha256:")
        );
        let body = json!({ "digest": digest, "keep": false, "trusted": self.image.is_trusted });
        name_image(self.api, space, &name, &body, console).await?;
        Ok((name, digest))
    }
}

/// Shows the progress of a download, and returns the image.
async fn follow_pull(
    api: &Api,
    mut response: Response,
    console: &mut Console<'_>,
) -> Result<PulledImage, Failure> {
    let progress = Progress::with_bytes("pulling", 0, console.is_watched);
    let pulling = Box::pin(async {
        let mut lines = JsonLines::default();
        let mut last = PullProgress::default();
        loop {
            match api.next_line(&mut response, &mut lines).await {
                Ok(PullOutput::Progress(pull)) => {
                    progress.show_pull(pull);
                    last = pull;
                }
                Ok(PullOutput::Image(image)) => return Ok((image, last)),
                Ok(PullOutput::Error(error)) => {
                    return Err(Failure::new(Exit::Failed, error.message));
                }
                Err(why) => {
                    let message = format!("the pull was interrupted: {why}");
                    return Err(Failure::new(Exit::Unreachable, message).hint(
                        "run the command again; the cluster keeps the layers that are complete",
                    ));
                }
            }
        }
    });
    let (image, last) = progress.track(pulling, console.err).await?;
    let size = ByteSize(last.bytes_total);
    writeln!(console.err, "pulled {} layers, {size}", last.layers_total)?;
    Ok(image)
}

/// Writes the files as a layer. They belong to root, and the directories above them stay as the image has them.
fn write_layer(directories: &Directories, files: &Layer, out: &mut dyn Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(out);
    let mut written = BTreeSet::new();
    for (destination, staged) in files.copies() {
        let parents = directories.get(destination).map_or(&[][..], Vec::as_slice);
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
                header.set_mtime(metadata.mtime().unsigned_abs());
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
    header.set_mtime(MTIME_MIN);
    header
}
