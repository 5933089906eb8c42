//! Sets up runs with containers: n1 and n2 use the native runtime, and n3 uses a Docker engine.

use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::Life;
use crate::engine::{PrivateEngine, libraries};
use crate::machines::{Machine, Site};
use crate::native;

/// The one image of all functions and releases. It has the programs at the paths that they have on this machine.
pub(super) const IMAGE: &str = "hearth-test-life:latest";

/// The values of the nodes' label `runtime`, which are also what `src/bin/shop.rs` reports.
pub(super) const RUNTIMES: [&str; 2] = ["native", "docker"];

/// The engines of a run. They are removed with their containers when this is dropped.
#[derive(Debug)]
pub(super) struct Engines {
    /// That of `hearth up`. With one engine for both, n3 would never need the image from the cluster.
    pub(super) builder: PrivateEngine,
    pub(super) of_n3: PrivateEngine,
    /// Outside the site's directory, whose path marks the processes that must end with the nodes.
    _dir: TempDir,
}

impl Engines {
    /// Starts the engines, and builds the image.
    pub(super) async fn start(site: &Site, programs: &Path) -> Self {
        let dir = tempfile::Builder::new().prefix("hearth-").tempdir();
        let dir = dir.expect("make a directory");
        let builder =
            PrivateEngine::start_in(&dir.path().join("builder"), &[], None, "--iptables=false")
                .await;
        let [shop, workflow] =
            ["shop", "workflow"].map(|name| programs.join(name).display().to_string());
        let [included, needed] = [&shop, &workflow].map(|program| libraries(Path::new(program)));
        let missing = needed.iter().filter(|library| !included.contains(library));
        let mut others: Vec<&str> = missing.map(String::as_str).collect();
        others.push(&workflow);
        builder
            .engine()
            .program_image(dir.path(), &shop, &others, IMAGE)
            .await;
        let namespace = site.network().place(2).namespace;
        let of_n3 = PrivateEngine::start_in(&dir.path().join("n3"), &[], Some(namespace), "").await;
        Self {
            builder,
            of_n3,
            _dir: dir,
        }
    }
}

impl Life {
    /// Invokes a function in each runtime. Nodes that have the image are preferred, so otherwise one of them might run everything.
    pub(super) async fn load_image(&self) {
        let dir = self.site.dir().join("probes");
        fs::create_dir(&dir).expect("make the directory of the probes");
        fs::write(dir.join("hearth.toml"), self.application.probe_manifest())
            .expect("write the manifest");
        self.machines[0].hearth_in(&dir, &["up"]).await.assert_ok();
    }

    /// The ids of a machine's containers, in any state.
    pub(super) fn containers(&self, machine: &Machine) -> Vec<String> {
        match &self.engines {
            Some(engines) if machine.name() == "n3" => engines.of_n3.container_ids(),
            _ => native::containers(&machine.data_dir()),
        }
    }

    /// Sends a signal to all processes in the containers of a machine. Both runtimes name a cgroup after its container.
    pub(super) fn signal_containers(&self, machine: &Machine, signal: Signal) {
        let containers = self.containers(machine);
        for entry in fs::read_dir("/proc").expect("list the processes").flatten() {
            let cgroups = fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
            if containers.iter().any(|id| cgroups.contains(id))
                && let Ok(id) = entry.file_name().to_string_lossy().parse()
            {
                // It may have ended since.
                let _ = kill(Pid::from_raw(id), signal);
            }
        }
    }
}
