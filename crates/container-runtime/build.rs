//! Compiles `reaper/main.rs` for `src/init/reaper.rs` to embed. Stable Cargo cannot depend on a binary, so this calls rustc.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs, io};

const SOURCE: &str = "reaper/main.rs";

/// A static program without a C library. It ignores the profile and `RUSTFLAGS`, since instrumentation would need one.
const OPTIONS: [&str; 7] = [
    "panic=abort",
    "opt-level=s",
    "lto",
    "strip=symbols",
    "relocation-model=static",
    "link-arg=-nostdlib",
    "link-arg=-static",
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={SOURCE}");
    let variable = |name| env::var_os(name).expect("cargo sets it");
    let binary = PathBuf::from(variable("OUT_DIR")).join("reaper");
    let mut rustc = Command::new(variable("RUSTC"));
    rustc.args([SOURCE, "--edition=2024", "--crate-name=reaper"]);
    rustc.arg("--target").arg(variable("TARGET"));
    rustc.arg("-o").arg(&binary);
    rustc.args(OPTIONS.map(|option| format!("-C{option}")));
    // For musl, rustc would add the C library's entry point. Elsewhere, this option would also hide the linker that rustc ships.
    if variable("CARGO_CFG_TARGET_ENV") == "musl" {
        rustc.arg("-Clink-self-contained=no");
    }
    if let Some(linker) = env::var_os("RUSTC_LINKER") {
        rustc.arg(OsString::from_iter(["-Clinker=".into(), linker]));
    }
    if !rustc.status()?.success() {
        println!(
            "cargo::warning={SOURCE} does not build for this target, so each container will use about 3 MiB more memory"
        );
        fs::write(binary, [])?;
    }
    Ok(())
}
