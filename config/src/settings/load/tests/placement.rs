//! A node's zone, labels and CPU count.

use serde_json::json;

use super::{load, refused};

#[test]
fn labels_of_all_sources_are_merged() {
    let file =
        "[node]\nzone = \"eu-1a\"\nprocessors = 2\nlabels = { disk = \"hdd\", rack = \"r1\" }";
    let variables = [("HEARTH_NODE__LABELS__GPU", "true")];
    let flags = [("node.labels", json!({"disk": "ssd", "a.b/c": "1"}))];
    let settings = load(file, &variables, &flags).unwrap();
    let printed = load(&settings.to_toml(), &[], &[]).unwrap();
    for node in [settings.node, printed.node] {
        assert_eq!(
            json!(node.labels),
            json!({"a.b/c": "1", "disk": "ssd", "gpu": "true", "rack": "r1"})
        );
        assert_eq!(node.zone.as_deref(), Some("eu-1a"));
        assert_eq!(node.processors, Some(2.0));
    }
}

#[test]
fn malformed_zone_label_and_processors_are_refused() {
    for (line, found, expected) in [
        ("zone = \"a b\"", "node.zone is \"a b\"", "1 to 63 letters"),
        ("processors = 0", "node.processors is 0", "0.01 to 100000"),
        ("labels.gpu = true", "node.labels.gpu is true", "a string"),
        ("labels.GPU = \"a\"", "\"GPU\" = \"a\"", "lower case"),
    ] {
        let message = refused(&format!("[node]\n{line}"), &[], &[]);
        assert!(
            message.contains(found) && message.contains(expected),
            "{message}"
        );
    }
}
