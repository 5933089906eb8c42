//! Code that is deployed as zip archives, as on AWS Lambda: the package of a function, and layers.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::function::{ContainerProvider, Contract, Invalid, Provider};
use crate::{Function, Record, Space};

/// Maximum number of layers per function, as on AWS.
pub const LAYERS_MAX: usize = 5;

/// The archives that are mounted over a function's image. The function's `command` is its handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Package {
    /// AWS's name of the runtime, such as `python3.12`.
    pub runtime: String,
    /// The archive mounted at `/var/task`.
    pub code: Archive,
    /// The layers mounted at `/opt`. Files in later layers override earlier ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<LayerUse>,
}

/// A validated zip archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Archive {
    /// The archive's SHA-256, in hexadecimal.
    #[schema(value_type = String)]
    pub sha256: Digest,
    /// The archive's size in bytes.
    pub size: u64,
    /// The total size of the unpacked files in bytes.
    pub unpacked_size: u64,
}

/// A SHA-256.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Digest(pub [u8; 32]);

/// A layer of a function. The function keeps it when the layer's version is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LayerUse {
    /// The name of the layer.
    pub name: String,
    /// The layer's version number.
    pub version: u32,
    /// The layer's archive.
    pub content: Archive,
}

/// A published version of a layer. Only its policy changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LayerVersion {
    /// The layer's space.
    pub space: Space,
    /// The layer's name within its space.
    pub name: String,
    /// The number of the version, from 1.
    pub version: u32,
    /// The layer's archive.
    pub content: Archive,
    /// When the version was published, in milliseconds since 1970.
    pub published_at_ms: u64,
    /// The publisher's description.
    #[serde(default)]
    pub description: String,
    /// The layer's license.
    #[serde(default)]
    pub license: Option<String>,
    /// The compatible runtimes, used to filter listings.
    #[serde(default)]
    pub runtimes: Vec<String>,
    /// The compatible architectures, used to filter listings.
    #[serde(default)]
    pub architectures: Vec<String>,
    /// The resource policy's statements, each in JSON. They are stored, but grant no access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policy: Vec<String>,
}

impl Function {
    /// The function's package, if its code is a zip archive.
    pub fn package(&self) -> Option<&Package> {
        match &self.provider {
            Provider::Container(container) => container.package.as_deref(),
            _ => None,
        }
    }
}

impl Package {
    /// The code, then the layers.
    pub fn archives(&self) -> impl Iterator<Item = &Archive> {
        std::iter::once(&self.code).chain(self.layers.iter().map(|layer| &layer.content))
    }

    /// The size of all files in bytes.
    pub fn unpacked_size(&self) -> u64 {
        let sizes = self.archives().map(|archive| archive.unpacked_size);
        sizes.fold(0, u64::saturating_add)
    }

    /// Whether the package brings its own runtime, as a program named `bootstrap`.
    pub fn has_custom_runtime(&self) -> bool {
        self.runtime.starts_with("provided")
    }

    pub(crate) fn check(&self, container: &ContainerProvider) -> Result<(), Invalid> {
        let runtime = &self.runtime;
        let layers = self.layers.len();
        Err(Invalid(if container.contract != Some(Contract::Lambda) {
            "provider.package is set, expected provider.contract to be \"lambda\"".to_owned()
        } else if runtime.is_empty() || !runtime.bytes().all(|byte| byte.is_ascii_graphic()) {
            format!("provider.package.runtime is {runtime:?}, expected a name such as python3.12")
        } else if layers > LAYERS_MAX {
            format!("provider.package.layers has {layers} items, expected at most {LAYERS_MAX}")
        } else {
            return Ok(());
        }))
    }
}

impl LayerVersion {
    /// The id of a version within its space. The versions of a layer sort by their number.
    pub fn id_of(name: &str, version: u32) -> String {
        format!("{name}/{version:010}")
    }
}

impl Record for LayerVersion {
    const PREFIX: &'static str = "layers/";
    const NOUN: &'static str = "Layer version";
    type Id = String;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> String {
        Self::id_of(&self.name, self.version)
    }
}

impl FromStr for Digest {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| {
            Invalid(format!(
                "sha256 is {text:?}, expected 64 hexadecimal digits"
            ))
        })?;
        Ok(Self(bytes))
    }
}

impl TryFrom<String> for Digest {
    type Error = Invalid;

    fn try_from(text: String) -> Result<Self, Invalid> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}
