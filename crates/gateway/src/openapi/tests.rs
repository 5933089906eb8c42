use std::collections::BTreeSet;
use std::path::Path;

use super::*;

/// docs/openapi.json is what the node serves, byte for byte. `HEARTH_REGENERATE=1` writes it.
#[test]
fn openapi_file_in_docs_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi.json");
    if std::env::var_os("HEARTH_REGENERATE").is_some() {
        std::fs::write(&path, &*JSON).unwrap();
    }
    let file = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        file == *JSON,
        "docs/openapi.json is not what the code describes: HEARTH_REGENERATE=1 cargo nextest run -p gateway -E 'test(openapi)'"
    );
}

#[test]
fn generators_find_the_uploads_and_the_keys_of_events() {
    let document: serde_json::Value = serde_json::from_str(&JSON).unwrap();
    let paths = &document["paths"];
    for (path, method) in [
        ("/v1/images", "post"),
        ("/v1/images/blobs/{sha256}", "put"),
        ("/v1/spaces/{space}/archives/{sha256}", "put"),
        ("/v1/spaces/{space}/blobs/{sha256}", "put"),
    ] {
        let content = &paths[path][method]["requestBody"]["content"];
        let schema = &content["application/octet-stream"]["schema"];
        assert_eq!(schema["format"], "binary", "{path}");
    }
    let parameters = paths["/"]["post"]["parameters"].as_array().unwrap();
    for name in ["idempotency-key", "ce-partitionkey"] {
        assert!(
            parameters.iter().any(|known| known["name"] == name),
            "{name}"
        );
    }
}

#[test]
fn every_operation_has_unique_id_and_summary() {
    let mut document = document();
    let mut names = BTreeSet::new();
    for (path, item) in &mut document.paths.paths {
        let servers = item.servers.clone().unwrap_or_default();
        assert!(!servers.is_empty(), "{path}");
        for operation in operations(item) {
            let name = operation.operation_id.clone().unwrap_or_default();
            let summary = operation.summary.clone().unwrap_or_default();
            assert!(
                !summary.is_empty() && !summary.contains('\n'),
                "{path} {name}: {summary:?}"
            );
            let tags = operation.tags.clone().unwrap_or_default();
            assert_eq!(tags.len(), 1, "{path} {name}");
            assert!(
                operation
                    .responses
                    .responses
                    .keys()
                    .any(|status| status.starts_with(['2', '3'])),
                "{path} {name}"
            );
            assert!(
                names.insert(name.clone()),
                "{path}: there are two of {name}"
            );
        }
    }
    assert!(names.len() > 40, "{names:?}");
}

/// A dangling reference breaks client generators.
#[test]
fn every_schema_reference_resolves() {
    let json: serde_json::Value = serde_json::from_str(&JSON).unwrap();
    let mut references = BTreeSet::new();
    collect(&json, &mut references);
    assert!(references.len() > 20, "{references:?}");
    for reference in references {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(json.pointer(pointer).is_some(), "{reference}");
    }
}

fn collect(value: &serde_json::Value, references: &mut BTreeSet<String>) {
    match value {
        serde_json::Value::Object(members) => {
            if let Some(reference) = members.get("$ref").and_then(|value| value.as_str()) {
                references.insert(reference.to_owned());
            }
            members
                .values()
                .for_each(|value| collect(value, references));
        }
        serde_json::Value::Array(items) => items.iter().for_each(|item| collect(item, references)),
        _ => {}
    }
}
