//! Exports and imports zip archives and image blobs. They are stored by digest in a directory next to the export file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use protocol::image::{StoredImage, format_digest, owner, parse_digest};
use protocol::package::Digest;
use protocol::{Function, PublishedVersion, Record, Space};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use support::files::NewFile;

use crate::api::{Api, ApiPath, paths};
use crate::failure::{Exit, Failure};
use crate::image::send::{blob_path, upload_blob};

/// Twice the default `packages.transfer_timeout`: one transfer to the node, and one from there to its peers.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(10);
/// Eight times the default of `packages.unpacked_max`, which limits an archive on the node.
const ARCHIVE_BYTES_MAX: u64 = 2_000 << 20;

/// The archives and blobs that an export references.
#[derive(Debug)]
pub(super) struct CodeFiles {
    archives: Vec<ArchiveRef>,
    blobs: BTreeSet<(Option<Space>, Digest)>,
    /// The images, by the key of their record.
    images: BTreeMap<String, StoredImage>,
    /// Maps each image digest to the spaces whose functions or versions use it.
    users: BTreeMap<Digest, BTreeSet<Space>>,
}

/// An archive or image that could not be downloaded.
#[derive(Debug)]
pub(super) struct MissingCode {
    pub(super) message: String,
    /// Whether a function, a version or a layer needs it.
    pub(super) is_needed: bool,
}

/// How many archives and complete images were uploaded.
#[derive(Debug, Default)]
pub(super) struct UploadCounts {
    pub(super) archives: usize,
    pub(super) images: usize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Export {
    archives: Vec<ArchiveRef>,
    records: BTreeMap<String, Box<RawValue>>,
}

#[derive(Debug, Deserialize)]
struct ArchiveRef {
    space: Space,
    sha256: Digest,
}

impl CodeFiles {
    /// Collects the references in an export. An invalid export yields none, and the node reports the error on import.
    pub(super) fn of(document: &[u8]) -> Self {
        let Export { archives, records } = serde_json::from_slice(document).unwrap_or_default();
        let mut blobs = BTreeSet::new();
        let mut images = BTreeMap::new();
        let mut users = BTreeMap::<Digest, BTreeSet<Space>>::new();
        for (key, value) in records {
            if key.starts_with(StoredImage::PREFIX)
                && let Ok(image) = serde_json::from_str::<StoredImage>(value.get())
            {
                for blob in image.blobs() {
                    blobs.insert((image.space.clone(), blob.sha256));
                }
                images.insert(key, image);
            } else if let Some((sha256, space)) = image_use(&key, &value) {
                users.entry(sha256).or_default().insert(space);
            }
        }
        Self {
            archives,
            blobs,
            images,
            users,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.archives.is_empty() && self.blobs.is_empty()
    }

    /// Downloads everything that is available, and returns what is missing.
    pub(super) async fn download(
        &self,
        api: &Api,
        dir: &Path,
    ) -> Result<Vec<MissingCode>, Failure> {
        let failed = |error: io::Error| unwritable(dir, &error);
        DirBuilder::new().mode(0o700).create(dir).map_err(failed)?;
        let zip_file = |sha256: Digest| dir.join(format!("{sha256}.zip"));
        let blob_file = |sha256: Digest| dir.join(format!("{sha256}.blob"));
        let mut errors = BTreeMap::new();
        for ArchiveRef { space, sha256 } in &self.archives {
            let file = zip_file(*sha256);
            let path = paths::archive(space, *sha256);
            download(api, &path, file, &mut errors).await?;
        }
        for (space, sha256) in &self.blobs {
            let file = blob_file(*sha256);
            let path = blob_path(space.as_ref(), *sha256);
            download(api, &path, file, &mut errors).await?;
        }
        support::files::sync_parent(dir).map_err(failed)?;

        let mut missing = Vec::new();
        for ArchiveRef { space, sha256 } in &self.archives {
            if let Some(why) = errors.get(&zip_file(*sha256)) {
                missing.push(MissingCode {
                    message: format!("the export lacks archive {sha256} of space {space}: {why}"),
                    is_needed: true,
                });
            }
        }
        for image in self.images.values() {
            let mut blobs = image.blobs().into_iter();
            if let Some(why) = blobs.find_map(|blob| errors.get(&blob_file(blob.sha256))) {
                let digest = format_digest(image.sha256);
                let space = owner(image.space.as_ref());
                missing.push(MissingCode {
                    message: format!("the export lacks image {digest} of space {space}: {why}"),
                    is_needed: self.is_used(image),
                });
            }
        }
        Ok(missing)
    }

    /// Whether a function or a version uses the image of this record.
    pub(super) fn needs_image(&self, key: &str) -> bool {
        self.images
            .get(key)
            .is_some_and(|image| self.is_used(image))
    }

    fn is_used(&self, image: &StoredImage) -> bool {
        let digests = image.aliases.iter().chain([&image.sha256]);
        let mut users = digests.filter_map(|sha256| self.users.get(sha256));
        users.any(|spaces| image.space.as_ref().is_none_or(|own| spaces.contains(own)))
    }

    /// Uploads the archives, and any blobs that exist in `dir`.
    pub(super) async fn upload(&self, api: &Api, dir: &Path) -> Result<UploadCounts, Failure> {
        for ArchiveRef { space, sha256 } in &self.archives {
            let file = dir.join(format!("{sha256}.zip"));
            let bytes = support::input::read_bytes(&file, ARCHIVE_BYTES_MAX).map_err(|error| {
                Failure::new(Exit::Failed, format!("cannot read {}: {error}", file.display()))
                    .hint("`hearth export --out FILE` also creates the directory FILE.code, which must be next to FILE")
            })?;
            let path = paths::archive(space, *sha256);
            let call = path.put().body("application/octet-stream", bytes.into());
            api.request(call.timeout(TRANSFER_TIMEOUT)).await?;
        }
        let mut uploaded = BTreeSet::new();
        for (space, sha256) in &self.blobs {
            let file = dir.join(format!("{sha256}.blob"));
            let content = match File::open(&file) {
                // The nodes may still store the blob, and will warn if they do not.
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
            uploaded.insert(*sha256);
        }
        let images = self.images.values().filter(|image| {
            let mut blobs = image.blobs().into_iter();
            blobs.all(|blob| uploaded.contains(&blob.sha256))
        });
        Ok(UploadCounts {
            archives: self.archives.len(),
            images: images.count(),
        })
    }
}

/// Returns the image digest and space of a function or version. Ignores other fields, because the node may be newer.
fn image_use(key: &str, record: &RawValue) -> Option<(Digest, Space)> {
    let pointer = if key.starts_with(Function::PREFIX) {
        ""
    } else if key.starts_with(PublishedVersion::PREFIX) {
        "/function"
    } else {
        return None;
    };
    let record: Value = serde_json::from_str(record.get()).ok()?;
    let function = record.pointer(pointer)?;
    let sha256 = parse_digest(function["provider"]["digest"].as_str()?)?;
    Some((sha256, function["space"].as_str()?.parse::<Space>().ok()?))
}

/// Downloads a file unless it was already saved for another space. If the node cannot supply it, records why in
/// `errors`.
async fn download(
    api: &Api,
    path: &ApiPath,
    file: PathBuf,
    errors: &mut BTreeMap<PathBuf, String>,
) -> Result<(), Failure> {
    if file.exists() {
        return Ok(());
    }
    let failed = |error: io::Error| unwritable(&file, &error);
    let undelivered = match api.open(path.get().timeout(TRANSFER_TIMEOUT)).await {
        Ok(mut response) => {
            let new = NewFile::begin(&file).map_err(failed)?;
            loop {
                match api.next_chunk(&mut response, api.limit()).await {
                    Ok(Some(chunk)) => new.file().write_all(&chunk).map_err(failed)?,
                    Ok(None) => {
                        errors.remove(&file);
                        return new.replace().map_err(failed);
                    }
                    Err(failure) => break failure,
                }
            }
        }
        Err(failure) if failure.exit == Exit::Failed => failure,
        Err(failure) => return Err(failure),
    };
    errors.insert(file, undelivered.message);
    Ok(())
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    let message = format!("cannot write {}: {error}", path.display());
    Failure::new(Exit::Failed, message)
}

/// Returns the directory that stores the code for an export file.
pub(super) fn directory(document: &Path) -> PathBuf {
    document.with_added_extension("code")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::testing::{Server, check_ok};

    #[test]
    fn blobs_of_images_are_exported_and_imported() {
        let config = "1".repeat(64);
        let layer = "2".repeat(64);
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
            .map(|request| format!("{} {}", request.line, request.body));
        let expected = [
            format!("PUT /v1/spaces/team/blobs/{config} conf"),
            format!("PUT /v1/spaces/team/blobs/{layer} code"),
        ];
        assert_eq!(sent.collect::<Vec<_>>(), expected);
        assert_eq!(requests[5].line, "POST /v1/import");

        let import = || server.run(&format!("import {}", file.display()));
        check_ok(
            &import(),
            "sent 0 zip archives and 1 image\nimported 1 records\n",
        );
        std::fs::remove_dir_all(super::directory(&file)).unwrap();
        check_ok(&import(), "imported 1 records\n");
    }

    #[test]
    fn import_fails_if_a_needed_image_is_missing_or_access_keys_do_not_work() {
        let config = "1".repeat(64);
        let image = json!({"space": "team", "sha256": config, "config": {"sha256": config, "size": 4}, "layers": []});
        let lacks_image = r#"{"imported":2,"missingImages":["images/stored/team/1"]}"#;
        let lacks_keys = r#"{"imported":2,"hasUnusableAccessKeys":true}"#;
        for (space, response, flag, code, expected) in [
            ("other", lacks_image, "", 0, ""),
            ("team", lacks_image, "", 1, "need images"),
            ("team", lacks_image, "--json ", 1, "need images"),
            ("team", lacks_keys, "", 1, "access keys do not work"),
        ] {
            let function =
                json!({"space": space, "provider": {"digest": format!("sha256:{config}")}});
            let records = json!({"images/stored/team/1": image, "functions/team/f": function});
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("backup.json");
            std::fs::write(&file, json!({"records": records}).to_string()).unwrap();
            let server = Server::new(&[("200 OK", &[], response)]);
            let outcome = server.run(&format!("import {flag}{}", file.display()));
            assert_eq!(outcome.code, code, "{}", outcome.err);
            assert!(outcome.err.contains(expected), "{}", outcome.err);
            assert!(outcome.out.contains("imported"), "{}", outcome.out);
        }
    }

    #[test]
    fn export_goes_on_without_a_blob_and_fails_only_if_it_is_needed() {
        let config = "1".repeat(64);
        let layer = "2".repeat(64);
        let alias = "3".repeat(64);
        let blob = |sha256: &str| json!({"sha256": sha256, "size": 4});
        let image = json!({"space": "team", "sha256": config, "config": blob(&config), "layers": [blob(&layer)], "aliases": [alias]});
        let function = |space: &str, sha256: &str| json!({"space": space, "provider": {"digest": format!("sha256:{sha256}")}});
        let version = json!({"function": function("team", &alias)});
        for (key, record, code) in [
            ("functions/other/f", function("other", &config), 0),
            ("functions/team/f", function("team", &config), 1),
            ("versions/team/f/1", version, 1),
        ] {
            let mut document = json!({"records": {"images/stored/team/1": image}});
            document["records"][key] = record;
            let document = document.to_string();
            let server = Server::new(&[
                ("200 OK", &[], document.as_str()),
                ("503 Service Unavailable", &[], r#"{"error":"lost"}"#),
                ("200 OK", &[], "code"),
            ]);
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("backup.json");
            let outcome = server.run(&format!("export --out {}", file.display()));
            assert_eq!(outcome.code, code, "{key}: {}", outcome.err);
            let expected = format!("lacks image sha256:{config} of space team: lost");
            assert!(outcome.err.contains(&expected), "{}", outcome.err);
            let saved = super::directory(&file).join(format!("{layer}.blob"));
            assert_eq!(std::fs::read_to_string(saved).unwrap(), "code");
        }
    }
}
