//! The zip archives of a backup. They are files in a directory beside its document, named by their digest.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use protocol::Space;
use protocol::package::Digest;
use reqwest::Method;
use serde::Deserialize;
use support::files::NewFile;

use crate::api::{Api, Call};
use crate::failure::{Exit, Failure};

/// Twice the default of `packages.transfer_timeout`: to the node, and from there to its peers.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// The archives that a document lists.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Code {
    archives: Vec<Listed>,
}

#[derive(Debug, Deserialize)]
struct Listed {
    space: Space,
    sha256: Digest,
}

impl Code {
    /// An invalid document lists none: the node says what is wrong with it.
    pub(super) fn of(document: &[u8]) -> Self {
        serde_json::from_slice(document).unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.archives.is_empty()
    }

    pub(super) async fn download(&self, api: &Api, dir: &Path) -> Result<(), Failure> {
        let failed = |error: io::Error| {
            Failure::new(
                Exit::Failed,
                format!("cannot write {}: {error}", dir.display()),
            )
        };
        DirBuilder::new().mode(0o700).create(dir).map_err(failed)?;
        let mut written = BTreeSet::new();
        for Listed { space, sha256 } in &self.archives {
            if !written.insert(sha256) {
                continue;
            }
            let sha256 = sha256.to_string();
            let path = ["v1", "spaces", space.as_str(), "archives", &sha256];
            let mut response = api.open(Call::get(&path).timeout(TRANSFER_TIMEOUT)).await?;
            let new = NewFile::begin(&dir.join(format!("{sha256}.zip"))).map_err(failed)?;
            while let Some(chunk) = api.next_chunk(&mut response, api.limit()).await? {
                new.file().write_all(&chunk).map_err(failed)?;
            }
            new.replace().map_err(failed)?;
        }
        support::files::sync_parent(dir).map_err(failed)
    }

    pub(super) async fn upload(&self, api: &Api, dir: &Path) -> Result<(), Failure> {
        for Listed { space, sha256 } in &self.archives {
            let sha256 = sha256.to_string();
            let file = dir.join(format!("{sha256}.zip"));
            let bytes = std::fs::read(&file).map_err(|error| {
                Failure::new(Exit::Failed, format!("cannot read {}: {error}", file.display()))
                    .hint("keep the directory FILE.code that `hearth export --out FILE` wrote beside FILE")
            })?;
            let path = ["v1", "spaces", space.as_str(), "archives", &sha256];
            let call =
                Call::new(Method::PUT, &path, None).body("application/octet-stream", bytes.into());
            api.call(call.timeout(TRANSFER_TIMEOUT)).await?.accept()?;
        }
        Ok(())
    }
}

/// The directory of the archives of a document.
pub(super) fn directory(document: &Path) -> PathBuf {
    document.with_added_extension("code")
}
