use super::*;
use crate::console::Console;
use crate::scope::tests::{commands_with_space, line};
use crate::testing::{parse, shop};

const BLOG: &str =
    "app = 'blog'\nspace = 'blog'\n[functions.web]\n[environments.staging]\nspace = 'staging'\n";

/// Returns the selected space, followed by any warnings.
fn select_with(manifest: &str, line: &str, adjust: fn(&mut Options)) -> Result<String, Failure> {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(manifest::FILE), manifest).unwrap();
    select_in(dir.path(), line, adjust)
}

fn select_in(dir: &Path, line: &str, adjust: fn(&mut Options)) -> Result<String, Failure> {
    let mut parsed = parse(line).unwrap();
    adjust(&mut parsed.options);
    if let Some(space) = parsed.options.selected_space.clone() {
        parsed.options.space = space;
    }
    let mut err = Vec::new();
    let mut console = Console {
        out: &mut std::io::sink(),
        err: &mut err,
        input: &mut std::io::empty(),
        is_terminal: false,
        is_watched: false,
    };
    let options = select(parsed.options, &parsed.command, dir)?;
    options.warnings.print(&mut console);
    let shown = format!("{} {}", options.space, String::from_utf8_lossy(&err));
    Ok(shown.trim_end().to_owned())
}

fn no_space(_: &mut Options) {}

fn variable(options: &mut Options) {
    options.selected_space = Some("shop".parse().unwrap());
}

fn context(options: &mut Options) {
    variable(options);
    options.is_space_from_context = true;
}

#[test]
fn commands_for_all_spaces_and_deploys_keep_their_space() {
    for line in [
        "up",
        "rollback",
        "cluster",
        "dead-letter list --all-spaces",
        "image delete i --imported",
        "volume restore --all --node-is-off n1",
        "dead-letter purge --all --all-spaces",
    ] {
        assert_eq!(
            select_with(BLOG, line, no_space).unwrap(),
            "default",
            "{line}"
        );
    }
}

/// Without a selected space, an admin would purge the dead letters of every space.
#[test]
fn default_space_in_the_manifest_counts_as_selected() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(manifest::FILE), "space = 'default'").unwrap();
    let parsed = parse("dead-letter purge --all").unwrap();
    let options = select(parsed.options, &parsed.command, dir.path()).unwrap();
    assert_eq!(options.selected_space, Some(Space::default_space()));
}

#[test]
fn misspelled_space_stops_commands_that_reach_private_data() {
    let manifest = "app = 'blog'\nspce = 'blog'\n[functions.web]\n";
    for line in ["secret set db", "run web -- ls"] {
        let failure = select_with(manifest, line, no_space).expect_err(line);
        assert!(failure.message.contains("spce"), "{failure}");
        assert_eq!(select_with(manifest, line, variable).unwrap(), "shop");
    }
}

#[test]
fn broken_manifest_refuses_commands_that_change_or_run_something() {
    for (line, is_rejected) in [
        ("run web -- ls", true),
        ("secret set db", true),
        ("secret import .env", true),
        ("secret delete db", true),
        ("volume restore data", true),
        ("invoke web", true),
        ("secret delete db --space team", false),
        ("secret list", false),
        ("logs web", false),
        ("list", false),
    ] {
        let selected = select_with("space = 'team'\n[functions.web\n", line, no_space);
        assert_eq!(selected.is_err(), is_rejected, "{line}");
        if let Err(failure) = selected {
            assert!(failure.message.contains("hearth.toml"), "{failure}");
            assert!(failure.to_string().contains("--space"), "{failure}");
        }
    }
}

#[test]
fn environment_cannot_overwrite_the_base() {
    let space = |text: &str, line: &str, usual: &str| {
        let mut options = crate::testing::parse(line).unwrap().options;
        options.space = usual.parse().unwrap();
        let application = shop::application(text, Some("staging"));
        match of_application(&application, &options) {
            Ok(options) => options.space.to_string(),
            Err(failure) => failure.message,
        }
    };
    assert_eq!(space(shop::SHOP, "up", "default"), "staging");
    assert_eq!(
        space(shop::SHOP, "up --space staging", "staging"),
        "staging"
    );
    assert!(space(shop::SHOP, "up --space other", "other").contains("but --space is other"));
    // The context selects the space of the environment.
    assert!(space(shop::SHOP, "up", "staging").contains("would overwrite"));
    let pinned = format!("space = 'live'\n{}", shop::SHOP);
    assert_eq!(space(&pinned, "up", "staging"), "staging");
    let without = shop::SHOP.replace("space = \"staging\"", "");
    assert!(space(&without, "up", "default").contains("would overwrite"));
    assert!(space(&without, "up --space live", "live").contains("would overwrite"));
    let renamed = shop::SHOP.replace("space = \"staging\"", "app = 'preview'");
    assert_eq!(space(&renamed, "up", "default"), "default");
}

#[test]
fn manifests_space_is_the_default_of_every_command_with_a_space() {
    let mut checked = 0;
    for command in commands_with_space() {
        let line = line(&command);
        if !uses_default_space(&parse(&line).unwrap().command) {
            continue;
        }
        checked += 1;
        for adjust in [no_space, context] {
            assert_eq!(select_with(BLOG, &line, adjust).unwrap(), "blog", "{line}");
        }
        let named = format!("--space other {line}");
        assert_eq!(
            select_with(BLOG, &named, no_space).unwrap(),
            "other",
            "{line}"
        );
    }
    assert!(checked > 60, "{checked}");
}

#[test]
fn variable_that_contradicts_the_manifest_stops_changes() {
    for line in [
        "secret delete a",
        "invoke web",
        "emit a.b",
        "function pause web",
        "rollback blog",
    ] {
        let failure = select_with(BLOG, line, variable).expect_err(line);
        assert_eq!(
            failure.message,
            "hearth.toml names space blog, but HEARTH_SPACE is shop"
        );
    }
    let shown = select_with(BLOG, "execution list", variable).unwrap();
    assert!(
        shown.starts_with("shop warning: using space shop from HEARTH_SPACE"),
        "{shown}"
    );

    let application = shop::application(BLOG, None);
    for (line, is_allowed) in [("up", false), ("up --dry-run", true), ("releases", true)] {
        let mut options = parse(line).unwrap().options;
        variable(&mut options);
        assert_eq!(
            of_application(&application, &options).is_ok(),
            is_allowed,
            "{line}"
        );
    }
}

#[test]
fn nearest_manifest_applies_in_subdirectories() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join(manifest::FILE), BLOG).unwrap();
    let below = root.path().join("src");
    std::fs::create_dir(&below).unwrap();
    assert_eq!(select_in(&below, "list", no_space).unwrap(), "blog");
    assert_eq!(
        select_in(&below, "list --environment staging", no_space).unwrap(),
        "staging"
    );
    let nested = below.join("nested");
    std::fs::create_dir(&nested).unwrap();
    let delete_below = |nearer: &str| {
        std::fs::write(below.join(manifest::FILE), nearer).unwrap();
        select_in(&nested, "delete web", no_space).ok()
    };
    assert_eq!(delete_below("space = 'shop'").as_deref(), Some("shop"));
    assert_eq!(delete_below("functionId = 'f'").as_deref(), Some("default"));
    assert_eq!(delete_below("[broken"), None);
}

#[test]
fn environment_selects_the_space_of_any_command() {
    for line in [
        "invoke web",
        "secret delete a",
        "execution list",
        "dead-letter list",
    ] {
        let line = format!("{line} --environment staging");
        assert_eq!(
            select_with(BLOG, &line, no_space).unwrap(),
            "staging",
            "{line}"
        );
    }
    let unknown = select_with(BLOG, "list --environment prod", no_space).unwrap_err();
    assert!(
        unknown.message.contains("environments.prod is missing"),
        "{unknown}"
    );
    assert!(parse("cluster --environment staging").is_err());
}

#[test]
fn edition_line_is_ignored() {
    for edition in [1, 2] {
        let manifest = format!("edition = {edition}\n{BLOG}");
        let space = |line| select_with(&manifest, line, no_space).unwrap();
        assert_eq!(space("delete web"), "blog");
        assert_eq!(space("delete web --environment staging"), "staging");
        let single = format!("edition = {edition}\nfunctionId = 'f'");
        let selected = select_with(&single, "secret set db", no_space);
        assert_eq!(selected.unwrap(), "default");
    }
}
