//! Lists and removes the containers and bridges of a node's native runtime.

use std::path::Path;
use std::process::Command;

use protocol::InstanceKey;

/// The ids of the containers in a node's data directory, spares included.
pub fn containers(data_dir: &Path) -> Vec<String> {
    let entries = data_dir.join("containers").read_dir().into_iter().flatten();
    entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .collect()
}

/// The names of a cluster's bridges.
pub fn bridges(cluster: &str) -> [String; 2] {
    ["open", "internal"].map(|kind| {
        let hash = InstanceKey::hash([kind, cluster].map(str::as_bytes)).to_string();
        format!("hthn{}", &hash[..11])
    })
}

/// Removes the containers that a killed node left, and the bridges of its cluster.
pub fn remove_all(data_dir: &Path, cluster: &str) {
    let dir = data_dir.join("containers");
    if !dir.exists() {
        return;
    }
    // This runtime starts nothing, so any file will do as its init binary.
    if let Ok(runtime) = container::Runtime::open(&dir, Path::new("/bin/sh"), "") {
        drop(runtime.recover::<serde_json::Value>());
    }
    for bridge in bridges(cluster) {
        // Most tests need only one of the bridges.
        let _ = Command::new("ip")
            .args(["link", "delete", &bridge])
            .output();
    }
}
