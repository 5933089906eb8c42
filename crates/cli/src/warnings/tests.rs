use crate::testing::{Server, parse, run_adjusted};

#[test]
fn each_warning_header_is_printed_once() {
    let headers: &[&str] = &["x-hearth-warning: one", "x-hearth-warning: größe"];
    for status in ["200 OK", "400 Bad Request"] {
        let server = Server::new(&[(status, headers, r#"{"result":1}"#)]);
        for line in [
            "invoke f",
            "invoke f --json",
            "emit e",
            "schedule enable s",
            "logs f --tail 1",
        ] {
            let outcome = server.run(&format!("--events-api {} {line}", server.url));
            for text in ["warning: one\n", "warning: größe\n"] {
                assert_eq!(outcome.err.matches(text).count(), 1, "{line}: {outcome:?}");
            }
            assert!(!outcome.out.contains("warning"), "{line}: {outcome:?}");
        }
    }
}

#[test]
fn piped_input_is_reported_but_not_read() {
    for (line, expected) in [
        ("invoke f", Some("--payload-file")),
        ("emit e", Some("--data-file")),
        ("execution complete c0ffee", Some("--result-file")),
        ("invoke f --payload 1", None),
        ("invoke f --data 1", None),
        ("emit e --payload 1", None),
    ] {
        let server = Server::new(&[("200 OK", &[], r#"{"result":1}"#)]);
        let url = &server.url;
        let line = format!("--api {url} --functions-api {url} --events-api {url} {line}");
        let outcome = run_adjusted(&line, "\"Grace\"", false, |options| {
            options.has_piped_input = Some(|| true);
        });
        let expected = expected.map(|flag| {
            format!("warning: standard input was ignored; to send it, add `{flag} -`\n")
        });
        assert_eq!(
            (outcome.code, outcome.err),
            (0, expected.unwrap_or_default()),
            "{line}"
        );
        assert!(!server.request().body.contains("Grace"));
    }
}

#[test]
fn ignored_input_gets_a_warning_and_the_command_succeeds() {
    #[rustfmt::skip]
    let cases = [
        ("function register f --image i --env A=1 --env A=2", "--env sets A more than once"),
        ("function register f --url http://a.example --header A=1 --header A=2", "--header sets A"),
        ("function register f --image i --timeout 5m", "--timeout-ms"),
        ("function register f --process --no-network -- cat", "--no-network has no effect"),
        ("function register f --url http://a.example --min 1", "--min has no effect"),
        ("function register f --image i --contract stdio --min 1", "no effect with --contract stdio"),
        ("alias set f live --version 1 --weight 2=0.1 --weight 2=0.2", "--weight sets 2"),
        ("event-type create e --metadata a=1 --metadata a=2", "--metadata sets a"),
        ("subscription create e f --metadata a=1 --metadata a=2", "--metadata sets a"),
        ("schedule create s --every 1m --event e --metadata a=1 --metadata a=2", "--metadata sets a"),
        ("schema --space team", "--space has no effect"),
        ("audit --limit 1", "raise --limit"),
    ];
    let server = Server::new(&[("200 OK", &[], r#"{"entries":[{}],"next":"1"}"#)]);
    for (line, expected) in cases {
        let outcome = server.run(line);
        assert!(
            outcome.code == 0 && outcome.err.contains(expected),
            "{line}: {outcome:?}"
        );
    }
}

#[test]
fn request_flags_are_those_on_the_command_line() {
    let options = parse("list --space team --token-file t --json")
        .unwrap()
        .options;
    assert_eq!(options.request_flags(), ["--token-file", "--json"]);
}

#[test]
fn time_limit_or_format_that_does_not_apply_is_reported() {
    let server = Server::new(&[("404 Not Found", &[], "{}")]);
    for (line, option, warning) in [
        ("execution wait f/a", "--timeout 30s", "use --within"),
        ("cluster rotate-secret", "--wait 1m", "--wait has no effect"),
        ("cluster rotate-secret", "--json", "prints only text"),
    ] {
        assert!(!server.run(line).err.contains(warning), "{line}");
        let err = server.run(&format!("{line} {option}")).err;
        assert!(err.contains(warning), "{err}");
    }
}

#[test]
fn delete_with_json_names_the_space_on_standard_error() {
    let server = Server::new(&[("204 No Content", &[], "")]);
    for line in ["alias delete f live", "version delete f 1", "app delete a"] {
        let outcome = server.run(&format!("{line} --json --space shop"));
        assert_eq!((outcome.code, outcome.out.trim()), (0, ""), "{outcome:?}");
        assert!(outcome.err.contains("from space shop"), "{outcome:?}");
    }
}
