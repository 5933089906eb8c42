//! Keeps the data directory of `hearth dev` out of the project's repository, and locks it.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use support::data_dir;
use tokio::process::Command;

use super::print_line;

const GIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates and protects the directory. Warns if git already tracks it, because `.gitignore` does not untrack files.
pub(super) async fn prepare(dir: &Path) -> anyhow::Result<()> {
    // A cluster's data directory is inside the project's.
    let project = dir
        .parent()
        .filter(|parent| data_dir::has_default_name(parent));
    for dir in project.into_iter().chain([dir]) {
        data_dir::prepare(dir).with_context(|| format!("node.data_dir {}", dir.display()))?;
    }
    let dir = project.unwrap_or(dir);
    if has_tracked_secret(dir).await {
        print_line(&format!(
            "warning: git tracks {0}, so readers of the repository have this node's secrets: run `git rm -r --cached {0}`, and replace them",
            dir.display()
        ));
    }
    Ok(())
}

/// Keeps a second `hearth dev` from overwriting a running cluster's logs and PID files, until the result is dropped.
pub(super) fn lock(dir: &Path) -> anyhow::Result<File> {
    let file = File::open(dir).with_context(|| format!("node.data_dir {}", dir.display()))?;
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        bail!(
            "another `hearth dev` is using {}: stop it, or choose another --data-dir",
            dir.display()
        );
    }
    Ok(file)
}

async fn has_tracked_secret(dir: &Path) -> bool {
    let mut git = Command::new("git");
    git.args(["ls-files", "--", "secret", "*cluster-secret", "*store.redb"])
        .current_dir(dir)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let listed = tokio::time::timeout(GIT_TIMEOUT, git.output()).await;
    matches!(listed, Ok(Ok(output)) if !output.stdout.is_empty())
}
