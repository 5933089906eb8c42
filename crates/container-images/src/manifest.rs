//! The JSON documents of an image: index, manifest and configuration, in OCI's and Docker's form.
//!
//! Only the fields in use are read, since builders differ in the others.

use std::collections::BTreeMap;
use std::fmt;

use oci_spec::image::{Arch, Config};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Error;
use crate::digest::Digest;

/// The largest document; registries accept manifests of 4 MiB.
pub(crate) const DOCUMENT_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The maximum length of the chain from the first index to the manifest.
pub(crate) const DEPTH_MAX: usize = 4;
/// Matches Docker's limit on layers.
const LAYERS_MAX: usize = 128;

pub(crate) fn parse<T: DeserializeOwned>(what: &str, json: &[u8]) -> Result<T, Error> {
    let parsed = serde_json::from_slice(json);
    parsed.map_err(|error| Error::Invalid(format!("{what} cannot be read: {error}")))
}

pub(crate) fn check_size(what: &str, bytes: u64) -> Result<(), Error> {
    if bytes <= DOCUMENT_BYTES_MAX {
        Ok(())
    } else {
        Err(Error::Invalid(format!(
            "{what} has {bytes} bytes, expected at most {DOCUMENT_BYTES_MAX}"
        )))
    }
}

pub(crate) fn nested_too_deeply() -> Error {
    Error::Invalid(format!(
        "the image has {DEPTH_MAX} or more nested indexes, expected a manifest"
    ))
}

/// An index if it has `manifests`, a manifest if it has `config`.
#[derive(Debug, Deserialize)]
pub(crate) struct Manifest {
    #[serde(default)]
    pub(crate) manifests: Vec<Descriptor>,
    pub(crate) config: Option<Descriptor>,
    pub(crate) layers: Option<Vec<Descriptor>>,
}

impl Manifest {
    /// Selects the index entry for this machine. The lowest variant runs on every CPU of an architecture.
    pub(crate) fn select(&self) -> Result<&Descriptor, Error> {
        if self.manifests.is_empty() {
            let why = "the manifest has neither config nor manifests, expected an OCI image or Docker's schema 2";
            return Err(Error::Invalid(why.into()));
        }
        let fitting = self.manifests.iter().filter(|entry| entry.may_run_here());
        let best = fitting.min_by_key(|entry| {
            let variant = entry.platform.as_ref().map(|platform| &platform.variant);
            (variant.is_none(), variant)
        });
        best.ok_or_else(|| {
            let platforms = self.manifests.iter().flat_map(|entry| &entry.platform);
            let names: Vec<_> = platforms.take(16).map(Platform::to_string).collect();
            let found = names.join(", ");
            Error::Platform { found }
        })
    }
}

/// A reference to a document or layer.
#[derive(Debug, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) digest: Digest,
    #[serde(default)]
    pub(crate) size: u64,
    platform: Option<Platform>,
    #[serde(default)]
    pub(crate) annotations: BTreeMap<String, String>,
}

impl Descriptor {
    pub(crate) fn may_run_here(&self) -> bool {
        self.platform.as_ref().is_none_or(Platform::runs_here)
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Platform {
    pub(crate) fn of_machine() -> Self {
        Self {
            os: "linux".into(),
            architecture: Arch::default().to_string(),
            variant: None,
        }
    }

    fn runs_here(&self) -> bool {
        let machine = Self::of_machine();
        let names = [&machine.architecture, std::env::consts::ARCH];
        self.os == machine.os && names.contains(&self.architecture.as_str())
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.os, self.architecture)
    }
}

/// The configuration of an image.
#[derive(Debug)]
pub(crate) struct Configuration {
    /// The image id: the digest of the document.
    pub(crate) id: Digest,
    pub(crate) config: Config,
    /// The digests of the uncompressed layers, lowest first.
    pub(crate) diff_ids: Vec<Digest>,
    platform: Platform,
}

#[derive(Deserialize)]
struct ConfigurationFile {
    #[serde(flatten)]
    platform: Platform,
    config: Option<Config>,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<Digest>>,
}

impl Configuration {
    /// Reads the configuration of a manifest with `layer_count` layers, whose image must run here.
    pub(crate) fn parse(json: &[u8], layer_count: usize) -> Result<Self, Error> {
        let configuration = Self::parse_any_platform(json, layer_count)?;
        configuration.check_platform()?;
        Ok(configuration)
    }

    pub(crate) fn check_platform(&self) -> Result<(), Error> {
        if self.platform.runs_here() {
            return Ok(());
        }
        let found = self.platform.to_string();
        Err(Error::Platform { found })
    }

    /// Parses the configuration without checking the platform, which an engine may emulate.
    pub(crate) fn parse_any_platform(json: &[u8], layer_count: usize) -> Result<Self, Error> {
        let file: ConfigurationFile = parse("the image's configuration", json)?;
        let diff_ids = file.rootfs.diff_ids.unwrap_or_default();
        if diff_ids.len() != layer_count {
            return Err(Error::Invalid(format!(
                "rootfs.diff_ids has {} entries, expected {layer_count}, one for each layer",
                diff_ids.len()
            )));
        }
        if !(1..=LAYERS_MAX).contains(&layer_count) {
            return Err(Error::Invalid(format!(
                "the image has {layer_count} layers, expected 1 to {LAYERS_MAX}"
            )));
        }
        Ok(Self {
            id: Digest::of(json),
            config: file.config.unwrap_or_default(),
            diff_ids,
            platform: file.platform,
        })
    }
}

/// Parses an image reference, with Docker's defaults for registry and tag.
pub(crate) fn parse_reference(text: &str) -> Result<oci_spec::distribution::Reference, Error> {
    text.parse().map_err(|_| {
        Error::Invalid(format!(
            "name is {text:?}, expected [REGISTRY/]NAME[:TAG] with a name in lower case"
        ))
    })
}

/// Normalizes a tag to its fully qualified form.
pub(crate) fn full_tag(text: &str) -> Result<String, Error> {
    let reference = parse_reference(text)?;
    if reference.digest().is_some() || text.starts_with("sha256:") {
        Err(Error::Invalid(format!(
            "name is {text:?}, expected [REGISTRY/]NAME[:TAG] without a digest"
        )))
    } else {
        Ok(reference.whole())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn image_with_more_than_128_layers_is_rejected() {
        let parse_with = |count: usize| {
            let diff_ids = vec![format!("sha256:{}", "0".repeat(64)); count];
            let file =
                json!({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": diff_ids}});
            Configuration::parse_any_platform(file.to_string().as_bytes(), count).map(drop)
        };
        parse_with(128).unwrap();
        let error = parse_with(129).unwrap_err().to_string();
        assert!(error.contains("129 layers, expected 1 to 128"), "{error}");
    }
}
