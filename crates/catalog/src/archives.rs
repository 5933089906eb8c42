//! Zip archives. A record can only use archives that are stored in its own space.

use blob_store::{ArchiveRecord, Packages};
use protocol::package::{Archive, Package};
use protocol::{Function, Space};
use store::Precondition;

use crate::{Catalog, Change, Error};

/// The encryption context of download tokens.
const TOKEN_CONTEXT: &str = "archive download";

impl Catalog {
    /// Adds the store of zip archives.
    #[must_use]
    pub fn with_packages(self, packages: Option<Packages>) -> Self {
        Self { packages, ..self }
    }

    /// The store of zip archives, unless the catalog was built without one.
    pub fn packages(&self) -> Option<&Packages> {
        self.packages.as_ref()
    }

    /// Creates a token that lets its holder download an archive from any node until `until_ms` (Unix time).
    ///
    /// # Errors
    /// Fails if the cluster's data key is unavailable.
    pub async fn download_token(
        &self,
        space: &Space,
        archive: Archive,
        until_ms: u64,
    ) -> Result<Vec<u8>, Error> {
        let grant =
            serde_json::to_vec(&(space, archive, until_ms)).expect("it has string keys only");
        Ok(self.vault.cached_key().await?.seal(TOKEN_CONTEXT, &grant))
    }

    /// Returns the archive that a download token grants, or `None` if the token is invalid or expired.
    ///
    /// # Errors
    /// Fails if the cluster's data key is unavailable.
    pub async fn open_download_token(
        &self,
        token: &[u8],
    ) -> Result<Option<(Space, Archive)>, Error> {
        let grant = self
            .vault
            .cached_key()
            .await?
            .open_current(TOKEN_CONTEXT, token);
        let grant: Option<(Space, Archive, u64)> =
            grant.and_then(|grant| serde_json::from_slice(&grant).ok());
        let valid = grant.filter(|(_, _, until_ms)| support::clock::now_ms() < *until_ms);
        Ok(valid.map(|(space, archive, _)| (space, archive)))
    }

    /// Checks the combined size of a function's code and layers.
    ///
    /// # Errors
    /// Fails if the size exceeds `packages.unpacked_max`.
    pub fn check_package_size(&self, function: &Function) -> Result<(), Error> {
        let max = self.packages().map_or(u64::MAX, |packages| {
            packages.settings().unpacked_max.as_u64()
        });
        match function.package() {
            Some(package) if package.unpacked_size() > max => {
                Err(blob_store::Error::TooLarge(max).into())
            }
            _ => Ok(()),
        }
    }

    /// Requires that an archive exists, and bumps its revision so that a concurrent sweep does not remove it.
    pub(crate) async fn require_archive(
        &self,
        space: &Space,
        archive: &Archive,
        change: &mut Change,
    ) -> Result<(), Error> {
        let key = ArchiveRecord::key_for(space, archive.sha256);
        let entry = self.store.get(&key).await?;
        let Some(entry) = entry.filter(|entry| ArchiveRecord::confirms(entry, archive)) else {
            return Err(blob_store::Error::Invalid(missing(space, archive)).into());
        };
        // Accept any revision, or deploys that share a layer would conflict.
        change.expect(key.clone(), Precondition::Present);
        change.put(key, entry.value);
        Ok(())
    }
}

/// The message for an archive that a record names and its space lacks.
pub(crate) fn missing(space: &Space, archive: &Archive) -> String {
    let Archive {
        sha256,
        size,
        unpacked_size,
    } = archive;
    format!(
        "space {space} has no archive {sha256} of {size} bytes, {unpacked_size} unpacked: upload it first, with PUT /v1/spaces/{space}/archives/{sha256}"
    )
}

/// Requires that the archives that are new to a function exist.
pub(crate) async fn require_package(
    catalog: &Catalog,
    function: &Function,
    previous: Option<&Function>,
    change: &mut Change,
) -> Result<(), Error> {
    let previous = previous.and_then(Function::package);
    let Some(package) = function
        .package()
        .filter(|package| Some(*package) != previous)
    else {
        return Ok(());
    };
    catalog.check_package_size(function)?;
    let mut known: Vec<_> = previous.into_iter().flat_map(Package::archives).collect();
    let archives: Vec<_> = package.archives().collect();
    for archive in archives {
        if !known.contains(&archive) {
            catalog
                .require_archive(&function.space, archive, change)
                .await?;
            known.push(archive);
        }
    }
    Ok(())
}
