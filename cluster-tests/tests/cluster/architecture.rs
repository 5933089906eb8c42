//! Checks the dependencies of our crates with `cargo metadata`: they only point left, and certain third-party crates may only be
//! used by their owners. Also checks rules that apply to the source of all crates.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

/// Our crates from left to right: each may depend on those in earlier groups, but not on those in its own.
const GROUPS: &[&[&str]] = &[
    &["boxed-async", "xchacha"],
    &["protocol", "sigv4", "http-client", "test-servers"],
    &["support", "peer-requests"],
    &["config", "http1"],
    &["store"],
    &[
        "vault",
        "oidc",
        "log-store",
        "container-images",
        "blob-store",
        "container-runtime",
    ],
    &[
        "cluster",
        "providers",
        "queue",
        "plugins",
        "accounts",
        "alerts",
        "backups",
        "certificates",
        "limits",
        "scaling",
        "machines",
    ],
    &["catalog"],
    &["releases"],
    &["actors"],
    &["workflows", "volumes"],
    &["background"],
    &["monitor"],
    &["doctor"],
    &["gateway-core"],
    &["gateway-admin", "gateway-ingress", "gateway-lambda"],
    &["gateway"],
    &["hearth"],
];

/// Dependencies to the left that are forbidden nevertheless.
const NEVER: &[(&str, &str)] = &[
    ("catalog", "cluster"),
    ("catalog", "providers"),
    ("catalog", "queue"),
    ("catalog", "plugins"),
    ("actors", "queue"),
    ("actors", "plugins"),
    ("background", "providers"),
    ("workflows", "providers"),
    ("gateway-core", "providers"),
    ("gateway-admin", "providers"),
    ("gateway-ingress", "providers"),
    ("gateway-lambda", "providers"),
    ("gateway", "providers"),
];

/// The allowed dependencies of our crates outside that order.
const BESIDE: &[(&str, &[&str])] = &[
    ("manifest", &["protocol", "support"]),
    (
        "cli",
        &["protocol", "scaling", "support", "http-client", "manifest"],
    ),
    (
        "contracts",
        &["protocol", "support", "config", "http1", "providers"],
    ),
    ("plugins-wasm", &["support", "config", "plugins"]),
    (
        "providers-local",
        &[
            "protocol",
            "support",
            "config",
            "http-client",
            "vault",
            "container-images",
            "blob-store",
            "container-runtime",
            "providers",
            "contracts",
        ],
    ),
    (
        "providers-remote",
        &[
            "protocol",
            "support",
            "config",
            "http1",
            "http-client",
            "providers",
        ],
    ),
    (
        "cluster-tests",
        &["container-runtime", "protocol", "support", "test-servers"],
    ),
    (
        "benchmark",
        &["cluster-tests", "container-runtime", "protocol", "support"],
    ),
    (
        "fuzz",
        &[
            "protocol",
            "config",
            "http1",
            "sigv4",
            "container-images",
            "blob-store",
            "cluster",
            "manifest",
        ],
    ),
];

/// Further allowed dependencies of crates in that order. Only the node names backends, so that a change to one rebuilds nothing else.
const BESIDES: &[(&str, &str)] = &[
    ("hearth", "cli"),
    ("hearth", "providers-local"),
    ("hearth", "providers-remote"),
    ("hearth", "plugins-wasm"),
    // Only for its tests.
    ("gateway", "plugins-wasm"),
];

/// Third-party crates, and our crates that may depend on them.
const OWNERS: &[(&str, &[&str])] = &[
    (
        "seccompiler",
        &["container-runtime", "fuzz", "cluster-tests"],
    ),
    ("webpki-root-certs", &["http-client"]),
    ("jsonwebtoken", &["oidc"]),
    ("oauth2", &["oidc"]),
    ("age", &["backups", "cluster-tests"]),
    ("ractor", &["actors"]),
    ("async-nats", &["queue"]),
    ("etcd-client", &["store", "queue", "machines"]),
    ("chitchat", &["cluster"]),
    ("async-trait", &["cluster"]),
    ("instant-acme", &["certificates"]),
    ("backon", &["support"]),
    ("bollard", &["providers-local"]),
    ("aws-config", &["providers-remote"]),
    ("aws-credential-types", &["providers-remote"]),
    ("aws-sigv4", &["providers-remote"]),
    (
        "axum",
        &["gateway", "gateway-core", "gateway-admin", "gateway-lambda"],
    ),
    (
        "http",
        &[
            "http1",
            "sigv4",
            "oidc",
            "cluster",
            "certificates",
            "providers",
            "contracts",
            "providers-local",
            "providers-remote",
            "gateway",
            "gateway-core",
            "gateway-admin",
            "gateway-ingress",
            "gateway-lambda",
            "hearth",
            "cluster-tests",
            "benchmark",
            "fuzz",
        ],
    ),
    ("wasmtime", &["plugins-wasm"]),
    ("croner", &["protocol"]),
    ("jiff", &["protocol"]),
];

#[test]
fn crate_dependencies_point_only_left() {
    let metadata = metadata();
    let ours = ours(&metadata);
    let mut wrong = Vec::new();
    for (name, named) in &ours {
        for dependency in named.iter().filter(|named| ours.contains_key(*named)) {
            if !may_name(name, dependency) {
                wrong.push(format!("{name} -> {dependency}"));
            }
        }
    }
    assert!(wrong.is_empty(), "these point the wrong way: {wrong:#?}");
    // Shown with --no-capture.
    for (name, named) in &ours {
        let of_ours: Vec<_> = named
            .iter()
            .filter(|named| ours.contains_key(*named))
            .collect();
        println!("{name} -> {of_ours:?}");
    }
}

#[test]
fn third_party_crates_are_used_only_by_owners() {
    let metadata = metadata();
    let mut wrong = Vec::new();
    for (name, named) in ours(&metadata) {
        for &(dependency, owners) in OWNERS {
            if named.contains(dependency) && !owners.contains(&name.as_str()) {
                wrong.push(format!(
                    "{name} -> {dependency}, which belongs under {owners:?}"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_crate_is_listed_in_dependency_order() {
    let metadata = metadata();
    let placed: BTreeSet<_> = GROUPS
        .iter()
        .copied()
        .flatten()
        .copied()
        .chain(BESIDE.iter().map(|(name, _)| *name))
        .collect();
    let unplaced: Vec<_> = ours(&metadata)
        .into_keys()
        .filter(|name| !placed.contains(name.as_str()))
        .collect();
    assert!(
        unplaced.is_empty(),
        "add these crates to the lists of this test: {unplaced:?}"
    );
}

/// Only `hearth`, in node/, enables backends, so that its features determine what the binary contains.
#[test]
fn only_node_enables_backend_features() {
    let metadata = metadata();
    let backends = [
        "docker",
        "native",
        "process",
        "http",
        "jetstream",
        "aws",
        "azure",
        "gcloud",
        "openwhisk",
    ];
    let mut wrong = Vec::new();
    for package in workspace(&metadata).filter(|package| package.name.as_str() != "hearth") {
        let runtime = package
            .dependencies
            .iter()
            .filter(|dependency| dependency.kind == DependencyKind::Normal);
        let has_backends = ["providers-local", "providers-remote", "queue"];
        for dependency in
            runtime.filter(|dependency| has_backends.contains(&dependency.name.as_str()))
        {
            let on: Vec<_> = dependency
                .features
                .iter()
                .filter(|on| backends.contains(&on.as_str()))
                .collect();
            if dependency.uses_default_features || !on.is_empty() {
                let from = &package.name;
                let to = &dependency.name;
                wrong.push(format!("{from} -> {to} with {on:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Any other client would have its own rules for the proxy, for users' URLs and for root certificates.
#[test]
fn only_http_client_builds_clients() {
    let constructors = [
        "Client::builder",
        "Client::new()",
        "Client::default",
        "ClientBuilder::new",
        "ClientBuilder::default",
        "reqwest::get",
        "blocking::get",
    ];
    let exempt = ["http-client", "cluster-tests", "benchmark"];
    let metadata = metadata();
    let mut paths: Vec<_> = workspace(&metadata)
        .filter(|package| !exempt.contains(&package.name.as_str()))
        .filter(|package| {
            package
                .dependencies
                .iter()
                .any(|dependency| dependency.name == "reqwest")
        })
        .map(|package| package.manifest_path.with_file_name("src"))
        .collect();
    assert!(!paths.is_empty());
    while let Some(path) = paths.pop() {
        if matches!(path.file_stem(), Some("tests" | "system")) {
            continue;
        }
        if let Ok(entries) = path.read_dir_utf8() {
            paths.extend(entries.map(|entry| entry.unwrap().into_path()));
        } else if path.extension() == Some("rs") {
            let text = fs::read_to_string(&path).unwrap();
            let found = constructors.iter().find(|name| text.contains(**name));
            assert_eq!(found, None, "{path} must use http_client::build");
        }
    }
}

/// Times that records carry come from `support::clock`. These files compare with programs of the machine, or with other services.
#[test]
fn only_listed_files_read_the_clock_of_the_machine() {
    let allowed = [
        "/support/",
        "/cli/",
        "/providers",
        "/contracts/",
        "/container-images/",
        "/http1/",
        "/faults/",
        "/instances/journal.rs",
        "/actors/src/executor.rs",
        "/machines/src/layout.rs",
        "/machines/src/agent/maintenance.rs",
        "/accounts/src/recovery.rs",
        "/log-store/src/store.rs",
        "/move_to_etcd/check.rs",
    ];
    let metadata = metadata();
    let mut paths: Vec<_> = workspace(&metadata)
        .filter(|package| !["cluster-tests", "benchmark", "fuzz"].contains(&package.name.as_str()))
        .map(|package| package.manifest_path.with_file_name("src"))
        .collect();
    assert!(!paths.is_empty());
    while let Some(path) = paths.pop() {
        let name = format!("/{}", path.strip_prefix(&metadata.workspace_root).unwrap());
        if matches!(path.file_stem(), Some("tests" | "conformance"))
            || allowed.iter().any(|part| name.contains(part))
        {
            continue;
        }
        if let Ok(entries) = path.read_dir_utf8() {
            paths.extend(entries.map(|entry| entry.unwrap().into_path()));
        } else if path.extension() == Some("rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("mod tests {").next().unwrap();
            assert!(
                !code.contains("SystemTime::now"),
                "{name} must use support::clock"
            );
        }
    }
}

/// CI skips tests with these prefixes, and a test about a long input gets one easily by accident.
#[test]
fn only_listed_unit_tests_are_left_out_of_ci() {
    let listed = BTreeSet::from([
        "long_backup_after_other_damage_restores",
        "long_random_crashes_lose_nothing",
        "long_remote_engine_disks_are_shared_and_named",
        "long_search_in_a_million_lines_takes_under_a_second",
        "repeat_queue_in_nats_loses_nothing_wherever_it_is_killed",
    ]);
    let metadata = metadata();
    let mut paths: Vec<_> = workspace(&metadata)
        .filter(|package| package.name.as_str() != "cluster-tests")
        .flat_map(|package| ["src", "tests"].map(|dir| package.manifest_path.with_file_name(dir)))
        .collect();
    let mut skipped = BTreeSet::new();
    while let Some(path) = paths.pop() {
        if let Ok(entries) = path.read_dir_utf8() {
            paths.extend(entries.map(|entry| entry.unwrap().into_path()));
        } else if path.extension() == Some("rs") {
            let text = fs::read_to_string(&path).unwrap();
            let is_skipped = |name: &&str| name.starts_with("long_") || name.starts_with("repeat_");
            skipped.extend(test_names(&text).filter(is_skipped).map(str::to_owned));
        }
    }
    assert_eq!(
        skipped.iter().map(String::as_str).collect::<BTreeSet<_>>(),
        listed,
        "rename the test, or list it here if CI should skip it"
    );
}

/// The names of the functions that follow a test attribute.
fn test_names(source: &str) -> impl Iterator<Item = &str> {
    let plain = source.split("#[test]").skip(1);
    let asynchronous = source.split("#[tokio::test").skip(1);
    plain.chain(asynchronous).filter_map(|rest| {
        let (_, signature) = rest.split_once("fn ")?;
        Some(signature.split_once('(')?.0)
    })
}

fn may_name(name: &str, dependency: &str) -> bool {
    if let Some((_, named)) = BESIDE.iter().find(|(beside, _)| *beside == name) {
        return dependency == "boxed-async" || named.contains(&dependency);
    }
    if BESIDES.contains(&(name, dependency)) {
        return true;
    }
    if NEVER.contains(&(name, dependency)) {
        return false;
    }
    let group = |name: &str| GROUPS.iter().position(|group| group.contains(&name));
    matches!((group(name), group(dependency)), (Some(own), Some(other)) if other < own)
}

fn metadata() -> Metadata {
    MetadataCommand::new()
        .manifest_path(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
        .no_deps()
        .exec()
        .expect("cargo metadata reads the workspace")
}

/// Our packages, except `workspace-hack`, which lists dependencies but has no code that uses them.
fn workspace(metadata: &Metadata) -> impl Iterator<Item = &Package> {
    metadata
        .packages
        .iter()
        .filter(|package| metadata.workspace_members.contains(&package.id))
        .filter(|package| package.name.as_str() != "workspace-hack")
}

/// Our crates with all their dependencies, including those for tests. Examples with a separate workspace are not included.
fn ours(metadata: &Metadata) -> BTreeMap<String, BTreeSet<String>> {
    workspace(metadata)
        .map(|package| {
            let named = package
                .dependencies
                .iter()
                .filter(|dependency| dependency.name != package.name.as_str());
            (
                package.name.to_string(),
                named.map(|dependency| dependency.name.clone()).collect(),
            )
        })
        .collect()
}
