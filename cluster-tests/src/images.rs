//! The stand-ins for public images that `scripts/database-images.sh` makes. Each has a shell.

use std::path::Path;

use crate::Engine;

/// An image in an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Image {
    /// Like `postgres`, with `psql`, `pgbench` and `pg_amcheck`.
    Postgres,
    /// Like `redis`.
    Redis,
    /// Like `python`, with Django, Celery, gunicorn, and the modules `redis`, `psycopg2` and `sqlite3`.
    Python,
    /// PostgreSQL, and Python with `psycopg2` and `sqlite3`. It has no entry point.
    Ledger,
}

impl Image {
    /// The image name in the archive, such as `hearth-test-postgres:latest`.
    pub fn name(self) -> String {
        format!("hearth-test-{}:latest", self.stem())
    }

    /// The path of the archive, for `hearth image import`.
    ///
    /// # Panics
    /// When it was not made.
    pub fn archive(self) -> String {
        let path = format!(
            "{}/../target/images/{}.tar",
            env!("CARGO_MANIFEST_DIR"),
            self.stem()
        );
        assert!(
            Path::new(&path).exists(),
            "{path} is missing: scripts/database-images.sh makes it"
        );
        path
    }

    /// Loads the image into an engine, unless it is already there.
    pub async fn load(self, engine: &Engine) {
        if engine
            .try_docker(&["image", "inspect", &self.name()])
            .await
            .is_err()
        {
            engine.docker(&["load", "--input", &self.archive()]).await;
        }
    }

    fn stem(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Redis => "redis",
            Self::Python => "python",
            Self::Ledger => "ledger",
        }
    }
}
