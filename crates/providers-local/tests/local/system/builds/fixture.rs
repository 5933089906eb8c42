//! A native runtime with a blob store, and a base layer with a shell.

use std::io::{Cursor, Read};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use blob_store::test_util::SingleNode;
use protocol::InstanceKey;
use protocol::image::format_digest;
use protocol::package::Digest;
use providers::{BuildLimits, BuildStep, Launch, StepOutcome};
use providers_local::Setup;
use providers_local::native::Native;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use crate::program::{self, eventually};
use crate::system::engine::Cluster;

pub(super) const INIT: &str = env!("CARGO_BIN_EXE_instance-guard");

const BASE_SCRIPT: &str = r#"mkdir bin etc; cp "$(which busybox)" bin; cp "$0" bin/function
    for applet in $(bin/busybox --list); do [ -e "bin/$applet" ] || ln -s busybox "bin/$applet"; done
    printf 'root:x:0:0::/root:/bin/sh\napp:x:1000:100::/:/bin/sh\n' >etc/passwd; echo image >etc/hosts
    chmod -R a+rX .; tar -c --owner 0 --group 0 ."#;

pub(super) struct Builder {
    pub(super) native: Native,
    pub(super) cluster: Cluster,
    pub(super) setup: Setup,
    /// The layers of the next step's parent.
    pub(super) layers: Vec<Vec<u8>>,
    blobs: SingleNode,
}

impl Builder {
    pub(super) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    pub(super) async fn start_with(configure: impl FnOnce(&mut Setup)) -> Self {
        let cluster = Cluster::new().await;
        let blobs = SingleNode::in_memory();
        let mut setup = cluster.setup(1);
        setup.packages = Some(blobs.packages.clone());
        configure(&mut setup);
        let dir = tempfile::tempdir().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-ec", BASE_SCRIPT]).arg(program::build());
        let base = stdout_of(shell.current_dir(dir.path()));
        Self {
            native: Native::open(setup.clone(), Path::new(INIT)).await.unwrap(),
            cluster,
            setup,
            layers: vec![base],
            blobs,
        }
    }

    /// A step that runs a shell script on top of all layers so far.
    pub(super) async fn step(&self, script: &str) -> BuildStep {
        let layers = self.layers.iter();
        let diff_ids: Vec<_> = layers.map(|layer| format_digest(digest(layer))).collect();
        let config = json!({
            "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
            "os": "linux",
            "config": {"Env": ["IMAGE=1"], "Entrypoint": ["false"]},
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        });
        let config = config.to_string().into_bytes();
        let id = digest(&config);
        let layers = self.layers.iter().cloned().map(Cursor::new).collect();
        let packages = &self.blobs.packages;
        let parent = packages.write_image(id, Vec::new(), Cursor::new(config), layers);
        BuildStep {
            parent: parent.await.unwrap(),
            command: ["sh", "-ec", script].map(str::to_owned).into(),
            env: Vec::new(),
            user: None,
            working_dir: None,
            secrets: Vec::new(),
            limits: BuildLimits {
                memory_mb: 128,
                cpus: 1.0,
                threads: 64,
                disk_mb: 64,
                timeout: Duration::from_mins(2),
            },
        }
    }

    /// Returns the outcome of a step and its output.
    pub(super) async fn run(&self, step: BuildStep) -> (StepOutcome, String) {
        let (sender, mut receiver) = mpsc::channel::<bytes::Bytes>(4);
        let read = async {
            let mut output = Vec::new();
            while let Some(piece) = receiver.recv().await {
                output.extend_from_slice(&piece);
            }
            String::from_utf8_lossy(&output).into_owned()
        };
        let (outcome, output) = tokio::join!(self.native.build_step(step, sender), read);
        (outcome.unwrap(), output)
    }

    /// Runs a step that must succeed, adds its layer, and returns its output.
    pub(super) async fn add(&mut self, step: BuildStep) -> String {
        let (outcome, output) = self.run(step).await;
        let StepOutcome::Built(mut built) = outcome else {
            panic!("{outcome:?}: {output}");
        };
        let mut layer = Vec::new();
        built.file.read_to_end(&mut layer).unwrap();
        assert_eq!(built.blob.size, layer.len() as u64);
        assert_eq!(built.blob.sha256, digest(&layer));
        self.layers.push(layer);
        output
    }

    pub(super) async fn add_script(&mut self, script: &str) -> String {
        let step = self.step(script).await;
        self.add(step).await
    }

    /// The output of a script, whose layer is discarded.
    pub(super) async fn read(&mut self, script: &str) -> String {
        let output = self.add_script(script).await;
        self.layers.pop();
        output
    }

    /// The sorted names in the highest layer.
    pub(super) fn names(&self) -> Vec<String> {
        let mut archive = tar::Archive::new(&self.layers.last().unwrap()[..]);
        let entries = archive.entries().unwrap();
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().path().unwrap().display().to_string())
            .collect();
        names.sort();
        names
    }

    /// Checks that no container is left. Its directory is removed last.
    pub(super) async fn finish(self) {
        let containers = self.setup.data_dir.join("containers");
        eventually("all containers are removed", || async {
            let is_empty = containers.read_dir().unwrap().next().is_none();
            is_empty.then_some(())
        })
        .await;
        self.setup.stop.cancel();
        self.setup.tasks.close();
        self.setup.tasks.wait().await;
        let names = ["open", self.setup.cluster.as_str()];
        let hash = InstanceKey::hash(names.map(str::as_bytes)).to_string();
        let bridge = format!("hthn{}", &hash[..11]);
        // A test that runs no step has no bridge.
        let _ = Command::new("ip").args(["link", "del", &bridge]).output();
        self.cluster.finish().await;
    }
}

/// Runs a command on this machine that must succeed.
pub(super) fn stdout_of(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {stderr}");
    output.stdout
}

fn digest(bytes: &[u8]) -> Digest {
    Digest(Sha256::digest(bytes).into())
}
