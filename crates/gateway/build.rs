//! Lists the files of the console, for `src/console.rs` to embed.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

const SOURCES: &str = "../../console/src";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={SOURCES}");
    let root = fs::canonicalize(SOURCES)?;
    let mut paths = Vec::new();
    collect(&root, &mut paths)?;
    paths.sort();
    let entries = paths.iter().map(|path| {
        let name = path.strip_prefix(&root).expect("it was found there");
        format!("({name:?}, include_str!({path:?})),\n")
    });
    let list = format!("&[\n{}]", entries.collect::<String>());
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    fs::write(out.join("console_files.rs"), list)
}

fn collect(directory: &Path, paths: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            collect(&path, paths)?;
        } else if matches!(extension, Some("html" | "css" | "js" | "svg")) {
            paths.push(path);
        }
    }
    Ok(())
}
