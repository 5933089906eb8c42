//! Zip archives: one that passes the check unpacks, within its limits, and writes nothing outside the directory. Its links may lead anywhere.
//!
//! An input is `raw:` and an archive, or has a line `TYPE NAME CONTENT` for each entry: `d` is a directory, `l` a link, `s` a stored
//! file, `c` a second name for the bytes of a file, and others are compressed files. A line `-` begins the next layer.

use std::io::{Cursor, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use blob_store::test_util;
use zip::result::ZipResult;
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use crate::scratch::{list_files, with_directory};
use crate::target::{Target, expand, split_at_byte, text_seeds};

const BYTES_MAX: u64 = 20_000;
const FILES_MAX: usize = 12;

#[rustfmt::skip]
pub const TARGET: Target = Target {
    check,
    seeds,
    words: &[
        "\ns ", "\nd ", "\nl ", "\n-\n", "../", "./", "/outside", "root", "file", "bootstrap",
        "PK\x01\x02", "PK\x03\x04", "PK\x05\x06", "PK\x06\x06", "PK\x06\x07", "PK\x07\x08",
    ],
};

#[rustfmt::skip]
const SEEDS: &[(bool, &str)] = &[
    (true, "d lib|f lib/a {300*ab}|s bootstrap #!|l bin/a ../lib/a"),
    (true, "8 é zip64"),
    (true, "s lib/a 1|l dir lib|l a/up ..|-|s dir/a 2|l lib a/up"),
    (false, "l a ../outside|s a/file new"),
    (true, "l a .|l b a/.."),
    (true, "l a ../outside|-|s a/file new"),
    (false, "s a {500*x}|c b a|c c a"),
    (false, "f a {20001*x}"),
    (false, "s {12*a/}b"),
];

fn seeds() -> Vec<(bool, Vec<u8>)> {
    let mut seeds = text_seeds(SEEDS, "\n");
    for (_, lines) in &SEEDS[..2] {
        let lines: Vec<_> = lines
            .split('|')
            .map(|line| expand(line.as_bytes()))
            .collect();
        let archive = build(&lines).expect("the seed is valid");
        seeds.push((true, [b"raw:", &*archive].concat()));
    }
    seeds
}

fn check(input: &[u8]) -> bool {
    let archives = match input.strip_prefix(b"raw:") {
        Some(archive) => vec![archive.to_vec()],
        None => {
            let text = expand(input);
            let lines: Vec<_> = text.split(|byte| *byte == b'\n').take(32).collect();
            lines.split(|line| *line == b"-").flat_map(build).collect()
        }
    };
    let checked = archives.into_iter();
    let checked = checked.flat_map(|bytes| test_util::check(bytes.into(), BYTES_MAX, FILES_MAX));
    let checked: Vec<_> = checked.collect();
    if checked.is_empty() {
        return false;
    }
    with_directory(|root| {
        let mut bytes_max = 0;
        let mut files_max = 0;
        for archive in checked {
            let bytes = archive.archive().unpacked_size;
            assert!(bytes <= BYTES_MAX);
            (bytes_max, files_max) = (bytes_max + bytes, files_max + FILES_MAX);
            test_util::unpack(archive, root).expect("a checked archive unpacks");
            check_tree(root, bytes_max, files_max);
        }
    });
    true
}

fn check_tree(root: &Path, bytes_max: u64, files_max: usize) {
    let files = list_files(root);
    let mut bytes = 0;
    for (_, file) in &files {
        if !file.is_symlink() {
            let mode = file.mode();
            assert!(
                matches!(mode, 0o040_755 | 0o100_755 | 0o100_644),
                "{mode:o}"
            );
        }
        bytes += if file.is_dir() { 0 } else { file.len() };
    }
    assert!(bytes <= bytes_max && files.len() <= files_max, "{files:?}");
}

fn build(lines: &[impl AsRef<[u8]>]) -> ZipResult<Vec<u8>> {
    let mut writer = ZipWriter::new(Cursor::new(Vec::new()));
    for line in lines {
        let [kind, _, rest @ ..] = line.as_ref() else {
            continue;
        };
        let (name, content) = split_at_byte(rest, b' ');
        let name = String::from_utf8_lossy(&name[..name.len().min(2000)]);
        let target = || String::from_utf8_lossy(content);
        let mut options = SimpleFileOptions::default().large_file(*kind == b'8');
        if *kind == b's' {
            options = options.compression_method(CompressionMethod::Stored);
        }
        match kind {
            b'd' => writer.add_directory(name, options)?,
            b'l' => writer.add_symlink(name, target(), options)?,
            b'c' => writer.shallow_copy_file(&target(), &name)?,
            _ => {
                writer.start_file(name, options.unix_permissions(u32::from(*kind) << 3))?;
                writer.write_all(content)?;
            }
        }
    }
    Ok(writer.finish()?.into_inner())
}
