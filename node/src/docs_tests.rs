//! Checks the documentation against the code: the CLI reference, links, example commands, metrics, and the tests
//! that the guarantees cite.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use clap::CommandFactory;

use crate::args::Arguments;
use crate::telemetry::meters::{METERS, Meter};

/// Set this environment variable to rewrite generated pages instead of comparing them.
const REGENERATE: &str = "HEARTH_REGENERATE";

/// Names that look like metrics but are not: plugin exports, a Prometheus label, and a prefix.
const NOT_METRICS: [&str; 5] = [
    "hearth_alloc",
    "hearth_handle",
    "hearth_hooks",
    "hearth_docs",
    "hearth_event_source_",
];

#[test]
fn cli_page_matches_the_help_output() {
    let path = root().join("docs/reference/cli.md");
    let expected = cli::markdown_help(Arguments::command());
    if std::env::var_os(REGENERATE).is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    let is_same = read(&path) == expected;
    assert!(
        is_same,
        "docs/reference/cli.md differs from the help output: run this test with {REGENERATE}=1"
    );
}

#[test]
fn event_gateway_flag_table_matches_the_code() {
    let path = root().join("docs/reference/event-gateway.md");
    let mut page = read(&path);
    let table = crate::args::event_gateway::table();
    let head = table.lines().next().unwrap();
    let start = page.find(head).unwrap();
    let end = start + page[start..].find("\n\n").unwrap() + 1;
    if std::env::var_os(REGENERATE).is_some() {
        page.replace_range(start..end, &table);
        std::fs::write(&path, &page).unwrap();
    } else {
        assert_eq!(
            page[start..end],
            table,
            "the table differs from the code: run this test with {REGENERATE}=1"
        );
    }
}

/// Checks that relative links work when browsing the repository. `scripts/docs.sh` checks the links on the built site.
#[test]
fn every_relative_link_leads_somewhere() {
    let mut broken = Vec::new();
    for page in pages() {
        for link in links(&read(&page)) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (path, fragment) = link.split_once('#').unwrap_or((&link, ""));
            let target = match path {
                "" => page.clone(),
                path => page.parent().unwrap().join(path),
            };
            let is_there = target.exists()
                && (fragment.is_empty() || anchors(&read(&target)).contains(fragment));
            if !is_there {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(
        broken.is_empty(),
        "links that lead nowhere:\n{}",
        broken.join("\n")
    );
}

/// A guarantee cites its tests in list items such as "- `path/file.rs`: `name`, `name`". A compatibility rule cites them
/// in the last cell of its table row, with semicolons between files.
#[test]
fn every_promise_and_rule_names_tests_that_exist() {
    for (page, at_least) in [
        ("cluster-tests/tests.md", 400),
        ("cluster-tests/timeouts.md", 80),
        ("docs/internals/event-gateway.md", 80),
    ] {
        let text = read(&root().join(page));
        let named: Vec<_> = text.lines().flat_map(named_tests).collect();
        let wrong: Vec<_> = named
            .iter()
            .filter(|(file, name)| !has_test(file, name))
            .collect();
        assert!(
            wrong.is_empty(),
            "{page} names tests that do not exist: {wrong:#?}"
        );
        let count = named.len();
        assert!(
            count > at_least,
            "only {count} tests were found: has the format of {page} changed?"
        );
    }
}

/// Each numbered guarantee needs a section with the same number in `cluster-tests/tests.md`.
#[test]
fn every_guarantee_has_tests() {
    let guarantees = read(&root().join("docs/concepts/guarantees.md"));
    let tests = read(&root().join("cluster-tests/tests.md"));
    let stated: Vec<u32> = guarantees.split("\n#").filter_map(section_number).collect();
    let tested: Vec<u32> = tests
        .split("\n#")
        .filter(|section| section.lines().any(|line| !named_tests(line).is_empty()))
        .filter_map(section_number)
        .collect();
    assert!(!stated.is_empty(), "no numbered guarantee was found");
    assert_eq!(stated, tested, "the guarantees, and those that have tests");
}

/// Parses the section number from a heading such as "## 3. Events".
fn section_number(section: &str) -> Option<u32> {
    let (number, _) = section.trim_start_matches(['#', ' ']).split_once('.')?;
    number.parse().ok()
}

/// Returns the file and name of each test that a line cites.
fn named_tests(line: &str) -> Vec<(&str, &str)> {
    let cells = line
        .strip_suffix(" |")
        .and_then(|row| row.rsplit_once(" | "));
    let named = match cells {
        Some((_, last)) => last,
        None if line.starts_with("- `") => line,
        None => return Vec::new(),
    };
    if !named.contains(".rs`: `") {
        return Vec::new();
    }
    let mut file = "";
    let mut tests = Vec::new();
    for span in named.split('`').skip(1).step_by(2) {
        if span.ends_with(".rs") {
            file = span;
        } else {
            tests.push((file, span));
        }
    }
    tests
}

fn has_test(file: &str, name: &str) -> bool {
    let source = std::fs::read_to_string(root().join(file)).unwrap_or_default();
    source.contains(&format!("fn {name}(")) || source.contains(&format!("fn {name}<"))
}

/// People copy from shell blocks, so the binary must accept each `hearth` command in them.
#[test]
fn documented_commands_are_taken_by_the_command_line() {
    let mut checked = 0;
    let mut wrong = Vec::new();
    for page in pages() {
        for command in commands(&read(&page)) {
            checked += 1;
            if let Err(error) = Arguments::command().try_get_matches_from(words(&command))
                && error.exit_code() != 0
            {
                wrong.push(format!("{}: {command}\n{error}", page.display()));
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "commands that are refused:\n{}",
        wrong.join("\n")
    );
    assert!(checked > 10, "only {checked} commands were found");
}

/// The declared metrics must match both the metrics that the code uses and the reference table. No page may mention an
/// undeclared metric.
#[test]
fn every_metric_is_explained() {
    let path = root().join("docs/reference/metrics.md");
    let mut page = read(&path);
    let head = "| metric | labels | what it says |\n|---|---|---|\n";
    let start = page.find(head).unwrap() + head.len();
    let end = page[start..]
        .find("\n\n")
        .map_or(page.len(), |len| start + len + 1);
    let table: String = METERS.iter().map(Meter::row).collect();
    if std::env::var_os(REGENERATE).is_some() {
        page.replace_range(start..end, &table);
        std::fs::write(&path, &page).unwrap();
    } else {
        assert_eq!(
            page[start..end],
            table,
            "the table differs from the code: run this test with {REGENERATE}=1"
        );
    }
    let listed: HashSet<String> = METERS.iter().map(|meter| meter.name.to_owned()).collect();
    let crates = entries(&root().join("crates"));
    let crates = crates.chain(["actors", "config", "node"].map(|name| root().join(name)));
    let sources = crates.flat_map(|folder| files(&folder.join("src"), ".rs"));
    let used: HashSet<String> = sources
        .filter(|source| !source.ends_with("telemetry/meters.rs"))
        .flat_map(|source| names_of_metrics(&read(&source)))
        .collect();
    let missing: Vec<_> = used.difference(&listed).collect();
    let unused: Vec<_> = listed.difference(&used).collect();
    assert!(
        missing.is_empty() && unused.is_empty(),
        "the list of metrics lacks {missing:?}, and has {unused:?}, which are not used"
    );
    let unknown: Vec<_> = files(&root().join("docs"), ".md")
        .iter()
        .flat_map(|page| names_of_metrics(&read(page)))
        .filter(|name| !listed.contains(name))
        .collect();
    assert!(
        unknown.is_empty(),
        "the docs name unknown metrics: {unknown:?}"
    );
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Lists the Markdown files in `docs/` and the repository root, and the indexes of tests.
fn pages() -> Vec<PathBuf> {
    let mut pages = files(&root().join("docs"), ".md");
    let others = entries(&root()).chain(entries(&root().join("cluster-tests")));
    pages.extend(others.filter(|path| path.extension() == Some("md".as_ref())));
    pages
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(folder)
        .unwrap_or_else(|error| panic!("{}: {error}", folder.display()))
        .map(|entry| entry.unwrap().path())
}

/// Recursively lists the files whose names end with `ending`, skipping build output and hidden directories.
fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in entries(folder) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            found.extend(files(&path, ending));
        } else if name.ends_with(ending) {
            found.push(path);
        }
    }
    found
}

/// Returns a page's link targets, ignoring code blocks.
fn links(page: &str) -> Vec<String> {
    let mut is_code = false;
    let mut links = Vec::new();
    for line in page.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            let targets = line
                .split("](")
                .skip(1)
                .filter_map(|rest| rest.split_once(')'));
            links.extend(targets.map(|(target, _)| target.to_owned()));
        }
    }
    links
}

/// The anchors of a page's headings.
fn anchors(page: &str) -> HashSet<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    headings
        .map(|line| anchor(line.trim_start_matches('#')))
        .collect()
}

fn anchor(heading: &str) -> String {
    let text = heading.trim().to_lowercase();
    let text = text
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    text.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// Extracts the `hearth` commands from a page's `sh` blocks, joining continuation lines.
fn commands(page: &str) -> Vec<String> {
    let mut is_shell = false;
    let mut commands = Vec::new();
    let joined = page.replace("\\\n", " ");
    for line in joined.lines().map(str::trim) {
        if let Some(kind) = line.strip_prefix("```") {
            is_shell = !is_shell && kind == "sh";
        } else if is_shell && line.starts_with("hearth ") {
            // Guides use `$id` for an execution ID, so substitute a valid one.
            commands.push(line.replace("$id", "01935b9e-7c1a-7000-8000-000000000001"));
        }
    }
    commands
}

/// Splits a command into words with simplified shell rules. Stops at a pipe, a redirection or a `#`.
fn words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote: Option<char> = None;
    for c in command.chars() {
        match (quote, c) {
            (Some(open), c) if open == c => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, ' ') => words.extend(word.take()),
            (None, '|' | '>' | '<' | '&' | ';') => break,
            (None, '#') if word.is_none() => break,
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Finds metric names in string literals or Markdown code spans.
fn names_of_metrics(text: &str) -> HashSet<String> {
    let spans = text.split(['"', '`']);
    let is_name = |span: &&str| {
        // `gateway_` is the prefix of the Event Gateway's metrics.
        let prefixes = ["hearth_", "gateway_"].into_iter();
        let mut rest = prefixes.filter_map(|prefix| span.strip_prefix(prefix));
        let rest = rest.next().unwrap_or_default();
        let is_plain = rest.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        let is_crate = || root().join("crates").join(span.replace('_', "-")).exists();
        !rest.is_empty() && is_plain && !NOT_METRICS.contains(span) && !is_crate()
    };
    spans.filter(is_name).map(str::to_owned).collect()
}
