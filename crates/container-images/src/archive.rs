//! Finds the images in an archive: Docker's format has a `manifest.json`, OCI's an `index.json`, and Docker 25 writes both.

mod files;

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use serde::Deserialize;

use self::files::Files;
pub use self::files::Part;
use crate::Error;
use crate::blob::{self, blocking};
use crate::budget::Budget;
use crate::digest::Digest;
use crate::manifest::{self, Configuration, Descriptor, Manifest};

const DOCKER_MANIFEST: &str = "manifest.json";
const OCI_INDEX: &str = "index.json";
const IMAGES_MAX: usize = 256;

/// A fully received archive that contains at least one image.
#[derive(Debug)]
pub struct Archive {
    pub(crate) files: Files,
    pub(crate) images: Vec<ArchivedImage>,
}

/// The original files of an image.
#[derive(Debug)]
pub struct Parts {
    /// The digest of the image configuration.
    pub id: String,
    /// The digests of the image's manifests or indexes.
    pub digests: Vec<String>,
    /// The image configuration.
    pub config: Part,
    /// The layers, lowest first. They may be compressed.
    pub layers: Vec<Part>,
}

/// An image in an archive.
#[derive(Debug)]
pub(crate) struct ArchivedImage {
    pub(crate) configuration: Configuration,
    /// The name of the configuration file.
    config_file: String,
    /// The names of the layer files, lowest first.
    pub(crate) layers: Vec<String>,
    pub(crate) tags: Vec<String>,
    /// The digests of its manifests or indexes. An engine with containerd's image store uses one as the image id.
    pub(crate) digests: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerEntry {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

impl Archive {
    /// Writes an archive to anonymous files in `scratch` and finds its images. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the stream breaks, the archive is invalid, or disk I/O fails.
    pub async fn receive(
        archive: BoxStream<'_, io::Result<Bytes>>,
        scratch: PathBuf,
        bytes_max: u64,
    ) -> Result<Self, Error> {
        let (received, _guard) = Budget::new("the archive", bytes_max);
        let (expanded, _guard) = Budget::new("the decompressed archive", bytes_max);
        let file = blob::spool(archive.map_err(incomplete), scratch.clone(), &received).await?;
        blocking(move || {
            let files = Files::read(file, &scratch, &expanded).map_err(|error| match error {
                Error::Invalid(why) => Error::Invalid(format!(
                    "{why}; expected a complete tar archive from docker save, podman save or buildah push"
                )),
                error => error,
            })?;
            let images = list(&files)?;
            Ok(Self { files, images })
        })
        .await
    }

    /// Returns the files of each image. The archive stays on disk until they are dropped.
    ///
    /// # Errors
    /// Fails if a file is missing or does not match the digest in its name.
    pub fn parts(&self) -> Result<Vec<Parts>, Error> {
        let mut all = Vec::new();
        for image in &self.images {
            let layers = image.layers.iter().map(|name| self.files.open(name));
            all.push(Parts {
                id: image.configuration.id.to_string(),
                digests: image.digests.clone(),
                config: self.files.open(&image.config_file)?,
                layers: layers.collect::<Result<_, _>>()?,
            });
        }
        Ok(all)
    }
}

fn incomplete(error: io::Error) -> Error {
    Error::Unavailable(format!("failed to receive the archive: {error}"))
}

/// Lists the distinct images in an archive. Fails if there are none.
fn list(files: &Files) -> Result<Vec<ArchivedImage>, Error> {
    let listed = match (files.contains(DOCKER_MANIFEST), files.contains(OCI_INDEX)) {
        (true, _) => list_docker(files)?,
        (false, true) => list_oci(files)?,
        (false, false) => {
            return Err(Error::Invalid(format!(
                "the archive has neither {DOCKER_MANIFEST} nor {OCI_INDEX}, expected an archive of docker save, podman save or buildah push"
            )));
        }
    };
    let mut images: Vec<ArchivedImage> = Vec::new();
    for image in listed {
        match find_same(&mut images, &image) {
            Some(same) => {
                same.tags.extend(image.tags);
                same.digests.extend(image.digests);
            }
            None => images.push(image),
        }
    }
    Ok(images)
}

fn find_same<'a>(
    images: &'a mut [ArchivedImage],
    image: &ArchivedImage,
) -> Option<&'a mut ArchivedImage> {
    let id = &image.configuration.id;
    images
        .iter_mut()
        .find(|other| other.configuration.id == *id)
}

fn list_docker(files: &Files) -> Result<Vec<ArchivedImage>, Error> {
    let entries: Vec<DockerEntry> =
        manifest::parse(DOCKER_MANIFEST, &files.document(DOCKER_MANIFEST)?)?;
    check_count(entries.len())?;
    let mut images = Vec::new();
    for entry in entries {
        let layers = entry.layers.unwrap_or_default();
        let config = files.document(&entry.config)?;
        images.push(ArchivedImage {
            configuration: Configuration::parse_any_platform(&config, layers.len())?,
            config_file: entry.config,
            layers,
            tags: entry.repo_tags.unwrap_or_default(),
            digests: Vec::new(),
        });
    }
    // The index adds only digests, and may be missing or incomplete.
    for image in list_oci(files).unwrap_or_default() {
        if let Some(same) = find_same(&mut images, &image) {
            same.digests.extend(image.digests);
        }
    }
    Ok(images)
}

fn list_oci(files: &Files) -> Result<Vec<ArchivedImage>, Error> {
    let index: Manifest = manifest::parse(OCI_INDEX, &files.document(OCI_INDEX)?)?;
    check_count(index.manifests.len())?;
    // Fails if no entry is for this machine.
    index.select()?;
    let entries = index.manifests.iter().filter(|entry| entry.may_run_here());
    entries.map(|entry| read_oci(files, entry)).collect()
}

fn read_oci(files: &Files, entry: &Descriptor) -> Result<ArchivedImage, Error> {
    let mut name = blob_name(&entry.digest);
    for _ in 0..manifest::DEPTH_MAX {
        let manifest: Manifest = manifest::parse(&name, &files.document(&name)?)?;
        let Some(config) = manifest.config else {
            name = blob_name(&manifest.select()?.digest);
            continue;
        };
        let layers = manifest.layers.unwrap_or_default();
        let config_file = blob_name(&config.digest);
        return Ok(ArchivedImage {
            configuration: Configuration::parse(&files.document(&config_file)?, layers.len())?,
            config_file,
            layers: layers
                .iter()
                .map(|layer| blob_name(&layer.digest))
                .collect(),
            tags: tag(entry).into_iter().collect(),
            digests: vec![entry.digest.to_string()],
        });
    }
    Err(manifest::nested_too_deeply())
}

/// Returns the image name from an entry's annotations. Ignores a bare tag such as `latest`, which OCI also allows
/// there.
fn tag(entry: &Descriptor) -> Option<String> {
    let keys = [
        "io.containerd.image.name",
        "org.opencontainers.image.ref.name",
    ];
    let mut names = keys.iter().filter_map(|key| entry.annotations.get(*key));
    let is_tag = |name: &&String| name.contains([':', '/']) && manifest::full_tag(name).is_ok();
    names.find(is_tag).cloned()
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn check_count(count: usize) -> Result<(), Error> {
    match count {
        1..=IMAGES_MAX => Ok(()),
        _ => Err(Error::Invalid(format!(
            "the archive has {count} images, expected 1 to {IMAGES_MAX}"
        ))),
    }
}
