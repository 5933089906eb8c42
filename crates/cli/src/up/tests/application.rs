//! An application is checked, built, and released by the cluster.

use std::fs;

use serde_json::json;

use super::{ANY_PLATFORM, CAPABILITIES, Work, body, lines, work_with_image};
use crate::testing::{Server, check_ok};

type Response = (&'static str, &'static [&'static str], &'static str);

const SHOP: &str = "app = \"shop\"\n[functions.web]\ndomains = [\"shop.example.com\"]\nprocess.command = [\"./web\"]\n";

const CHECK: &str = "POST /v1/spaces/default/applications/shop/releases?dryRun=true&unbuilt=true";
const POST: &str = "POST /v1/spaces/default/applications/shop/releases";
const POLL: &str = "GET /v1/spaces/default/applications/shop/releases/4";

const SAME: Response = ("200 OK", &[], r#"{"changes":[]}"#);
const BEGUN: Response = (
    "202 Accepted",
    &[],
    r#"{"changes":[{"action":"update","kind":"function","name":"web","fields":["provider.env"]}],
        "release":{"number":4,"status":"checking","author":"a","createdAtMs":1,"step":"checking web"}}"#,
);

#[test]
fn release_is_followed_through_a_failure_of_the_node() {
    let live = r#"{"number":4,"status":"live","author":"a","createdAtMs":1}"#;
    let domains =
        r#"{"domains":[{"name":"shop.example.com","urls":["https://shop.example.com"]}]}"#;
    let certificates = r#"{"certificates":[{"host":"shop.example.com","state":"ordering"}]}"#;
    let server = Server::new(&[
        SAME,
        BEGUN,
        ("503 Service Unavailable", &[], ""),
        ("200 OK", &[], live),
        ("200 OK", &[], domains),
        ("200 OK", &[], certificates),
    ]);
    let outcome = Work::new(SHOP).run(&server, "up", "--process");
    let expected = "update function web: provider.env\nrelease 4 of shop is live in space default\n\
                    web: https://shop.example.com (certificate: ordering)\n";
    check_ok(&outcome, expected);
    assert_eq!(outcome.err, "release 4: checking web\n");
    assert_eq!(lines(&server.requests()[..4]), [CHECK, POST, POLL, POLL]);
}

#[test]
fn release_that_needs_a_confirmation_is_sent_again_only_with_yes() {
    let question: Response = (
        "409 Conflict",
        &["x-hearth-reason: confirmation_required"],
        r#"{"errors":[{"message":"files are lost"}]}"#,
    );
    let server = Server::new(&[SAME, question]);
    let outcome = Work::new(SHOP).run(&server, "up", "--process");
    assert_eq!(outcome.code, 1);
    assert!(
        outcome.err.contains("files are lost") && outcome.err.contains("--yes"),
        "{outcome:?}"
    );
    assert_eq!(lines(&server.requests()), [CHECK, POST]);

    let server = Server::new(&[SAME, question, SAME]);
    let outcome = Work::new(SHOP).run(&server, "up", "--process --yes");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    assert_eq!(lines(&server.requests())[2], format!("{POST}?confirm=true"));
}

#[test]
fn only_an_immediate_release_skips_the_wait_for_instances() {
    for (flag, query) in [("--immediate", "?graceful=false"), ("--no-invoke", "")] {
        let server = Server::new(&[SAME]);
        Work::new(SHOP).run(&server, "up", &format!("--process {flag}"));
        let release = &server.requests()[1];
        assert_eq!(release.line, format!("{POST}{query}"));
        assert!(body(release)["functions"]["web"]["check"].is_null());
    }
}

#[test]
fn failed_release_prints_its_output() {
    let failed = r#"{"number":4,"status":"failed","author":"a","createdAtMs":1,"error":"web returned 500","output":"a\nb\n"}"#;
    let server = Server::new(&[SAME, BEGUN, ("200 OK", &[], failed)]);
    let outcome = Work::new(SHOP).run(&server, "up", "--process");
    let expected =
        "  a\n  b\nhearth: release 4 of shop failed, and nothing was switched: web returned 500\n";
    assert!(outcome.err.ends_with(expected), "{}", outcome.err);
    assert_eq!(outcome.code, 1);
}

#[test]
fn failed_worker_is_reported_once_with_its_field() {
    let failed = r#"{"number":4,"status":"failed","author":"a","createdAtMs":1,
        "error":"functions.web.function.worker: the instance did not start: exit code 2; the end of its output: boom",
        "output":"boom\nthe instance did not start: exit code 2"}"#;
    let server = Server::new(&[SAME, BEGUN, ("200 OK", &[], failed)]);
    let outcome = Work::new(SHOP).run(&server, "up", "--process");
    let expected = "last output:\n  boom\nhearth: release 4 of shop failed, and nothing was switched: \
                    functions.web.worker: the instance did not start: exit code 2\n";
    assert!(outcome.err.ends_with(expected), "{}", outcome.err);
}

#[test]
fn warning_of_the_plan_is_printed_once_in_its_own_line() {
    let plan = r#"{"changes":[],"warnings":["volume data goes out of service"]}"#;
    for flags in ["--process", "--process --dry-run"] {
        let server = Server::new(&[("200 OK", &[], plan)]);
        let outcome = Work::new(SHOP).run(&server, "up", flags);
        assert_eq!(outcome.err, "warning: volume data goes out of service\n");
    }
}

#[test]
fn refused_application_is_not_built() {
    let work = Work::new(SHOP);
    let text = SHOP.replace('\n', "\r\n");
    let units = std::iter::once(0xFEFF_u16).chain(text.encode_utf16());
    let utf16: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
    fs::write(work.path("hearth.toml"), utf16).unwrap();
    fs::write(work.path("Dockerfile"), "").unwrap();
    let taken = r#"{"errors":[{"message":"functions.web.domains: taken"}]}"#;
    let server = Server::new(&[(
        "409 Conflict",
        &["x-hearth-field: functions.web.domains"],
        taken,
    )]);
    let outcome = work.with_engine(&server, "up", "");
    let expected = "hearth.toml:3: functions.web.domains: taken";
    assert!(outcome.err.contains(expected), "{}", outcome.err);
    assert_eq!((outcome.code, server.request().line.as_str()), (1, CHECK));
    assert!(work.engine_calls().is_empty());
}

#[test]
fn same_files_give_the_same_release() {
    let work = Work::new(SHOP);
    let sent = || {
        let server = Server::new(&[SAME]);
        let outcome = work.run(&server, "up", "--process --localhost");
        let expected =
            "nothing changed for shop in space default\nweb: http://shop.example.com.localhost:";
        assert!(outcome.out.starts_with(expected), "{outcome:?}");
        let requests = server.requests();
        assert_eq!(
            body(&requests[0]),
            body(&requests[1]),
            "the dry run differs"
        );
        body(&requests[1])["functions"].clone()
    };
    let first = sent();
    let domains = json!(["shop.example.com", "shop.example.com.localhost"]);
    assert_eq!(first["web"]["domains"], domains);
    assert_eq!(sent(), first);
    fs::write(work.path("web"), "changed").unwrap();
    assert_ne!(sent(), first);
}

#[test]
fn dry_run_sends_and_pushes_nothing() {
    let work = Work::new(SHOP);
    fs::write(work.path("Dockerfile"), "").unwrap();
    let plan = r#"{"changes":[{"action":"delete","kind":"domain","name":"a.example"}]}"#;
    let server = Server::new(&[("200 OK", &[], plan)]);
    let outcome = work.with_engine(&server, "up", "--dry-run --push r.example/shop");
    let expected = "delete domain a.example\ndry run: shop in space default stays as it is\n";
    check_ok(&outcome, expected);
    let requests = server.requests();
    assert_eq!(lines(&requests), [CHECK, CAPABILITIES, CHECK]);
    let sent = body(&requests[2]);
    let provider = &sent["functions"]["web"]["function"]["provider"];
    assert_eq!(provider["image"], "r.example/shop:0123456789ab");
    assert!(!work.engine_calls().join("\n").contains("push"));
}

#[test]
fn image_that_the_node_lacks_is_sent_once() {
    let (work, _) = work_with_image();
    fs::write(work.path("hearth.toml"), SHOP).unwrap();
    fs::write(work.path("Dockerfile"), "").unwrap();
    let lacking: Response = (
        "404 Not Found",
        &[
            "x-hearth-reason: image_unavailable",
            "x-hearth-field: functions.web.function.provider.image",
        ],
        r#"{"errors":[{"message":"functions.web.function.provider.image: not found"}]}"#,
    );
    let done: Response = ("200 OK", &[], r#"{"blobs":[]}"#);
    let server = Server::new(&[SAME, ANY_PLATFORM, SAME, lacking, done, done, lacking]);
    let outcome = work.with_engine(&server, "up", "");
    let expected = "hearth.toml:2: functions.web.image: not found";
    assert!(outcome.err.contains(expected), "{}", outcome.err);
    let blobs = "POST /v1/spaces/default/missing-blobs";
    let put = "PUT /v1/spaces/default/images?name=hearth%2Fshop-web%3A0123456789ab";
    assert_eq!(
        lines(&server.requests()),
        [CHECK, CAPABILITIES, CHECK, POST, blobs, put, POST]
    );
}

#[test]
fn local_names_of_hearth_dev_stay_with_their_domains() {
    let plan = r#"{"changes":[{"action":"delete","kind":"domain","name":"shop.example.com.localhost"},
        {"action":"delete","kind":"domain","name":"old.example.com.localhost"}]}"#;
    let server = Server::new(&[("200 OK", &[], plan), SAME]);
    Work::new(SHOP).run(&server, "up", "--process");
    let sent = body(&server.requests()[1]);
    let domains = json!(["shop.example.com", "shop.example.com.localhost"]);
    assert_eq!(sent["functions"]["web"]["domains"], domains);
}

#[test]
fn missing_secret_names_the_command_that_sets_it() {
    let missing = r#"{"errors":[{"message":"functions.web.function.provider.secrets[0].name is \"db\", expected a secret that is set in the space"}]}"#;
    let server = Server::new(&[(
        "400 Bad Request",
        &[
            "x-hearth-reason: secret_not_set",
            "x-hearth-field: functions.web.function.provider.secrets",
        ],
        missing,
    )]);
    let outcome = Work::new(SHOP).run(&server, "up", "--process --space shop");
    let hint = "`hearth secret set db --space shop`";
    assert!(outcome.err.contains(hint), "{}", outcome.err);
}

#[test]
fn all_missing_secrets_are_named_at_once() {
    let work = Work::new(&format!(
        "{SHOP}secrets = [{{ name = 'db', env = 'A' }}, {{ name = 'known', env = 'B' }}]\n\
         basicAuth = {{ user = 'team', secret = 'password' }}\n\
         [functions.job]\nprocess.command = ['./job']\nenv.URL = {{ template = '${{db}}${{key}}${{generated}}' }}\n\
         [secrets.generated]\ngenerate = true\n"
    ));
    let missing = r#"{"errors":[{"message":"functions.web.function.provider.secrets[0].name is \"db\", expected a secret that is set in the space"}]}"#;
    let known = r#"{"secrets":[{"name":"known"}]}"#;
    let server = Server::new(&[
        (
            "400 Bad Request",
            &[
                "x-hearth-reason: secret_not_set",
                "x-hearth-field: functions.web.function.provider.secrets",
            ],
            missing,
        ),
        ("200 OK", &[], known),
    ]);
    let outcome = work.run(&server, "up", "--process");
    let hint = "hint: 3 secrets are missing; set them with:\n  hearth secret set db --space default\n  \
                hearth secret set key --space default\n  hearth secret set password --space default\n";
    assert!(outcome.err.ends_with(hint), "{}", outcome.err);
    assert_eq!(outcome.code, 1);
}

#[test]
fn directory_of_a_function_names_the_file_of_its_application() {
    let work = Work::new(SHOP);
    fs::create_dir(work.path("web")).unwrap();
    let outcome = Server::new(&[SAME]).run(&format!("up {}", work.path("web").display()));
    let file = work.path("hearth.toml").canonicalize().unwrap();
    assert!(outcome.err.contains(file.to_str().unwrap()), "{outcome:?}");
    assert!(!outcome.err.contains("hearth init"), "{outcome:?}");
}

#[test]
fn only_wait_outlasts_another_release() {
    let busy = r#"{"errors":[{"message":"release 3 of application shop is under way: wait until it has ended"}]}"#;
    for (flags, code) in [
        ("--process --dry-run", 1),
        ("--process --dry-run --wait", 0),
    ] {
        let server = Server::new(&[
            (
                "409 Conflict",
                &["x-hearth-reason: release_in_progress"],
                busy,
            ),
            SAME,
        ]);
        let outcome = Work::new(SHOP).run(&server, "up", flags);
        assert_eq!(outcome.code, code, "{outcome:?}");
    }
}

#[test]
fn functions_of_one_directory_share_one_build_and_push() {
    let work = Work::new(&format!(
        "{SHOP}[functions.work]\nworker = true\ncommand = ['work']"
    ));
    fs::write(work.path("Dockerfile"), "").unwrap();
    let server = Server::new(&[SAME]);
    let outcome = work.with_engine(&server, "up", "--push r.example/shop");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let calls = work.engine_calls();
    for verb in ["build ", "push "] {
        let count = calls.iter().filter(|call| call.starts_with(verb)).count();
        assert_eq!(count, 1, "{calls:?}");
    }
    let requests = server.requests();
    assert_eq!(lines(&requests[..4]), [CHECK, CAPABILITIES, CHECK, POST]);
    let sent = body(&requests[3]);
    for id in ["web", "work"] {
        let provider = &sent["functions"][id]["function"]["provider"];
        assert_eq!(provider["image"], "r.example/shop:0123456789ab");
    }
}

#[test]
fn release_that_new_images_make_too_large_pushes_nothing() {
    let work = Work::new(SHOP);
    fs::write(work.path("Dockerfile"), "").unwrap();
    let large = r#"{"errors":[{"message":"the release needs 400 operations"}]}"#;
    let server = Server::new(&[SAME, ANY_PLATFORM, ("400 Bad Request", &[], large)]);
    let outcome = work.with_engine(&server, "up", "--push r.example/shop");
    assert!(outcome.err.contains("400 operations"), "{outcome:?}");
    assert_eq!(lines(&server.requests()), [CHECK, CAPABILITIES, CHECK]);
    assert!(!work.engine_calls().join("\n").contains("push"));
}

#[test]
fn local_command_is_told_what_does_not_apply() {
    let work = Work::new(&format!(
        "{SHOP}needs = ['db']\nvolumes.files = {{ path = '/files', sizeMb = 64 }}"
    ));
    let server = Server::new(&[SAME]);
    let outcome = work.run(&server, "up", "--process");
    let expected = "warning: as a local command, web has no volume files at /files, and neither waits for nor reaches db.internal\n";
    assert_eq!((outcome.code, outcome.err.as_str()), (0, expected));
    let record = &body(&server.requests()[1])["functions"]["web"]["function"];
    assert!(record["volumes"].is_null() && record["needs"].is_null());
    assert_eq!(record["scaling"]["max"], 1);
}

#[test]
fn check_that_does_not_run_gets_a_warning() {
    for (fields, field) in [
        ("domains = ['a.example']\npayload = 1", "payload"),
        ("durable = true\ntrial = true", "trial"),
        (
            "contract = 'stdio'\nhealth = '/h'\nschedules = [{ every = '1h' }]",
            "health",
        ),
    ] {
        let work = Work::new(&format!(
            "app = 'shop'\n[functions.f]\nprocess.command = ['f']\n{fields}"
        ));
        let server = Server::new(&[SAME]);
        let outcome = work.run(&server, "up", "--process --dry-run");
        let expected = format!("functions.f.{field} is ignored");
        assert!(
            outcome.code == 0 && outcome.err.contains(&expected),
            "{outcome:?}"
        );
    }
}
