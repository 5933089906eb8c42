//! Layers of images: nothing is written outside the directory or beyond the limit, and no layer is blamed on the disk.
//!
//! An input is `raw:` and a blob, or has a line `TYPE NAME CONTENT` for each entry. The content of a link is its target.

use std::collections::HashSet;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::sync::LazyLock;

use images::Error;
use images::test_util::unpack_layer;
use seccompiler::BpfProgram;
use tar::{EntryType, Header};

use crate::scratch::{list_files, with_directory};
use crate::target::{Target, expand, split_at_byte, text_seeds};

/// Room for the deepest path that a layer may have, at 4 KiB for each directory.
const BYTES_MAX: u64 = 1200 * 1024;
const BLOCK_BYTES: usize = 512;

#[rustfmt::skip]
pub const TARGET: Target = Target {
    check,
    seeds,
    words: &[
        "\n0 ", "\n1 ", "\n2 ", "\n5 ", "\nx ", "../", "/outside", "/root", "file", "sub", ".wh.", ".wh..wh..opq", "path=",
        "linkpath=", "size=", "uid=", "mtime=", "SCHILY.xattr.user.", "SCHILY.xattr.security.capability=", "GNU.sparse.",
    ],
};

#[rustfmt::skip]
const SEEDS: &[(bool, &str)] = &[
    (true, "5 bin/|x SCHILY.xattr.user.a=bc|0 bin/run {600*a}|1 same bin/run|2 link /bin|6 link/pipe|4 disk"),
    (true, "2 a ../outside|0 a/file new|2 b /outside/file|1 c b|0 b new|5 d/sub|2 d ../outside"),
    (true, "L {150*n}|0 short|x mtime=1.5|5 a|0 a/.wh..wh..opq"),
    (false, "0 .wh.a|0 a/b|0 .wh.c|1 d ../outside/file"),
    (false, "2 a a|0 a/b"),
    (false, "L {257*a/}b|0 deep"),
    // Inputs that found a bug.
    (false, "x SCHILY.xattr.user.{300*a}=bc|0 a b"),
];

/// Lets the calls that need root succeed without effect: a change of owner, and the one-byte attribute of an opaque directory.
static ROOT_CALLS: LazyLock<BpfProgram> = LazyLock::new(|| {
    let chown = if cfg!(target_arch = "x86_64") {
        "lchown"
    } else {
        "fchownat"
    };
    let filters = r#"{"main": {"match_action": {"errno": 0}, "mismatch_action": "allow", "filter": [
        {"syscall": "CHOWN"},
        {"syscall": "lsetxattr", "args": [{"index": 3, "type": "qword", "op": "eq", "val": 1}]}
    ]}}"#;
    let filters = filters.replace("CHOWN", chown);
    let arch = std::env::consts::ARCH.try_into();
    let programs = seccompiler::compile_from_json(filters.as_bytes(), arch.expect("supported"));
    programs.expect("the filter is valid")["main"].clone()
});

fn seeds() -> Vec<(bool, Vec<u8>)> {
    let mut seeds = text_seeds(SEEDS, "\n");
    let plain = build(&seeds[0].1);
    let gzip = |bytes: &[u8]| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).and_then(|()| encoder.finish())
    };
    // A file of zeros that is larger than the limit.
    let mut large = header(b'0', b"zeros", b"", 2 << 20).as_bytes().to_vec();
    large.resize(BLOCK_BYTES + (2 << 20), 0);
    for (is_accepted, blob) in [
        (true, gzip(&plain)),
        (true, zstd::encode_all(&*plain, 1)),
        (false, zstd::encode_all(&*large, 1)),
        (true, Ok(plain)),
    ] {
        let blob = blob.expect("it is written to memory");
        seeds.push((is_accepted, [b"raw:", &*blob].concat()));
    }
    seeds
}

fn check(input: &[u8]) -> bool {
    let blob = match input.strip_prefix(b"raw:") {
        Some(blob) => with_checksums(blob.to_vec()),
        None => build(input),
    };
    with_directory(|root| {
        seccompiler::apply_filter(&ROOT_CALLS).expect("the kernel has seccomp");
        let result = unpack_layer(&blob, root, BYTES_MAX);
        let mut bytes = 0;
        let mut inodes = HashSet::new();
        for (path, file) in list_files(root) {
            let kind = file.file_type();
            assert!(file.rdev() == 0 && !kind.is_block_device(), "{path:?}");
            if inodes.insert(file.ino()) {
                bytes += 4096 + if kind.is_file() { file.len() } else { 0 };
            }
        }
        let counted = *result.as_ref().unwrap_or(&BYTES_MAX);
        assert!(bytes <= counted && counted <= BYTES_MAX, "{bytes} bytes");
        if let Err(Error::Disk(error)) = &result {
            // Unlike the node, this thread is bound by the modes of the files.
            assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
        }
        result.is_ok()
    })
}

fn build(lines: &[u8]) -> Vec<u8> {
    let mut archive = Vec::new();
    for line in expand(lines).split(|byte| *byte == b'\n').take(64) {
        let [kind, _, rest @ ..] = line else { continue };
        let (name, content) = split_at_byte(rest, b' ');
        let (name, target, content): (&[u8], &[u8], _) = match kind {
            b'1' | b'2' => (name, content, Vec::new()),
            b'K' | b'L' => (b"long", b"", rest.to_vec()),
            b'x' => {
                let len = format!("{:06} ", rest.len() + 8);
                (b"pax", b"", [len.as_bytes(), rest, b"\n"].concat())
            }
            _ => (name, b"", content.to_vec()),
        };
        archive.extend(header(*kind, name, target, content.len()).as_bytes());
        archive.extend(content);
        archive.resize(archive.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    archive
}

fn header(kind: u8, name: &[u8], target: &[u8], size: usize) -> Header {
    let mut header = Header::new_gnu();
    let fields = header.as_old_mut();
    for (field, text) in [(&mut fields.name, name), (&mut fields.linkname, target)] {
        let len = text.len().min(field.len());
        field[..len].copy_from_slice(&text[..len]);
    }
    header.set_entry_type(EntryType::new(kind));
    header.set_size(size as u64);
    header.set_mode(0o750);
    header.set_cksum();
    header
}

/// Repairs the checksums of headers, or nearly every change of one would be refused.
fn with_checksums(mut blob: Vec<u8>) -> Vec<u8> {
    for block in blob.as_chunks_mut::<BLOCK_BYTES>().0 {
        if block[257..].starts_with(b"ustar") {
            let mut header = Header::from_byte_slice(block).clone();
            header.set_cksum();
            *block = *header.as_bytes();
        }
    }
    blob
}
