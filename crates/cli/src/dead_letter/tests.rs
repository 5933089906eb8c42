use clap::Parser;

use super::each::{self, Action};
use crate::api::Api;
use crate::console::Console;
use crate::testing::{Hearth, Server, check_ok, parse};

const LETTER: &str = r#"{"id":"d1","position":7,"space":"default","functionId":"f","subscriptionId":"a,f,%2F","eventId":"e","eventType":"a","acceptedAtMs":1,"diedAtMs":2,"attempts":3,"code":"function_failed","message":"status 500","status":500}"#;

fn page(letters: &[&str], next: &str) -> String {
    let letters = letters.join(",");
    format!(r#"{{"node":"n1","deadLetters":[{letters}],"next":{next}}}"#)
}

#[test]
fn dead_letters_are_listed_page_by_page() {
    let first = page(&[LETTER], "7");
    let second = page(&[], "null");
    let server = Server::new(&[("200 OK", &[], &first), ("200 OK", &[], &second)]);
    let outcome = server.run("dead-letter list");
    let row = outcome.out.lines().nth(1).unwrap_or_default();
    let cells: Vec<&str> = row.split_whitespace().collect();
    let expected = ["d1", "default", "f", "a", "3", "function_failed", "500"];
    assert_eq!(cells, expected, "{outcome:?}");
    let lines: Vec<_> = server
        .requests()
        .into_iter()
        .map(|sent| sent.line)
        .collect();
    let expected = [0, 7].map(|after| format!("GET /v1/dead-letters?limit=500&after={after}"));
    assert_eq!(lines, expected);
    let server = Server::new(&[("200 OK", &[], &second)]);
    let outcome = server.run("dead-letter list");
    assert!(outcome.err.contains("node n1 has no dead letters"));
}

#[test]
fn named_or_all_dead_letters_are_redriven_and_purged() {
    let server = Server::new(&[("204 No Content", &[], "")]);
    check_ok(&server.run("dead-letter redrive d1"), "redriven: 1\n");
    let line = "POST /v1/dead-letters/d1/redrive";
    assert_eq!(server.request().line, line);
    let first = page(&[LETTER; 2], "7");
    let second = page(&[LETTER], "null");
    let done = ("204 No Content", &[][..], "");
    let server = Server::new(&[("200 OK", &[], &first), ("200 OK", &[], &second), done]);
    check_ok(&server.run("dead-letter purge --all"), "purged: 3\n");
    let last = server.requests().pop().unwrap();
    assert_eq!(last.line, "DELETE /v1/dead-letters/d1");
    assert!(parse("dead-letter purge").is_err(), "neither ids nor --all");
    assert!(parse("dead-letter purge d1 --all").is_err(), "both");
}

#[test]
fn purge_by_id_names_the_space_of_the_dead_letter() {
    let letter = LETTER.replace("default", "shop");
    for (status, err) in [
        ("200 OK", "purging dead letters in space shop\n"),
        ("500 Internal Server Error", ""),
    ] {
        let server = Server::new(&[(status, &[], &letter), ("204 No Content", &[], "")]);
        let outcome = server.run("dead-letter purge d1");
        check_ok(&outcome, "purged: 1\n");
        assert_eq!(outcome.err, err);
        assert_eq!(server.last_request().line, "DELETE /v1/dead-letters/d1");
    }
}

/// A dead letter that no longer exists is a failure if its ID was given, but not with `--all`.
#[test]
fn missing_dead_letter_fails_only_when_named() {
    let all = page(&[LETTER; 3], "null");
    let missing = r#"{"errors":[{"message":"node n1 has no dead letter d1"}]}"#;
    let done = ("204 No Content", &[][..], "");
    let gone = ("404 Not Found", &[][..], missing);
    let server = Server::new(&[("200 OK", &[], &all), done, gone, done]);
    let outcome = server.run("dead-letter redrive --all");
    check_ok(&outcome, "redriven: 2\n");
    assert_eq!(outcome.err, "no longer there: 1\n");
    let server = Server::new(&[gone]);
    let outcome = server.run("dead-letter redrive d1");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, "redriven: 0\n"));
    assert!(outcome.err.contains("has no dead letter d1"));
}

#[test]
fn progress_is_reported_when_one_is_refused() {
    let all = page(&[LETTER; 30], "null");
    let full = r#"{"errors":[{"message":"the queue has no room"}]}"#;
    let server = Server::new(&[
        ("200 OK", &[], &all),
        ("204 No Content", &[], ""),
        ("204 No Content", &[], ""),
        ("503 Service Unavailable", &[], full),
    ]);
    let outcome = server.run("dead-letter redrive --all");
    assert_eq!((outcome.code, outcome.out.as_str()), (1, "redriven: 2\n"));
    assert!(outcome.err.contains("the queue has no room"), "{outcome:?}");
    assert!(
        outcome
            .err
            .contains("the remaining dead letters were not changed")
    );
    let asked = server.requests().len() - 1;
    assert!(asked < 30, "{asked} were asked for");
}

#[test]
fn store_timeout_is_retried_a_few_times() {
    let all = page(&[LETTER], "null");
    let listed = ("200 OK", &[][..], all.as_str());
    let timeout = (
        "503 Service Unavailable",
        &["x-hearth-error: store_unavailable;queue"][..],
        r#"{"errors":[{"message":"etcd did not respond"}]}"#,
    );
    let server = Server::new(&[listed, timeout, ("204 No Content", &[], "")]);
    check_ok(&server.run("dead-letter redrive --all"), "redriven: 1\n");

    let server = Server::new(&[listed, timeout]);
    let outcome = server.run("dead-letter redrive --all");
    assert!(outcome.err.contains("etcd did not respond"), "{outcome:?}");
    assert_eq!((outcome.code, server.requests().len()), (1, 6));
}

/// Requests in flight are completed, and no further one is sent.
#[tokio::test]
async fn ctrl_c_stops_and_reports_the_count() {
    support::tls::install_provider();
    let server = Server::new(&[("204 No Content", &[], "")]);
    let line = ["hearth", "--api", &server.url, "ready"];
    let options = Hearth::parse_from(line).options.with_context(None);
    let api = Api::config(&options).unwrap();
    let letter = each::Selected {
        id: "d".to_owned(),
        group: each::Group::None,
    };
    let ids = vec![letter; 20];
    let bar = indicatif::ProgressBar::hidden();
    let tally = each::process_all(
        &api,
        Action::Purge,
        &ids,
        true,
        &bar,
        std::future::ready(()),
    );
    let tally = tally.await;
    let asked = server.requests().len();
    assert!(asked < 20, "{asked} were asked for");
    let mut out = Vec::new();
    let mut err = Vec::new();
    let mut console = Console {
        out: &mut out,
        err: &mut err,
        input: &mut std::io::empty(),
        is_terminal: false,
        is_watched: false,
    };
    let failure = each::print_summary(Action::Purge, ids.len(), tally, &mut console).unwrap_err();
    assert_eq!(failure.exit.code(), 130);
    let said = format!("stopped by Ctrl-C: purged {asked} of 20");
    assert_eq!(failure.message, said);
    assert_eq!(
        String::from_utf8(out).unwrap(),
        format!("purged: {asked}\n")
    );
}

#[test]
fn named_dead_letter_of_another_space_is_refused() {
    for command in ["show", "redrive", "purge"] {
        let server = Server::new(&[("200 OK", &[], LETTER)]);
        let outcome = server.run(&format!("dead-letter {command} d1 --space staging"));
        assert!(
            outcome.code == 1 && outcome.err.contains("belongs to space default"),
            "{outcome:?}"
        );
        assert_eq!(server.request().line, "GET /v1/dead-letters/d1");
        let line = format!("dead-letter {command} d1 --space default");
        assert_eq!(server.run(&line).code, 0);
        assert_eq!(server.run(&format!("{line} --all-spaces")).code, 64);
    }
}

#[test]
fn space_of_a_context_narrows_unless_all_spaces_are_asked_for() {
    let server = Server::new(&[("200 OK", &[], &page(&[LETTER], "null"))]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("credentials.json");
    let run = |line: &str| server.run(&format!("--credentials-file {} {line}", file.display()));
    assert_eq!(run("context add team --space staging").code, 0);
    let line = "--context team dead-letter purge --all";
    check_ok(&run(line), "purged: 0\n");
    check_ok(&run(&format!("{line} --all-spaces")), "purged: 1\n");
}

/// Rejects the node-level request, then sends these responses.
fn for_member(bodies: &[&str]) -> Server {
    let mut answers = vec![("403 Forbidden", &[][..], r#"{"error":"only for admins"}"#)];
    answers.extend(bodies.iter().map(|body| ("200 OK", &[][..], *body)));
    Server::new(&answers)
}

fn found(total: usize, letters: &[&str]) -> String {
    let letters = letters.join(",");
    format!(r#"{{"total":{total},"deadLetters":[{letters}],"missing":[]}}"#)
}

fn changed(changed: usize, remaining: usize) -> String {
    format!(r#"{{"changed":{changed},"remaining":{remaining},"missing":[]}}"#)
}

#[test]
fn member_reads_the_dead_letters_of_the_space() {
    let other = LETTER.replace("d1", "d0");
    let server = for_member(&[&found(2, &[LETTER]), &found(2, &[LETTER, &other])]);
    check_ok(
        &server.run("dead-letter list --json"),
        &format!("[{other},{LETTER}]\n"),
    );
    let line = "GET /v1/spaces/default/dead-letters?limit=1000&until=2";
    assert_eq!(server.requests()[2].line, line);
    let shown = for_member(&[&found(1, &[LETTER])]).run("dead-letter show d1");
    check_ok(&shown, &format!("{LETTER}\n"));
}

#[test]
fn change_of_a_member_succeeds_only_if_complete() {
    let newest = found(3, &[LETTER]);
    let partial = newest.replace("[]", r#"[{"node":"n2","error":"dead"}]"#);
    #[rustfmt::skip]
    let cases: [(&str, &[&str], u8, &str); 6] = [
        ("redrive d1", &[&changed(1, 0)], 0, "redriven: 1\n"),
        ("redrive d1", &[&changed(0, 0)], 1, "redriven: 0\n"),
        ("purge --all", &[&newest, &changed(2, 1), &changed(1, 0)], 0, "purged: 3\n"),
        ("purge --all", &[&newest, &changed(0, 3)], 1, "purged: 0\n"),
        ("purge --all", &[&partial, &changed(3, 0)], 1, "purged: 3\n"),
        ("purge --all --all-spaces", &[&newest], 77, ""),
    ];
    for (line, bodies, code, out) in cases {
        let outcome = for_member(bodies).run(&format!("dead-letter {line}"));
        assert_eq!((outcome.code, outcome.out.as_str()), (code, out), "{line}");
    }
}
