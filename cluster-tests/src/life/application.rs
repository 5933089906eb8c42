//! The files of the application: a web server, a function for jobs and a schedule, a workflow, and the worker `consumer`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::process::with_environment;

pub(super) const DOMAIN: &str = "shop.example.com";

/// The `scaling.min` of the worker.
pub(super) const COPIES: usize = 2;

#[derive(Debug)]
pub(super) struct Application {
    pub(super) dir: PathBuf,
    programs: PathBuf,
    releases: AtomicUsize,
}

impl Application {
    pub(super) fn create(site: &Path, programs: &Path) -> Self {
        let dir = site.join("shop");
        fs::create_dir(&dir).expect("make the directory of the application");
        fs::write(dir.join("record"), "").expect("create the record");
        Self {
            dir,
            programs: programs.to_owned(),
            releases: AtomicUsize::new(0),
        }
    }

    /// A new name for a release, which its page begins with.
    pub(super) fn next_release(&self) -> String {
        format!("r{}", self.releases.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn releases(&self) -> Vec<String> {
        let count = self.releases.load(Ordering::Relaxed);
        (0..count).map(|number| format!("r{number}")).collect()
    }

    /// Whether a web server or a worker of this release runs.
    pub(super) fn is_running(&self, release: &str) -> bool {
        self.count_processes("web", release) + self.count_processes("consumer", release) > 0
    }

    /// The instances of a function with this release, without their guards.
    pub(super) fn count_processes(&self, function: &str, release: &str) -> usize {
        let program = format!("{}/shop", self.programs.display());
        let all = with_environment(&format!("{}/{function}/{release}/", self.dir.display()));
        let commands = all.iter().filter_map(|line| line.split_once(' '));
        commands
            .filter(|(_, command)| command.starts_with(&program))
            .count()
    }

    pub(super) fn write_manifest(&self, release: &str, has_report: bool) {
        let (dir, programs) = (self.dir.display(), self.programs.display());
        let shop = |name: &str| {
            format!(
                "[functions.{name}]\nprocess.command = [\"{programs}/shop\"]\nlimits.concurrency = 16\n\
                 env = {{ RELEASE = \"{release}\", LIFE_RECORD = \"{dir}/record\", OWNER = \"{dir}/{name}/{release}/\" }}"
            )
        };
        let report = if has_report {
            shop("report")
        } else {
            String::new()
        };
        let (web, worker) = (shop("web"), shop("worker"));
        let manifest = format!(
            r#"app = "shop"

{web}
domains = ["{DOMAIN}"]
health = "/healthz"
scaling.min = 1
secrets = [{{ name = "password", env = "PASSWORD" }}]

{worker}
schedules = [{{ scheduleId = "tick", every = "2s" }}]

[functions.consumer]
worker = true
process.command = ["{programs}/shop", "consume"]
limits.memoryMb = 64
scaling.min = {COPIES}
env = {{ RELEASE = "{release}", OWNER = "{dir}/consumer/{release}/" }}

[functions.checkout]
durable = true
process.command = ["{programs}/workflow"]
limits.concurrency = 8
env = {{ RELEASE = "{release}", OWNER = "{dir}/checkout/" }}

{report}
"#
        );
        fs::write(self.dir.join("hearth.toml"), manifest).expect("write the manifest");
    }

    /// What the functions have written.
    pub(super) fn read_record(&self) -> String {
        fs::read_to_string(self.dir.join("record")).expect("read the record")
    }
}
