//! The directories and symbolic links of an image, read from the headers of its layers.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Seek};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::image::{Blob, ImageDirectory};
use tar::EntryType;

/// Bounds the memory for one image: the bytes of its paths, and an allowance for each entry.
const BYTES_MAX: usize = 128 << 20;
const ENTRY_BYTES: usize = 128;
/// The bounds of the [`DirectoryCache`].
const CACHED_BYTES_MAX: usize = 32 << 20;
const CACHED_STACKS_MAX: usize = 64;
/// The largest extension header, as in Go's reader.
const HEADER_BYTES_MAX: u64 = 1 << 20;
/// The limits of Linux.
const LINKS_MAX: usize = 40;
const PATH_BYTES_MAX: usize = 4096;
/// Deletes the entry of a lower layer that has the rest of the name.
const WHITEOUT_PREFIX: &str = ".wh.";
/// After that prefix, hides what lower layers have in the directory.
const OPAQUE: &str = ".wh..opq";

#[derive(Debug, Clone, Default)]
pub(super) struct Directories {
    /// By their paths relative to the root.
    entries: BTreeMap<PathBuf, Entry>,
    bytes: usize,
}

#[derive(Debug, Clone)]
enum Entry {
    Directory { mode: u32, uid: u64, gid: u64 },
    Link(PathBuf),
}

impl Directories {
    /// Applies an uncompressed layer on top of the earlier ones.
    pub(super) fn add_layer(&mut self, layer: impl Read + Seek) -> io::Result<()> {
        // Whiteouts affect only lower layers, wherever they are in the archive.
        let mut added = Vec::new();
        let mut archive = tar::Archive::new(layer);
        let mut names = LongNames::default();
        for entry in archive.entries_with_seek()?.raw(true) {
            let Some((path, header, target)) = names.read(entry?)? else {
                continue;
            };
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let new = match (name.strip_prefix(WHITEOUT_PREFIX), header.entry_type()) {
                (Some(OPAQUE), _) => {
                    self.remove_below(path.parent().unwrap_or(&path));
                    continue;
                }
                (Some(name), _) => {
                    self.remove(&path.with_file_name(name));
                    continue;
                }
                (None, EntryType::Directory) => Entry::Directory {
                    mode: header.mode()? & 0o7777,
                    uid: header.uid()?,
                    gid: header.gid()?,
                },
                (None, EntryType::Symlink) => {
                    self.remove(&path);
                    self.bytes += target.as_os_str().len();
                    Entry::Link(target)
                }
                (None, _) => {
                    self.remove(&path);
                    continue;
                }
            };
            self.bytes += ENTRY_BYTES + path.as_os_str().len();
            if self.bytes > BYTES_MAX {
                return Err(io::Error::other(
                    "the image has too many directories and links",
                ));
            }
            added.push((path, new));
        }
        self.entries.extend(added);
        Ok(())
    }

    /// The directories from the root down to a path. Those that the image lacks belong to root.
    pub(super) fn resolve(&self, path: &str) -> Result<Vec<ImageDirectory>, String> {
        if path.len() > PATH_BYTES_MAX {
            return Err(format!(
                "directories has a path of {} bytes, expected at most {PATH_BYTES_MAX}",
                path.len()
            ));
        }
        let mut resolved = PathBuf::new();
        let mut rest = PathBuf::from(path);
        let mut links = 0;
        loop {
            let mut parts = rest.components();
            let Some(part) = parts.next() else { break };
            let mut next = parts.as_path().to_owned();
            match part {
                Component::RootDir => resolved.clear(),
                Component::ParentDir => drop(resolved.pop()),
                Component::Normal(name) => match self.entries.get(&resolved.join(name)) {
                    Some(Entry::Link(target)) => {
                        links += 1;
                        next = target.join(next);
                    }
                    _ => resolved.push(name),
                },
                Component::CurDir | Component::Prefix(_) => {}
            }
            if links > LINKS_MAX || resolved.as_os_str().len() > PATH_BYTES_MAX {
                return Err(format!(
                    "directories has {path:?}, which leads through too many symbolic links of the image"
                ));
            }
            rest = next;
        }
        let ancestors = resolved
            .ancestors()
            .filter(|dir| !dir.as_os_str().is_empty());
        let mut chain: Vec<_> = ancestors.map(|dir| self.describe(dir)).collect();
        chain.reverse();
        Ok(chain)
    }

    fn describe(&self, dir: &Path) -> ImageDirectory {
        let path = dir.to_string_lossy().into_owned();
        match self.entries.get(dir) {
            Some(&Entry::Directory { mode, uid, gid }) => ImageDirectory {
                path,
                mode,
                uid,
                gid,
            },
            _ => ImageDirectory {
                path,
                mode: 0o755,
                uid: 0,
                gid: 0,
            },
        }
    }

    fn remove(&mut self, path: &Path) {
        self.remove_below(path);
        self.entries.remove(path);
    }

    fn remove_below(&mut self, dir: &Path) {
        let later = self.entries.range(dir.to_owned()..).map(|(path, _)| path);
        let below: Vec<_> = later
            .take_while(|path| path.starts_with(dir))
            .filter(|path| *path != dir)
            .cloned()
            .collect();
        for path in below {
            self.entries.remove(&path);
        }
    }
}

/// The directories of recent stacks of layers, oldest first, so that a deploy reads only the layers that changed.
#[derive(Debug, Default)]
pub(in crate::store) struct DirectoryCache(Mutex<VecDeque<(Vec<Blob>, Arc<Directories>)>>);

impl DirectoryCache {
    /// The directories of as many of the lowest layers as are known, and the number of those layers.
    pub(super) fn find(&self, layers: &[Blob]) -> (Arc<Directories>, usize) {
        let stacks = self.0.lock();
        let below = stacks.iter().filter(|(stack, _)| layers.starts_with(stack));
        let highest = below.max_by_key(|(stack, _)| stack.len());
        let found = highest.map(|(stack, directories)| (Arc::clone(directories), stack.len()));
        found.unwrap_or_default()
    }

    pub(super) fn insert(&self, layers: &[Blob], directories: &Arc<Directories>) {
        let mut stacks = self.0.lock();
        stacks.retain(|(stack, _)| stack != layers);
        stacks.push_back((layers.to_vec(), Arc::clone(directories)));
        while stacks.len() > CACHED_STACKS_MAX
            || stacks.iter().map(|(_, kept)| kept.bytes).sum::<usize>() > CACHED_BYTES_MAX
        {
            stacks.pop_front();
        }
    }
}

/// The names that extension headers give to the next entry. The `tar` crate would read them without a size limit.
#[derive(Debug, Default)]
struct LongNames {
    path: Option<PathBuf>,
    target: Option<PathBuf>,
}

impl LongNames {
    /// Returns an entry's relative path, header and link target, or `None` for an extension header.
    fn read(
        &mut self,
        mut entry: tar::Entry<'_, impl Read>,
    ) -> io::Result<Option<(PathBuf, tar::Header, PathBuf)>> {
        let header = entry.header().clone();
        let kind = header.entry_type();
        if !matches!(
            kind,
            EntryType::GNULongName
                | EntryType::GNULongLink
                | EntryType::XHeader
                | EntryType::XGlobalHeader
        ) {
            let path = match self.path.take() {
                Some(path) => path,
                None => header.path()?.into_owned(),
            };
            let target = match self.target.take() {
                Some(target) => target,
                None => header.link_name()?.unwrap_or_default().into_owned(),
            };
            let relative = path
                .components()
                .filter(|part| matches!(part, Component::Normal(_)));
            return Ok(Some((relative.collect(), header, target)));
        }
        if entry.size() > HEADER_BYTES_MAX {
            return Err(io::Error::other("a tar header is larger than 1 MiB"));
        }
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        let to_path =
            |bytes: &[u8]| PathBuf::from(String::from_utf8_lossy(bytes).trim_end_matches('\0'));
        match kind {
            EntryType::GNULongName => self.path = Some(to_path(&bytes)),
            EntryType::GNULongLink => self.target = Some(to_path(&bytes)),
            EntryType::XHeader => {
                for field in tar::PaxExtensions::new(&bytes).flatten() {
                    match field.key_bytes() {
                        b"path" => self.path = Some(to_path(field.value_bytes())),
                        b"linkpath" => self.target = Some(to_path(field.value_bytes())),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A layer from lines such as `dir PATH MODE UID`, `link PATH TARGET` and `file PATH`.
    fn layer(lines: &[&str]) -> io::Cursor<Vec<u8>> {
        let mut archive = tar::Builder::new(Vec::new());
        for line in lines {
            let mut header = tar::Header::new_gnu();
            header.set_size(0);
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["dir", path, mode, uid] => {
                    header.set_entry_type(EntryType::Directory);
                    header.set_mode(u32::from_str_radix(mode, 8).unwrap());
                    header.set_uid(uid.parse().unwrap());
                    header.set_gid(0);
                    archive.append_data(&mut header, path, io::empty())
                }
                ["link", path, target] => {
                    header.set_entry_type(EntryType::Symlink);
                    archive.append_link(&mut header, path, target)
                }
                [_, path] => archive.append_data(&mut header, path, io::empty()),
                _ => unreachable!(),
            }
            .unwrap();
        }
        io::Cursor::new(archive.into_inner().unwrap())
    }

    fn resolve(layers: &[&[&str]], path: &str) -> Result<String, String> {
        let mut directories = Directories::default();
        for lines in layers {
            directories.add_layer(layer(lines)).unwrap();
        }
        let chain = directories.resolve(path)?.into_iter();
        Ok(
            Vec::from_iter(chain.map(|dir| format!("{} {:o} {}", dir.path, dir.mode, dir.uid)))
                .join(", "),
        )
    }

    #[test]
    fn paths_follow_links_and_keep_attributes() {
        let long = "d".repeat(150);
        let lines = [
            "dir usr 755 0",
            "dir usr/lib 750 7",
            "link lib usr/lib",
            "dir run 1777 0",
            "link usr/run /run",
            "link usr/lib/up ..",
            &format!("dir {long} 700 9"),
        ];
        for (path, expected) in [
            ("/", ""),
            ("/lib/new", "usr 755 0, usr/lib 750 7, usr/lib/new 755 0"),
            ("/usr/run", "run 1777 0"),
            ("/lib/up", "usr 755 0"),
            ("/../../run", "run 1777 0"),
            (&format!("/{long}"), &format!("{long} 700 9")),
        ] {
            assert_eq!(resolve(&[&lines], path).unwrap(), expected, "{path}");
        }
    }

    #[test]
    fn upper_layers_replace_and_delete_entries() {
        let lower = ["dir a 700 1", "dir a/b 700 1", "dir ab 700 1"];
        for (upper, path, expected) in [
            (&["dir a 711 2"][..], "/a/b", "a 711 2, a/b 700 1"),
            (&["file .wh.a"], "/a/b", "a 755 0, a/b 755 0"),
            (&["file .wh.a"], "/ab", "ab 700 1"),
            (
                &["dir a/c 711 3", "file a/.wh..wh..opq"],
                "/a/b",
                "a 700 1, a/b 755 0",
            ),
            (
                &["dir a/c 711 3", "file a/.wh..wh..opq"],
                "/a/c",
                "a 700 1, a/c 711 3",
            ),
            (&["link a ab"], "/a/b", "ab 700 1, ab/b 755 0"),
        ] {
            assert_eq!(
                resolve(&[&lower, upper], path).unwrap(),
                expected,
                "{upper:?}"
            );
        }
    }

    #[test]
    fn loop_of_links_is_an_error() {
        let error = resolve(&[&["link a b", "link b a"]], "/a").unwrap_err();
        assert!(error.contains("too many symbolic links"), "{error}");
    }
}
