use crate::testing::{Server, run_line};

const BODY: &str = r#"{"cluster":"demo","node":"n1","revision":42,"storeStalenessSeconds":0.2,"nodes":[
{"name":"n1","id":"a","generation":3,"peerAddress":"127.0.0.1:7400","state":"alive","version":"0.2.0","inFlight":2,
 "commit":"5e8d3cc3","zone":"a","labels":{"disk":"ssd","gpu":"1"},"processors":{"total":4.0,"asked":1.5,"pressurePercent":35,"saturated":false},
 "instances":1,"memoryUsedMb":128,"memoryMaxMb":4096,"hints":[{"instanceKey":"00ff","function":"default/hello",
 "freeSlots":3,"frozen":1,"instances":1,"instanceIds":["0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"]}]},
{"name":"node-two","id":"b","generation":1,"peerAddress":"127.0.0.1:7401","state":"silent","version":"0.1.0",
 "inFlight":0,"instances":0,"memoryUsedMb":0,"memoryMaxMb":4096,"hints":[]}]}"#;

#[test]
fn it_prints_a_line_for_each_node() {
    let server = Server::new(&[("200 OK", &[], BODY)]);
    let outcome = server.run("cluster");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    assert_eq!(server.request().line, "GET /v1/cluster");
    assert_eq!(
        outcome.out,
        "\
cluster demo, as seen by n1: 1 of 2 nodes alive, config store reachable, revision 42
NODE      STATE   ADDRESS         IN FLIGHT  INSTANCES  RESERVED MEMORY  VERSION  PROCESSORS  PRESSURE  ZONE  LABELS          COMMIT
n1        alive   127.0.0.1:7400  2          1          128 of 4096 MiB  0.2.0    1.5 of 4    35%       a     disk=ssd,gpu=1  5e8d3cc3
node-two  silent  127.0.0.1:7401  0          0          0 of 4096 MiB    0.1.0    -           -         -     -               -
"
    );
}

#[test]
fn nodes_behind_the_cluster_version_are_named() {
    let version = r#"{"version":{"current":"0.2","heldBackBy":["n3","n4"],"shutOut":["n5"]},"#;
    let body = BODY.replacen('{', version, 1);
    let outcome = Server::new(&[("200 OK", &[], &body)]).run("cluster");
    let lines = "
the cluster version stays at 0.2 until you upgrade or remove n3, n4
node n5 is shut out, because it is older than the cluster version 0.2
";
    assert!(outcome.out.ends_with(lines), "{outcome:?}");
}

#[test]
fn node_of_a_manual_cluster_is_removed_without_a_drain() {
    let unmanaged = r#"{"errors":[{"message":"this cluster does not manage machines"}]}"#;
    let server = Server::new(&[("404 Not Found", &[], unmanaged), ("202 Accepted", &[], "")]);
    let outcome = server.run("cluster remove n3");
    assert!(outcome.out.starts_with("node n3 is removed"), "{outcome:?}");
    assert_eq!(server.requests()[1].line, "DELETE /v1/cluster/machines/n3");
}

#[test]
fn verbose_adds_what_is_warm_where() {
    let outcome = Server::new(&[("200 OK", &[], BODY)]).run("cluster --verbose");
    assert_eq!(outcome.code, 0, "{}", outcome.err);
    let hints = "
NODE  FUNCTION       INSTANCES  FREE SLOTS  INSTANCE KEY  IDS           FROZEN
n1    default/hello  1          3           00ff          0123456789ab  1
";
    assert!(outcome.out.ends_with(hints), "{}", outcome.out);
}

#[test]
fn unreachable_store_is_reported() {
    let body = BODY.replace(
        r#""storeStalenessSeconds":0.2"#,
        r#""storeStalenessSeconds":61.4"#,
    );
    let outcome = Server::new(&[("200 OK", &[], &body)]).run("cluster");
    assert!(
        outcome
            .out
            .contains("no contact with the config store for 61 s"),
        "{}",
        outcome.out
    );
}

#[test]
fn node_that_cannot_deliver_is_reported() {
    let problem = r#""hints":[],"deliveryProblem":"no session with etcd""#;
    let body = BODY.replace(r#""hints":[]"#, problem);
    let outcome = Server::new(&[("200 OK", &[], &body)]).run("cluster");
    let end = "-\nnode node-two cannot deliver: no session with etcd\n";
    assert!(outcome.out.ends_with(end), "{outcome:?}");
}

#[test]
fn problem_of_a_node_is_reported() {
    let body = BODY.replace(r#""hints":[]"#, r#""hints":[],"problem":"full disk""#);
    let outcome = Server::new(&[("200 OK", &[], &body)]).run("cluster");
    let end = "\nnode node-two gets less work: full disk\n";
    assert!(outcome.out.ends_with(end), "{outcome:?}");
}

#[test]
fn json_is_the_answer_as_it_came() {
    let outcome = Server::new(&[("200 OK", &[], BODY)]).run("cluster --json");
    assert_eq!(outcome.out, format!("{BODY}\n"));
}

#[test]
fn setup_warns_of_ignored_options() {
    for (line, warning) in [
        ("recover --context prod", Some("--context has no effect")),
        ("join t --token-file f", Some("--token-file has no effect")),
        ("init --set a=1 --set a=2", Some("--set sets a more than")),
        ("join --token-file f --json", None),
    ] {
        let err = run_line(&format!("cluster {line}"), "", false).err;
        match warning {
            Some(warning) => assert!(err.contains(warning), "{err}"),
            None => assert!(!err.contains("warning"), "{err}"),
        }
    }
}
