//! `[packages]`: functions and layers that are deployed as zip archives.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

section! {
    /// Functions and layers that are deployed as zip archives.
    pub struct PackagesSettings {
        /// Prefix of base image names. For the runtime `python3.12`, the image is this prefix followed by
        /// `python:3.12`.
        pub image_prefix: String = "public.ecr.aws/lambda/".to_owned(),
        /// Base image of a runtime, such as `"python3.12" = "registry.internal/python:3.12"`. It replaces the default, or adds a runtime.
        pub runtimes: BTreeMap<String, String> = BTreeMap::new(),
        /// Maximum size of an archive that is sent as `ZipFile`. Larger ones must come from S3.
        #[serde(with = "size")]
        pub upload_max: ByteSize = ByteSize::mib(50),
        /// Maximum unpacked size of a function together with its layers, and of any single archive.
        #[serde(with = "size")]
        pub unpacked_max: ByteSize = ByteSize::mib(250),
        /// Maximum number of files and directories in an archive.
        pub files_max: usize = 200_000,
        /// Maximum size of all archives of a space.
        #[serde(with = "size")]
        pub space_max: ByteSize = ByteSize::gib(75),
        /// Maximum number of layer versions in a space.
        pub layer_versions_max: usize = 10_000,
        /// Number of nodes that must store an archive before its deployment succeeds, capped at the number of live
        /// nodes. The other nodes copy it afterwards. Also the number of copies of a job's large payload or result.
        pub copies_min: usize = 2,
        /// S3 bucket that stores large archives instead of the nodes, using the endpoint and credentials in `[aws]`.
        /// Must be the same on all nodes.
        pub bucket: Option<String> = None,
        /// Minimum size of archives, and of payloads and results of jobs, that are stored in `packages.bucket`.
        #[serde(with = "size")]
        pub bucket_size_min: ByteSize = ByteSize::mib(10),
        /// Time limit for copying an archive from or to peers, and time for which the upload of a client may stall.
        #[serde(with = "super::duration_text")]
        pub transfer_timeout: Duration = Duration::from_mins(5),
        /// Interval at which the node copies the archives that it lacks, and looks for unused ones.
        #[serde(with = "super::duration_text")]
        pub sweep_interval: Duration = Duration::from_secs(30),
        /// Time after which an archive that no function, version or layer uses is removed. It must be longer than a deployment or an import takes.
        #[serde(with = "super::duration_text")]
        pub keep_unused: Duration = Duration::from_hours(1),
        /// How long the node keeps all archives after it detects that the config store was restored, wiped or replaced,
        /// so that restoring another backup still finds its code. `0s` resumes cleanup immediately.
        #[serde(with = "super::duration_text")]
        pub keep_after_restore: Duration = Duration::from_hours(7 * 24),
    }
}

impl PackagesSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("packages", self: upload_max, unpacked_max, files_max, space_max, layer_versions_max, copies_min);
        above_zero!("packages", self: transfer_timeout, sweep_interval, keep_unused);
        for (runtime, image) in &self.runtimes {
            require(
                !image.is_empty() && !image.contains(char::is_whitespace),
                "packages.runtimes",
                format!("{image:?} for {runtime}"),
                "an image reference",
            )?;
        }
        let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.".contains(&b);
        self.bucket.iter().try_for_each(|bucket| {
            require(
                (3..=63).contains(&bucket.len()) && bucket.bytes().all(is_plain),
                "packages.bucket",
                format!("{bucket:?}"),
                "the name of a bucket: 3 to 63 lower-case letters, digits, '-' and '.'",
            )
        })
    }
}
