//! Turns an uploaded archive into the first content of a volume.

use std::io::{self, Read, Write};

use container::volume::{append_header, pad, read_archive};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::Function;
use protocol::package::Digest;
use providers::DiskArchive;
use tar::{EntryType, Header};

use super::Storage;
use super::stream::written_by;

const END_OF_ARCHIVE: [u8; 1024] = [0; 1024];

/// The archive of a volume's seed. Nothing is fetched before it is read.
pub(super) fn archive(storage: impl Storage, function: Function, seed: Digest) -> DiskArchive {
    let opened = async move {
        let packages = storage
            .packages()
            .ok_or_else(|| io::Error::other("this node stores no blobs"))?;
        let file = packages
            .open_upload(&function.space, seed)
            .await
            .map_err(|error| {
                io::Error::other(format!(
                    "its seed is unavailable; deploy again to upload it: {error}"
                ))
            })?;
        // A program that starts as root often switches to the user who owns the files.
        let owner = Some(storage.user_of(&function).await?).filter(|(uid, _)| *uid != 0);
        let tasks = &storage.store().tasks;
        Ok::<_, io::Error>(written_by(tasks, move |out| {
            set_owners(io::BufReader::new(file), out, owner)
        }))
    };
    stream::once(opened).try_flatten().boxed()
}

/// Copies an archive, and gives all its entries to `owner`, if there is one.
fn set_owners(input: impl Read, out: &mut dyn Write, owner: Option<(u32, u32)>) -> io::Result<()> {
    read_archive(input, |entry, path, target| {
        let old = entry.header();
        let kind = old.entry_type();
        let size = entry.size();
        let (uid, gid) = match owner {
            Some((uid, gid)) => (uid.into(), gid.into()),
            None => (old.uid()?, old.gid()?),
        };
        let mut header = Header::new_gnu();
        header.set_entry_type(if kind.is_gnu_sparse() {
            EntryType::Regular
        } else {
            kind
        });
        header.set_uid(uid);
        header.set_gid(gid);
        header.set_mode(old.mode()?);
        header.set_mtime(old.mtime()?);
        header.set_size(size);
        append_header(out, header, path, target)?;
        io::copy(entry, out)?;
        pad(out, size)
    })?;
    out.write_all(&END_OF_ARCHIVE)
}
