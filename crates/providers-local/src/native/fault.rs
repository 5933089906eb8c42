//! Attributes a failure to mount an image or start a program to either the node or the function.

use container::Runtime;

use super::start_error;
use crate::Error;
use crate::containers::disk;

/// Blames the node only if its disk is full or it cannot build an empty container either. The kernel's error does not tell: an image
/// can cause most of them, such as "read-only file system" with a link into a read-only mount. Blocks for milliseconds.
pub(super) fn classify(
    runtime: &Runtime,
    error: &container::Error,
    has_user_namespace: bool,
) -> Error {
    let is_disk_full = || disk::is_full(runtime.dir());
    classify_with(error, is_disk_full, || {
        if has_user_namespace {
            runtime.check_user_namespace()
        } else {
            runtime.check()
        }
    })
}

/// Returns why user namespaces do not work on this machine. Ignores transient failures such as a full disk, which would
/// otherwise disable them until the node restarts.
pub(super) fn user_namespace_failure(runtime: &Runtime) -> Option<String> {
    runtime.check_user_namespace().err()?;
    runtime.check().ok()?;
    let error = runtime.check_user_namespace().err()?;
    (!disk::is_full(runtime.dir())).then(|| error.to_string())
}

fn classify_with(
    error: &container::Error,
    is_disk_full: impl FnOnce() -> bool,
    check: impl FnOnce() -> Result<(), container::Error>,
) -> Error {
    if matches!(error, container::Error::Invalid(_)) {
        return start_error(error);
    }
    // The failed container has just freed the few blocks that the check needs.
    if is_disk_full() {
        return Error::node_fault(format!("the disk of node.data_dir is full: {error}"));
    }
    check().map_or_else(Error::node_fault, |()| start_error(error))
}

#[cfg(test)]
mod tests {
    use container::Error::{Init, Invalid, Unsupported};
    use protocol::ErrorCode::{EngineUnavailable, StartFailed};

    use super::*;

    #[test]
    fn node_is_blamed_only_if_it_fails_without_the_function() {
        let refused = || Init("mounting /opt: Read-only file system".into());
        for (error, is_full, is_broken, code, text) in [
            (refused(), false, false, StartFailed, "mounting /opt"),
            (refused(), true, false, EngineUnavailable, "is full"),
            (refused(), false, true, EngineUnavailable, "no cgroup"),
            (
                Invalid("no user".into()),
                true,
                true,
                StartFailed,
                "no user",
            ),
        ] {
            let check = || {
                if is_broken {
                    Err(Unsupported("no cgroup".into()))
                } else {
                    Ok(())
                }
            };
            let classified = classify_with(&error, || is_full, check);
            assert_eq!(classified.code(), code, "{classified}");
            assert!(classified.to_string().contains(text), "{classified}");
        }
    }
}
