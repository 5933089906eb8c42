//! Mounts host directories read-only in a container.

use rustix::fs::CWD;
use rustix::mount::{MountFlags, OpenTreeFlags, open_tree};

use super::{kernel_mounts, mount, root, user_namespace};
use crate::channel::Mount;
use crate::error::Context;
use crate::{Error, ReadOnlyDir};

/// Enters the root with the directories mounted over it. Their sources are opened before, and their targets, which the image
/// may have as symbolic links, are resolved afterwards.
pub(super) fn enter_root(request: &Mount) -> Result<(), Error> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let open = |dir: &ReadOnlyDir| {
        open_tree(CWD, &dir.source, flags).context(format_args!("opening {}", dir.source.display()))
    };
    let trees: Vec<_> = request
        .directories
        .iter()
        .map(open)
        .collect::<Result<_, _>>()?;
    if request.has_user_namespace {
        root::shift_writable_layer()
            .and_then(|()| kernel_mounts::shift_dev())
            .context("changing file ownership to the container's root user")?;
    }
    root::enter(request)?;
    if request.has_user_namespace {
        user_namespace::assume_root_ids().context("switching to the container's root user")?;
    }
    for (tree, dir) in trees.iter().zip(&request.directories) {
        let flags = MountFlags::RDONLY | MountFlags::NODEV | MountFlags::NOSUID;
        mount::attach_tree(tree, &dir.target, flags)
            .context(format_args!("mounting {}", dir.target))?;
    }
    Ok(())
}
