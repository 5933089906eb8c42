//! Checks that the full test suite can reuse the build of the small node.

use std::collections::BTreeSet;
use std::process::Command;

/// The packages that a build compiles, each with its features.
fn packages(selection: &str) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--frozen", "--prefix=none", "--format={p} [{f}]"])
        // Without a target, the tree merges a build dependency with a normal one that has the same features.
        .arg("--target=host-tuple")
        .args(selection.split(' '))
        .output()
        .expect("cargo starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn small_node_has_the_features_of_the_full_suite() {
    let small = packages("--package=workspace-hack --features=test-util --edges=no-dev");
    let full = packages("--workspace");
    let different: Vec<_> = small
        .difference(&full)
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert_eq!(
        different,
        ["hearth", "providers-local", "workspace-hack"],
        "any other package is compiled twice: enable its missing features in cluster-tests/workspace-hack/Cargo.toml"
    );
}
