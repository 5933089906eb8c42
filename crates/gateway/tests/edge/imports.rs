//! The top-level modules of `actors`, of `background` and of each crate of the gateway import each other in one direction only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const CRATES: [&str; 7] = [
    "actors",
    "crates/background",
    "crates/gateway",
    "crates/gateway-core",
    "crates/gateway-admin",
    "crates/gateway-ingress",
    "crates/gateway-lambda",
];

/// The modules of unit tests, which may start a whole node to test a part of it.
const TEST_MODULES: [&str; 2] = ["fixtures", "tests"];

/// The names that each top-level module takes from the root of its crate.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// With `--no-capture`, prints the layers of each crate: a module imports only from those before its own.
#[test]
fn top_level_modules_form_no_cycle() {
    for name in CRATES {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../{name}/src"));
        let layers = layers(read_crate(&sources));
        let layers = layers.unwrap_or_else(|left| {
            panic!("{name} has a cycle, or imports a re-export of its lib.rs: {left:#?}")
        });
        assert!(layers.len() > 1, "{name}: no imports were found");
        println!("{name}: {}", layers.join(" < "));
    }
}

#[test]
fn cycle_is_found_in_every_form_of_import() {
    for text in [
        "use crate::b::T;",
        "use crate::{c::{self, T}, b};",
        "fn f() { crate::b::f() }",
        "use super::b;",
    ] {
        let imports = [("a", text), ("b", "use crate::a;"), ("c", "// crate::a")];
        let imports = imports
            .map(|(name, text)| (name.to_owned(), names_after(text, &["crate::", "super::"])));
        let left = layers(imports.into()).unwrap_err();
        assert_eq!(left.keys().collect::<Vec<_>>(), ["a", "b"], "{text}");
    }
}

/// Sorts modules into layers, or returns those that fit in none.
fn layers(mut left: Imports) -> Result<Vec<String>, Imports> {
    let mut layers = Vec::new();
    while !left.is_empty() {
        let lowest = left.extract_if(.., |name, imports| {
            imports.iter().all(|import| import == name)
        });
        let lowest: Vec<_> = lowest.map(|(name, _)| name).collect();
        if lowest.is_empty() {
            return Err(left);
        }
        for imports in left.values_mut() {
            imports.retain(|import| !lowest.contains(import));
        }
        layers.push(lowest.join(" "));
    }
    Ok(layers)
}

fn read_crate(sources: &Path) -> Imports {
    let mut imports = Imports::new();
    for entry in fs::read_dir(sources).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        imports
            .entry(name)
            .or_default()
            .extend(read_module(&path, 1));
    }
    imports.remove("lib");
    imports
}

/// `depth` is the number of `super::` that lead from a file at this path to the root.
fn read_module(path: &Path, depth: usize) -> BTreeSet<String> {
    if TEST_MODULES.contains(&path.file_stem().unwrap().to_str().unwrap()) {
        return BTreeSet::new();
    }
    if path.is_file() {
        let text = fs::read_to_string(path).unwrap();
        return names_after(&text, &["crate::", &"super::".repeat(depth)]);
    }
    let entries = fs::read_dir(path).unwrap();
    entries
        .flat_map(|entry| read_module(&entry.unwrap().path(), depth + 1))
        .collect()
}

/// The first segments of the paths that follow one of the prefixes, outside comments.
fn names_after(text: &str, prefixes: &[&str]) -> BTreeSet<String> {
    let code = text.lines().filter(|line| !line.trim().starts_with("//"));
    let code: String = code.collect();
    let paths = prefixes
        .iter()
        .flat_map(|prefix| code.split(prefix).skip(1));
    let paths = paths.flat_map(|rest| rest.strip_prefix('{').map_or_else(|| vec![rest], members));
    let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let names = paths.filter_map(|path| path.trim().split(is_end).next());
    names
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Splits what follows the opening brace of a group at its own commas.
fn members(group: &str) -> Vec<&str> {
    let group = group.split(';').next().unwrap();
    let mut depth = 0;
    let is_separator = |letter| {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        letter == ',' && depth == 0
    };
    group.split(is_separator).collect()
}
