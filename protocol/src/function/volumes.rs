//! `volumes`: a function's persistent directories.

use std::path::Path;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::parse::check_range;
use super::{Contract, Function, Invalid};

const VOLUMES_MAX: usize = 4;
const PATH_BYTES_MAX: usize = 255;
/// In a smaller file system, the journal leaves hardly any usable space.
const SIZE_MB_MIN: u32 = 16;
/// 8 TiB.
const SIZE_MB_MAX: u32 = 8_388_608;

/// Paths that the runtime mounts in a container. A volume must neither hide them nor lie below them.
const RESERVED_PATHS: [&str; 7] = [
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
    /// Whether other functions of the application may mount the volume too. Each of them must set this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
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
            let others = self.volumes.iter().filter(|(other, _)| *other != name);
            let mut taken = others
                .map(|(_, other)| other.path.as_str())
                .chain(RESERVED_PATHS);
            if let Some(other) = taken.find(|other| overlaps(path, other)) {
                return refuse(format!(
                    "volumes.{name}.path is {path:?}, expected a path that neither contains {other} nor is below it"
                ));
            }
        }
        Ok(())
    }
}

fn is_plain_path(path: &str) -> bool {
    path.starts_with('/')
        && path.len() <= PATH_BYTES_MAX
        && !path.contains(|c: char| c.is_control() || c == ':')
        && path.split('/').all(|part| part != "..")
}

fn overlaps(first: &str, second: &str) -> bool {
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
                json!({"volumes": {"a": {"path": "/d", "sizeMb": 64}, "b": {"path": "/d/b", "sizeMb": 64}}}),
                "contains /d/b",
            ),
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
