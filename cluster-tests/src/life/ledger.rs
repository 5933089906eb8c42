//! The files of the application `ledger`: the worker `db` with PostgreSQL, the web server `postgres` that writes to it, and the web
//! server `sqlite` with its own volume. The web server `uploads` shares a volume with the worker `indexer`.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::writers::{WriterDetector, shared_marker};
use crate::images::Image;

/// What a function of a broken release prints.
pub(super) const BROKEN: &str = "this release is broken";

const PROGRAM: &str = include_str!("../../clients/ledger.py");

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) dir: PathBuf,
    /// The names of the web servers, and of the volumes with their rows.
    pub(super) databases: Vec<&'static str>,
    /// For `db` and `sqlite`, and then for the functions that share a volume.
    pub(super) detectors: Vec<WriterDetector>,
}

impl Ledger {
    pub(super) async fn create(site: &Path, address: Ipv4Addr) -> Self {
        let dir = site.join("ledger");
        fs::create_dir(&dir).expect("make the directory of the application");
        let mut detectors = Vec::new();
        for function in ["db", "sqlite", "uploads", "indexer"] {
            detectors.push(WriterDetector::start(function, &dir, address).await);
        }
        Self {
            dir,
            databases: vec!["postgres", "sqlite", "uploads"],
            detectors,
        }
    }

    /// The detectors of the functions that share a volume.
    pub(super) fn sharers(&self) -> &[WriterDetector] {
        &self.detectors[2..]
    }

    /// Gives `db`, `sqlite` and `postgres` a release each. With `broken`, the first two do not start, and the last one's migration fails.
    /// The functions that share a volume get the release of `sqlite`.
    pub(super) fn write_manifest(&self, [db, sqlite, postgres]: [&str; 3]) {
        let image = Image::Ledger.name();
        let unshared = [&self.detectors[0], &self.detectors[1]];
        let [announce_db, announce_sqlite] = unshared.map(WriterDetector::announcement);
        let [db_marker, sqlite_marker] = unshared.map(|detector| &detector.marker);
        let program = json!(PROGRAM);
        let mut manifest = format!(
            r#"app = "ledger"

[functions.db]
image.from = "{image}"
worker = true
port = 5432
command = ["sh", "-c", "{announce_db} && if [ $RELEASE = broken ]; then echo {BROKEN}; exit 1; fi && exec docker-entrypoint.sh -c shared_buffers=8MB"]
env = {{ RELEASE = "{db}", OWNER = "{db_marker}", POSTGRES_HOST_AUTH_METHOD = "trust", POSTGRES_INITDB_ARGS = "--wal-segsize=1" }}
limits.startTimeoutSeconds = 60
volumes.postgres = {{ path = "/var/lib/postgresql/data", sizeMb = 128 }}

[functions.sqlite]
image.from = "{image}"
domains = ["sqlite.example.com"]
command = ["sh", "-c", '{announce_sqlite} && exec python3 -c "$0" sqlite', {program}]
env = {{ RELEASE = "{sqlite}", OWNER = "{sqlite_marker}" }}
volumes.sqlite = {{ path = "/data", sizeMb = 32 }}

[functions.postgres]
image.from = "{image}"
domains = ["postgres.example.com"]
needs = ["db"]
command = ["python3", "-c", {program}, "postgres"]
release = ["python3", "-c", {program}, "postgres", "migrate"]
env.RELEASE = "{postgres}"
scaling.min = 2
"#
        );
        let shared_marker = shared_marker(&self.dir);
        let kinds = [r#"domains = ["uploads.example.com"]"#, "worker = true"];
        for (detector, kind) in self.sharers().iter().zip(kinds) {
            let WriterDetector {
                function, marker, ..
            } = detector;
            let announce = detector.announcement();
            manifest += &format!(
                r#"
[functions.{function}]
image.from = "{image}"
{kind}
command = ["sh", "-c", '{announce} && exec python3 -c "$0" {function}', {program}]
env = {{ RELEASE = "{sqlite}", OWNER = "{marker}", SHARED = "{shared_marker}" }}
limits.memoryMb = 128
volumes.uploads = {{ path = "/data", sizeMb = 32, shared = true }}
"#
            );
        }
        fs::write(self.dir.join("hearth.toml"), manifest).expect("write the manifest");
    }
}
