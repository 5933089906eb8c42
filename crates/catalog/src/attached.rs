//! Settings of AWS Lambda's API that are attached to a function, a version or an alias, and can change without a new version.
//! All are in the metadata of the function's current record.

use std::collections::BTreeMap;

use protocol::{Alias, Function, Qualifier, Version};
use serde::{Deserialize, Serialize};

/// A kind of attached setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttachedSetting {
    /// The statements of a resource policy, in JSON.
    Policy,
    /// [`ProvisionedConcurrency`], in JSON.
    Provisioned,
    /// The value of `UpdateRuntimeOn`.
    RuntimeUpdates,
    /// The `scaling.max` that reserved concurrency has replaced; empty if there was none.
    ReplacedMax,
}

/// The provisioned concurrency of a version or an alias.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ProvisionedConcurrency {
    /// The number of instances to keep running.
    pub instances: u32,
    /// The time of the last change, in AWS's format.
    pub modified: String,
}

/// The upper bound of `scaling.min` and `scaling.max`.
pub const INSTANCES_MAX: u32 = 10_000;

const PREFIX: &str = "aws:attached:";

impl AttachedSetting {
    /// Reads the setting of a version or alias, or of the function itself if there is no qualifier.
    pub fn get<'a>(self, function: &'a Function, qualifier: Option<&Qualifier>) -> Option<&'a str> {
        function
            .metadata
            .as_ref()?
            .get(&self.key(qualifier))
            .map(String::as_str)
    }

    /// Stores or removes the setting.
    pub fn set(
        self,
        function: &mut Function,
        qualifier: Option<&Qualifier>,
        value: Option<String>,
    ) {
        let metadata = function.metadata.get_or_insert_default();
        match value {
            Some(value) => metadata.insert(self.key(qualifier), value),
            None => metadata.remove(&self.key(qualifier)),
        };
    }

    fn key(self, qualifier: Option<&Qualifier>) -> String {
        let name = match self {
            Self::Policy => "policy",
            Self::Provisioned => "provisioned",
            Self::RuntimeUpdates => "runtimeUpdates",
            Self::ReplacedMax => "replacedMax",
        };
        format!(
            "{PREFIX}{name}:{}",
            qualifier.map(ToString::to_string).unwrap_or_default()
        )
    }
}

impl ProvisionedConcurrency {
    /// Lists a function's provisioned concurrency settings, sorted by qualifier as text.
    pub fn all(function: &Function) -> impl Iterator<Item = (Qualifier, Self)> {
        let prefix = AttachedSetting::Provisioned.key(None);
        function
            .metadata
            .iter()
            .flatten()
            .filter_map(move |(key, value)| {
                Some((
                    key.strip_prefix(&prefix)?.parse().ok()?,
                    serde_json::from_str(value).ok()?,
                ))
            })
    }
}

/// Sets or removes reserved concurrency, which limits calls in flight and sets `scaling.max` to match.
pub fn reserve_concurrency(function: &mut Function, reserved: Option<u32>) {
    restore_max(function);
    function.limits.get_or_insert_default().concurrent = reserved;
    function.set_zero_reserved(reserved == Some(0));
    if let Some(reserved) = reserved.filter(|_| function.contract().is_some()) {
        let max = reserved.clamp(1, INSTANCES_MAX).max(function.scaling().min);
        let replaced = function.scaling.get_or_insert_default().max.replace(max);
        let replaced = replaced.map(|max| max.to_string()).unwrap_or_default();
        AttachedSetting::ReplacedMax.set(function, None, Some(replaced));
    }
}

/// Strips the attached settings and the pause, which versions do not store.
pub(crate) fn without_attached(mut function: Function) -> Function {
    restore_max(&mut function);
    if let Some(metadata) = &mut function.metadata {
        metadata.retain(|key, _| !key.starts_with(PREFIX));
    }
    function.without_pause()
}

/// Counts the provisioned instances per version. An alias's instances are split by its weights, rounding up.
pub(crate) fn provisioned_instances<'a>(
    function: &Function,
    aliases: impl Iterator<Item = &'a Alias> + Clone,
) -> BTreeMap<Version, u32> {
    let mut instances = BTreeMap::new();
    for (qualifier, provisioned) in ProvisionedConcurrency::all(function) {
        let mut add = |version: Version, share: f64| {
            // Without the epsilon, 10 * (1 - 0.7) would round up to 4.
            #[expect(clippy::cast_possible_truncation, reason = "a share is at most 1")]
            let count = (f64::from(provisioned.instances) * share - 1e-9).ceil() as u32;
            let sum = instances.entry(version).or_insert(0);
            *sum = count.saturating_add(*sum).min(INSTANCES_MAX);
        };
        match qualifier {
            Qualifier::Latest => {}
            Qualifier::Version(version) => add(version, 1.0),
            Qualifier::Alias(name) => {
                let alias = aliases.clone().find(|alias| alias.name == name);
                if let Some(target) = alias.and_then(|alias| alias.target.as_ref()) {
                    add(target.version, 1.0 - target.weights.values().sum::<f64>());
                    for (version, weight) in &target.weights {
                        add(*version, *weight);
                    }
                }
            }
        }
    }
    instances
}

fn restore_max(function: &mut Function) {
    if let Some(replaced) = AttachedSetting::ReplacedMax.get(function, None) {
        let max = replaced.parse::<u32>().ok();
        let max = max.map(|max| max.min(INSTANCES_MAX).max(function.scaling().min));
        function.scaling.get_or_insert_default().max = max;
        AttachedSetting::ReplacedMax.set(function, None, None);
    }
}
