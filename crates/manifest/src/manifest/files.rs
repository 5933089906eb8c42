//! The manifest's `files` table: local files and directories that are added to a function's image.

use std::io;
use std::path::Path;

use super::Manifest;
use crate::{Error, Files};

/// The directories over which a container runtime mounts the kernel's file systems.
const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];

impl Manifest {
    /// The files to add, with absolute local paths.
    pub fn files(&self) -> Files {
        let entries = self.file.files.iter();
        entries
            .map(|(target, source)| {
                (
                    target.trim_end_matches('/').to_owned(),
                    self.dir.join(source),
                )
            })
            .collect()
    }

    /// The failure for files that cannot be copied.
    pub fn files_error(&self, error: &io::Error) -> Error {
        self.error(&format!("files cannot be added to the image: {error}"))
    }

    /// Warns about files that the program will not find as they are.
    pub fn file_warnings(&self, is_process: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        // With steps, the files are the code, which a local command reads from its directory.
        if is_process && self.has_steps() {
            return warnings;
        }
        for target in self.file.files.keys() {
            let mut volumes = self.file.volumes.iter();
            let volume = volumes.find(|(_, volume)| Path::new(target).starts_with(&volume.path));
            let why = match volume {
                _ if is_process => "is ignored, because a local command has no image".to_owned(),
                Some((name, _)) => format!(
                    "lies within volume {name}, which hides it; only a new volume starts with the image's files"
                ),
                None => continue,
            };
            warnings.push(self.error(&format!("files.{target} {why}")).message);
        }
        warnings
    }

    /// Validates the paths without accessing files.
    pub(super) fn check_file_paths(&self) -> Result<(), Error> {
        for (target, source) in &self.file.files {
            if let Some(expected) = target_problem(target) {
                return Err(self.error(&format!(
                    "files.{} is not a valid path in the image, expected {expected}",
                    target.escape_debug()
                )));
            }
            if source.is_empty() {
                return Err(self.error(&format!(
                    "files.{target} is empty, expected a local file or directory"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn check_files_exist(&self) -> Result<(), Error> {
        for (target, source) in &self.file.files {
            let path = self.dir.join(source);
            let expected = match (path.is_dir(), path.is_file()) {
                (false, false) => "a file or directory that exists",
                (false, true) if target.ends_with('/') => "a directory, as the slash says",
                _ => continue,
            };
            let path = path.display();
            return Err(self.error(&format!("files.{target} is {path}, expected {expected}")));
        }
        Ok(())
    }
}

/// Returns what was expected of a path in the image, or `None` if it is valid.
pub(super) fn target_problem(target: &str) -> Option<&'static str> {
    let is_absolute = target.strip_prefix('/').is_some_and(|below| {
        let mut parts = below.trim_suffix('/').split('/');
        parts.all(|part| !matches!(part, "" | "." | ".."))
    });
    // A Dockerfile gives these characters a meaning even within quotes.
    let is_special = |sign: char| sign.is_control() || r#"$\"'"#.contains(sign);
    if !is_absolute {
        Some("an absolute path such as /etc/app.conf, without . or ..")
    } else if target.contains(is_special) {
        Some("no dollar signs, backslashes, quotes or control characters")
    } else if KERNEL_DIRS
        .iter()
        .any(|dir| Path::new(target).starts_with(dir))
    {
        Some("a path outside /dev, /proc and /sys")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::Project;

    fn read(dir: &Path, lines: &str) -> Result<Manifest, Error> {
        let text = format!("app = 'shop'\n[functions.db]\nimage.from = 'db'\n{lines}");
        match Project::parse(dir, "hearth.toml".to_owned(), &text, None)? {
            Project::Application(mut application) => Ok(application.functions.remove(0)),
            Project::Function(manifest) => Ok(*manifest),
        }
    }

    #[test]
    fn bad_paths_and_missing_files_are_rejected_with_their_line() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a"), "").unwrap();
        for (target, source, expected) in [
            ("etc/a", "a", "an absolute path"),
            ("/", "a", "an absolute path"),
            ("/etc/../a", "a", "an absolute path"),
            ("/$HOME/a", "a", "no dollar signs"),
            ("/dev/a", "a", "a path outside"),
            ("/a", "", "a local file"),
            ("/a", "b", "a file or directory that exists"),
            ("/a/", "a", "a directory"),
        ] {
            let manifest = read(dir.path(), &format!("files.'{target}' = '{source}'"));
            let checked = manifest.and_then(|manifest| manifest.check_buildable(false));
            let message = checked.unwrap_err().message;
            let start = format!("hearth.toml:4: functions.db.files.{target} is ");
            assert!(message.starts_with(&start), "{message}");
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn files_of_a_process_and_files_within_a_volume_get_a_warning() {
        let lines = "volumes.data = { path = '/data', sizeMb = 64 }\nfiles = { '/data/a' = 'a', '/database' = 'b' }";
        let manifest = read(Path::new("/shop"), lines).unwrap();
        let warnings = manifest.file_warnings(false);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("files./data/a lies within volume data"));
        assert_eq!(manifest.file_warnings(true).len(), 2);
    }
}
