//! The files of the application `ledger`: the worker `db` with PostgreSQL, the web server `postgres` that writes to it, and the web
//! server `sqlite` with its own volume.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::writers::WriterDetector;
use crate::images::Image;

/// The names of the web servers, and of the volumes with their rows.
pub(super) const DATABASES: [&str; 2] = ["postgres", "sqlite"];

/// What a function of a broken release prints.
pub(super) const BROKEN: &str = "this release is broken";

const PROGRAM: &str = include_str!("../../clients/ledger.py");

#[derive(Debug)]
pub(super) struct Ledger {
    pub(super) dir: PathBuf,
    /// For `db` and `sqlite`.
    pub(super) detectors: [WriterDetector; 2],
}

impl Ledger {
    pub(super) async fn create(site: &Path, address: Ipv4Addr) -> Self {
        let dir = site.join("ledger");
        fs::create_dir(&dir).expect("make the directory of the application");
        let detectors = [
            WriterDetector::start("db", &dir, address).await,
            WriterDetector::start("sqlite", &dir, address).await,
        ];
        Self { dir, detectors }
    }

    /// Gives `db`, `sqlite` and `postgres` a release each. With `broken`, the first two do not start, and the last one's migration fails.
    pub(super) fn write_manifest(&self, [db, sqlite, postgres]: [&str; 3]) {
        let image = Image::Ledger.name();
        let [announce_db, announce_sqlite] =
            self.detectors.each_ref().map(WriterDetector::announcement);
        let [db_marker, sqlite_marker] = self.detectors.each_ref().map(|detector| &detector.marker);
        let program = json!(PROGRAM);
        let manifest = format!(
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
        fs::write(self.dir.join("hearth.toml"), manifest).expect("write the manifest");
    }
}
