//! Versions of functions, and aliases, which distribute calls to versions.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use crate::function::Function;
use crate::id::{AliasName, FunctionId, InvalidId, Space};
use crate::record::Record;

mod latest;
mod parse;
#[cfg(test)]
mod tests;

pub use parse::{Invalid, check_description, description};

/// The qualifier of a function's current, mutable record, as in AWS Lambda.
pub const LATEST: &str = "$LATEST";

/// Maximum number of weighted versions in an alias, in addition to its primary version.
pub const WEIGHTS_MAX: usize = 8;

const VERSION_EXPECTED: &str = "a version is a whole number from 1 to 4294967295";

/// The number of a version of a function: 1 for the first; numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(NonZeroU32);

/// Which version of a function is meant.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Qualifier {
    /// The current, mutable record.
    Latest,
    /// This version.
    Version(Version),
    /// One of the versions that this alias routes to.
    Alias(AliasName),
}

/// An immutable snapshot of a function's record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PublishedVersion {
    /// The version number.
    pub version: Version,
    /// The description given when the version was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The function's record, including the version number.
    pub function: Function,
    /// When the version was published, in milliseconds since 1970.
    pub published_at_ms: u64,
    /// The image digest of a container, or the SHA-256 of `provider` for other types.
    pub digest: String,
    /// The application release that published the version. Such a version is deleted once no release or alias needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
}

/// Version keys sort by function, and then by number.
impl Record for PublishedVersion {
    const PREFIX: &'static str = "versions/";
    const NOUN: &'static str = "Version";
    type Id = String;

    fn space(&self) -> &Space {
        &self.function.space
    }

    fn id(&self) -> String {
        Self::id_of(self.function.function_id.as_str(), self.version)
    }

    fn has_derived_id(&self) -> bool {
        self.function.version == Some(self.version)
    }
}

impl PublishedVersion {
    /// The id, within the space, of a version of a function.
    pub fn id_of(function_id: &str, version: Version) -> String {
        format!("{function_id}/{:010}", version.number())
    }
}

/// A name for a version of a function.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Alias {
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The name.
    pub name: AliasName,
    /// The owner's description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The versions that receive the alias's calls; `None` means `$LATEST`.
    #[serde(flatten, with = "latest")]
    #[schema(value_type = Target)]
    pub target: Option<Target>,
    /// The previous target that received all calls. A rollback returns to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<Target>,
}

/// Aliases are stored by function.
impl Record for Alias {
    const PREFIX: &'static str = "aliases/";
    const NOUN: &'static str = "Alias";
    type Id = String;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> String {
        Self::id_of(self.function_id.as_str(), self.name.as_str())
    }
}

/// How an alias routes calls to versions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = AliasTarget)]
pub struct Target {
    /// The primary version, which receives all remaining calls.
    #[schema(schema_with = latest::schema)]
    pub version: Version,
    /// Other versions, each with its share of the calls, from 0 to 1.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, f64>)]
    pub weights: BTreeMap<Version, f64>,
    /// Routes calls with a certain header to a specific version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary: Option<Canary>,
}

/// A rule that routes calls with a certain header to one version, regardless of the weights.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = AliasCanary)]
pub struct Canary {
    /// The name of the header, in lower case.
    pub header: String,
    /// The required header value. If absent, any value matches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The version that receives the matching calls.
    pub version: Version,
}

impl Version {
    /// The version of this number; none for 0.
    pub fn new(number: u32) -> Option<Self> {
        NonZeroU32::new(number).map(Self)
    }

    /// The version number.
    pub fn number(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Version {
    type Err = InvalidId;

    fn from_str(value: &str) -> Result<Self, InvalidId> {
        let is_plain = value.bytes().all(|byte| byte.is_ascii_digit()) && !value.starts_with('0');
        match value.parse() {
            Ok(number) if is_plain => Ok(Self(number)),
            _ => Err(InvalidId {
                value: value.to_owned(),
                tag: "version",
                expected: VERSION_EXPECTED,
            }),
        }
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(self.number())
    }
}

/// Accepts strings as well as numbers, because JSON object keys are strings.
impl<'de> Deserialize<'de> for Version {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Number;

        impl Visitor<'_> for Number {
            type Value = Version;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(VERSION_EXPECTED)
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Version, E> {
                let version = u32::try_from(number).ok().and_then(Version::new);
                version.ok_or_else(|| E::invalid_value(de::Unexpected::Unsigned(number), &self))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Version, E> {
                let version = text.parse();
                version.map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
            }
        }

        deserializer.deserialize_any(Number)
    }
}

impl utoipa::PartialSchema for Version {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, Type};
        ObjectBuilder::new()
            .schema_type(Type::Integer)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::Int64)))
            .minimum(Some(1))
            .maximum(Some(u32::MAX))
            .into()
    }
}

impl ToSchema for Version {}

impl FromStr for Qualifier {
    type Err = InvalidId;

    fn from_str(value: &str) -> Result<Self, InvalidId> {
        match value {
            LATEST => Ok(Self::Latest),
            _ if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) => {
                value.parse().map(Self::Version)
            }
            _ => value.parse().map(Self::Alias).map_err(|_| InvalidId {
                value: value.to_owned(),
                tag: "qualifier",
                expected: "a qualifier is $LATEST, the number of a version or the name of an alias",
            }),
        }
    }
}

impl fmt::Display for Qualifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str(LATEST),
            Self::Version(version) => version.fmt(f),
            Self::Alias(name) => name.fmt(f),
        }
    }
}

impl Serialize for Qualifier {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Qualifier {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

crate::schema::text_schema!(Qualifier);

impl Qualifier {
    /// Parses the name of a function as a client sends it: `function`, or `function:qualifier`.
    ///
    /// # Errors
    /// When one of the two is invalid.
    pub fn split(text: &str) -> Result<(FunctionId, Option<Self>), InvalidId> {
        match text.split_once(':') {
            None => Ok((text.parse()?, None)),
            Some((function_id, qualifier)) => Ok((function_id.parse()?, Some(qualifier.parse()?))),
        }
    }
}

impl Target {
    /// Routes all calls to one version.
    pub fn all_to(version: Version) -> Self {
        Self {
            version,
            weights: BTreeMap::new(),
            canary: None,
        }
    }

    /// Whether any calls go to versions other than the primary one.
    pub fn is_split(&self) -> bool {
        !self.weights.is_empty() || self.canary.is_some()
    }

    /// All versions that the target refers to, without duplicates.
    pub fn versions(&self) -> impl Iterator<Item = Version> {
        let canary = self.canary.as_ref().map(|canary| canary.version);
        let mut versions: Vec<Version> = self.weights.keys().copied().collect();
        versions.extend(std::iter::once(self.version).chain(canary));
        versions.sort_unstable();
        versions.dedup();
        versions.into_iter()
    }

    /// Chooses the version for a call. `header` looks up a request header by its lower-case name, and `draw` is a
    /// random number in `0.0..1.0`.
    pub fn choose<'a>(&self, header: impl FnOnce(&str) -> Option<&'a [u8]>, draw: f64) -> Version {
        if let Some(canary) = &self.canary
            && let Some(sent) = header(&canary.header)
            && canary
                .value
                .as_ref()
                .is_none_or(|value| value.as_bytes() == sent)
        {
            return canary.version;
        }
        let mut cumulative = 0.0;
        for (version, share) in &self.weights {
            cumulative += share;
            if draw < cumulative {
                return *version;
            }
        }
        self.version
    }
}

impl Alias {
    /// The id, within the space, of an alias of a function.
    pub fn id_of(function_id: &str, name: &str) -> String {
        format!("{function_id}/{name}")
    }

    /// All published versions that the alias routes to, without duplicates.
    pub fn versions(&self) -> impl Iterator<Item = Version> {
        self.target.iter().flat_map(Target::versions)
    }

    /// Changes the target. A rollback will return to the last published target that received all calls, or else to the
    /// replaced target's primary version.
    pub fn set_target(&mut self, target: Option<Target>) {
        if target == self.target {
            return;
        }
        let Some(before) = std::mem::replace(&mut self.target, target) else {
            return;
        };
        self.previous = match (before.is_split(), self.previous.take()) {
            (true, Some(previous)) => Some(previous),
            (true, None) => Some(Target::all_to(before.version)),
            (false, _) => Some(before),
        };
    }

    /// Restores the previous target, or returns false if there is none. A second rollback undoes the first, unless the
    /// first moved away from `$LATEST`.
    #[must_use]
    pub fn roll_back(&mut self) -> bool {
        let before = match (self.previous.take(), &self.target) {
            (Some(previous), _) => previous,
            (None, Some(target)) if target.is_split() => Target::all_to(target.version),
            (None, _) => return false,
        };
        self.previous = self.target.replace(before);
        true
    }
}

impl Function {
    /// Identifies the code of a function by `sha256:` and 64 hexadecimal digits: the digest of a container's image, or for other
    /// types the hash of the record's `provider`.
    pub fn code_digest(&self) -> String {
        use sha2::{Digest, Sha256};
        if let Some(digest) = self.image_digest() {
            return digest.to_owned();
        }
        let provider = serde_json::to_vec(&self.provider).expect("a record has string keys only");
        format!("sha256:{}", hex::encode(Sha256::digest(provider)))
    }
}
