//! Three healthy machines with auth that run native containers.

use std::fs;

use super::{Machine, Outcome, Site, wait_healthy};
use crate::Engine;
use crate::images::Image;

/// The machines n1, n2 and n3 in network namespaces. The label `machine` of each is its name, for `placement`.
#[derive(Debug)]
pub struct Cluster {
    /// The machines. Their `hearth up` builds with the suite's engine.
    pub machines: [Machine; 3],
    /// The site, which has a spare namespace for a fourth machine.
    pub site: Site,
}

impl Cluster {
    /// Sets up the machines with further settings, as `KEY=VALUE`, and loads images into the suite's engine for `image.from`.
    ///
    /// # Panics
    /// Without root or the suite's engine.
    pub async fn start(images: &[Image], settings: &[&str]) -> Self {
        let engine = Engine::suite();
        let site = settings
            .iter()
            .copied()
            .fold(Site::namespaces(4), Site::set);
        let machines: [Machine; 3] = site.machines();
        for machine in &machines {
            machine.set_env(vec![("DOCKER_HOST".to_owned(), engine.host().to_owned())]);
        }
        let load = async {
            for image in images {
                image.load(&engine).await;
            }
        };
        tokio::join!(Box::pin(set_up(&machines)), load);
        Self { machines, site }
    }

    /// Writes `hearth.toml` into the site's directory `app`, and runs `hearth up` there on n1.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub async fn up(&self, manifest: &str) -> Outcome {
        let dir = self.site.dir().join("app");
        fs::create_dir_all(&dir).expect("make the directory of the application");
        fs::write(dir.join("hearth.toml"), manifest).expect("write the manifest");
        self.machines[0].hearth_in(&dir, &["up"]).await
    }

    /// Runs `hearth` in the site's directory, on the machine with this index.
    pub async fn hearth(&self, machine: usize, words: &[&str]) -> Outcome {
        self.machines[machine]
            .hearth_in(self.site.dir(), words)
            .await
    }
}

async fn set_up(machines: &[Machine; 3]) {
    let [first, second, third] = machines;
    let token = first.init(&["--set", &label(first)]).await;
    first.start().await;
    tokio::join!(join(second, &token), join(third, &token));
    wait_healthy(&machines.each_ref()).await;
}

async fn join(machine: &Machine, token: &str) {
    let words = [token, "--set", &label(machine)];
    machine.set_up("join", &words).await.assert_ok();
    machine.start().await;
}

fn label(machine: &Machine) -> String {
    format!("node.labels.machine={}", machine.name())
}
