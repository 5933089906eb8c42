//! `volumes`: a function's persistent directories.

use std::path::Path;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::parse::check_range;
use super::{Contract, Function, Invalid};
use crate::package::Digest;

const VOLUMES_MAX: usize = 16;
/// The longest label of a DNS name.
const HOSTNAME_BYTES_MAX: usize = 63;
const PATH_BYTES_MAX: usize = 255;
/// In a smaller file system, the journal leaves hardly any usable space.
const SIZE_MB_MIN: u32 = 16;
/// 8 TiB.
const SIZE_MB_MAX: u32 = 8_388_608;

/// Paths that the runtime mounts in a container. A volume must neither hide them nor lie below them.
pub(crate) const RESERVED_PATHS: [&str; 7] = [
    "/proc",
    "/sys",
    "/dev",
    "/run/secrets",
    "/etc/hosts",
    "/etc/hostname",
    "/etc/resolv.conf",
];

/// A volume of a function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", expecting = "an object with path and sizeMb")]
pub struct VolumeSpec {
    /// The absolute mount path in the container.
    pub path: String,
    /// The capacity in MiB, at least 16.
    pub size_mb: u32,
    /// Whether other functions of the application may mount the volume too. Each of them must set this, and the same size.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The SHA-256 of an uploaded blob of the space: a tar archive that the volume starts with, instead of the image's files.
    /// It has no effect on a volume that exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub seed: Option<Digest>,
}

impl Function {
    /// Whether the function has volumes, which limits it to one instance on their node.
    pub fn has_volumes(&self) -> bool {
        !self.volumes.is_empty()
    }

    /// Whether other functions may mount one of the function's volumes.
    pub fn has_shared_volumes(&self) -> bool {
        self.volumes.values().any(|volume| volume.shared)
    }

    /// The host name of a function with volumes, unless it keeps one from [`crate::Volume::hostnames`]. Programs store
    /// data under this name, so the rule must never change.
    pub fn default_hostname(&self) -> String {
        let id = self.function_id.as_str().to_ascii_lowercase();
        let mut name = id.replace(['.', '_'], "-");
        // Resolvers would take a number for an address.
        if !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
            name.insert_str(0, "fn-");
        }
        name.truncate(HOSTNAME_BYTES_MAX);
        name.trim_end_matches('-').to_owned()
    }

    pub(super) fn check_volumes(&self) -> Result<(), Invalid> {
        let refuse = |why: String| Err(Invalid(why));
        if !self.has_volumes() {
            return Ok(());
        }
        if !self.is_container() || self.contract() != Some(Contract::Http) {
            return refuse("volumes is set, but only containers that are web servers or workers can have volumes".into());
        }
        if self.volumes.len() > VOLUMES_MAX {
            return refuse(format!(
                "volumes has {} entries, expected at most {VOLUMES_MAX}",
                self.volumes.len()
            ));
        }
        let scaling = self.scaling.clone().unwrap_or_default();
        for (field, value) in [("max", scaling.max), ("min", scaling.min)] {
            if let Some(value @ 2..) = value {
                return refuse(format!(
                    "scaling.{field} is {value}, expected 1: a function with a volume has one instance"
                ));
            }
        }
        if scaling.freeze == Some(true) {
            return refuse(
                "scaling.freeze is true, expected false: a function with a volume cannot be frozen"
                    .into(),
            );
        }
        for (name, VolumeSpec { path, size_mb, .. }) in &self.volumes {
            check_range(
                &format!("volumes.{name}.sizeMb"),
                Some(*size_mb),
                SIZE_MB_MIN,
                SIZE_MB_MAX,
            )?;
            if !is_plain_path(path) {
                return refuse(format!(
                    "volumes.{name}.path is {path:?}, expected an absolute path such as /data, of at most {PATH_BYTES_MAX} bytes and without \"..\" or \":\""
                ));
            }
            let mut others = self.volumes.iter().filter(|(other, _)| *other != name);
            if let Some((other, _)) =
                others.find(|(_, other)| Path::new(&other.path) == Path::new(path))
            {
                return refuse(format!(
                    "volumes.{name}.path is {path:?}, expected another path than volumes.{other} has"
                ));
            }
            if let Some(other) = RESERVED_PATHS.iter().find(|other| overlaps(path, other)) {
                return refuse(format!(
                    "volumes.{name}.path is {path:?}, expected a path that neither contains {other} nor is below it"
                ));
            }
        }
        Ok(())
    }
}

pub(crate) fn is_plain_path(path: &str) -> bool {
    path.starts_with('/')
        && path.len() <= PATH_BYTES_MAX
        && !path.contains(|c: char| c.is_control() || c == ':')
        && path.split('/').all(|part| part != "..")
}

pub(crate) fn overlaps(first: &str, second: &str) -> bool {
    Path::new(first).starts_with(second) || Path::new(second).starts_with(first)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(fields: &Value) -> Result<Function, Invalid> {
        let mut record = json!({"type": "container", "provider": {"image": "db"}, "volumes": {"data": {"path": "/data/", "sizeMb": 64}}});
        record
            .as_object_mut()
            .unwrap()
            .extend(fields.as_object().unwrap().clone());
        Function::parse("default", Some("db"), record.to_string().as_bytes())
    }

    #[test]
    fn function_with_volume_keeps_one_instance() {
        let scaling = parse(&json!({})).unwrap().scaling();
        assert_eq!((scaling.min, scaling.max), (1, 1));
    }

    fn numbered(count: usize) -> Value {
        let volume = |index| {
            (
                format!("v{index}"),
                json!({"path": format!("/v{index}"), "sizeMb": 64}),
            )
        };
        json!({"volumes": (0..count).map(volume).collect::<serde_json::Map<_, _>>()})
    }

    #[test]
    fn many_and_nested_volumes_are_valid() {
        let nested = json!({"volumes": {"a": {"path": "/d/b", "sizeMb": 64}, "b": {"path": "/d", "sizeMb": 64}}});
        assert_eq!(parse(&numbered(16)).unwrap().volumes.len(), 16);
        assert_eq!(parse(&nested).unwrap().volumes.len(), 2);
    }

    #[test]
    fn default_hostname_is_one_dns_label() {
        let mut function = parse(&json!({})).unwrap();
        for (id, expected) in [
            ("rabbitmq".to_owned(), "rabbitmq".to_owned()),
            ("My_Broker.v2_".to_owned(), "my-broker-v2".to_owned()),
            ("42".to_owned(), "fn-42".to_owned()),
            ("a".repeat(64), "a".repeat(63)),
        ] {
            function.function_id = id.parse().unwrap();
            assert_eq!(function.default_hostname(), expected);
        }
    }

    #[test]
    fn invalid_volumes_name_their_field() {
        let at = |path: &str| json!({"volumes": {"data": {"path": path, "sizeMb": 64}}});
        for (fields, expected) in [
            (
                json!({"scaling": {"max": 2}}),
                "scaling.max is 2, expected 1",
            ),
            (
                json!({"scaling": {"min": 3}}),
                "scaling.min is 3, expected 1",
            ),
            (
                json!({"provider": {"image": "db", "contract": "stdio"}}),
                "volumes is set",
            ),
            (
                json!({"volumes": {"data": {"path": "/data", "sizeMb": 1}}}),
                "volumes.data.sizeMb is 1",
            ),
            (
                json!({"volumes": {"../up": {"path": "/data", "sizeMb": 64}}}),
                "a volume's name",
            ),
            (
                json!({"volumes": {"a": {"path": "/d", "sizeMb": 64}, "b": {"path": "/d/", "sizeMb": 64}}}),
                "another path than volumes.b has",
            ),
            (numbered(17), "volumes has 17 entries, expected at most 16"),
            (at("data"), "expected an absolute path"),
            (at("/data/../proc"), "expected an absolute path"),
            (at("/"), "contains /proc"),
            (at("//dev/./shm"), "contains /dev"),
        ] {
            let Invalid(why) = parse(&fields).unwrap_err();
            assert!(why.contains(expected), "{fields}: {why}");
        }
    }
}
