//! Data that nodes of earlier releases stored, in `tests/stored_data/`. `scripts/stored-data.sh` creates it, and
//! `tests/system/stored_data.rs` opens it.
//!
//! Both start their node with this module, so that the settings are the same.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use reqwest::{Client, Method};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::api::{client, send};
use crate::engine::find_program;
use crate::etcd::Etcd;
use crate::node::{Node, NodeOptions};
use crate::sandbox::{Builder, Sandbox};

/// The commit of the first release, which had neither zip packages nor the native runtime.
pub const FIRST_RELEASE: &str = "1abd78f";

/// The cluster secret, which seals the stored secrets.
const CLUSTER_SECRET: &str = "the secret of the cluster whose data is stored";

/// The retention of all records: longer than the data will be used, but not back to before 1970.
const KEPT: &str = "50years";

/// The directory, below the node's `TMPDIR`, where the function `collect` writes its events. It fails while the directory is
/// missing.
pub const RECEIVED: &str = "received";

/// The data of one node.
#[derive(Debug, Clone, Copy)]
pub struct Fixture<'a> {
    /// The commit of the release that wrote the data.
    pub release: &'a str,
    /// Where the node stored its records and queue.
    pub backend: Backend,
}

/// The backend of a node's records and queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// The node's data directory.
    Embedded,
    /// In etcd.
    Etcd,
}

/// The responses of the old node, and credentials that only its clients got.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Expected {
    /// Responses to `GET` requests of the config API, by their paths.
    pub answers: BTreeMap<String, Value>,
    /// Credentials of a user.
    pub user: Credentials,
    /// An `Idempotency-Key` and its execution, which is queued.
    pub waiting: (String, String),
    /// The queued events, all for the function `collect`.
    pub queued: Vec<Value>,
    /// The first dead letter.
    pub dead_letter: String,
}

/// The credentials of a user.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Credentials {
    /// The email address.
    pub email: String,
    /// The password.
    pub password: String,
    /// The refresh token of a session.
    pub refresh_token: String,
    /// An API key.
    pub api_key: String,
    /// The id of an access key.
    pub access_key_id: String,
    /// The secret of the access key.
    pub secret_access_key: String,
    /// The list of the user's keys.
    pub keys: Value,
}

/// One key of etcd.
#[derive(Debug, Serialize, Deserialize)]
pub struct EtcdRecord {
    key: String,
    #[serde(flatten)]
    value: EtcdValue,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum EtcdValue {
    Text(String),
    Base64(String),
}

impl Fixture<'_> {
    /// Whether the fixture includes zip packages and an imported image.
    pub fn has_code(self) -> bool {
        self.release != FIRST_RELEASE
    }

    /// The id of the cluster, which is part of the keys in etcd, and of the names of the bridges of containers.
    pub fn cluster_id(self) -> String {
        if !self.has_code() {
            return "stored".to_owned();
        }
        format!("stored-{}-{}", self.release, self.backend_name())
    }

    /// Configures a cluster without nodes.
    pub fn cluster(self) -> Builder {
        // Earlier releases refuse the setting `node.processors`.
        let mut builder = Sandbox::builder()
            .detect_processors()
            .auth_required()
            .env("HEARTH_CLUSTER__ID", &self.cluster_id())
            .env("HEARTH_OUTBOUND__ALLOW", "[\"127.0.0.1\"]")
            .env("HEARTH_QUEUE__MAX_AGE", KEPT)
            .env("HEARTH_QUEUE__DEAD_AGE_MAX", KEPT)
            .env("HEARTH_EXECUTIONS__KEEP_AGE_MAX", KEPT)
            .env("HEARTH_EXECUTIONS__KEY_WINDOW", KEPT)
            .env("HEARTH_AUTH__REFRESH_TTL", KEPT);
        if self.has_code() {
            builder = builder
                .env("HEARTH_CONTAINERS__RUNTIME", "native")
                .env("HEARTH_CONTAINERS__SPARE_SANDBOXES", "0");
        }
        match self.backend {
            Backend::Embedded => builder.embedded(),
            Backend::Etcd => builder,
        }
    }

    /// Starts the only node of such a cluster, and waits until it is ready.
    ///
    /// # Panics
    /// When it does not get ready.
    pub async fn start_node(self, cluster: &Sandbox) -> Node {
        self.start_node_with(cluster, None).await
    }

    /// Like [`Fixture::start_node`], but overrides the sandbox's store URL.
    ///
    /// # Panics
    /// If the node does not become ready.
    pub async fn start_node_with(self, cluster: &Sandbox, store_url: Option<String>) -> Node {
        let text = |path: &Path| path.to_str().expect("a path of text").to_owned();
        let node = cluster.add_node(NodeOptions {
            secret_file: Some(write_secret(cluster.dir())),
            data_dir: Some(data_dir(cluster)),
            store_url,
            env: vec![("TMPDIR".to_owned(), text(cluster.dir()))],
            ..NodeOptions::default()
        });
        cluster.wait_settled().await;
        node
    }

    /// The settings of its node as `KEY=VALUE`, for `hearth cluster init`. Writes the cluster's secret into `dir`.
    ///
    /// # Panics
    /// When that fails.
    pub fn settings(self, dir: &Path) -> Vec<String> {
        let retentions = [
            "queue.max_age",
            "queue.dead_age_max",
            "executions.keep_age_max",
            "executions.key_window",
            "auth.refresh_ttl",
        ];
        let mut settings = retentions.map(|key| format!("{key}={KEPT}")).to_vec();
        settings.push(format!("cluster.id={}", self.cluster_id()));
        settings.push(format!(
            "cluster.secret_file={}",
            write_secret(dir).display()
        ));
        settings
    }

    /// Locks the fixture against other tests until the returned file is dropped. Two nodes using the same fixture would
    /// have conflicting bridge and container names.
    ///
    /// # Panics
    /// If the fixture cannot be read.
    pub fn lock(self) -> std::fs::File {
        let file = std::fs::File::open(self.dir().join("expected.json"));
        let file = file.expect("open the stored responses");
        file.lock().expect("lock the stored responses");
        file
    }

    /// Reads the responses of the old node.
    ///
    /// # Panics
    /// When it cannot be read.
    pub fn expected(self) -> Expected {
        read(&self.dir().join("expected.json"))
    }

    /// Copies the stored data to where a node of this cluster reads it.
    ///
    /// # Panics
    /// When it cannot be read or written.
    pub async fn restore(self, cluster: &Sandbox) {
        self.restore_files(&data_dir(cluster));
        if self.backend == Backend::Etcd {
            let records: Vec<EtcdRecord> = read(&self.dir().join("keys.json"));
            write_to_etcd(cluster.etcd(), records).await;
        }
    }

    /// Creates a data directory with the stored files.
    ///
    /// # Panics
    /// When they cannot be read or written.
    pub fn restore_files(self, data: &Path) {
        std::fs::create_dir_all(data).expect("make the data folder");
        if !self.saved_files().is_empty() {
            let archive = self.dir().join("data.tar.gz");
            tar(&["--extract", "--gzip"], &archive, data, &[]);
        }
        if self.has_code() {
            // The stored image has an empty file in its place.
            let busybox = find_program("busybox").expect("make deps installs busybox-static");
            for layer in data
                .join("images/layers")
                .read_dir()
                .expect("it has layers")
            {
                let file = layer.expect("read the directory").path().join("busybox");
                std::fs::copy(&busybox, file).expect("copy busybox");
            }
        }
    }

    /// Replaces the stored data with that of this cluster's stopped node, and with its responses.
    ///
    /// # Panics
    /// When it cannot be read or written.
    pub async fn save(self, cluster: &Sandbox, expected: &Expected) {
        let dir = self.dir();
        std::fs::create_dir_all(&dir).expect("make the directory of the stored data");
        write(&dir.join("expected.json"), expected);
        let files = self.saved_files();
        if !files.is_empty() {
            let options = ["--create", "--gzip", "--owner=0", "--group=0"];
            tar(
                &options,
                &dir.join("data.tar.gz"),
                &data_dir(cluster),
                files,
            );
        }
        if self.backend == Backend::Etcd {
            write(
                &dir.join("keys.json"),
                &read_from_etcd(cluster.etcd()).await,
            );
        }
    }

    /// The part of the data directory that is kept. Its copies of records belong to one etcd, and the keys go to a new one.
    fn saved_files(self) -> &'static [&'static str] {
        match self.backend {
            Backend::Embedded => &["."],
            Backend::Etcd if self.has_code() => &["images", "packages"],
            Backend::Etcd => &[],
        }
    }

    fn backend_name(self) -> &'static str {
        match self.backend {
            Backend::Embedded => "embedded",
            Backend::Etcd => "etcd",
        }
    }

    fn dir(self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/stored_data")
            .join(self.release)
            .join(self.backend_name())
    }
}

/// The directory for the events of the function `collect`. The test has to create it.
pub fn received_dir(cluster: &Sandbox) -> PathBuf {
    cluster.dir().join(RECEIVED)
}

/// The command of the function `collect`. A file is complete when its name ends in `.json`.
pub fn collect_command() -> [String; 3] {
    let script = format!(
        "file=$(mktemp \"$TMPDIR/{RECEIVED}/XXXXXXXX\") && cat >\"$file\" && mv \"$file\" \"$file.json\""
    );
    ["sh".to_owned(), "-c".to_owned(), script]
}

/// The data directory of the node.
pub fn data_dir(cluster: &Sandbox) -> PathBuf {
    cluster.dir().join("stored")
}

fn write_secret(dir: &Path) -> PathBuf {
    let file = dir.join("stored-secret");
    std::fs::write(&file, CLUSTER_SECRET).expect("write the cluster's secret");
    file
}

fn tar(options: &[&str], archive: &Path, dir: &Path, files: &[&str]) {
    let mut command = Command::new("tar");
    command.args(options).arg("--file").arg(archive);
    command.arg("--directory").arg(dir).args(files);
    let output = command.output().expect("run tar");
    assert!(output.status.success(), "{command:?}: {output:?}");
}

fn read<T: for<'de> Deserialize<'de>>(path: &Path) -> T {
    let text = std::fs::read_to_string(path);
    let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn write(path: &Path, value: &impl Serialize) {
    let mut text = serde_json::to_string_pretty(value).expect("the value can be serialized");
    text.push('\n');
    std::fs::write(path, text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

/// Reads all keys, in the order of their last changes.
async fn read_from_etcd(etcd: &Etcd) -> Vec<EtcdRecord> {
    // These bounds select all keys.
    let all = BASE64.encode([0]);
    let range = json!({
        "key": all, "range_end": all, "sort_order": "ASCEND", "sort_target": "MOD",
    });
    let answer = call_etcd(&client(), etcd, "range", &range).await;
    let records = answer["kvs"].as_array().expect("etcd has keys");
    records.iter().map(EtcdRecord::of).collect()
}

async fn write_to_etcd(etcd: &Etcd, records: Vec<EtcdRecord>) {
    let client = client();
    for record in records {
        let value = match record.value {
            EtcdValue::Text(text) => BASE64.encode(text),
            EtcdValue::Base64(bytes) => bytes,
        };
        let put = json!({ "key": BASE64.encode(record.key), "value": value });
        call_etcd(&client, etcd, "put", &put).await;
    }
}

async fn call_etcd(client: &Client, etcd: &Etcd, what: &str, body: &Value) -> Value {
    let url = format!("{}/v3/kv/{what}", etcd.url());
    let answer = send(client.request(Method::POST, url).json(body)).await;
    let answer = answer.expect("etcd answers");
    assert!(answer.is_ok(), "{what}: {answer:?}");
    answer.json()
}

impl EtcdRecord {
    fn of(record: &Value) -> Self {
        let encoded = |name: &str| record[name].as_str().unwrap_or_default().to_owned();
        let bytes = |name: &str| BASE64.decode(encoded(name)).expect("etcd writes base64");
        Self {
            key: String::from_utf8(bytes("key")).expect("keys are text"),
            value: match String::from_utf8(bytes("value")) {
                Ok(text) => EtcdValue::Text(text),
                Err(_) => EtcdValue::Base64(encoded("value")),
            },
        }
    }
}
