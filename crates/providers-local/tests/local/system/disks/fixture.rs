//! A runtime with disks, and an image with a shell.

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::{DiskId, Function, Volume};
use providers::{DiskArchive, DiskStatus, Disks, Error, Launch, LaunchSpec, VolumeMount};
use providers_local::Setup;
use providers_local::docker::Docker;
use providers_local::native::Native;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::program::{eventually, function, invocation, spec};
use crate::system::engine::{Cluster, import_archive, proxy};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Native,
    Engine,
    /// An engine whose files and cgroups the node does not see.
    RemoteEngine,
}

pub(super) struct Fixture {
    pub(super) kind: Kind,
    pub(super) launch: Arc<dyn Launch>,
    pub(super) disks: Arc<dyn Disks>,
    pub(super) cluster: Cluster,
    pub(super) setup: Setup,
    _proxy: JoinSet<()>,
}

const IMAGE_SCRIPT: &str = r#"mkdir bin etc data; cp "$(which busybox)" .
    for applet in $(./busybox --list); do ln -s /busybox "bin/$applet"; done
    echo app:x:1000:100::/:/bin/sh >etc/passwd; echo seed >data/seed
    chmod -R a+rX .; chown -R 1000:100 data; chmod 750 data; tar -c ."#;

impl Fixture {
    pub(super) async fn start(kind: Kind) -> Self {
        let cluster = Cluster::new().await;
        let mut setup = cluster.setup(1);
        let (url, proxy) = proxy().await;
        if kind == Kind::RemoteEngine {
            setup.settings.host = Some(url);
        }
        let files = on_machine(tempfile::tempdir().unwrap().path(), IMAGE_SCRIPT);
        import_archive(&cluster.client, &format!("disks:{}", setup.cluster), files).await;
        let launch: Arc<dyn Launch> = if kind == Kind::Native {
            let init = Path::new(env!("CARGO_BIN_EXE_instance-guard"));
            Arc::new(Native::open(setup.clone(), init).await.unwrap())
        } else {
            Arc::new(Docker::connect(setup.clone()))
        };
        let disks = launch.disks().unwrap();
        eventually("the node has room", || async {
            disks.available_bytes().await.ok()
        })
        .await;
        Self {
            kind,
            launch,
            disks,
            cluster,
            setup,
            _proxy: proxy,
        }
    }

    /// A volume of 16 MiB whose disk does not exist yet.
    pub(super) fn mount(&self, path: &str) -> VolumeMount {
        let record = json!({
            "space": "default", "name": "data", "sizeMb": 16, "nodeId": self.setup.node, "nodeName": "n1",
            "disk": DiskId::random(), "generation": 1, "isInitialized": true, "createdAtMs": 0,
        });
        VolumeMount {
            volume: serde_json::from_value(record).unwrap(),
            path: path.into(),
        }
    }

    pub(super) async fn create(&self, path: &str) -> VolumeMount {
        let mount = self.mount(path);
        self.disks
            .create(&mount, &function(self.record("true")))
            .await
            .unwrap();
        mount
    }

    pub(super) fn record(&self, script: &str) -> Value {
        json!({
            "functionId": "f", "type": "container",
            "provider": {"image": format!("disks:{}", self.setup.cluster), "contract": "stdio", "command": ["sh", "-c", script]},
            "sandbox": {"user": "app", "network": false, "userNamespace": true},
        })
    }

    pub(super) async fn run(&self, mounts: &[&VolumeMount], script: &str) -> Result<String, Error> {
        self.run_spec(with_volumes(&function(self.record(script)), mounts))
            .await
    }

    pub(super) async fn run_spec(&self, spec: LaunchSpec) -> Result<String, Error> {
        let call = invocation(&spec.function, "");
        let reply = self.launch.run(spec, &call).await.1?;
        Ok(String::from_utf8_lossy(reply.body.expect_whole())
            .trim()
            .to_owned())
    }

    pub(super) async fn snapshot(&self, mounts: &[&VolumeMount]) -> Vec<Vec<u8>> {
        let disks: Vec<_> = mounts
            .iter()
            .map(|mount| mount.volume.disk.clone())
            .collect();
        let mut archives = Vec::new();
        for archive in self.disks.snapshot(&disks).await.unwrap().archives {
            archives.push(archive.try_collect::<Vec<_>>().await.unwrap().concat());
        }
        archives
    }

    pub(super) async fn status(&self, volume: &Volume) -> Option<DiskStatus> {
        let listed = self.disks.list().await.unwrap();
        listed
            .into_iter()
            .find(|status| status.volume.disk == volume.disk)
    }

    pub(super) async fn wait_until_unused(&self, volume: &Volume) {
        eventually("no container has the disk", || async {
            self.status(volume).await.filter(|status| !status.is_in_use)
        })
        .await;
    }

    pub(super) fn dir(&self, name: &str) -> PathBuf {
        self.setup.data_dir.join("volumes").join(name)
    }

    /// Deletes all disks, and checks that nothing is left.
    pub(super) async fn finish(self) {
        for DiskStatus { volume, .. } in self.disks.list().await.unwrap() {
            self.wait_until_unused(&volume).await;
            self.disks.delete(&volume.disk).await.unwrap();
            self.disks.delete(&volume.disk).await.unwrap();
            let name = format!("hearth-disk-{}", volume.disk);
            assert!(self.cluster.client.inspect_volume(&name).await.is_err());
        }
        eventually("no copy and no helper is left", || async {
            let _ = std::fs::remove_dir(self.dir("tmp"));
            let is_empty = self.dir("").read_dir().unwrap().next().is_none();
            (is_empty && self.cluster.sandboxes().await.is_empty()).then_some(())
        })
        .await;
        self.setup.stop.cancel();
        self.setup.tasks.close();
        self.setup.tasks.wait().await;
        self.cluster.finish().await;
    }
}

pub(super) fn with_volumes(function: &Arc<Function>, mounts: &[&VolumeMount]) -> LaunchSpec {
    LaunchSpec {
        volumes: mounts.iter().copied().cloned().collect(),
        ..spec(function)
    }
}

pub(super) fn stream_of(archive: &[u8]) -> DiskArchive {
    stream::iter([Ok(Bytes::copy_from_slice(archive))]).boxed()
}

/// Runs a script in a directory of this machine, and returns its output.
pub(super) fn on_machine(dir: &Path, script: &str) -> Vec<u8> {
    let output = Command::new("sh")
        .args(["-ec", script])
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// The same, after GNU tar has unpacked an archive there.
pub(super) fn in_archive(archive: &[u8], script: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("a.tar"), archive).unwrap();
    let output = on_machine(
        dir.path(),
        &format!("mkdir a; cd a; tar --numeric-owner -xf ../a.tar; {script}"),
    );
    String::from_utf8_lossy(&output).trim().to_owned()
}

#[track_caller]
pub(super) fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, Error>, text: &str) {
    assert_matches!(
        &outcome,
        Err(Error::Volume { why }) if why.contains(text),
        "{text}: {outcome:?}"
    );
}
