use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::process::Command;

use tempfile::TempDir;

use super::*;
use crate::id_map::ROOT_ID;
use crate::volume::{Mirror, Tree, read_archive, unpack, write_archive, write_start};

const NAMES: [&str; 6] = [".", "dir", "dir/older", "file", "link", "sparse"];

/// An ACL that lets one more user read.
fn acl(user: u32) -> Vec<u8> {
    let mut value = 2_u32.to_le_bytes().to_vec();
    let none = u32::MAX;
    for (tag, permissions, id) in [
        (0x01, 7, none),
        (0x02, 4, user),
        (0x04, 0, none),
        (0x10, 4, none),
        (0x20, 0, none),
    ] {
        value.extend([tag, 0, permissions, 0]);
        value.extend(id.to_le_bytes());
    }
    value
}

fn attributes(modified_ns: i128, extended: &[(&[u8], &[u8])]) -> Attributes {
    let extended = extended.iter();
    Attributes {
        modified_ns,
        extended: extended
            .map(|(name, value)| (name.to_vec(), value.to_vec()))
            .collect(),
    }
}

/// A tree with the entries [`NAMES`].
fn volume() -> TempDir {
    let dir = TempDir::new().unwrap();
    let path = |name: &str| dir.path().join(name);
    fs::create_dir(path("dir")).unwrap();
    fs::write(path("dir/older"), "has no ACL, unlike newer files").unwrap();
    fs::write(path("file"), "text").unwrap();
    symlink("file", path("link")).unwrap();
    let sparse = File::create(path("sparse")).unwrap();
    sparse.write_all_at(b"end", 1 << 20).unwrap();
    // The ID 10 is a line break.
    let acl = acl(10);
    let of_file: [(&[u8], &[u8]); 5] = [
        (ACL_NAMES[0], &acl),
        (b"user.empty", b""),
        (b"user.forged", b"\n14 path=other\n"),
        (b"user.odd=%41\n\xff", &[0xff; 1000]),
        (b"user.plain", b"value"),
    ];
    let all = [
        attributes(1_000_000_001, &[(b"user.root", b"1")]),
        attributes(2_500_000_000, &[(ACL_NAMES[1], &acl)]),
        attributes(-1_250_000_000, &[]),
        attributes(1_700_000_000_123_456_789, &of_file),
        attributes(4_000_000_004, &[]),
        attributes(5_000_000_005, &[(b"user.plain", b"sparse")]),
    ];
    for (name, attributes) in NAMES.iter().zip(&all) {
        attributes.apply(&path(name), Owners::Plain).unwrap();
    }
    assert_eq!(describe(&dir), all);
    dir
}

fn describe(dir: &TempDir) -> [Attributes; 6] {
    NAMES.map(|name| {
        let path = dir.path().join(name);
        Attributes::of_file(&path, &path.symlink_metadata().unwrap()).unwrap()
    })
}

fn archive_of(dir: &TempDir) -> Vec<u8> {
    let mut archive = Vec::new();
    write_archive(&Tree::open(dir.path()).unwrap(), &mut archive).unwrap();
    archive
}

fn unpacked(stream: &[u8]) -> TempDir {
    let dir = TempDir::new().unwrap();
    let tree = Tree::open(dir.path()).unwrap();
    unpack(stream, &tree, Owners::Plain, u64::MAX).unwrap();
    dir
}

#[test]
fn backup_and_move_keep_attributes_acls_and_exact_times() {
    let original = volume();
    let scratch = TempDir::new().unwrap();
    let mut mirror = Mirror::followed(scratch.path().to_owned());
    let tree = Tree::open(original.path()).unwrap();
    mirror.update(&tree, false, &|| Ok(())).unwrap();
    let mut backup = Vec::new();
    mirror.write_archive(&mut backup).unwrap();
    let mut moved = Vec::new();
    let staging = write_start(&mut moved, "0123").unwrap();
    mirror.write_changes(&mut moved).unwrap();
    mirror.write_names(&mut moved, &staging).unwrap();

    for stream in [archive_of(&original), backup, moved] {
        assert_eq!(describe(&unpacked(&stream)), describe(&original));
    }
}

#[test]
fn gnu_tar_restores_times_and_plain_attributes() {
    let original = volume();
    let copy = TempDir::new().unwrap();
    let archive = copy.path().join("archive");
    fs::write(&archive, archive_of(&original)).unwrap();
    let mut command = Command::new("tar");
    command.args(["--extract", "--xattrs", "--file", "archive"]);
    let output = command.current_dir(copy.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let [.., file, _, sparse] = describe(&copy);
    assert_eq!(file.modified_ns, 1_700_000_000_123_456_789);
    assert_eq!(file.extended[&b"user.plain"[..]], b"value");
    assert_eq!(sparse, describe(&original)[5]);
    let [expected, found] = [&original, &copy].map(|dir| fs::read(dir.path().join("sparse")));
    assert!(expected.unwrap() == found.unwrap());
}

#[test]
fn privileged_attributes_in_an_archive_are_ignored() {
    let names = ["security.capability", "trusted.overlay.opaque", "user.a"];
    let mut archive = Vec::new();
    let written = attributes(1, &names.map(|name| (name.as_bytes(), &b"y"[..])));
    written.append(&mut archive, Unpacker::Node).unwrap();
    let mut header = Header::new_gnu();
    header.set_size(0);
    header.set_mtime(0);
    append_header(&mut archive, header, Path::new("file"), Path::new("")).unwrap();
    archive.extend([0; 1024]);
    let mut found = Vec::new();
    read_archive(&archive[..], |entry, _, _| {
        found.push(Attributes::of_entry(entry)?);
        Ok(())
    })
    .unwrap();
    assert_eq!(found, [attributes(1, &[(b"user.a", b"y")])]);
}

#[test]
fn acls_name_the_same_user_in_a_user_namespace() {
    let dir = TempDir::new().unwrap();
    let plain = attributes(1, &[(ACL_NAMES[0], &acl(999)), (b"user.a", &acl(999))]);
    plain.apply(dir.path(), Owners::Shifted).unwrap();
    let stored = |name: &[u8]| read_sized(|buffer| lgetxattr(dir.path(), name, buffer)).unwrap();
    assert_eq!(stored(ACL_NAMES[0]), acl(ROOT_ID + 999));
    assert_eq!(stored(b"user.a"), acl(999));
    let metadata = dir.path().metadata().unwrap();
    assert_eq!(Attributes::of_file(dir.path(), &metadata).unwrap(), plain);

    let tree = Tree::open(dir.path()).unwrap();
    tree.convert_owners(Owners::Plain).unwrap();
    assert_eq!(stored(ACL_NAMES[0]), acl(999));
}

#[test]
fn record_length_includes_its_own_digits() {
    for len in 0..1100 {
        let record = String::from_utf8(record(b"k", &vec![b'v'; len])).unwrap();
        assert_eq!(record.split_once(' ').unwrap().0, record.len().to_string());
    }
}
