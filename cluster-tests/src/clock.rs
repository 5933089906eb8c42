//! Skews a program's wall clock with libfaketime.

use std::fs;
use std::path::{Path, PathBuf};

/// The library, by architecture.
const LIBRARIES: [&str; 2] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
];

/// A wall clock that a test sets while the program runs. The monotonic clock stays as it is.
#[derive(Debug)]
pub struct Clock(PathBuf);

impl Clock {
    /// Creates a clock that starts at the real time and stores its offset in `file`.
    pub fn new(file: PathBuf) -> Self {
        let clock = Self(file);
        clock.set(0);
        clock
    }

    /// Sets the offset to the true time. Programs see it within two seconds.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn set(&self, seconds_ahead: i64) {
        let next = self.0.with_extension("next");
        fs::write(&next, format!("{seconds_ahead:+}\n")).expect("write the offset of a clock");
        #[expect(
            clippy::disallowed_methods,
            reason = "it need not survive a power failure"
        )]
        fs::rename(next, &self.0).expect("replace the offset of a clock");
    }

    /// The environment of a program with this clock.
    pub fn env(&self) -> Vec<(String, String)> {
        env(&[
            ("FAKETIME_TIMESTAMP_FILE", &self.0.display().to_string()),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("NO_FAKE_STAT", "1"),
        ])
    }
}

/// The environment in which the wall clock is off by `offset`, such as `+1h`. The monotonic clock stays as it is.
pub fn offset_env(offset: &str) -> Vec<(String, String)> {
    env(&[("FAKETIME", offset)])
}

fn env(variables: &[(&str, &str)]) -> Vec<(String, String)> {
    let library = LIBRARIES.into_iter().find(|path| Path::new(path).exists());
    let library = library.expect("libfaketime is installed: make deps");
    let common = [
        ("LD_PRELOAD", library),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let all = common.iter().chain(variables);
    all.map(|&(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}
