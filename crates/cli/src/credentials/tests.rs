use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::testing::{Outcome, Server, check_ok, run_against, run_line};

const GIVEN: &str =
    r#"{"message":"m","token":"first","expiresInSeconds":900,"refreshToken":"hr_1"}"#;

/// The response about the space `default` to a user with access to it.
const EXECUTIONS: (&str, &[&str], &str) = ("200 OK", &[], r#"{"executions":[]}"#);

/// A directory with the credentials file, and the password `password123`.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("password"), "password123\n").unwrap();
        Self(dir)
    }

    fn run(&self, server: &Server, line: &str) -> Outcome {
        let dir = self.0.path().display();
        let line = line.replace("PASSWORD", &format!("--password-file {dir}/password"));
        let file = self.file().display().to_string();
        run_against(
            &server.url,
            &format!("--credentials-file {file} {line}"),
            "",
            false,
        )
    }

    fn file(&self) -> std::path::PathBuf {
        self.0.path().join("more").join("credentials.json")
    }
}

fn tokens(server: &Server) -> Vec<String> {
    let requests = server.requests();
    let token = |request: &crate::testing::Request| {
        let value = request.header("authorization").unwrap_or_default();
        format!("{} {value}", request.line)
    };
    requests.iter().map(token).collect()
}

#[test]
fn a_login_is_used_by_what_comes_after_until_the_logout() {
    let home = Home::new();
    let me = r#"{"userId":"7","email":"a@b.c"}"#;
    let server = Server::new(&[
        ("201 Created", &[], GIVEN),
        EXECUTIONS,
        ("200 OK", &[], me),
        ("200 OK", &[], r#"{"spaces":["team"]}"#),
        ("200 OK", &[], r#"{"message":"bye"}"#),
        ("401 Unauthorized", &[], r#"{"error":"no"}"#),
    ]);
    let login = home.run(&server, "login a@b.c PASSWORD");
    check_ok(&login, "logged in as a@b.c\n");
    let mode = fs::metadata(home.file()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    check_ok(&home.run(&server, "user me"), "a@b.c 7\n");
    check_ok(&home.run(&server, "space list"), "team\n");
    check_ok(&home.run(&server, "logout"), "logged out a@b.c\n");
    let after = home.run(&server, "user me");
    assert_eq!(after.code, 77);
    assert!(after.err.contains("hearth login EMAIL"), "{}", after.err);
    let expected = [
        "POST /api/v1/users/login ",
        "GET /v1/spaces/default/executions?limit=1 Bearer first",
        "GET /api/v1/users/me Bearer first",
        "GET /v1/spaces Bearer first",
        "POST /api/v1/users/logout Bearer first",
        "GET /api/v1/users/me ",
    ];
    assert_eq!(tokens(&server), expected);
    let sent = &server.requests()[0].body;
    assert_eq!(sent, r#"{"email":"a@b.c","password":"password123"}"#);
}

#[test]
fn token_is_sent_only_to_its_own_api() {
    let home = Home::new();
    let server = Server::new(&[("201 Created", &[], GIVEN)]);
    home.run(&server, "login a@b.c PASSWORD");
    let other = Server::new(&[("200 OK", &[], r#"{"spaces":[]}"#)]);
    check_ok(&home.run(&other, "space list"), "");
    assert_eq!(tokens(&other), ["GET /v1/spaces "]);
}

#[test]
fn login_for_other_addresses_is_named_in_the_hint() {
    let home = Home::new();
    let refusal: (&str, &[&str], &str) = ("401 Unauthorized", &[], r#"{"error":"no"}"#);
    let server = Server::new(&[("201 Created", &[], GIVEN), EXECUTIONS, refusal]);
    let other = Server::new(&[refusal]);
    home.run(&server, "login a@b.c PASSWORD");
    let own = &server.url;
    let file = home.file().display().to_string();
    let expected = format!(
        "login of a@b.c was not used, because it is for other addresses; it needs both --api {own}/ and --functions-api {own}/"
    );
    for (addresses, is_named) in [
        (format!("--api {own} --functions-api {}", other.url), true),
        (format!("--api {} --functions-api {own}", other.url), true),
        (format!("--api {own} --functions-api {own}"), false),
    ] {
        let line = format!("--credentials-file {file} {addresses} function list");
        let outcome = run_line(&line, "", false);
        let said = (outcome.code, outcome.err.contains(&expected));
        assert_eq!(said, (77, is_named), "{addresses}: {}", outcome.err);
    }
    let wrong_password = home.run(&server, "login a@b.c PASSWORD");
    assert_eq!(wrong_password.code, 77);
    assert!(!wrong_password.err.contains("was not used"));
}

#[test]
fn wrong_password_suggests_a_reset_instead_of_a_login() {
    let body = r#"{"error":"email or password is wrong"}"#;
    let server = Server::new(&[("401 Unauthorized", &[], body)]);
    let outcome = Home::new().run(&server, "login a@b.c PASSWORD");
    assert_eq!(outcome.code, 77);
    assert!(outcome.err.contains("admin set-password"), "{outcome:?}");
    assert!(!outcome.err.contains("hearth login"), "{outcome:?}");
}

#[test]
fn expired_token_is_refreshed_and_ended_session_reported() {
    let home = Home::new();
    let over = GIVEN.replace("900", "1");
    let next = GIVEN
        .replace("first", "second")
        .replace("hr_1", "hr_2")
        .replace("900", "30");
    let server = Server::new(&[
        ("201 Created", &[], &over),
        EXECUTIONS,
        ("201 Created", &[], &next),
        ("200 OK", &[], r#"{"spaces":[]}"#),
        ("401 Unauthorized", &[], r#"{"error":"ended"}"#),
    ]);
    home.run(&server, "login a@b.c PASSWORD");
    check_ok(&home.run(&server, "space list"), "");
    let ended = home.run(&server, "space list");
    assert_eq!(ended.code, 77);
    let expected = "the session of a@b.c has ended";
    assert!(ended.err.contains(expected), "{}", ended.err);
    let expected = [
        "POST /api/v1/users/login ",
        "GET /v1/spaces/default/executions?limit=1 Bearer first",
        "POST /api/v1/users/refresh ",
        "GET /v1/spaces Bearer second",
        "POST /api/v1/users/refresh ",
    ];
    assert_eq!(tokens(&server), expected);
    let sent = server.requests().remove(4).body;
    assert_eq!(sent, r#"{"refreshToken":"hr_2"}"#);
}

#[test]
fn token_that_expires_during_a_command_is_refreshed() {
    let home = Home::new();
    let over = GIVEN.replace("900", "0");
    let server = Server::new(&[
        ("201 Created", &[], &over),
        EXECUTIONS,
        ("201 Created", &[], &over.replace("first", "second")),
        ("201 Created", &[], &GIVEN.replace("first", "third")),
        ("200 OK", &[], r#"{"spaces":[]}"#),
    ]);
    home.run(&server, "login a@b.c PASSWORD");
    check_ok(&home.run(&server, "space list"), "");
    let expected = [
        "POST /api/v1/users/refresh ",
        "POST /api/v1/users/refresh ",
        "GET /v1/spaces Bearer third",
    ];
    assert_eq!(tokens(&server)[2..], expected);
}

#[test]
fn refused_token_is_refreshed_by_the_next_command() {
    let home = Home::new();
    let next = GIVEN.replace("first", "second");
    let server = Server::new(&[
        ("201 Created", &[], GIVEN),
        EXECUTIONS,
        ("401 Unauthorized", &[], r#"{"error":"ended"}"#),
        ("201 Created", &[], &next),
        ("200 OK", &[], r#"{"spaces":[]}"#),
    ]);
    home.run(&server, "login a@b.c PASSWORD");
    assert_eq!(home.run(&server, "space list").code, 77);
    check_ok(&home.run(&server, "space list"), "");
    assert_eq!(tokens(&server)[4], "GET /v1/spaces Bearer second");
}

#[test]
fn login_without_access_to_the_default_space_selects_its_own() {
    let home = Home::new();
    let over = GIVEN.replace("900", "1");
    let server = Server::new(&[
        ("201 Created", &[], &over),
        ("403 Forbidden", &[], r#"{"error":"no"}"#),
        ("200 OK", &[], r#"{"userId":"7","email":"a@b.c"}"#),
        ("201 Created", &[], &GIVEN.replace("first", "second")),
        ("200 OK", &[], r#"{"functions":[]}"#),
    ]);
    let login = home.run(&server, "login a@b.c PASSWORD");
    check_ok(&login, "logged in as a@b.c\n");
    assert!(login.err.contains("your own space u-7"), "{}", login.err);
    // The first command refreshes the token.
    for selected in ["", "", "--space team", "--space default"] {
        let listed = home.run(&server, &format!("{selected} function list"));
        assert_eq!(listed.code, 0, "{}", listed.err);
    }
    let expected = [
        "GET /v1/spaces/default/executions?limit=1 Bearer first",
        "GET /api/v1/users/me Bearer first",
        "POST /api/v1/users/refresh ",
        "GET /v1/spaces/u-7/functions Bearer second",
        "GET /v1/spaces/u-7/functions Bearer second",
        "GET /v1/spaces/team/functions Bearer second",
        "GET /v1/spaces/default/functions Bearer second",
    ];
    assert_eq!(tokens(&server)[1..], expected);
}

#[test]
fn login_without_a_space_uses_the_default_space() {
    let home = Home::new();
    let server = Server::new(&[("200 OK", &[], r#"{"functions":[]}"#)]);
    let url = format!("{}/", server.url);
    let login = serde_json::json!({
        "api": url, "functionsApi": url, "email": "a@b.c", "token": "first", "refreshToken": "hr_1", "expiresAtMs": u64::MAX,
    });
    fs::create_dir(home.file().parent().unwrap()).unwrap();
    fs::write(home.file(), format!(r#"{{"logins":[{login}]}}"#)).unwrap();
    assert_eq!(home.run(&server, "function list").code, 0);
    let expected = ["GET /v1/spaces/default/functions Bearer first"];
    assert_eq!(tokens(&server), expected);
}

#[test]
fn keys_and_users_are_seen_to() {
    let home = Home::new();
    let check = |line: &str, response: (&str, &str), out: &str, request: &str, body: &str| {
        let server = Server::new(&[(response.0, &[], response.1)]);
        check_ok(&home.run(&server, line), out);
        let sent = server.last_request();
        assert_eq!((sent.line.as_str(), sent.body.as_str()), (request, body));
    };
    check(
        "key create ci --scope read --scope invoke --only-space team --expires-in 1day",
        ("201 Created", r#"{"key":"hk_1","id":"7"}"#),
        "hk_1\n",
        "POST /api/v1/keys",
        r#"{"expiresInSeconds":86400,"name":"ci","scopes":["read","invoke"],"spaces":["team"]}"#,
    );
    check(
        "key revoke 7",
        ("200 OK", r#"{"message":"done"}"#),
        "done\n",
        "DELETE /api/v1/keys/7",
        "",
    );
    check(
        "user sign-up a@b.c PASSWORD",
        ("201 Created", r#"{"message":"made"}"#),
        "made\n",
        "POST /api/v1/users",
        r#"{"email":"a@b.c","password":"password123"}"#,
    );
    check(
        "admin set-role 7 admin",
        ("200 OK", "{}"),
        "set the role of 7 to admin\n",
        "PATCH /v1/users/7",
        r#"{"role":"admin"}"#,
    );
    check(
        "--space team admin join 7",
        ("200 OK", "{}"),
        "added 7 to space team\n",
        "PUT /v1/spaces/team/members/7",
        "",
    );
    check(
        "--space team space set --events open",
        ("200 OK", r#"{"space":"team","events":"open"}"#),
        "space team: events open, limits default\n",
        "PATCH /v1/spaces/team",
        r#"{"events":"open"}"#,
    );
    check(
        "--space team space set --rate 50 --burst 80 --queued 9",
        ("200 OK", r#"{"events":"open","limits":{"queued":9}}"#),
        "space team: events open, limits {\"queued\":9}\n",
        "PATCH /v1/spaces/team",
        r#"{"limits":{"queued":9,"rate":{"burst":80,"perSecond":50}}}"#,
    );
    check(
        "admin set-limits 7 --no-limits --concurrent 3",
        ("200 OK", r#"{"id":"7","limits":{"concurrent":3}}"#),
        "limits of 7: {\"concurrent\":3}\n",
        "PATCH /v1/users/7",
        r#"{"limits":{"concurrent":3}}"#,
    );
}
