use super::fit;
use crate::testing::{Server, check_ok, run_against};

const FORBIDDEN: (&str, &[&str], &str) = ("403 Forbidden", &[], r#"{"error":"no"}"#);
const IDLE: &str = r#"{"atMs":0,"functions":[],"nodes":[],"missing":[]}"#;
/// The first function is reported as by version 0.2, without its limits and waiting calls.
const CLUSTER: &str = r#"{"atMs":0,"missing":[{"node":"n2","error":"the node is dead"}],"nodes":[
{"name":"n1","state":"alive","rates":{"callsPerSecond":42,"errorsPerSecond":0},"memoryUsedMb":512,"memoryMaxMb":4096,
 "processors":{"total":4.0,"asked":1.5,"pressurePercent":30,"saturated":false}},
{"name":"n2","state":"dead","rates":{"callsPerSecond":0,"errorsPerSecond":0},"memoryUsedMb":256,"memoryMaxMb":4096}],"functions":[
{"space":"blog","functionId":"hook","rates":{"callsPerSecond":30,"errorsPerSecond":0,"p50Ms":1.5,"p99Ms":40},"nodes":{}},
{"space":"shop","functionId":"web","rates":{"callsPerSecond":12,"errorsPerSecond":0.5,"p50Ms":820,"p99Ms":2400},
 "nodes":{"n1":{"warm":1,"frozen":1}},"waitingCalls":7,"queue":{"waiting":1400},"limits":{"cpus":0.5,"memoryMb":256,"instancesMax":2},
 "usage":{"instances":2,"cpuCores":0.98,"throttledShare":0.9,"instanceMemoryBytesMax":104857600}}]}"#;

#[test]
fn admin_sees_nodes_and_functions_against_their_limits() {
    let server = Server::new(&[("200 OK", &[], CLUSTER)]);
    let outcome = server.run("top");
    check_ok(
        &outcome,
        "\
NODE  STATE  CALLS/S  CPU  RESERVED MEMORY
n1    alive  42.0     30%  512/4096MiB
n2    dead   -        -    -

FUNCTION   CALLS/S  FAILED/S  P50    P99   WAITING  JOBS  INSTANCES  CPU        THROTTLED  MEMORY
shop/web   12.0     0.5       820ms  2.4s  7        1400  2/2        0.98/1.00  90%        100/256MiB
blog/hook  30.0     0.0       1.5ms  40ms  -        0     0          -          -          -
",
    );
    assert!(
        outcome.err.contains("node n2 did not report"),
        "{outcome:?}"
    );
    assert_eq!(server.request().line, "GET /v1/cluster/activity");
}

#[test]
fn member_sees_the_selected_space() {
    let server = Server::new(&[FORBIDDEN, ("200 OK", &[], IDLE)]);
    let expected = "no function in space default has instances, queued work or recent calls\n";
    check_ok(&server.run("top"), expected);
    assert_eq!(server.requests()[1].line, "GET /v1/spaces/default/activity");
}

#[test]
fn misspelled_space_fails() {
    let server = Server::new(&[
        ("200 OK", &[], IDLE),
        ("200 OK", &[], r#"{"spaces":["team"]}"#),
    ]);
    assert_eq!(server.run("top --space taem").code, 1);
    assert_eq!(server.requests()[0].line, "GET /v1/spaces/taem/activity");
}

#[test]
fn json_is_printed_once_even_on_a_terminal() {
    let server = Server::new(&[("200 OK", &[], CLUSTER)]);
    let outcome = run_against(&server.url, "top --json", "", true);
    let report: serde_json::Value = serde_json::from_str(&outcome.out).unwrap();
    assert_eq!(report["missing"][0]["node"], "n2");
}

#[test]
fn terminal_shows_an_outage_instead_of_old_numbers_and_exits_when_access_is_lost() {
    let outage: (&str, &[&str], &str) = ("500 Internal Server Error", &[], r#"{"error":"broken"}"#);
    let server = Server::new(&[("200 OK", &[], CLUSTER), outage, FORBIDDEN]);
    let outcome = run_against(&server.url, "top", "", true);
    assert_eq!(outcome.code, 77, "{outcome:?}");
    let screens = Vec::from_iter(outcome.out.split("\x1b[H\x1b[J").skip(1));
    let [first, second] = screens[..] else {
        panic!("{screens:?}")
    };
    assert!(first.contains("node n2 did not report"), "{first}");
    assert!(
        second.contains("broken") && !second.contains("shop/web"),
        "{second}"
    );
}

#[test]
fn lines_that_do_not_fit_are_counted() {
    let text = "one\na line that wraps\nthree\nfour";
    assert_eq!(fit(text, 7, 10), text);
    let expected = "one\na line that wraps\n(2 more; `hearth top | less` shows all)";
    assert_eq!(fit(text, 5, 10), expected);
}
