//! The file system implementation of [`Storage`]. Files are created with mode 0600, and directories with 0700.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::TryStreamExt;
use support::files::{NewFile, sync_parent};

use crate::Error;
use crate::location::{ChunkStream, Storage};

#[derive(Debug)]
pub(crate) struct FileSystem;

#[boxed_async]
impl Storage for FileSystem {
    async fn list(&self, path: &str) -> io::Result<Vec<(String, Option<u64>)>> {
        let path = PathBuf::from(path);
        blocking(move || list(&path)).await
    }

    async fn read(&self, path: &str, offset: u64, len: u64) -> io::Result<Bytes> {
        let path = PathBuf::from(path);
        blocking(move || {
            let mut file = File::open(path)?;
            let mut piece = Vec::new();
            file.seek(SeekFrom::Start(offset))?;
            file.take(len).read_to_end(&mut piece)?;
            Ok(Bytes::from(piece))
        })
        .await
    }

    async fn write(&self, path: &str, mut content: ChunkStream) -> io::Result<()> {
        let path = PathBuf::from(path);
        let begun = blocking(move || {
            create_parent(&path)?;
            NewFile::begin(&path)
        });
        let mut new = begun.await?;
        while let Some(piece) = content.try_next().await? {
            let appended = blocking(move || {
                new.file().write_all(&piece)?;
                Ok(new)
            });
            new = appended.await?;
        }
        blocking(move || new.replace()).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        match tokio::fs::remove_file(path).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }

    async fn remove_empty(&self, path: &str) {
        let _ = tokio::fs::remove_dir(path).await;
    }
}

/// Returns the final name of a temporary [`NewFile`] left by a killed node. Other names are returned unchanged.
pub(crate) fn final_name(name: &str) -> &str {
    let temporary = name.strip_prefix('.');
    let temporary = temporary.and_then(|rest| rest.split_once(".new-"));
    temporary.map_or(name, |(name, _)| name)
}

/// Whether a path is in the `/tmp` or `/var/tmp` that systemd deletes when the service stops. `mounts` is `/proc/self/mountinfo`.
pub(crate) fn is_private_tmp(path: &Path, mounts: &str) -> bool {
    let covering = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        let root = fields.next()?;
        let mount_point = fields.next()?;
        let is_covering = path.starts_with(mount_point);
        is_covering.then_some((mount_point.len(), root))
    });
    let innermost = covering.max_by_key(|(len, _)| *len);
    innermost.is_some_and(|(_, root)| root.contains("/systemd-private-"))
}

/// Describes the failure of a backup to a directory, with the remedy if the node may not write there.
pub(crate) fn explain(error: &Error, destination: &str) -> String {
    let Error::Denied { why, is_read_only } = error else {
        return error.to_string();
    };
    // systemd sets `USER` to the service's user.
    let user = std::env::var("USER").unwrap_or_else(|_| "hearth".to_owned());
    let is_in_home = ["/home", "/root"]
        .iter()
        .any(|home| Path::new(destination).starts_with(home));
    let (cause, directory) = if is_in_home {
        ("Under systemd, the node's sandbox hides /home and /root (ProtectHome), so choose another directory".to_owned(), "/var/backups/hearth")
    } else if *is_read_only {
        (
            "A destination must be writable; to restore from a read-only copy, use `hearth volume restore --from`. If the \
             file system is writable, systemd's sandbox makes the directory read-only (ProtectSystem)"
                .to_owned(),
            destination,
        )
    } else {
        (format!("The node's user {user} has no access"), destination)
    };
    let directory = if directory.contains(' ') {
        format!("{directory:?}")
    } else {
        directory.to_owned()
    };
    format!(
        "{why}. {cause}. On each node, run `sudo install -d -o {user} -m 0700 {directory}`. Under systemd, also add \
         `ReadWritePaths={directory}` below `[Service]` with `sudo systemctl edit hearth`, and run `sudo systemctl restart hearth`"
    )
}

/// Lists a directory without its symlinks, so that they are never followed or removed.
fn list(path: &Path) -> io::Result<Vec<(String, Option<u64>)>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        let metadata = match entry.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            metadata => metadata?,
        };
        if let Ok(name) = entry.file_name().into_string()
            && !metadata.is_symlink()
        {
            names.push((name, (!metadata.is_dir()).then_some(metadata.len())));
        }
    }
    Ok(names)
}

fn create_parent(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent().filter(|parent| !parent.is_dir()) else {
        return Ok(());
    };
    create_parent(parent)?;
    match DirBuilder::new().mode(0o700).create(parent) {
        Ok(()) => sync_parent(parent),
        Err(_) if parent.is_dir() => Ok(()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let why = format!("{} is not a directory", parent.display());
            Err(io::Error::new(ErrorKind::NotADirectory, why))
        }
        Err(error) => Err(error),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let task = tokio::task::spawn_blocking(work);
    task.await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::location::Location;

    #[test]
    fn denied_directory_is_explained_with_cause_and_remedy() {
        let read_only = ErrorKind::ReadOnlyFilesystem;
        let denied = ErrorKind::PermissionDenied;
        for (path, kind, cause, directory) in [
            ("/mnt/b", read_only, "(ProtectSystem)", "/mnt/b"),
            ("/mnt/a b", denied, "has no access", "\"/mnt/a b\""),
            ("/home/b", denied, "(ProtectHome)", "/var/backups/hearth"),
        ] {
            let location = Location::local(Path::new(path)).unwrap();
            let text = explain(&location.failed("writing", &kind.into()), path);
            assert!(text.contains(cause), "{text}");
            assert!(text.contains(&format!("-m 0700 {directory}`")), "{text}");
            assert!(
                text.contains(&format!("`ReadWritePaths={directory}`")),
                "{text}"
            );
        }
    }

    #[test]
    fn private_tmp_of_systemd_is_recognized() {
        let mounts = "\
20 1 8:1 / / ro - ext4 /dev/sda1 rw
21 20 8:1 /var/tmp/systemd-private-1-hearth.service-a/tmp /var/tmp rw - ext4 /dev/sda1 rw
22 21 8:2 / /var/tmp/disk rw - ext4 /dev/sda2 rw";
        for (path, expected) in [
            ("/var/tmp/backups", true),
            ("/var/tmp/disk/backups", false),
            ("/var/tmpfiles", false),
        ] {
            assert_eq!(is_private_tmp(Path::new(path), mounts), expected, "{path}");
        }
    }
}
