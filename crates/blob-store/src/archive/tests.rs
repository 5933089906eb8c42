use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use bytesize::ByteSize;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::*;

/// Builds an archive. A content of `-> TARGET` is a link, and one that begins with `#!` is executable.
pub(crate) fn zip(entries: &[(&str, &str)]) -> Bytes {
    let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in entries {
        let mode = if content.starts_with("#!") {
            0o700
        } else {
            0o600
        };
        let options = SimpleFileOptions::default().unix_permissions(mode);
        if let Some(target) = content.strip_prefix("-> ") {
            writer.add_symlink(name, target, options).unwrap();
        } else {
            writer.start_file(name, options).unwrap();
            writer.write_all(content.as_bytes()).unwrap();
        }
    }
    writer.finish().unwrap().into_inner().into()
}

fn check(bytes: Bytes) -> Result<CheckedArchive, Error> {
    let settings = PackagesSettings {
        unpacked_max: ByteSize::b(500),
        files_max: 5,
        ..PackagesSettings::default()
    };
    CheckedArchive::new(bytes, &settings)
}

#[test]
fn archives_that_escape_or_exceed_limits_are_refused() {
    let long = "x".repeat(256);
    let cases: [(&[(&str, &str)], &str); 11] = [
        (&[], "non-empty"),
        (&[("../a", "")], "the path \"../a\""),
        (&[("a/../../b", "")], "a relative path"),
        (&[("/a", "")], "a relative path"),
        (&[(".", "")], "a relative path"),
        (&[(&long, "")], "255 between slashes"),
        (&[("a", "-> ")], "a link"),
        (&[("a", "-> ."), ("a/b", "-> ..")], "\"a\" as a directory"),
        (&[("a/b", ""), ("a", "")], "\"a\" as a directory"),
        (&[("a", &long), ("b", &long)], "smaller than 500 bytes"),
        (&[("a/b/c/d/e/f", "")], "more than 5 files"),
    ];
    for (entries, expected) in cases {
        let error = check(zip(entries)).unwrap_err().to_string();
        assert!(error.contains(expected), "{entries:?}: {error}");
    }
}

#[test]
fn links_may_leave_the_archive() {
    for (name, target) in [
        ("a/b", "-> ../c"),
        ("a", "-> /opt/nodejs"),
        ("a", "-> .."),
        ("././a/b", "-> ../../c"),
        ("b", "-> a/.."),
    ] {
        assert!(check(zip(&[(name, target)])).is_ok(), "{name} {target}");
    }
}

#[test]
fn nothing_is_written_through_a_link_that_leaves_the_archive() {
    let [root, outside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let dir = format!("-> {}", outside.path().display());
    let file = format!("{dir}/file");
    let first = zip(&[("dir", &dir), ("file", &file), ("kept", &dir)]);
    for archive in [first, zip(&[("dir/a", "2"), ("file", "2")])] {
        unpack(Cursor::new(archive), 5000, root.path()).unwrap();
    }
    assert_eq!(outside.path().read_dir().unwrap().count(), 0);
    let kept = root.path().join("kept").read_link().unwrap();
    assert_eq!(kept, outside.path());
}

#[test]
fn file_larger_than_declared_is_refused() {
    let mut bytes = zip(&[("a", &"x".repeat(10_000))]).to_vec();
    let declared = 10_000_u32.to_le_bytes();
    while let Some(at) = bytes.windows(4).position(|found| found == declared) {
        bytes[at..at + 4].copy_from_slice(&10_u32.to_le_bytes());
    }
    let error = check(bytes.into()).unwrap_err().to_string();
    assert!(error.contains("Could not unzip"), "{error}");
}

#[test]
fn entries_that_share_bytes_are_refused() {
    let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
    let stored = SimpleFileOptions::default().compression_method(zip::CompressionMethod::Stored);
    writer.start_file("a", stored).unwrap();
    writer.write_all(&[0; 240]).unwrap();
    writer.shallow_copy_file("a", "b").unwrap();
    let error = check(writer.finish().unwrap().into_inner().into()).unwrap_err();
    assert!(error.to_string().contains("overlap"), "{error}");
}

#[test]
fn damaged_archive_is_refused_or_unpacks() {
    let intact = zip(&[("dir/file", "content"), ("link", "-> dir")]);
    let mut refused = 0;
    for at in 0..intact.len() {
        let mut bytes = intact.to_vec();
        bytes[at] ^= 0xff;
        let root = tempfile::tempdir().unwrap();
        match check(bytes.into()) {
            Ok(checked) => unpack(Cursor::new(checked.bytes), 500, root.path()).unwrap(),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 30, "{refused}");
}

#[test]
fn later_archive_replaces_files_and_follows_no_link() {
    let root = tempfile::tempdir().unwrap();
    let first = zip(&[
        ("lib/a", "1"),
        ("lib/b", "1"),
        ("dir", "-> lib"),
        ("file", "-> lib/a"),
        ("bin/a", "-> ../lib/a"),
    ]);
    let second = zip(&[("./lib/b", "2"), ("dir/a", "2"), ("file", "#!")]);
    for archive in [first, second] {
        unpack(Cursor::new(archive), 500, root.path()).unwrap();
    }
    let read = |path| fs::read_to_string(root.path().join(path)).unwrap();
    assert_eq!(
        ["lib/a", "bin/a", "lib/b", "dir/a"].map(read),
        ["1", "1", "2", "2"]
    );
    let metadata = |path| root.path().join(path).metadata().unwrap();
    let mode = |path| metadata(path).permissions().mode() & 0o7777;
    assert_eq!(["lib", "lib/a", "file"].map(mode), [0o755, 0o644, 0o755]);
    let modified = humantime::format_rfc3339(metadata("file").modified().unwrap());
    assert_eq!(modified.to_string(), "1980-01-01T00:00:00Z");
}

#[test]
fn new_code_with_the_secrets_of_a_node_is_refused() {
    for (name, is_refused) in [
        (".hearth/secret", true),
        ("app/hearth-data/store.redb", true),
        (".hearth/.gitignore", false),
        ("app/secret", false),
    ] {
        let checked = check(zip(&[(name, "")])).unwrap();
        assert_eq!(checked.refuse_node_secrets().is_err(), is_refused, "{name}");
    }
}
