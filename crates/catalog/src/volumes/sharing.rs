//! Decides which functions may mount the same volume. See docs/adr/0085.

use std::collections::BTreeSet;

use protocol::application::{Application, Release};
use protocol::{Function, FunctionId, VolumeName};

/// A move or a restore switches all volumes of a group in one transaction, which must fit etcd's limit.
const GROUP_VOLUMES_MAX: usize = 32;

/// The application in which functions can share volumes.
#[derive(Clone, Copy)]
pub(super) struct Siblings<'a> {
    /// `None` before the first release.
    pub(super) application: Option<&'a Application>,
    pub(super) release: &'a Release,
}

/// Splits the functions of a release that have volumes into the groups that must run on one node.
pub(super) fn groups(release: &Release) -> Vec<Vec<&Function>> {
    let records = release.functions.values().map(|wanted| &wanted.record);
    let mut groups: Vec<Vec<&Function>> = Vec::new();
    for function in records.filter(|record| record.has_volumes()) {
        let is_connected = |group: &mut Vec<&Function>| {
            let mut names = group.iter().flat_map(|member| member.volumes.keys());
            names.any(|name| function.volumes.contains_key(name))
        };
        let mut group: Vec<_> = groups.extract_if(.., is_connected).flatten().collect();
        group.push(function);
        groups.push(group);
    }
    groups
}

/// Checks that a function agrees with the `earlier` ones of its group on the volumes that they have in common.
pub(super) fn check_member(function: &Function, earlier: &[&Function]) -> Result<(), String> {
    for other in earlier {
        let id = &other.function_id;
        for (name, own) in &function.volumes {
            let Some(theirs) = other.volumes.get(name) else {
                continue;
            };
            if !own.shared || !theirs.shared {
                return Err(format!(
                    "volumes.{name} is also a volume of function {id}: set shared = true in both functions, or use a different name"
                ));
            }
            if own.size_mb != theirs.size_mb {
                return Err(format!(
                    "volumes.{name}.sizeMb is {}, expected {} as in function {id}, which shares the volume",
                    own.size_mb, theirs.size_mb
                ));
            }
            check_owners(function, other, name)?;
        }
    }
    let members = earlier.iter().copied().chain([function]);
    let names: BTreeSet<_> = members.flat_map(|member| member.volumes.keys()).collect();
    if names.len() > GROUP_VOLUMES_MAX {
        return Err(format!(
            "shared volumes tie {} volumes to one node, expected at most {GROUP_VOLUMES_MAX}",
            names.len()
        ));
    }
    Ok(())
}

/// Checks that a function may mount a volume that `user`, the stored record of another function, mounts. The two can
/// run at the same time until the release has switched, even if it ends the sharing.
pub(super) fn check_user(
    function: &Function,
    user: &Function,
    name: &VolumeName,
    siblings: Option<Siblings<'_>>,
) -> Result<(), String> {
    let id = &function.function_id;
    let other = &user.function_id;
    let wanted = siblings.and_then(|siblings| siblings.release.functions.get(other));
    if !shares(user, name) && !wanted.is_some_and(|wanted| shares(&wanted.record, name)) {
        return Err(format!(
            "volumes.{name} belongs to function {other}. To keep its data, first deploy without the volume in {other}, and \
             then add it to {id} under the same name. A volume with another name starts empty"
        ));
    }
    if !siblings.is_some_and(|siblings| siblings.contains(other)) {
        return Err(format!(
            "volumes.{name} belongs to function {other}, and only functions of one application can share a volume: use a different name"
        ));
    }
    check_owners(function, user, name)
}

/// Whether a function mounts a volume with `shared = true`.
pub(crate) fn shares(function: &Function, name: &VolumeName) -> bool {
    function.volumes.get(name).is_some_and(|spec| spec.shared)
}

/// The files of a volume have other owners on the machine for a container with a user namespace.
fn check_owners(function: &Function, other: &Function, name: &VolumeName) -> Result<(), String> {
    let own = function.has_user_namespace();
    let theirs = other.has_user_namespace();
    if own == theirs {
        return Ok(());
    }
    Err(format!(
        "sandbox.userNamespace is {own}, expected {theirs} as in function {}, which also mounts volume {name}: to change \
         it, first deploy the change while only one function mounts the volume",
        other.function_id
    ))
}

impl Siblings<'_> {
    fn contains(self, id: &FunctionId) -> bool {
        self.release.functions.contains_key(id)
            || self.application.is_some_and(|application| {
                application.functions.contains_key(id) || application.retained.contains(id)
            })
    }
}
