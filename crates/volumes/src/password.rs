//! The recovery key: the password of the restic repositories, which also opens the backups of the store.
//!
//! The store holds only a hash of it. Each node fetches it from a peer and saves it in a file that is never backed up.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use config::settings::Secret;
use protocol::stored::encode;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::{Entry, Precondition, retry_on_conflict, unless_conflict};

use crate::requests::{FetchPassword, FindPassword};
use crate::{Error, Volumes};

const KEY: &str = "volume-backups/password";
/// A subdirectory of the data directory. Files are named after their password's fingerprint, so no password is ever
/// overwritten.
const DIRECTORY: &str = "volume-passwords";
/// The allowed password length. Backups contain the hash, so the password must resist a brute-force search.
const LEN: std::ops::RangeInclusive<usize> = 32..=1024;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PasswordRecord {
    fingerprint: String,
    /// Whether an admin has seen the password.
    pub(crate) is_shown: bool,
}

impl Volumes {
    /// Returns the password for an admin to save, creating it if necessary.
    ///
    /// # Errors
    /// Fails if no running node has the password, or the store is unavailable.
    pub async fn show_password(&self) -> Result<Secret, Error> {
        let password = self.password_or_new().await?;
        self.record_shown(password.expose(), false).await?;
        Ok(password)
    }

    /// Accepts the cluster's password from an admin, or changes it if `replaces` is set. This proves that the admin has it, so the
    /// backups of the store are encrypted under it from now on.
    ///
    /// # Errors
    /// Fails if the password is invalid or does not match the cluster's, or the store is unavailable.
    pub async fn set_password(&self, password: &str, replaces: bool) -> Result<(), Error> {
        self.record_shown(password, replaces).await?;
        if let Some(backups) = &self.args.backups {
            backups.set_recovery_key(password).await?;
        }
        // A peer that is down fetches the password when it starts.
        self.ask_each(&self.live_peers(), &FetchPassword).await;
        Ok(())
    }

    async fn record_shown(&self, password: &str, replaces: bool) -> Result<(), Error> {
        validate(password)?;
        retry_on_conflict!("the password of backups", {
            let entry = self.args.store.get(KEY).await?;
            if let Some(entry) = &entry
                && !replaces
                && entry.decode::<PasswordRecord>()?.fingerprint != fingerprint(password)
            {
                return Err(Error::Conflict("this is not the cluster's recovery key; pass --force (?force=true) to use it from \
                 now on, but existing backups will still need the old key".to_owned()));
            }
            let unchanged = entry.map_or(Precondition::Absent, |entry| {
                Precondition::At(entry.revision)
            });
            if self.store_password(password, true, unchanged).await? {
                return Ok(());
            }
        })
    }

    pub(crate) async fn password_record(&self) -> Result<Option<PasswordRecord>, Error> {
        let entry = self.args.store.get(KEY).await?;
        Ok(entry.as_ref().map(Entry::decode).transpose()?)
    }

    /// Returns the cluster's password. If this node has no copy, fetches one from a peer and saves it.
    pub(crate) async fn password(&self) -> Result<Secret, Error> {
        let lost = || {
            Error::Conflict("no running node has the recovery key: provide it with `hearth cluster backup key --set FILE`".to_owned())
        };
        // The store may have been wiped, or restored to a time before the first backup.
        if self.password_record().await?.is_none()
            && let Some(password) = self.password_files.newest().await
        {
            self.store_password(&password, false, Precondition::Absent)
                .await?;
        }
        let wanted = self.password_record().await?.ok_or_else(lost)?.fingerprint;
        if let Some(password) = self.password_files.find(&wanted).await? {
            return Ok(Secret::new(password));
        }
        let request = FindPassword {
            fingerprint: wanted.clone(),
        };
        let mut error = lost();
        for answer in self.ask_each(&self.live_peers(), &request).await {
            match answer {
                Ok(Some(password)) if fingerprint(&password) == wanted => {
                    self.password_files.save(&password).await?;
                    return Ok(Secret::new(password));
                }
                Ok(_) => {}
                Err(why) => {
                    error = Error::Unreachable(format!(
                        "a node that may have the recovery key did not provide it: {why}"
                    ));
                }
            }
        }
        Err(error)
    }

    pub(crate) async fn password_or_new(&self) -> Result<Secret, Error> {
        if self.password_record().await?.is_none() && self.password_files.newest().await.is_none() {
            self.store_password(
                &hex::encode(rand::random::<[u8; 32]>()),
                false,
                Precondition::Absent,
            )
            .await?;
        }
        self.password().await
    }

    /// Returns `false` on a conflict with a concurrent change.
    async fn store_password(
        &self,
        password: &str,
        is_shown: bool,
        unchanged: Precondition,
    ) -> Result<bool, Error> {
        self.password_files.save(password).await?;
        let record = PasswordRecord {
            fingerprint: fingerprint(password),
            is_shown,
        };
        let put = self
            .args
            .store
            .put(KEY, encode(&record).into(), Some(unchanged));
        Ok(unless_conflict(put.await)?.is_some())
    }
}

/// This machine's copies of the current and earlier recovery keys.
#[derive(Debug)]
pub struct PasswordFiles {
    directory: PathBuf,
}

impl PasswordFiles {
    pub fn new(data_dir: &Path) -> Self {
        Self {
            directory: data_dir.join(DIRECTORY),
        }
    }

    pub(crate) async fn find(&self, wanted: &str) -> Result<Option<String>, Error> {
        if !wanted.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(None);
        }
        let file = self.directory.join(wanted);
        match tokio::fs::read_to_string(&file).await {
            Ok(password) => Ok((fingerprint(&password) == wanted).then_some(password)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::Storage(format!(
                "reading {}: {error}",
                file.display()
            ))),
        }
    }

    /// Returns the keys that can be read, oldest first.
    pub async fn all(&self) -> Vec<String> {
        let Ok(mut files) = tokio::fs::read_dir(&self.directory).await else {
            return Vec::new();
        };
        let mut found = Vec::new();
        while let Ok(Some(file)) = files.next_entry().await {
            if let Ok(Some(password)) = self.find(&file.file_name().to_string_lossy()).await {
                let modified = file.metadata().await.and_then(|file| file.modified());
                found.push((modified.ok(), password));
            }
        }
        found.sort();
        found.into_iter().map(|(_, password)| password).collect()
    }

    async fn newest(&self) -> Option<String> {
        self.all().await.pop()
    }

    /// Adds a key.
    ///
    /// # Errors
    /// Fails if the key is invalid or cannot be written.
    pub async fn save(&self, password: &str) -> Result<(), Error> {
        validate(password)?;
        let directory = self.directory.clone();
        let password = password.to_owned();
        let save = move || {
            std::fs::create_dir_all(&directory)?;
            support::files::sync_parent(&directory)?;
            support::files::replace(&directory.join(fingerprint(&password)), password)
        };
        let saved = tokio::task::spawn_blocking(save)
            .await
            .map_err(io::Error::other)
            .flatten();
        saved.map_err(|error| {
            Error::Storage(format!("writing to {}: {error}", self.directory.display()))
        })
    }
}

fn validate(password: &str) -> Result<(), Error> {
    if LEN.contains(&password.len()) && password.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the recovery key has {} bytes, expected {} to {} visible ASCII characters",
        password.len(),
        LEN.start(),
        LEN.end()
    )))
}

/// Hashes the password with a prefix. HMAC, and therefore restic's key derivation, would accept the plain hash in place
/// of a long password.
fn fingerprint(password: &str) -> String {
    hex::encode(Sha256::digest(format!("hearth volume password:{password}")))
}
