use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use super::selected;
use crate::testing::node::Authority;
use crate::testing::{Outcome, Server, check_ok, parse, run_line};

const FUNCTIONS: (&str, &[&str], &str) = ("200 OK", &[], r#"{"functions":[]}"#);

/// A user's config directory.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("contexts.json")
    }

    fn line(&self, line: &str) -> String {
        let file = self.0.path().join("credentials.json");
        format!("--credentials-file {} {line}", file.display())
    }

    fn run(&self, line: &str) -> Outcome {
        run_line(&self.line(line), "", false)
    }

    #[track_caller]
    fn succeed(&self, line: &str) -> String {
        let outcome = self.run(line);
        assert_eq!(outcome.code, 0, "{line}: {}", outcome.err);
        outcome.out
    }

    /// Checks that a command fails before it sends a request, and that its message has these parts and the path of the file.
    #[track_caller]
    fn refuse(&self, line: &str, expected: &[&str]) {
        let outcome = self.run(line);
        assert_eq!(
            (outcome.code, outcome.out.as_str()),
            (64, ""),
            "{line}: {}",
            outcome.err
        );
        let file = self.file().display().to_string();
        for part in expected.iter().chain([&file.as_str()]) {
            assert!(outcome.err.contains(part), "{line}: {}", outcome.err);
        }
    }

    fn add(&self, name: &str, url: &str, options: &str) {
        let line = format!("context add {name} --api {url} --functions-api {url} {options}");
        self.succeed(&line);
    }
}

/// Method, path and credential of each request, except those that keep the context current.
fn requests(server: &Server) -> Vec<String> {
    let requests = server.requests();
    let shown = |request: &crate::testing::Request| {
        let token = request.header("authorization").unwrap_or("-");
        format!("{} {token}", request.line)
    };
    let is_own = |request: &String| !request.contains("/addresses ");
    requests.iter().map(shown).filter(is_own).collect()
}

#[test]
fn selected_context_gives_address_and_space() {
    let home = Home::new();
    let staging = Server::new(&[FUNCTIONS]);
    let production = Server::new(&[FUNCTIONS]);
    home.add("staging", &staging.url, "--space team");
    home.add("production", &production.url, "");
    home.succeed("context use staging");
    home.succeed("function list");
    home.succeed("function list --space other");
    home.succeed("--context production function list");
    home.succeed(&format!("--api {} function list", production.url));
    let expected = [
        "GET /v1/spaces/team/functions -",
        "GET /v1/spaces/other/functions -",
    ];
    assert_eq!(requests(&staging), expected);
    let expected = [
        "GET /v1/spaces/default/functions -",
        "GET /v1/spaces/team/functions -",
    ];
    assert_eq!(requests(&production), expected);
    let mode = fs::metadata(home.file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn login_in_one_context_does_not_change_another() {
    let home = Home::new();
    let password = home.0.path().join("password");
    fs::write(&password, "password123\n").unwrap();
    let issued = |token: &str| {
        format!(
            r#"{{"message":"m","token":"{token}","expiresInSeconds":900,"refreshToken":"hr_{token}"}}"#
        )
    };
    let server = |token: &str| Server::new(&[("201 Created", &[], &issued(token)), FUNCTIONS]);
    let staging = server("first");
    let production = server("second");
    home.add("staging", &staging.url, "");
    home.add("production", &production.url, "");
    for (context, email) in [("staging", "a@b.c"), ("production", "d@e.f")] {
        let file = password.display();
        home.succeed(&format!(
            "--context {context} login {email} --password-file {file}"
        ));
    }
    home.succeed("--context staging function list");
    home.succeed("--context production function list");
    let listed = home.succeed("context list");
    assert!(
        listed.contains("a@b.c") && listed.contains("d@e.f"),
        "{listed}"
    );
    home.succeed("--context production logout");
    home.succeed("--context staging function list");
    home.succeed("--context production function list");
    let expected = [
        "POST /api/v1/users/login -",
        "GET /v1/spaces/default/executions?limit=1 Bearer first",
        "GET /v1/spaces/default/functions Bearer first",
        "GET /v1/spaces/default/functions Bearer first",
    ];
    assert_eq!(requests(&staging), expected);
    let expected = [
        "POST /api/v1/users/login -",
        "GET /v1/spaces/default/executions?limit=1 Bearer second",
        "GET /v1/spaces/default/functions Bearer second",
        "POST /api/v1/users/logout Bearer second",
        "GET /v1/spaces/default/functions -",
    ];
    assert_eq!(requests(&production), expected);
}

#[test]
fn contexts_are_listed_shown_updated_and_deleted() {
    let home = Home::new();
    check_ok(&home.run("context list"), "");
    check_ok(&home.run("context show"), "");
    let added = home.run("context add staging --api https://node.example:4001/config --space team");
    check_ok(
        &added,
        "added context staging for https://node.example:4001/config\n",
    );
    home.succeed("context add local --api http://127.0.0.1:4001 --events-api http://[::1]:9000");
    check_ok(
        &home.run("context use staging"),
        "later commands use context staging\n",
    );
    let expected = "\
CURRENT  CONTEXT  API                                SPACE  USER
-        local    http://127.0.0.1:4001/             -      -
*        staging  https://node.example:4001/config  team   -
";
    // Column widths are up to `tabled`.
    let words = |text: &str| -> Vec<_> { text.split_whitespace().map(str::to_owned).collect() };
    assert_eq!(words(&home.succeed("context list")), words(expected));
    let shown = home.succeed("context show -o json");
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let expected = serde_json::json!({
        "name": "staging",
        "isCurrent": true,
        "api": "https://node.example:4001/config",
        "functionsApi": "https://node.example:3000/",
        "eventsApi": "https://node.example:4000/",
        "space": "team",
        "assumed": ["functions", "events"],
    });
    assert_eq!(shown, expected);
    let local = home.succeed("context show local");
    assert!(local.contains("http://[::1]:9000/"), "{local}");

    home.refuse(
        "context add staging --api http://127.0.0.1:1",
        &["staging already exists", "--update"],
    );
    let ca_file = home.0.path().join("ca.pem").display().to_string();
    let update =
        format!("context add staging --update --api http://127.0.0.1:1 --ca-file {ca_file}");
    assert_eq!(home.run(&update).code, 64);
    fs::write(&ca_file, Authority::new("ca").pem()).unwrap();
    home.succeed(&update);
    home.succeed("context add staging --update --api http://127.0.0.1:2");
    let updated = home.succeed("context show");
    assert!(
        updated.contains(&ca_file) && updated.contains("team"),
        "{updated}"
    );

    home.refuse("context delete staging", &["staging is the current one"]);
    home.succeed("context use --none");
    check_ok(
        &home.run("context delete staging"),
        "deleted context staging\n",
    );
    home.refuse("context delete staging", &["\"staging\"", "it has local"]);
}

#[test]
fn invalid_selection_and_file_are_named() {
    let home = Home::new();
    home.refuse("--context gone function list", &["\"gone\"", "it has none"]);
    home.refuse("context use gone", &["\"gone\""]);
    home.refuse(
        "context add gone --update --api http://127.0.0.1:1",
        &["\"gone\""],
    );
    let outcome = home.run("context add staging");
    assert_eq!(outcome.code, 64);
    assert!(outcome.err.contains("--api URL"), "{}", outcome.err);
    assert!(parse("context add a/b --api http://127.0.0.1:1").is_err());
    assert!(parse("context use").is_err());

    let context = r#"{"api":"node:4001","functionsApi":"http://a","eventsApi":"http://a"}"#;
    for (text, expected) in [
        (r#"{"current":"gone","contexts":{}}"#.to_owned(), "\"gone\""),
        ("{".to_owned(), "cannot read"),
        (format!(r#"{{"contexts":{{"a":{context}}}}}"#), "node:4001"),
    ] {
        fs::write(home.file(), text).unwrap();
        home.refuse("function list", &[expected]);
    }
    fs::remove_file(home.file()).unwrap();
    fs::create_dir(home.file()).unwrap();
    home.refuse("function list", &["cannot read"]);
}

#[test]
fn empty_name_selects_no_context() {
    let home = Home::new();
    home.add("staging", "http://127.0.0.1:1", "");
    home.succeed("context use staging");
    let select = |line: &str| {
        let hearth = parse(&home.line(line)).unwrap();
        selected(&hearth.options)
            .unwrap()
            .map(|context| context.name)
    };
    assert_eq!(select("function list"), Some("staging".to_owned()));
    assert_eq!(select("--context= function list"), None);
}

#[test]
fn unreachable_address_is_shown_with_its_context() {
    let home = Home::new();
    // A free port: the listener is closed before the command runs.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    home.add("staging", &url, "");
    let file = home.file().display().to_string();
    let outcome = home.run("--context staging function list");
    assert_eq!(outcome.code, 69);
    for part in [url.as_str(), "the context staging", &file] {
        assert!(outcome.err.contains(part), "{}", outcome.err);
    }
    let outcome = home.run(&format!("--api {url} --functions-api {url} function list"));
    assert_eq!(outcome.code, 69);
    assert!(!outcome.err.contains("the context"), "{}", outcome.err);
}

#[test]
fn command_that_changes_something_names_its_context() {
    let deleted = ("204 No Content", &[][..], "");
    let server = Server::new(&[deleted, ("200 OK", &[], r#"{"secrets":[]}"#)]);
    let home = Home::new();
    home.add("production", &server.url, "");
    home.succeed("context use production");
    assert!(
        home.run("secret delete a")
            .err
            .starts_with("using context production\n")
    );
    assert!(!home.run("secret list").err.contains("using context"));
}

#[test]
fn context_remembers_that_plain_http_was_allowed() {
    let home = Home::new();
    let token = home.0.path().join("token");
    std::fs::write(&token, "sesame").unwrap();
    let server = Server::new(&[FUNCTIONS]);
    // This address reaches the server, but is not a loopback address.
    let url = server.url.replace("127.0.0.1", "0.0.0.0");
    let outcome = home.run(&format!("context add lan --api {url}"));
    assert_eq!(outcome.code, 64, "{}", outcome.err);
    assert!(outcome.err.contains("--allow-http"), "{}", outcome.err);
    assert!(!home.file().exists());

    home.add("lan", &url, "--allow-http");
    home.add("lan", &url, "--update --space team");
    let token = token.display();
    home.succeed(&format!("--context lan --token-file {token} function list"));
    let expected = ["GET /v1/spaces/team/functions Bearer sesame"];
    assert_eq!(requests(&server), expected);
}
