use clap::CommandFactory;

use super::*;
use crate::testing::{Hearth, Server, check_ok, parse, run_against, run_line};

/// Commands that need a node, a project or an AWS account. The cluster and context tests run them with a space.
const TESTED_ELSEWHERE: [&str; 4] = ["dev", "up", "migrate aws", "context add"];

fn commands(wanted: SpaceUse) -> Vec<String> {
    let mut commands = runnable(&Hearth::command());
    commands.retain(|command| space_use(command) == Some(wanted));
    commands
}

/// The commands that act on one space.
pub(crate) fn commands_with_space() -> Vec<String> {
    [commands(SpaceUse::Selects), commands(SpaceUse::Narrows)].concat()
}

/// A valid command line for a command.
pub(crate) fn line(command: &str) -> String {
    let arguments = match command {
        "function register" => "f --url http://a.example",
        "releases" => "shop",
        "version delete" => "f 1",
        "alias set" => "f live --version 1",
        "alias show" | "alias delete" | "rollback" => "f live",
        "subscription get" | "subscription delete" => "a.b,f,%2F",
        "subscription create" => "a.b f",
        "execution get" | "execution wait" | "execution cancel" | "execution retry" => {
            "01a2b3c4-d5e6-7f80-8182-838485868788"
        }
        "execution show" | "execution logs" | "execution resume" | "execution delete" => {
            "01a2b3c4-d5e6-7f80-8182-838485868788"
        }
        "execution complete" | "execution fail" | "execution heartbeat" => "c0ffee",
        "schedule create" => "s --every 1m --function f",
        "alert silence" => "--for 1h",
        "alert unsilence" => "0123abcd",
        "volume move" => "data n2",
        "volume delete" => "data --yes",
        "domain add" => "a.example f",
        "domain remove" => "a.example",
        "certificate upload" => "a.example --chain - --key -",
        "certificate acme enable" => "--email ada@example.com",
        "secret set" => "s --file -",
        "secret import" => "-",
        "run" | "exec" => "f -- true",
        "proxy" => "f 5432 --local-port 0",
        "key create" => "k --scope read",
        "trust add" => "ci --issuer github --subject s",
        "space set" => "--rate 1",
        "admin set-role" => "u admin",
        "cluster rotate-secret" => "--secret-file f",
        _ if parse(command).is_ok() => "",
        _ => "abc",
    };
    format!("{command} {arguments}")
}

#[test]
fn commands_that_select_a_space_name_it_to_the_node() {
    let mut wrong = commands(SpaceUse::Selects);
    wrong.retain(|command| {
        if TESTED_ELSEWHERE.contains(&command.as_str()) {
            return false;
        }
        let server = Server::new(&[("404 Not Found", &[], "{}")]);
        let line = format!(
            "--events-api {} --space staging {}",
            server.url,
            line(command)
        );
        let outcome = run_against(&server.url, &line, "name=value", false);
        let sent = format!("{:?} {}", server.requests(), outcome.out);
        !sent.contains("staging") || sent.contains("default")
    });
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn commands_for_all_spaces_refuse_a_space() {
    for command in commands(SpaceUse::Refused) {
        let line = line(&command);
        assert!(parse(&line).is_ok(), "{line}");
        for line in [
            format!("--space staging {line}"),
            format!("{line} --space staging"),
        ] {
            let error = parse(&line).unwrap_err().to_string();
            assert!(
                error.contains("cannot be limited to one space"),
                "{line}: {error}"
            );
        }
    }
}

#[test]
fn lists_leave_out_other_spaces() {
    let letter = |id: &str, space: &str| {
        format!(
            r#"{{"id":"{id}","position":7,"space":"{space}","functionId":"f","subscriptionId":"s","eventId":"e","eventType":"a","acceptedAtMs":1,"diedAtMs":2,"attempts":3,"code":"c","message":"m"}}"#
        )
    };
    let letters = [letter("wanted", "staging"), letter("other", "production")].join(",");
    let records =
        r#"[{"id":"wanted","spaces":["staging"]},{"id":"other","spaces":["production"]}]"#;
    let all = format!(
        r#"{{"node":"n1","deadLetters":[{letters}],"keys":{records},"users":{records},"spaces":["staging","other"]}}"#
    );
    for command in commands(SpaceUse::Narrows) {
        let line = match command.as_str() {
            // See `named_dead_letter_of_another_space_is_refused`.
            // `doctor` and `top` ask another route; see `space_is_checked_only_if_it_is_named`.
            // `alert silence` lists nothing; see `silence_sends_its_conditions`.
            "dead-letter show" | "doctor" | "top" | "alert silence" => continue,
            "dead-letter redrive" | "dead-letter purge" => format!("{command} --all"),
            _ => format!("{command} --json"),
        };
        for (space, has_other) in [("", true), ("--space staging", false)] {
            let server = Server::new(&[("200 OK", &[], &all)]);
            let outcome = server.run(&format!("{line} {space}"));
            let seen = format!("{:?} {}", server.requests(), outcome.out);
            assert!(
                seen.contains("wanted") || seen.contains("staging"),
                "{line}: {outcome:?}"
            );
            assert_eq!(seen.contains("other"), has_other, "{line} {space}: {seen}");
        }
    }
}

#[test]
fn key_is_limited_to_the_named_space() {
    let server = Server::new(&[("201 Created", &[], r#"{"key":"k"}"#)]);
    let line = "key create k --scope read --space staging";
    assert_eq!(
        server.run(&format!("{line} --only-space production")).code,
        64
    );
    check_ok(&server.run(line), "k\n");
    assert!(server.request().body.contains(r#""spaces":["staging"]"#));
}

/// A new global option that narrows a command needs a check like those of `--space` and the addresses.
#[test]
fn every_global_option_has_a_decision() {
    let checked = [
        "space",
        "context",
        "api",
        "functions-api",
        "events-api",
        "dev",
        "environment",
    ];
    let used_by_every_request = ["token-file", "credentials-file", "ca-file", "timeout"];
    let narrow_nothing = ["json", "output", "allow-http"];
    let decided = [&checked[..], &used_by_every_request, &narrow_nothing].concat();
    for option in Hearth::command()
        .get_arguments()
        .filter_map(clap::Arg::get_long)
    {
        assert!(decided.contains(&option), "--{option}");
    }
}

#[test]
fn address_of_another_host_is_not_ignored() {
    let server = Server::new(&[("200 OK", &[], r#"{"keys":[],"spaces":[]}"#)]);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("credentials.json");
    let run = |line: &str| {
        run_line(
            &format!("--credentials-file {} {line}", file.display()),
            "",
            false,
        )
    };
    let url = &server.url;
    let add =
        format!("context add production --api {url} --functions-api {url} --events-api {url}");
    assert_eq!((run(&add).code, run("context use production").code), (0, 0));
    let outcome = run("--functions-api http://staging.invalid delete f");
    assert!(
        outcome.code == 64 && outcome.err.contains("add --api URL"),
        "{outcome:?}"
    );
    let line = format!(
        "--credentials-file {} --api http://staging.invalid list",
        file.display()
    );
    let options = parse(&line).unwrap().options;
    let options = options.with_context(crate::context::selected(&options).unwrap());
    for url in [&options.functions_api, &options.events_api] {
        assert_eq!(url.host_str(), Some("staging.invalid"));
    }
    assert_eq!(server.requests(), []);
    let same_node = url.replace("127.0.0.1", "localhost");
    assert_eq!(run(&format!("--api {same_node} key list")).code, 0);

    // As if HEARTH_API were set.
    let mut options = parse(&format!(
        "--credentials-file {} --context production list",
        file.display()
    ))
    .unwrap()
    .options;
    options.selected_api = Some("http://staging.invalid".parse().unwrap());
    let options = options.with_context(crate::context::selected(&options).unwrap());
    let refused = crate::api::Api::config(&options).unwrap_err();
    assert!(refused.message.contains("HEARTH_API"), "{refused}");
}
