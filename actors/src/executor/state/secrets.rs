//! Finds the instances that may keep running while replacements with a new secret value start. See docs/adr/0036.

use catalog::registry::{FunctionChanges, RegisteredFunction, Registry};
use protocol::{Domain, InstanceKey, RoutedWorkload, SecretName};

use super::rollout;

/// The pool whose instances may serve a new record until they are replaced, because only secret values have changed.
pub(super) fn predecessor(
    new: &RegisteredFunction,
    changes: &FunctionChanges,
    registry: &Registry,
) -> Option<InstanceKey> {
    if new
        .secrets
        .iter()
        .all(|secret| secret.record.follows.is_none())
    {
        return None;
    }
    let old = changes.removed.iter().find(|old| may_serve_for(old, new))?;
    let function = &new.function;
    let mut domains = registry.table::<Domain>().of_space(function.space.as_str());
    let has_domain = domains.any(|domain| domain.record.function_id == function.function_id);
    let workload = RoutedWorkload::of(function, has_domain);
    rollout::keeps_old_secret(workload, registry.role(new)).then_some(old.key)
}

/// Whether two records differ only by secrets whose old values may stay in use for a while.
fn may_serve_for(old: &RegisteredFunction, new: &RegisteredFunction) -> bool {
    let old_version = |name: &SecretName| {
        let secret = old
            .secrets
            .iter()
            .find(|secret| secret.record.name == *name)?;
        Some(secret.record.version.as_str())
    };
    let mut secrets = new.secrets.iter().map(|secret| &secret.record);
    old.key != new.key
        && old.function.function_id == new.function.function_id
        && old.function.version == new.function.version
        && secrets.all(|secret| {
            old_version(&secret.name).is_some_and(|version| {
                secret.version == version || secret.follows.as_deref() == Some(version)
            })
        })
        && new.function.instance_key(old_version) == old.key
}
