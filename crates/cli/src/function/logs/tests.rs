use std::time::SystemTime;

use protocol::time::unix_ms;

use crate::testing::{Server, check_ok, parse};

const LINES: &str = concat!(
    r#"{"at_ms":1700000000123,"node":"n1","stream":"stdout","instance":"0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef","invocations":["x"],"text":"hello"}"#,
    "\n",
    r#"{"at_ms":1700000000124,"node":"n1","stream":"stderr","instance":"42","invocations":[],"text":"  ü"}"#,
    "\n",
);

/// The response that ends `--follow`.
const DELETED: (&str, &[&str], &str) = (
    "404 Not Found",
    &["x-hearth-reason: record_not_found"],
    r#"{"errors":[{"message":"Function \"hello\" not found."}]}"#,
);

/// The query of each request.
fn queries(server: &Server) -> Vec<String> {
    let requests = server.requests().into_iter();
    let queries = requests.map(|request| request.line.split('?').nth(1).unwrap_or("").to_owned());
    queries.collect()
}

#[test]
fn each_line_comes_with_its_time_node_instance_and_stream() {
    let server = Server::new(&[("200 OK", &[], LINES)]);
    check_ok(
        &server.run("function logs hello"),
        "2023-11-14T22:13:20.123Z n1 0123456789ab stdout: hello\n2023-11-14T22:13:20.124Z n1 42 stderr:   ü\n",
    );
    assert_eq!(
        server.request().line,
        "GET /v1/spaces/default/functions/hello/logs"
    );
    check_ok(&server.run("function logs hello --json"), LINES);
}

#[test]
fn follow_asks_for_it_and_prints_until_the_end_whatever_the_pieces() {
    let (first, rest) = LINES.split_at(30);
    let chunk = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());
    let response = format!(
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n{}{}0\r\n\r\n",
        chunk(first),
        chunk(rest)
    );
    let deleted =
        "HTTP/1.1 404 Not Found\r\nx-hearth-reason: record_not_found\r\ncontent-length: 0\r\n\r\n";
    let server = Server::raw(vec![response, deleted.to_owned()]);
    check_ok(&server.run("function logs hello --follow --json"), LINES);
    assert_eq!(
        server.last_request().line,
        "GET /v1/spaces/default/functions/hello/logs?follow=true"
    );
}

#[test]
fn lines_before_a_broken_connection_are_printed() {
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 10000\r\n\r\n{LINES}{{\"at");
    let outcome = Server::raw(vec![response]).run("function logs hello --json");
    assert_eq!(
        (outcome.code, outcome.out.as_str()),
        (69, LINES),
        "{}",
        outcome.err
    );
}

#[test]
fn unparsable_log_lines_are_printed_verbatim() {
    let far =
        r#"{"at_ms":18446744073709551615,"node":"n","stream":"stdout","instance":"i","text":"x"}"#;
    let server = Server::new(&[("200 OK", &[], &format!("no json\n{far}"))]);
    check_ok(
        &server.run("function logs hello"),
        "no json\n18446744073709551615 n i stdout: x\n",
    );
}

#[test]
fn an_unknown_function_fails() {
    let missing = r#"{"errors":[{"message":"Function \"hello\" not found."}]}"#;
    let outcome = Server::new(&[(
        "404 Not Found",
        &["x-hearth-reason: record_not_found"],
        missing,
    )])
    .run("function logs hello --follow");
    assert_eq!(
        (outcome.code, outcome.err.as_str()),
        (
            1,
            "hearth: Function \"hello\" not found.\nhint: for an application, use `hearth logs --app NAME`; `hearth logs` alone searches the whole space\nhint: if a release has removed the function, read its logs without --follow\n"
        )
    );
}

#[test]
fn invocation_option_filters_the_logs() {
    let path = "GET /v1/spaces/default/functions/hello/logs";
    for (options, query) in [
        ("--invocation x-1", "?invocation=x-1"),
        ("--invocation x-1 --follow", "?follow=true&invocation=x-1"),
    ] {
        let server = Server::new(&[("200 OK", &[], LINES), DELETED]);
        server.run(&format!("function logs hello {options}"));
        assert_eq!(server.last_request().line, format!("{path}{query}"));
    }
    assert!(parse("function logs hello --invocation a/b").is_err());
}

/// Lines with these times, nodes and texts.
fn lines(lines: &[(u64, &str, &str)]) -> String {
    let line = |(at_ms, node, text): &(u64, &str, &str)| {
        format!(
            r#"{{"at_ms":{at_ms},"node":"{node}","stream":"stdout","instance":"i","text":"{text}"}}"#
        ) + "\n"
    };
    lines.iter().map(line).collect()
}

#[test]
fn stored_lines_of_all_nodes_are_printed_oldest_first() {
    let a = (1, "n1", "a");
    let b = (1, "n1", "b");
    let c = (2, "n2", "c");
    let d = (3, "n1", "d");
    let server = Server::new(&[("200 OK", &[], &lines(&[a, c, b, d]))]);
    check_ok(&server.run("logs hello --json"), &lines(&[a, b, c, d]));
}

#[test]
fn tail_prints_the_last_lines_of_all_nodes() {
    let c = (3, "n1", "c");
    let d = (4, "n2", "d");
    let stored = lines(&[(1, "n1", "a"), c, (2, "n2", "b"), d]);
    let server = Server::new(&[("200 OK", &[], &stored)]);
    check_ok(&server.run("logs hello --tail 2 --json"), &lines(&[c, d]));
    assert_eq!(
        server.request().line,
        "GET /v1/spaces/default/functions/hello/logs?limit=2"
    );
    check_ok(&server.run("logs hello --tail 0"), "");
}

#[test]
fn tail_reads_older_pages_until_it_has_enough() {
    let newer = lines(&[(1, "n1", "c"), (1, "n1", "d")]);
    let older = lines(&[(1, "n1", "b")]);
    let server = Server::new(&[
        (
            "200 OK",
            &["x-hearth-truncated: true", "x-hearth-next: 1-7-2"],
            &newer,
        ),
        (
            "200 OK",
            &["x-hearth-truncated: true", "x-hearth-next: 1-7-1"],
            &older,
        ),
    ]);
    let outcome = server.run("logs hello --tail 3 --json");
    assert_eq!((outcome.out, outcome.err), (older + &newer, String::new()));
    assert_eq!(queries(&server), ["limit=3", "after=1-7-2&limit=1"]);
    let outcome = server.run("logs hello --search b");
    assert!(outcome.err.ends_with("--cursor 1-7-1\n"), "{outcome:?}");
}

#[test]
fn tail_with_follow_continues_with_new_lines() {
    let b = (2, "n2", "b");
    let c = (3, "n1", "c");
    let same_time = (3, "n1", "d");
    let new = (4, "n2", "e");
    let server = Server::new(&[
        ("200 OK", &[], &lines(&[b, c])),
        ("200 OK", &[], &lines(&[c, same_time, new])),
        DELETED,
    ]);
    check_ok(
        &server.run("logs hello --tail 2 --follow --json"),
        &lines(&[b, c, same_time, new]),
    );
    assert_eq!(queries(&server)[..2], ["limit=2", "follow=true&sinceMs=3"]);
}

#[test]
fn follow_reconnects_without_repeating_lines() {
    let a = (1, "n1", "a");
    let b = (5, "n2", "b");
    let missed = (2, "n1", "c");
    let server = Server::new(&[
        ("200 OK", &[], &lines(&[a, b])),
        ("502 Bad Gateway", &[], "the node restarts"),
        ("200 OK", &[], &lines(&[b, a, missed])),
        DELETED,
    ]);
    let outcome = server.run("logs hello --follow --json");
    assert_eq!((outcome.code, outcome.out), (0, lines(&[a, b, missed])));
    assert!(
        outcome
            .err
            .ends_with("; reconnecting\nhearth: reconnected\n"),
        "{}",
        outcome.err
    );
}

#[test]
fn follow_ends_when_the_caller_loses_access() {
    let server = Server::new(&[("200 OK", &[], LINES), ("403 Forbidden", &[], "no")]);
    let outcome = server.run("logs hello --follow --json");
    assert_eq!((outcome.code, outcome.out.as_str()), (77, LINES));
}

#[test]
fn notice_about_a_lost_node_is_a_warning_whatever_the_filter() {
    let notice = r#"{"at_ms":1,"node":"n2","stream":"hearth","instance":"","text":"lost n2","connected":false}"#;
    let server = Server::new(&[("200 OK", &["x-hearth-warning: one"], notice), DELETED]);
    let outcome = server.run("logs hello --follow --search other");
    assert_eq!(outcome.out, "");
    assert_eq!(outcome.err, "warning: one\nhearth: lost n2\n");
}

#[test]
fn since_skips_older_lines() {
    let now_ms = unix_ms(SystemTime::now());
    let recent = lines(&[(now_ms - 60_000, "n1", "b")]);
    let all = lines(&[(now_ms - 3_600_000, "n1", "a")]) + &recent;
    for options in ["", "--follow", "--tail 2", "--tail 2 --follow"] {
        let found = ("200 OK", &[][..], all.as_str());
        let server = Server::new(&[found, found, DELETED]);
        let outcome = server.run(&format!("logs hello --since 10m --json {options}"));
        check_ok(&outcome, &recent);
    }
    assert!(parse("logs hello --since 10").is_err());
}

#[test]
fn carriage_return_begins_a_new_line() {
    let line =
        r#"{"at_ms":0,"node":"n","stream":"stdout","instance":"i","text":"Traceback:\r  raise E"}"#;
    let prefix = "1970-01-01T00:00:00.000Z n i stdout:";
    assert_eq!(
        super::shown(line, false),
        format!("{prefix} Traceback:\n{prefix}   raise E")
    );
}

#[test]
fn search_of_a_space_shows_functions_and_names_missing_nodes() {
    let line = r#"{"at_ms":0,"node":"n1","stream":"stderr","instance":"i","text":"KeyError: a b","function_id":"report"}"#;
    let body = format!(
        "{line}\n{}",
        lines(&[(1, "n1", "other"), (2_000, "n1", "KeyError: late")])
    );
    let server = Server::new(&[("200 OK", &["x-hearth-missing-nodes: n2"], &body)]);
    let outcome = server.run("logs --search keyerror: --until 1970-01-01T00:00:01Z");
    assert_eq!(
        outcome.out,
        "1970-01-01T00:00:00.000Z report n1 i stderr: KeyError: a b\n"
    );
    assert!(outcome.err.ends_with("nodes: n2\n"), "{}", outcome.err);
    assert_eq!(
        server.request().line,
        "GET /v1/spaces/default/logs?search=keyerror%3A&untilMs=1000"
    );
    for line in ["logs f --app shop", "logs f -f --until 1h"] {
        assert!(parse(line).is_err(), "{line}");
    }
}

#[test]
fn space_is_read_without_an_id() {
    for (line, count, query) in [("logs", 2, ""), ("logs --tail 1", 1, "?limit=1")] {
        let server = Server::new(&[("200 OK", &[], LINES)]);
        assert_eq!(server.run(line).out.lines().count(), count, "{line}");
        assert_eq!(
            server.request().line,
            format!("GET /v1/spaces/default/logs{query}")
        );
    }
}

#[test]
fn period_that_ends_before_it_begins_is_refused() {
    let server = Server::new(&[("200 OK", &[], LINES)]);
    for command in ["logs", "calls"] {
        let outcome = server.run(&format!("{command} --since 1m --until 1h"));
        assert_eq!(outcome.code, 64, "{}", outcome.err);
        assert!(outcome.err.contains("before --until"), "{}", outcome.err);
    }
}

#[test]
fn unknown_function_points_to_the_functions_of_applications() {
    let body = r#"{"errors":[{"message":"Function \"shop\" not found."}]}"#;
    let server = Server::new(&[(
        "404 Not Found",
        &["x-hearth-reason: record_not_found"],
        body,
    )]);
    let err = server.run("function logs shop").err;
    assert!(err.contains("`hearth logs --app NAME`"), "{err}");
}

#[test]
fn functions_of_an_application_or_a_space_are_merged_by_time() {
    let application = r#"{"space":"default","name":"shop","functions":{"api":1,"web":1}}"#;
    let space = r#"{"functions":[{"functionId":"api"},{"functionId":"web"}]}"#;
    for (line, listing, expected) in [
        ("logs -f", space, "api web api web"),
        ("logs --app shop", application, "api web api web"),
        ("logs --app shop -f --tail 3", application, "web api web"),
    ] {
        let listed = ("200 OK", &[][..], listing);
        let found = ("200 OK", &[][..], LINES);
        let outcome = Server::new(&[listed, found, found, found, found, DELETED]).run(line);
        let ids: Vec<_> = outcome
            .out
            .lines()
            .filter_map(|line| line.split(' ').nth(1))
            .collect();
        assert_eq!(
            (outcome.code, ids.join(" ").as_str()),
            (0, expected),
            "{outcome:?}"
        );
    }
}

#[test]
fn following_a_space_prints_new_lines() {
    let space = r#"{"functions":[{"functionId":"web"}]}"#;
    let server = Server::new(&[
        ("200 OK", &[], space),
        ("200 OK", &[], ""),
        ("200 OK", &[], LINES),
        DELETED,
    ]);
    let outcome = server.run("logs -f --tail 0");
    assert_eq!(outcome.out.matches(" web n1 ").count(), 2, "{outcome:?}");
}

#[test]
fn lines_that_may_belong_to_other_calls_cause_a_warning() {
    let stored = lines(&[(1, "n1", "a")]).replace('{', r#"{"invocations":["i1","i2"],"#);
    let server = Server::new(&[("200 OK", &["x-hearth-overlapping: true"], &stored)]);
    let outcome = server.run("logs hello --invocation i1 --json");
    check_ok(&outcome, &stored);
    assert!(outcome.err.contains("from other calls"), "{outcome:?}");
}
