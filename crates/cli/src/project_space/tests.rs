use super::*;
use crate::console::Console;
use crate::scope::tests::{commands_with_space, line};
use crate::testing::{parse, shop};

const BLOG: &str = "app = 'blog'\nspace = 'blog'\n[functions.web]\n";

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

/// Finds commands by their verbs, so that it also covers future ones.
#[test]
fn destructive_commands_need_a_choice_between_two_spaces() {
    let verbs = "delete remove purge cancel fail restore move rollback leave set upload import";
    let mut commands = commands_with_space();
    commands.retain(|command| verbs.split(' ').any(|verb| command.ends_with(verb)));
    assert!(commands.len() > 20, "{commands:?}");
    let mut lines: Vec<_> = commands.iter().map(|command| line(command)).collect();
    lines.extend(
        ["function register", "schedule create"].map(|command| line(command) + " --update"),
    );
    lines.extend(
        [
            "rollback other",
            "rollback --app blog",
            "rollback blog live",
        ]
        .map(str::to_owned),
    );
    for line in lines {
        let failure = select_with(BLOG, &line, context).expect_err(&line);
        assert!(
            failure.to_string().contains("--space blog or --space shop"),
            "{failure}"
        );
        let by_default = select_with(BLOG, &line, no_space).ok();
        assert_eq!(
            by_default.as_deref(),
            line.starts_with("secret").then_some("blog"),
            "{line}"
        );
        assert_eq!(select_with(BLOG, &line, variable).unwrap(), "shop");
        assert_eq!(
            select_with(BLOG, &format!("{line} --space shop"), no_space).unwrap(),
            "shop"
        );
        assert_eq!(
            select_with(&BLOG.replace("blog", "shop"), &line, context).unwrap(),
            "shop"
        );
        assert_eq!(
            select_with("functionId = 'f'", &line, no_space).unwrap(),
            "default"
        );
    }
}

#[test]
fn other_commands_keep_their_space_and_warn() {
    for line in [
        "list",
        "invoke f",
        "dead-letter list",
        "volume restore data --as copy",
        "execution cancel --all --dry-run",
    ] {
        let selected = select_with(BLOG, line, no_space).unwrap();
        assert!(
            selected.starts_with("default warning: using space default"),
            "{line}: {selected}"
        );
    }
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

#[test]
fn nearest_parent_manifest_only_warns() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("web/src");
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(root.path().join(manifest::FILE), BLOG).unwrap();
    for line in ["delete w", "secret delete db", "rollback blog", "list"] {
        let selected = select_in(&dir, line, no_space).unwrap();
        assert!(selected.starts_with("default warning:"), "{selected}");
        assert!(selected.contains("toml names space blog"), "{selected}");
        assert_eq!(select_in(&dir, line, variable).unwrap(), "shop");
    }
    for nearer in ["space = 'default'", "functionId = 'f'", "[broken"] {
        std::fs::write(root.path().join("web/hearth.toml"), nearer).unwrap();
        assert_eq!(select_in(&dir, "delete w", no_space).unwrap(), "default");
    }
}

#[test]
fn rollback_of_the_manifests_application_defaults_to_its_space() {
    let space = |line, adjust: fn(&mut Options)| select_with(BLOG, line, adjust).unwrap();
    assert_eq!(space("rollback blog", no_space), "blog");
    assert_eq!(space("rollback blog --dry-run", no_space), "blog");
    assert_eq!(space("rollback blog", context), "blog");
    assert_eq!(space("rollback blog", variable), "shop");
    assert_eq!(space("rollback blog --space shop", no_space), "shop");
}

#[test]
fn purge_of_all_spaces_exceeds_even_the_default_space() {
    let manifest = BLOG.replace("blog", "default");
    let failure = select_with(&manifest, "dead-letter purge --all", no_space).unwrap_err();
    assert!(failure.to_string().contains("--all-spaces"), "{failure}");
}

#[test]
fn broken_manifest_refuses_commands_that_change_or_run_something() {
    for (line, is_rejected) in [
        ("run web -- ls", true),
        ("secret set db", true),
        ("secret import .env", true),
        ("secret delete db", true),
        ("volume restore data", true),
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

const SECOND_EDITION: &str = "edition = 2\napp = 'blog'\nspace = 'blog'\n[functions.web]\n[environments.staging]\nspace = 'staging'\n";

#[test]
fn second_edition_is_the_default_of_every_command_with_a_space() {
    let mut checked = 0;
    for command in commands_with_space() {
        let line = line(&command);
        if !uses_default_space(&parse(&line).unwrap().command) {
            continue;
        }
        checked += 1;
        for adjust in [no_space, context] {
            assert_eq!(
                select_with(SECOND_EDITION, &line, adjust).unwrap(),
                "blog",
                "{line}"
            );
        }
        let named = format!("--space other {line}");
        assert_eq!(
            select_with(SECOND_EDITION, &named, no_space).unwrap(),
            "other",
            "{line}"
        );
    }
    assert!(checked > 60, "{checked}");
}

#[test]
fn variable_that_contradicts_the_second_edition_stops_changes() {
    for line in [
        "secret delete a",
        "invoke web",
        "emit a.b",
        "function pause web",
        "rollback blog",
    ] {
        let failure = select_with(SECOND_EDITION, line, variable).expect_err(line);
        assert_eq!(
            failure.message,
            "hearth.toml names space blog, but HEARTH_SPACE is shop"
        );
    }
    let shown = select_with(SECOND_EDITION, "execution list", variable).unwrap();
    assert!(
        shown.starts_with("shop warning: using space shop from HEARTH_SPACE"),
        "{shown}"
    );

    let application = shop::application(SECOND_EDITION, None);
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
fn second_edition_applies_in_subdirectories() {
    let root = tempfile::tempdir().unwrap();
    std::fs::write(root.path().join(manifest::FILE), SECOND_EDITION).unwrap();
    let below = root.path().join("src");
    std::fs::create_dir(&below).unwrap();
    assert_eq!(select_in(&below, "list", no_space).unwrap(), "blog");
    assert_eq!(
        select_in(&below, "list --environment staging", no_space).unwrap(),
        "staging"
    );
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
            select_with(SECOND_EDITION, &line, no_space).unwrap(),
            "staging",
            "{line}"
        );
    }
    let unknown = select_with(SECOND_EDITION, "list --environment prod", no_space).unwrap_err();
    assert!(
        unknown.message.contains("environments.prod is missing"),
        "{unknown}"
    );
    assert!(parse("cluster --environment staging").is_err());
}

#[test]
fn unknown_edition_stops_destructive_commands() {
    let failure = select_with(&format!("edition = 3\n{BLOG}"), "delete web", no_space).unwrap_err();
    assert!(
        failure.message.ends_with("edition is 3, expected 1 or 2"),
        "{failure}"
    );
}
