//! Manages the open file limit. A node raises its soft limit to the hard limit. Function processes run with the
//! original limit, because some programs iterate over all possible file descriptors.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The guard option that sets the open file limit for the guarded command.
const LIMIT_OPTION: &str = "--open-files";

/// The soft limit before this process raised it.
static INITIAL_LIMIT: OnceLock<u64> = OnceLock::new();

/// Raises the soft limit to the hard one.
pub fn raise_limit() {
    let (soft, hard) = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok(limits) => limits,
        Err(error) => return tracing::warn!(%error, "reading the limit of open files failed"),
    };
    if soft >= hard {
        return;
    }
    match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => {
            let _ = INITIAL_LIMIT.set(soft);
            tracing::info!(from = soft, to = hard, "limit of open files raised");
        }
        Err(error) => {
            tracing::warn!(soft, hard, %error, "raising the limit of open files failed");
        }
    }
}

/// How many files this process may open.
pub(crate) fn limit() -> usize {
    let soft = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    usize::try_from(soft).unwrap_or(usize::MAX)
}

/// Returns the guard's command line, to which the caller appends the guarded command.
pub(crate) fn guard_command(program: PathBuf) -> Vec<OsString> {
    let mut line = vec![program.into(), crate::dev::GUARD.into()];
    if let Some(soft) = INITIAL_LIMIT.get() {
        line.extend([LIMIT_OPTION.into(), soft.to_string().into()]);
    }
    line
}

/// Applies a leading `--open-files` option, and returns the guard's remaining arguments.
pub fn restore_limit(arguments: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    let mut arguments = arguments.peekable();
    if arguments
        .next_if(|first| first == OsStr::new(LIMIT_OPTION))
        .is_some()
    {
        let soft = arguments.next();
        let soft = soft.and_then(|soft| soft.to_str()?.parse().ok());
        // If the limit cannot be set, the command runs with the higher one.
        if let (Some(soft), Ok((_, hard))) = (soft, getrlimit(Resource::RLIMIT_NOFILE)) {
            let _ = setrlimit(Resource::RLIMIT_NOFILE, soft, hard);
        }
    }
    arguments
}
