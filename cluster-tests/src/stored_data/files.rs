//! Saves and restores the files of a fixture.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{Backend, EXPORT_DIR, Expected, Fixture, Release, backups_dir, data_dir};
use crate::api::{client, send};
use crate::engine::find_program;
use crate::etcd::Etcd;
use crate::sandbox::Sandbox;
use crate::wait::until;

const EXPECTED: &str = "expected.json";
const DATA: &str = "data.tar.gz";
const BACKUPS: &str = "backups.tar.gz";
/// The archive of [`EXPORT_DIR`].
const EXPORT: &str = "export.tar.gz";
/// The archive of [`SNAPSHOT`].
const ETCD: &str = "etcd.tar.gz";
/// A snapshot of etcd. It keeps the revisions, to which the node's copies and the positions in groups refer.
const SNAPSHOT: &str = "etcd.db";
/// The keys of etcd, which the two oldest fixtures have instead of a snapshot.
const KEYS: &str = "keys.json";

/// How long the kernel may take to unmount a volume on a busy machine.
const UNMOUNTED: Duration = Duration::from_secs(30);

/// One key of etcd.
#[derive(Debug, Deserialize)]
struct EtcdRecord {
    key: String,
    #[serde(flatten)]
    value: EtcdValue,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum EtcdValue {
    Text(String),
    Base64(String),
}

impl Fixture {
    /// Locks the fixture against other tests until the returned file is dropped. Two nodes using the same fixture would
    /// have conflicting bridge and container names.
    ///
    /// # Panics
    /// If the fixture cannot be read.
    pub fn lock(self) -> File {
        let file = File::open(self.dir().join(EXPECTED));
        let file = file.expect("open the stored responses");
        file.lock().expect("lock the stored responses");
        file
    }

    /// Reads the responses of the old node.
    ///
    /// # Panics
    /// When it cannot be read.
    pub fn expected(self) -> Expected {
        read(&self.dir().join(EXPECTED))
    }

    /// Creates a data directory with the stored files.
    ///
    /// # Panics
    /// When they cannot be read or written.
    pub fn restore_files(self, data: &Path) {
        fs::create_dir_all(data).expect("make the data folder");
        // The first release had everything in etcd.
        if self.backend == Backend::Embedded || self.has(Release::Packages) {
            unpack(&self.dir().join(DATA), data);
        }
        if self.has(Release::Packages) {
            install_busybox(data);
        }
    }

    /// Fills [`backups_dir`], if the fixture has a backup.
    ///
    /// # Panics
    /// If the files cannot be read or written.
    pub fn restore_backups(self, cluster: &Sandbox) {
        if self.has_backup() {
            unpack(&self.dir().join(BACKUPS), &backups_dir(cluster));
        }
    }

    /// Unpacks the files of `hearth export`.
    ///
    /// # Panics
    /// If the fixture has no export.
    pub fn restore_export(self, cluster: &Sandbox) {
        unpack(&self.dir().join(EXPORT), cluster.dir());
    }

    /// Fills the cluster's etcd, if the fixture uses one.
    ///
    /// # Panics
    /// If the fixture cannot be read, or etcd rejects it.
    pub async fn restore_etcd(self, cluster: &mut Sandbox) {
        if self.backend == Backend::Embedded {
            return;
        }
        let keys = self.dir().join(KEYS);
        if keys.exists() {
            write_to_etcd(cluster.etcd(), read(&keys)).await;
        } else {
            unpack(&self.dir().join(ETCD), cluster.dir());
            let snapshot = cluster.dir().join(SNAPSHOT);
            cluster.etcd_mut().replace(Some(&snapshot)).await;
        }
    }

    /// Replaces the fixture below `root` with the data of this cluster's stopped node, and with its responses.
    ///
    /// # Panics
    /// When it cannot be read or written.
    pub async fn save(self, root: &Path, cluster: &Sandbox, expected: &Expected) {
        let dir = self.dir_in(root);
        if dir.exists() {
            fs::remove_dir_all(&dir).expect("remove the previous fixture");
        }
        fs::create_dir_all(&dir).expect("make the directory of the stored data");
        let text = serde_json::to_string_pretty(expected).expect("the value can be serialized");
        fs::write(dir.join(EXPECTED), text + "\n").expect("write the responses");

        let data = data_dir(cluster);
        for disk in entries(&data.join("volumes")) {
            if !disk.ends_with("tmp") {
                make_sparse(&disk.join("image")).await;
            }
        }
        replace_busybox(&data, &[]);
        pack(&dir.join(DATA), &data, ".");
        if self.has_backup() {
            pack(&dir.join(BACKUPS), &backups_dir(cluster), ".");
        }
        if self.has(Release::DomainOptions) {
            pack(&dir.join(EXPORT), cluster.dir(), EXPORT_DIR);
        }
        if self.backend == Backend::Etcd {
            let snapshot = cluster.dir().join(SNAPSHOT).display().to_string();
            cluster
                .etcd()
                .etcdctl(&["snapshot", "save", &snapshot])
                .await;
            pack(&dir.join(ETCD), cluster.dir(), SNAPSHOT);
        }
    }

    fn dir(self) -> PathBuf {
        self.dir_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored_data"))
    }

    fn dir_in(self, root: &Path) -> PathBuf {
        root.join(self.release.commit()).join(self.backend_name())
    }
}

/// Copies this machine's busybox into the image of a stopped node. The stored image has an empty file in its place.
///
/// # Panics
/// If busybox is not installed.
pub fn install_busybox(data: &Path) {
    let busybox = find_program("busybox").expect("make deps installs busybox-static");
    replace_busybox(data, &fs::read(busybox).expect("read busybox"));
}

fn replace_busybox(data: &Path, content: &[u8]) {
    for layer in entries(&data.join("images/layers")) {
        fs::write(layer.join("busybox"), content).expect("replace busybox");
    }
    // These record the size of the previous file. The node creates them again.
    for shifted in entries(&data.join("images/shifted")) {
        fs::remove_dir_all(shifted).expect("remove a shifted layer");
    }
}

/// The paths in a directory, which may be missing.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten();
    entries
        .map(|entry| entry.expect("read the directory").path())
        .collect()
}

/// Frees the preallocated blocks of a volume's disk, as soon as the kernel has unmounted it.
async fn make_sparse(image: &Path) {
    until("the volume is unmounted", UNMOUNTED, || async {
        run(Command::new("losetup").arg("--associated").arg(image)).is_empty()
    })
    .await;
    run(Command::new("fallocate").arg("--dig-holes").arg(image));
}

fn pack(archive: &Path, dir: &Path, name: &str) {
    run(tar(archive, dir).args(["--create", "--sparse", name]));
}

fn unpack(archive: &Path, dir: &Path) {
    fs::create_dir_all(dir).expect("make a directory");
    run(tar(archive, dir).arg("--extract"));
}

fn tar(archive: &Path, dir: &Path) -> Command {
    let mut command = Command::new("tar");
    // Without its extended attributes, a node takes its images for damaged.
    command.args([
        "--gzip",
        "--numeric-owner",
        "--xattrs",
        "--xattrs-include=trusted.*",
    ]);
    command
        .arg("--file")
        .arg(archive)
        .arg("--directory")
        .arg(dir);
    command
}

/// Runs a command that must succeed, and returns its output.
fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {output:?}");
    output.stdout
}

fn read<T: DeserializeOwned>(path: &Path) -> T {
    let text = fs::read_to_string(path);
    let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

async fn write_to_etcd(etcd: &Etcd, records: Vec<EtcdRecord>) {
    let client = client();
    let url = format!("{}/v3/kv/put", etcd.url());
    for record in records {
        let value = match record.value {
            EtcdValue::Text(text) => BASE64.encode(text),
            EtcdValue::Base64(bytes) => bytes,
        };
        let put = json!({ "key": BASE64.encode(record.key), "value": value });
        let answer = send(client.post(&url).json(&put)).await;
        let answer = answer.expect("etcd answers");
        assert!(answer.is_ok(), "{put}: {answer:?}");
    }
}
