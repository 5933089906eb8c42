use super::Endpoint;
use crate::testing::{Server, run_against};

#[test]
fn a_refused_connection_exits_69_and_says_which_url_and_what_to_try() {
    // A free port: the listener is closed before the command runs.
    let url = format!(
        "http://{}",
        std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
    );
    let outcome = run_against(&url, "cluster", "", false);
    assert_eq!(outcome.code, 69);
    assert!(
        outcome
            .err
            .contains(&format!("cannot reach the config API at {url}")),
        "{}",
        outcome.err
    );
    assert!(
        outcome.err.contains("Connection refused"),
        "{}",
        outcome.err
    );
    assert!(
        outcome.err.contains("hearth dev") && outcome.err.contains("--api URL or HEARTH_API"),
        "{}",
        outcome.err
    );
    let outcome = run_against(&url, "function invoke f", "", false);
    assert_eq!(outcome.code, 69);
    assert!(
        outcome
            .err
            .contains("--functions-api URL or HEARTH_FUNCTIONS_API"),
        "{}",
        outcome.err
    );
}

#[test]
fn hint_for_a_url_without_a_port_has_the_default_port() {
    let refused = "Connection refused";
    let untrusted = "invalid peer certificate";
    for (endpoint, base, cause, expected) in [
        (Endpoint::Config, "https://a", refused, "port 443"),
        (Endpoint::Config, "https://a", refused, "https://a:4001/"),
        (Endpoint::Functions, "http://a", refused, "http://a:3000/"),
        (Endpoint::Config, "https://a", untrusted, "--ca-file"),
        (Endpoint::Config, "http://a:1", refused, "hearth dev"),
    ] {
        let hint = endpoint.connect_hint(&base.parse().unwrap(), cause);
        assert!(hint.contains(expected), "{base}: {hint}");
    }
}

#[test]
fn silence_exits_69_after_the_timeout() {
    let outcome = Server::raw(vec![String::new()]).run("--timeout 50ms cluster");
    assert_eq!(outcome.code, 69);
    assert!(outcome.err.contains("within 50ms"), "{}", outcome.err);
}

#[test]
fn a_connection_that_breaks_within_the_answer_exits_69() {
    let half = "HTTP/1.1 200 OK\r\ncontent-length: 1000\r\n\r\n{\"clu".to_owned();
    let outcome = Server::raw(vec![half]).run("cluster");
    assert_eq!(outcome.code, 69);
    assert!(
        outcome.err.contains("lost the connection"),
        "{}",
        outcome.err
    );
}

#[test]
fn a_connection_closed_without_an_answer_warns_that_the_request_may_have_happened() {
    let server = Server::raw(vec!["HTTP/1.1 2".to_owned()]);
    let outcome = server.run("function delete hello");
    assert_eq!(outcome.code, 69);
    assert!(
        outcome.err.contains("may have been carried out"),
        "{}",
        outcome.err
    );
    assert_eq!(
        server.requests().len(),
        1,
        "a request that may have happened is not sent again"
    );
}

#[test]
fn missing_and_wrong_credentials_exit_77() {
    let body = r#"{"errors":[{"message":"a bearer token is required"}]}"#;
    let outcome = Server::new(&[("401 Unauthorized", &[], body)]).run("function list");
    assert_eq!(outcome.code, 77);
    assert!(
        outcome.err.contains("a bearer token is required"),
        "{}",
        outcome.err
    );
    assert!(outcome.err.contains("--token-file"), "{}", outcome.err);
    let body = r#"{"errors":[{"message":"the Host \"example\" is not a loopback name"}]}"#;
    let outcome = Server::new(&[("403 Forbidden", &[], body)]).run("function list");
    assert_eq!(outcome.code, 77);
    assert!(
        outcome.err.contains("is not a loopback name"),
        "{}",
        outcome.err
    );
}

#[test]
fn the_token_is_sent_and_a_bad_token_file_sends_nothing() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "sesame\n").unwrap();
    let server = Server::new(&[("200 OK", &[], r#"{"functions":[]}"#)]);
    let outcome = server.run(&format!(
        "function list --token-file {}",
        file.path().display()
    ));
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    assert_eq!(
        server.request().header("authorization"),
        Some("Bearer sesame")
    );
    let outcome = server.run("--token-file /does/not/exist function list");
    assert_eq!(outcome.code, 64);
    assert!(outcome.err.contains("/does/not/exist"), "{}", outcome.err);
    assert_eq!(server.requests().len(), 1);
}

#[test]
fn an_answer_of_another_server_is_shown_with_a_hint() {
    let outcome = Server::new(&[("404 Not Found", &[], "404 page not found\n")]).run("cluster");
    assert_eq!(outcome.code, 1);
    assert!(
        outcome
            .err
            .contains("/v1/cluster returned 404 Not Found: 404 page not found\n"),
        "{}",
        outcome.err
    );
    assert!(
        outcome
            .err
            .contains("check that this is Hearth's config API"),
        "{}",
        outcome.err
    );
    let outcome = Server::new(&[("200 OK", &[], "<html>")]).run("cluster");
    assert_eq!(outcome.code, 1);
    assert!(
        outcome
            .err
            .contains("cannot parse the response to GET http://"),
        "{}",
        outcome.err
    );
}

#[test]
fn a_redirect_is_not_followed() {
    let server = Server::new(&[(
        "301 Moved Permanently",
        &["location: http://127.0.0.1:1/"],
        "",
    )]);
    let outcome = server.run("cluster");
    assert_eq!(outcome.code, 1);
    assert!(outcome.err.contains("returned 301"), "{}", outcome.err);
}

#[test]
fn json_passes_an_error_body_on_and_a_retry_hint_is_shown() {
    let body = r#"{"errors":[{"message":"the config store cannot be reached"}]}"#;
    let outcome = Server::new(&[("503 Service Unavailable", &["retry-after: 2"], body)])
        .run("function list --json");
    assert_eq!(outcome.code, 1);
    assert_eq!(outcome.out, format!("{body}\n"));
    assert!(
        outcome
            .err
            .contains("hearth: the config store cannot be reached\n"),
        "{}",
        outcome.err
    );
    assert!(
        outcome.err.contains("try again after 2 s"),
        "{}",
        outcome.err
    );
}

#[test]
fn a_path_in_the_base_url_is_kept() {
    let server = Server::new(&[("200 OK", &[], r#"{"functions":[]}"#)]);
    let outcome = run_against(
        &format!("{}/hearth/", server.url),
        "function list",
        "",
        false,
    );
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    assert_eq!(
        server.request().line,
        "GET /hearth/v1/spaces/default/functions"
    );
}

#[test]
fn another_api_of_hearth_is_named() {
    let body = r#"{"errors":[{"message":"refused"}]}"#;
    let config = "config API\nhint: set the address of the config API with --api URL or HEARTH_API; its default port is 4001\n";
    let functions = "functions API\nhint: set the address of the functions API with --functions-api URL or HEARTH_FUNCTIONS_API; \
                     its default port is 3000\n";
    for (line, status, found, needed) in [
        ("list", "404 Not Found", "functions", config),
        ("logs f", "401 Unauthorized", "events", config),
        ("invoke f", "404 Not Found", "config", functions),
    ] {
        let header = format!("x-hearth-api: {found}");
        let server = Server::new(&[(status, &[header.as_str()], body)]);
        let outcome = server.run(line);
        let url = &server.url;
        let expected =
            format!("hearth: {url}/ is Hearth's {found} API, but this request is for the {needed}");
        assert_eq!((outcome.code, outcome.err), (1, expected));
    }
    for header in ["x-hearth-api: config", "x-hearth-api: inner"] {
        let outcome = Server::new(&[("404 Not Found", &[header], body)]).run("list");
        assert_eq!(outcome.err, "hearth: refused\n");
    }
}

#[test]
fn port_that_answers_with_tls_is_not_taken_for_a_lost_connection() {
    let alert = "\x15\x03\x03\x00\x02\x02\x32".to_owned();
    let outcome = Server::raw(vec![alert]).run("cluster");
    assert_eq!(outcome.code, 69);
    for expected in ["does not respond with HTTP", "port for peers", "--api URL"] {
        assert!(outcome.err.contains(expected), "{}", outcome.err);
    }
}

#[test]
fn retry_is_suggested_only_if_waiting_can_help() {
    for (code, message, reason, is_suggested) in [
        ("engine_unavailable", "no container engine", "", false),
        ("start_failed", "exit code 1", "", false),
        (
            "rate_limited",
            "f may have 0 calls in flight",
            "limit_is_zero",
            false,
        ),
        ("rate_limited", "f may have 10 calls in flight", "", true),
        ("overloaded", "too many invocations", "", true),
    ] {
        let header = format!("x-hearth-error: {code}; component=gateway");
        let body = format!(r#"{{"error":"{message}"}}"#);
        let reason = format!("x-hearth-reason: {reason}");
        let headers = ["retry-after: 1", &header, &reason];
        let server = Server::new(&[("503 Unavailable", &headers, &body)]);
        let err = server.run("invoke f").err;
        assert!(err.contains(message), "{err}");
        assert_eq!(err.contains("try again"), is_suggested, "{err}");
    }
}

#[test]
fn no_credential_is_sent_over_plain_http_unless_allowed() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "correct-horse").unwrap();
    let file = file.path().display();
    let server = Server::new(&[("200 OK", &[], r#"{"functions":[]}"#)]);
    // This address reaches the server, but is not a loopback address.
    let url = server.url.replace("127.0.0.1", "0.0.0.0");
    let list = format!("function list --token-file {file}");
    for line in [
        &list,
        &format!("login a@b.c --password-file {file}"),
        &format!("user sign-up a@b.c --password-file {file}"),
    ] {
        let outcome = run_against(&url, line, "", false);
        assert_eq!(outcome.code, 64, "{line}: {}", outcome.err);
        assert!(outcome.err.contains("--allow-http"), "{}", outcome.err);
    }
    assert!(server.requests().is_empty());
    for line in ["function list", &format!("{list} --allow-http")] {
        let outcome = run_against(&url, line, "", false);
        assert_eq!(outcome.code, 0, "{line}: {}", outcome.err);
    }
}
