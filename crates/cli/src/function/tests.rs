use serde_json::{Value, json};

use crate::testing::{Server, check_ok, parse, run_against};

const CREATED: &str = r#"{"space":"default","functionId":"hello","type":"container","provider":{"image":"hello:latest","digest":"sha256:00ff"}}"#;

/// Registers with the options and compares the record that was sent.
#[track_caller]
fn check_record(options: &str, expected: Value) {
    let server = Server::new(&[("201 Created", &[], CREATED)]);
    let outcome = server.run(&format!("function register {options}"));
    assert_eq!(outcome.code, 0, "{options}: {}", outcome.err);
    let requests = server.requests();
    let reads_cluster = expected.get("placement").is_some();
    assert_eq!(requests.len(), 1 + usize::from(reads_cluster));
    let request = &requests[0];
    assert_eq!(request.line, "POST /v1/spaces/default/functions");
    assert_eq!(request.header("content-type"), Some("application/json"));
    assert_eq!(
        serde_json::from_str::<Value>(&request.body).unwrap(),
        expected,
        "{options}"
    );
}

/// Registers with the options and expects that nothing is sent.
#[track_caller]
fn check_bad(options: &str, input: &str, expected: &str) {
    let server = Server::new(&[("201 Created", &[], CREATED)]);
    let outcome = run_against(
        &server.url,
        &format!("function register {options}"),
        input,
        false,
    );
    assert_eq!(outcome.code, 64, "{options}");
    assert!(outcome.err.contains(expected), "{options}: {}", outcome.err);
    assert!(server.requests().is_empty());
}

#[test]
fn register_sends_only_what_was_set() {
    check_record(
        "hello --image hello:latest",
        json!({"space":"default","functionId":"hello","type":"container","provider":{"image":"hello:latest"}}),
    );
    check_record(
        "count --process --contract stdio --env A=1 --env B=x=y -- wc -w",
        json!({"space":"default","functionId":"count","type":"process","provider":
            {"command":["wc","-w"],"contract":"stdio","env":{"A":"1","B":"x=y"}}}),
    );
    check_record(
        "hook --url https://example.com/hook --timeout-ms 900",
        json!({"space":"default","functionId":"hook","type":"http","provider":{"url":"https://example.com/hook"},
            "limits":{"timeoutMs":900}}),
    );
    check_record(
        "hook --url http://h/ --header A=b=c --secret-header B=key --secret-header C=Bearer␣key",
        json!({"space":"default","functionId":"hook","type":"http","provider":{"url":"http://h/",
            "headers":{"A":"b=c","B":{"secret":"key"},"C":{"secret":"key","prefix":"Bearer "}}}}),
    );
}

#[test]
fn register_sends_every_option() {
    check_record(
        "f --image i --contract http --port 9000 --command serve fast --memory-mb 64 --cpus 0.5 --disk-mb 512 --timeout-ms 1000 \
         --concurrency 8 --body-bytes 1024 --min 1 --max 4 --idle-seconds 30 --freeze --sleep=false --idempotent --hops-max 0 --read-only-root \
         --capability NET_BIND_SERVICE --capability CHOWN --no-network --placement disk=ssd --event-format cloudevents-structured",
        json!({"space":"default","functionId":"f","type":"container",
            "provider":{"image":"i","contract":"http","port":9000,"command":["serve","fast"]},
            "limits":{"memoryMb":64,"cpus":0.5,"diskMb":512,"timeoutMs":1000,"concurrency":8,"bodyBytes":1024},
            "scaling":{"min":1,"max":4,"idleSeconds":30,"freeze":true,"sleep":false},
            "delivery":{"idempotent":true,"hopsMax":0},
            "sandbox":{"readOnlyRoot":true,"capabilities":["NET_BIND_SERVICE","CHOWN"],"network":false},
            "placement":{"disk":"ssd"},"eventFormat":"cloudevents-structured"}),
    );
}

#[test]
fn register_sends_health_options() {
    check_record(
        "f --image i --health /_/ready --health-host a.example --start-timeout-seconds 60",
        json!({"space":"default","functionId":"f","type":"container","provider":{"image":"i"},
            "health":"/_/ready","healthHost":"a.example","limits":{"startTimeoutSeconds":60}}),
    );
    check_record(
        "f --image i --health-command sh␣-c␣'test␣-f␣up' -- serve",
        json!({"space":"default","functionId":"f","type":"container","provider":{"image":"i","command":["serve"]},
            "healthCommand":["sh","-c","test -f up"]}),
    );
}

#[test]
fn invalid_health_options_are_rejected_without_a_request() {
    for (options, expected) in [
        ("--image i --health up", "expected a path"),
        ("--image i --contract stdio --health /", "http contract"),
        ("--url http://h/ --health-command true", "http contract"),
        ("--image i --start-timeout-seconds 0", "startTimeoutSeconds"),
    ] {
        check_bad(&format!("f {options}"), "", expected);
    }
    for options in [
        "--image i --health / --health-command true",
        "--image i --health-host a.example",
        "--image i --health-host a.example --health-command true",
        "--image i --health-command 'open",
        "--image i --health-command ␣",
        "--file f.json --health /",
        "--file f.json --health-command true",
        "--file f.json --start-timeout-seconds 5",
    ] {
        let parsed = parse(&format!("function register f {options}"));
        assert!(parsed.is_err(), "{options}");
    }
}

#[test]
fn placement_has_one_value_for_each_label() {
    check_bad(
        "f --image i --placement disk=ssd --placement gpu=1 --placement disk=hdd",
        "",
        r#"--placement disk is "ssd" and "hdd""#,
    );
    check_record(
        "f --image i --placement disk=ssd --placement disk=ssd",
        json!({"space":"default","functionId":"f","type":"container","provider":{"image":"i"},"placement":{"disk":"ssd"}}),
    );
}

#[test]
fn destinations_are_functions_event_types_urls_and_arns() {
    for (options, delivery) in [
        (
            "--on-success function:g --on-failure event:order.failed",
            json!({ "onSuccess": { "function": "g" }, "onFailure": { "event": "order.failed" } }),
        ),
        (
            "--on-failure function:g:live",
            json!({ "onFailure": { "function": "g", "alias": "live" } }),
        ),
        (
            "--on-failure function:g --retry-on 404,409",
            json!({ "onFailure": { "function": "g" }, "retryOn": [404, 409] }),
        ),
        (
            "--on-failure https://example.com/x?a=b",
            json!({ "onFailure": { "url": "https://example.com/x?a=b" } }),
        ),
        (
            "--on-failure arn:aws:sqs:eu-west-1:123456789012:q",
            json!({ "onFailure": { "arn": "arn:aws:sqs:eu-west-1:123456789012:q" } }),
        ),
    ] {
        check_record(
            &format!("f --image i {options}"),
            json!({"space":"default","functionId":"f","type":"container","provider":{"image":"i"},"delivery":delivery}),
        );
    }
    for wrong in ["g", "topic:g", "function:a␣b", "event:", "arn:aws:s3:::b"] {
        let parsed = parse(&format!(
            "function register f --image i --on-failure {wrong}"
        ));
        assert!(parsed.is_err(), "{wrong}");
    }
    for (wrong, expected) in [
        ("event:a.*", "delivery.onFailure.event is"),
        ("http://", "delivery.onFailure.url is"),
    ] {
        check_bad(&format!("f --image i --on-failure {wrong}"), "", expected);
    }
}

#[test]
fn arguments_after_two_hyphens_replace_an_images_command() {
    check_record(
        "f --image i -- serve --port 80",
        json!({"space":"default","functionId":"f","type":"container",
            "provider":{"image":"i","command":["serve","--port","80"]}}),
    );
}

#[test]
fn register_says_what_it_did() {
    let server = Server::new(&[("201 Created", &[], CREATED)]);
    let outcome = server.run("function register hello --image hello:latest");
    check_ok(
        &outcome,
        "registered hello in space default, image sha256:00ff\n",
    );
    let outcome = server.run("function register hello --image hello:latest --json");
    check_ok(&outcome, &format!("{CREATED}\n"));
}

#[test]
fn update_puts_the_record() {
    let server = Server::new(&[("200 OK", &[], CREATED)]);
    let outcome = server.run("--space team function register hello --image hello:latest --update");
    check_ok(&outcome, "updated hello in space team, image sha256:00ff\n");
    assert_eq!(
        server.requests()[1].line,
        "PUT /v1/spaces/team/functions/hello?graceful=true"
    );
}

#[test]
fn update_changes_only_what_it_names() {
    let secret = |name: &str, env: &str| json!({"name": name, "env": env});
    let stored = json!({
        "space": "default", "functionId": "db", "type": "container",
        "provider": {"image": "db:1", "digest": "sha256:00ff", "env": {"A": "1"}, "secrets": [secret("a", "X"), secret("b", "Y")]},
        "scaling": {"max": 50},
        "sandbox": {"network": false},
        "delivery": {"attempts": 3, "onFailure": {"event": "failed"}},
        "volumes": {"data": {"path": "/data"}},
    });
    let secrets = json!([secret("b", "Y"), secret("c", "X")]);
    for (options, section, expected) in [
        ("--min 20", "/scaling", json!({"min": 20, "max": 50})),
        ("--env B=2", "/provider/env", json!({"A": "1", "B": "2"})),
        ("--secret c=env:X", "/provider/secrets", secrets),
        (
            "--on-failure https://a.test",
            "/delivery/onFailure",
            json!({"url": "https://a.test"}),
        ),
        (
            "--image db:2",
            "/provider",
            json!({"image": "db:2", "env": {"A": "1"}, "secrets": stored["provider"]["secrets"]}),
        ),
    ] {
        let server = Server::new(&[("200 OK", &[r#"etag: "7""#], &stored.to_string())]);
        let outcome = server.run(&format!("function register db --update {options}"));
        assert_eq!(outcome.code, 0, "{outcome:?}");
        let request = server.last_request();
        assert_eq!(request.header("if-match"), Some(r#""7""#));
        let mut record = stored.clone();
        *record.pointer_mut(section).unwrap() = expected;
        assert_eq!(
            serde_json::from_str::<Value>(&request.body).unwrap(),
            record
        );
    }
    let server = Server::new(&[("200 OK", &[], &stored.to_string())]);
    let outcome = server.run("function register db --update --url https://a.test");
    assert!(
        outcome.err.contains("has the type container"),
        "{outcome:?}"
    );
    assert_eq!(server.request().line, "GET /v1/spaces/default/functions/db");
}

#[test]
fn update_that_needs_a_confirmation_is_sent_again_only_with_yes() {
    let stored = ("200 OK", &[r#"etag: "7""#][..], CREATED);
    let question = (
        "409 Conflict",
        &["x-hearth-reason: confirmation_required"][..],
        r#"{"errors":[{"message":"out of order"}]}"#,
    );
    let update = "function register hello --update --min 1";
    let outcome = Server::new(&[stored, question]).run(update);
    assert_eq!(outcome.code, 1);
    assert!(outcome.err.contains("add --yes"), "{outcome:?}");

    let server = Server::new(&[stored, question, stored]);
    let outcome = server.run(&format!("{update} --yes"));
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let request = server.requests().pop().unwrap();
    assert_eq!(
        request.line,
        "PUT /v1/spaces/default/functions/hello?confirm=true&graceful=true"
    );
    assert_eq!(request.header("if-match"), Some(r#""7""#));
}

#[test]
fn register_and_update_hint_at_each_other() {
    let exists = r#"{"errors":[{"message":"Function \"hello\" already registered."}]}"#;
    let server = Server::new(&[(
        "400 Bad Request",
        &["x-hearth-reason: record_exists"],
        exists,
    )]);
    let outcome = server.run("function register hello --image i");
    assert_eq!(outcome.code, 1);
    assert_eq!(
        outcome.err,
        "hearth: Function \"hello\" already registered.\nhint: to change it, add --update\n"
    );
    let missing = r#"{"errors":[{"message":"Function \"hello\" not found."}]}"#;
    let server = Server::new(&[(
        "404 Not Found",
        &["x-hearth-reason: record_not_found"],
        missing,
    )]);
    let outcome = server.run("function register hello --image i --update");
    assert_eq!(outcome.code, 1);
    assert!(
        outcome.err.contains("leave out --update"),
        "{}",
        outcome.err
    );
    let image = r#"{"errors":[{"message":"image \"i\" not found"}]}"#;
    let server = Server::new(&[("404 Not Found", &[], image)]);
    let outcome = server.run("function register hello --image i --update");
    assert_eq!(outcome.err, "hearth: image \"i\" not found\n");
}

#[test]
fn register_refuses_a_bad_value_before_it_asks_the_node() {
    check_bad(
        "f --image i --concurrency 0",
        "",
        "limits.concurrency is 0, expected 1 to 10000",
    );
    check_bad(
        "f --image i --min 5 --max 2",
        "",
        "scaling.min is 5, expected 0 to 2",
    );
    check_bad("f --process", "", "--process needs a command");
    check_bad(
        "f",
        "",
        "expected one of --image IMAGE, --process -- COMMAND, --url URL or --file FILE",
    );
    check_bad("f", "", "hearth function register f --image f:latest");
    check_bad(
        "f -- wc -w",
        "",
        "hearth function register f --process -- wc -w",
    );
    check_bad(
        "f --url not-a-url",
        "",
        "missing required fields for HTTP endpoint",
    );
}

#[test]
fn register_takes_exactly_one_source_and_only_its_options() {
    let check = |options: &str| {
        assert!(
            crate::testing::parse(&format!("function register {options}")).is_err(),
            "{options}"
        );
    };
    check("--image i");
    check("f --image i --url http://x");
    check("f --image i --process");
    check("f --url http://x --env A=1");
    check("f --url http://x -- serve");
    check("f --process --port 80 -- serve");
    check("f --file f.json --memory-mb 5");
    check("f --file f.json -- serve");
    check("f --image i --env A");
    check("f --image i --env =1");
    check("f --image i --contract grpc");
    check("f --image i --command a -- b");
}

#[test]
fn a_record_from_a_file_is_sent_as_it_is() {
    let record = r#"{"functionId": "hello", "type":"brandnew", "x": 1.0}"#;
    let server = Server::new(&[("201 Created", &[], r#"{"functionId":"hello"}"#)]);
    let outcome = run_against(&server.url, "function register --file -", record, false);
    check_ok(&outcome, "registered hello in space default\n");
    assert_eq!(server.request().body, record);
}

#[test]
fn a_record_from_a_file_may_get_its_id_from_the_command_line() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(
        file.path(),
        r#"{"type":"http","provider":{"url":"http://x"}}"#,
    )
    .unwrap();
    let server = Server::new(&[("200 OK", &[], CREATED)]);
    let outcome = server.run(&format!(
        "function register hello --update --file {}",
        file.path().display()
    ));
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    let request = server.last_request();
    assert_eq!(
        request.line,
        "PUT /v1/spaces/default/functions/hello?graceful=true"
    );
    let body: Value = serde_json::from_str(&request.body).unwrap();
    assert_eq!(
        body,
        json!({"functionId":"hello","type":"http","provider":{"url":"http://x"}})
    );
}

#[test]
fn a_file_without_a_record_is_bad_input() {
    check_bad("--file -", "{", "standard input is not JSON");
    check_bad("--file -", "[]", "is not a JSON object");
    check_bad("--file -", "{}", "has no functionId");
    check_bad(
        "--file -",
        r#"{"functionId":7}"#,
        "functionId in standard input is 7",
    );
    check_bad("--file -", r#"{"functionId":"a/b"}"#, "letters, digits");
    check_bad(
        "other --file -",
        r#"{"functionId":"hello"}"#,
        "is for \"hello\", not for \"other\"",
    );
    check_bad("--file /does/not/exist", "", "cannot read /does/not/exist");
}

#[test]
fn list_prints_a_line_for_each_function_and_keeps_unknown_types() {
    let body = r#"{"functions":[
        {"space":"default","functionId":"stream","type":"awskinesis","provider":{"streamName":"s"}},
        {"space":"default","functionId":"hook","type":"http","provider":{"url":"http://x"}},
        {"space":"default","functionId":"hello","type":"container","provider":{"image":"hello:1"},
         "limits":{"concurrency":16},"scaling":{"min":1}}]}"#;
    let server = Server::new(&[("200 OK", &[], body)]);
    let outcome = server.run("function list");
    assert_eq!(
        server.requests()[0].line,
        "GET /v1/spaces/default/functions"
    );
    check_ok(
        &outcome,
        r#"FUNCTION  TYPE        CONTRACT  SLOTS  MIN-MAX  MEMORY   TIMEOUT  RUNS
hello     container   http      16     1-10     128 MiB  30s      hello:1
hook      http        -         256    -        -        5s       http://x
stream    awskinesis  -         -      -        -        -        {"streamName":"s"}
"#,
    );
}

#[test]
fn list_shows_the_minimum_of_the_version_in_service() {
    let functions = r#"{"functions":[{"space":"default","functionId":"web","type":"container",
        "provider":{"image":"web:1"}}]}"#;
    let server = Server::new(&[
        ("200 OK", &[], functions),
        (
            "200 OK",
            &[],
            r#"{"applications":[{"functions":{"web":3}}]}"#,
        ),
        ("200 OK", &[], r#"{"function":{"scaling":{"min":2}}}"#),
    ]);
    let outcome = server.run("list");
    assert!(outcome.out.contains(" 2-10 "), "{outcome:?}");
    let version = "GET /v1/spaces/default/functions/web/versions/3";
    assert_eq!(server.requests()[2].line, version);
}

#[test]
fn an_empty_list_prints_nothing_to_a_pipe() {
    let outcome =
        Server::new(&[("200 OK", &[], r#"{"functions":[]}"#)]).run("function list --space team");
    check_ok(&outcome, "");
    assert!(
        outcome.err.contains("space team has no functions"),
        "{}",
        outcome.err
    );
}

#[test]
fn get_prints_the_record_laid_out_for_a_human_only() {
    let server = Server::new(&[("200 OK", &[], r#"{"b":1,"a":2}"#)]);
    check_ok(&server.run("function get hello"), "{\"b\":1,\"a\":2}\n");
    assert_eq!(
        server.request().line,
        "GET /v1/spaces/default/functions/hello"
    );
    let outcome = run_against(&server.url, "function get hello", "", true);
    check_ok(&outcome, "{\n  \"b\": 1,\n  \"a\": 2\n}\n");
}

#[test]
fn delete_says_what_it_deleted_and_fails_for_what_is_not_there() {
    let server = Server::new(&[("204 No Content", &[], "")]);
    check_ok(
        &server.run("function delete hello"),
        "deleted hello from space default\n",
    );
    assert_eq!(
        server.request().line,
        "DELETE /v1/spaces/default/functions/hello?confirm=false"
    );
    check_ok(&server.run("function delete hello --json"), "");
    let missing = r#"{"errors":[{"message":"Function \"hello\" not found."}]}"#;
    let outcome = Server::new(&[("404 Not Found", &[], missing)]).run("function delete hello");
    assert_eq!(
        (outcome.code, outcome.err.as_str()),
        (1, "hearth: Function \"hello\" not found.\n")
    );
}

#[test]
fn passed_over_fields_are_printed() {
    let warning = r#"x-hearth-warning: unknown fields were ignored: "provider.x""#;
    let server = Server::new(&[("201 Created", &[warning], CREATED)]);
    let outcome = server.run("function register hook --url https://example.com/hook");
    check_ok(
        &outcome,
        "registered hook in space default, image sha256:00ff\n",
    );
    assert_eq!(
        outcome.err,
        "warning: unknown fields were ignored: \"provider.x\"\n"
    );
}

/// Files in the encodings of PowerShell and Windows editors are sent as UTF-8.
#[test]
fn records_in_utf_16_and_with_a_byte_order_mark_are_sent_as_utf_8() {
    let record = r#"{"functionId":"hello","type":"http","provider":{"url":"http://h/ä"}}"#;
    let utf16 = record.encode_utf16().flat_map(u16::to_le_bytes);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("record.json");
    let line = format!("function register --file {}", file.display());
    for bytes in [
        [b"\xEF\xBB\xBF", record.as_bytes()].concat(),
        [0xFF, 0xFE].into_iter().chain(utf16).collect(),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let server = Server::new(&[("201 Created", &[], CREATED)]);
        let outcome = server.run(&line);
        assert_eq!(outcome.code, 0, "{}", outcome.err);
        assert_eq!(server.request().body, record);
    }
    std::fs::write(&file, b"\xFF\xFE{\0}").unwrap();
    let server = Server::new(&[("201 Created", &[], CREATED)]);
    let outcome = server.run(&line);
    assert_eq!(outcome.code, 64, "{}", outcome.err);
    assert!(
        outcome.err.contains("it is not valid UTF-16"),
        "{}",
        outcome.err
    );
}

#[test]
fn registering_a_durable_container_publishes_a_version_for_its_workflows() {
    let stored = r#"{"space":"default","functionId":"f","type":"container","provider":{"image":"f:1","contract":"lambda"},"durable":{}}"#;
    let server = Server::new(&[
        ("201 Created", &["etag: \"7\""], stored),
        ("201 Created", &[], r#"{"version":1}"#),
        ("200 OK", &[], r#"{"versions":[]}"#),
    ]);
    let outcome = server.run("function register f --image f:1 --durable");
    assert!(
        outcome.code == 0 && outcome.err.contains("run f:1 to"),
        "{outcome:?}"
    );
    let publish = &server.requests()[1];
    assert_eq!(publish.line, "POST /v1/spaces/default/functions/f/versions");
    assert_eq!(publish.header("if-match"), Some("\"7\""));
}

#[test]
fn updating_a_durable_function_of_an_application_publishes_nothing() {
    let stored = r#"{"space":"default","functionId":"f","type":"container","provider":{"image":"f:1","contract":"lambda"},"durable":{}}"#;
    let applications =
        r#"{"applications":[{"space":"default","name":"shop","functions":{"f":1}}]}"#;
    let server = Server::new(&[
        ("200 OK", &[], stored),
        ("200 OK", &[], stored),
        ("200 OK", &[], applications),
    ]);
    let outcome = server.run("function register f --update --memory-mb 256");
    assert_eq!(outcome.code, 0, "{outcome:?}");
    let requests = server.requests();
    assert_eq!(requests[2].line, "GET /v1/spaces/default/applications");
    assert_eq!(requests.len(), 3, "{requests:?}");
}

#[test]
fn durable_flag_selects_the_lambda_contract() {
    let server = Server::new(&[("201 Created", &[], "{}")]);
    let outcome = server.run("function register f --image f:1 --durable --retention-days 3");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    let sent: serde_json::Value = serde_json::from_str(&server.request().body).unwrap();
    assert_eq!(sent["durable"].to_string(), r#"{"retentionDays":3}"#);
    assert_eq!(sent["provider"]["contract"], "lambda");
    let other = server.run("function register f --image f:1 --durable --contract http");
    assert_eq!(other.code, 64, "{}", other.err);
}
