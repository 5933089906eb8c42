//! The zip archives of a backup, and the blobs of its images. They are files in a directory beside its document, named by their digest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use protocol::Space;
use protocol::image::StoredImage;
use protocol::package::Digest;
use reqwest::Method;
use serde::Deserialize;
use serde_json::value::RawValue;
use support::files::NewFile;

use crate::api::{Api, Call};
use crate::failure::{Exit, Failure};
use crate::image::send::{blob_path, upload_blob};

/// Twice the default of `packages.transfer_timeout`: to the node, and from there to its peers.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// The archives and blobs that a document names.
#[derive(Debug)]
pub(super) struct Code {
    archives: Vec<Listed>,
    blobs: BTreeSet<(Option<Space>, Digest)>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    archives: Vec<Listed>,
    records: BTreeMap<String, Box<RawValue>>,
}

#[derive(Debug, Deserialize)]
struct Listed {
    space: Space,
    sha256: Digest,
}

impl Code {
    /// An invalid document lists none: the node says what is wrong with it.
    pub(super) fn of(document: &[u8]) -> Self {
        let Document { archives, records } = serde_json::from_slice(document).unwrap_or_default();
        let mut blobs = BTreeSet::new();
        for (key, value) in records {
            if key.starts_with(StoredImage::PREFIX)
                && let Ok(image) = serde_json::from_str::<StoredImage>(value.get())
            {
                for blob in image.blobs() {
                    blobs.insert((image.space.clone(), blob.sha256));
                }
            }
        }
        Self { archives, blobs }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.archives.is_empty() && self.blobs.is_empty()
    }

    pub(super) async fn download(&self, api: &Api, dir: &Path) -> Result<(), Failure> {
        let failed = |error: io::Error| unwritable(dir, &error);
        DirBuilder::new().mode(0o700).create(dir).map_err(failed)?;
        for Listed { space, sha256 } in &self.archives {
            let sha256 = sha256.to_string();
            let path = ["v1", "spaces", space.as_str(), "archives", &sha256];
            download(api, &path, &dir.join(format!("{sha256}.zip"))).await?;
        }
        for (space, sha256) in &self.blobs {
            let sha256 = sha256.to_string();
            let path = blob_path(space.as_ref(), &sha256);
            download(api, &path, &dir.join(format!("{sha256}.blob"))).await?;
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
        for (space, sha256) in &self.blobs {
            let file = dir.join(format!("{sha256}.blob"));
            let content = match File::open(&file) {
                // The nodes may still have it. They warn if they do not.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                content => content.map_err(|error| {
                    Failure::new(
                        Exit::Failed,
                        format!("cannot read {}: {error}", file.display()),
                    )
                })?,
            };
            upload_blob(
                api,
                space.as_ref(),
                *sha256,
                content,
                &ProgressBar::hidden(),
            )
            .await?;
        }
        Ok(())
    }
}

/// Downloads a file, unless another space had the same.
async fn download(api: &Api, path: &[&str], file: &Path) -> Result<(), Failure> {
    if file.exists() {
        return Ok(());
    }
    let failed = |error: io::Error| unwritable(file, &error);
    let mut response = api.open(Call::get(path).timeout(TRANSFER_TIMEOUT)).await?;
    let new = NewFile::begin(file).map_err(failed)?;
    while let Some(chunk) = api.next_chunk(&mut response, api.limit()).await? {
        new.file().write_all(&chunk).map_err(failed)?;
    }
    new.replace().map_err(failed)
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    let message = format!("cannot write {}: {error}", path.display());
    Failure::new(Exit::Failed, message)
}

/// The directory of the archives of a document.
pub(super) fn directory(document: &Path) -> PathBuf {
    document.with_added_extension("code")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::Server;

    #[test]
    fn blobs_of_images_are_exported_and_imported() {
        let (config, layer) = ("1".repeat(64), "2".repeat(64));
        let blob = |sha256: &str| json!({"sha256": sha256, "size": 4});
        let image = json!({"space": "team", "sha256": config, "config": blob(&config), "layers": [blob(&layer)]});
        let document = json!({"format": 1, "records": {"images/stored/team/1": image}}).to_string();
        let server = Server::new(&[
            ("200 OK", &[], document.as_str()),
            ("200 OK", &[], "conf"),
            ("200 OK", &[], "code"),
            ("200 OK", &[], r#"{"imported":1}"#),
        ]);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("backup.json");
        for command in ["export --out", "import"] {
            let outcome = server.run(&format!("{command} {}", file.display()));
            assert_eq!(outcome.code, 0, "{}", outcome.err);
        }
        let requests = server.requests();
        let sent = requests[3..5]
            .iter()
            .map(|it| format!("{} {}", it.line, it.body));
        let expected = [
            format!("PUT /v1/spaces/team/blobs/{config} conf"),
            format!("PUT /v1/spaces/team/blobs/{layer} code"),
        ];
        assert_eq!(sent.collect::<Vec<_>>(), expected);
        assert_eq!(requests[5].line, "POST /v1/import");
    }
}
