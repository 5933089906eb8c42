//! A wrong wall clock for a program, by libfaketime.

use std::path::Path;

/// The library, by architecture.
const LIBRARIES: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
];

/// The environment in which the wall clock is off by `offset`, such as `+1h`. The monotonic clock stays as it is.
///
/// # Panics
/// When libfaketime is not installed.
pub fn offset_env(offset: &str) -> Vec<(String, String)> {
    let library = LIBRARIES.into_iter().find(|path| Path::new(path).exists());
    let library = library.expect("libfaketime is installed: make deps");
    let env = [
        ("LD_PRELOAD", library),
        ("FAKETIME", offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    Vec::from(env.map(|(name, value)| (name.to_owned(), value.to_owned())))
}
