//! `hearth doctor`: prints the findings of every node's checks.

use std::time::Duration;

use protocol::api::{Finding, Findings, Severity};

use crate::api::paths;
use crate::console::Console;
use crate::execution::format_time;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::records::cluster_or_space;

/// The end of the help.
pub(crate) const AFTER_HELP: &str = "\
With --space, or if you are not an admin, this checks only the functions and schedules of the selected space.

Exit codes:
  0   No check found an error; there may be warnings
  1   A check found an error, the space does not exist, or the node does not respond
  64  Invalid usage or input; no request was sent
  77  Not authorised";

/// A node responds within 6 s, even if its peers and etcd do not.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Prints the findings.
///
/// # Errors
/// When one of them is an error, or the node rejects the request.
pub(crate) async fn run(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let of_cluster = paths::findings().get().timeout(TIMEOUT);
    let of_space = paths::space_findings(&options.space).get().timeout(TIMEOUT);
    let (response, space) = match cluster_or_space(options, of_cluster, of_space).await {
        Ok(found) => found,
        Err(failure) => return report_failure(options, failure, console),
    };
    let report: Findings = response.json()?;
    if let Some(space) = options.explicit_space()
        && report.findings.is_empty()
    {
        crate::space::require_existing(options, space).await?;
    }
    if let Some(space) = space.filter(|_| options.explicit_space().is_none()) {
        writeln!(
            console.err,
            "checking only space {space}; an admin can check the cluster"
        )?;
    }
    print(options, &report, &response.text(), console)
}

/// Reports an unreachable node as a finding.
///
/// # Errors
/// Always: that finding is an error, and any other failure is returned as it is.
pub(crate) fn report_failure(
    options: &Options,
    failure: Failure,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if failure.exit != Exit::Unreachable {
        return Err(failure);
    }
    let mut remedy = vec![
        "on the node's machine, see whether the service runs (`systemctl status hearth`), read its log (`journalctl -u hearth`), \
         and compare the address with listen.config"
            .to_owned(),
    ];
    remedy.extend(failure.hints);
    let report = Findings {
        checks: vec!["nodes".to_owned()],
        findings: vec![Finding {
            severity: Severity::Error,
            check: "nodes".to_owned(),
            node: None,
            space: None,
            subject: None,
            problem: failure.message,
            remedy: remedy.join("; "),
            caused_by: None,
            silenced_until_ms: None,
        }],
    };
    let json = serde_json::to_string(&report).expect("findings have no maps");
    print(options, &report, &json, console)
}

fn print(
    options: &Options,
    report: &Findings,
    json: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        console.json(json)?;
    } else {
        console.text(&describe(report))?;
    }
    let findings = report.findings.iter();
    let errors = findings.filter(|finding| finding.severity == Severity::Error);
    match errors.count() {
        0 => Ok(()),
        // The JSON says it all, and stays parsable if a script merges both outputs.
        _ if options.json => Err(Failure::new(Exit::Failed, "")),
        1 => Err(Failure::new(Exit::Failed, "found 1 error")),
        count => Err(Failure::new(Exit::Failed, format!("found {count} errors"))),
    }
}

fn describe(report: &Findings) -> String {
    let Findings { checks, findings } = report;
    if findings.is_empty() {
        return format!("all checks passed: {}", checks.join(", "));
    }
    let mut paragraphs: Vec<_> = findings.iter().map(describe_finding).collect();
    let mut passed = checks.clone();
    passed.retain(|check| findings.iter().all(|finding| finding.check != *check));
    if !passed.is_empty() {
        paragraphs.push(format!("passed: {}", passed.join(", ")));
    }
    paragraphs.join("\n\n")
}

/// Formats a finding and its remedy.
pub(crate) fn describe_finding(finding: &Finding) -> String {
    let node = finding.node.as_ref().map(|node| format!(" on {node}"));
    let silence = finding
        .silenced_until_ms
        .map(|at_ms| format!("\n  its alert is silenced until {}", format_time(at_ms)));
    format!(
        "{} [{}]{}: {}\n  remedy: {}{}",
        finding.severity.as_str(),
        finding.check,
        node.unwrap_or_default(),
        finding.problem,
        finding.remedy,
        silence.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Server, check_ok, run_adjusted};

    const PASSED: &str = r#"{"checks":["workloads"],"findings":[]}"#;
    const SPACES: &str = r#"{"spaces":["team"]}"#;
    const WARNING: &str = r#"{"checks":["clock","disk"],"findings":[{"severity":"warning","check":"disk","node":"n1","problem":"it is full","remedy":"enlarge it"}]}"#;

    #[test]
    fn healthy_cluster_names_its_checks() {
        let body = r#"{"checks":["clock","disk"],"findings":[]}"#;
        let server = Server::new(&[("200 OK", &[], body)]);
        check_ok(&server.run("doctor"), "all checks passed: clock, disk\n");
        assert_eq!(server.request().line, "GET /v1/cluster/findings");
    }

    #[test]
    fn space_is_checked_only_if_it_is_named() {
        let server = Server::new(&[("200 OK", &[], PASSED), ("200 OK", &[], SPACES)]);
        let outcome = server.run("doctor --space team");
        check_ok(&outcome, "all checks passed: workloads\n");
        assert_eq!(outcome.err, "");
        assert_eq!(server.requests()[0].line, "GET /v1/spaces/team/findings");
    }

    #[test]
    fn misspelled_space_fails() {
        let server = Server::new(&[("200 OK", &[], PASSED), ("200 OK", &[], SPACES)]);
        let outcome = server.run("doctor --space taem");
        assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
        assert!(outcome.err.contains("space taem is empty"), "{outcome:?}");
    }

    #[test]
    fn space_is_checked_without_permission_to_list_spaces() {
        let forbidden = r#"{"error":"no"}"#;
        let server = Server::new(&[("200 OK", &[], PASSED), ("403 Forbidden", &[], forbidden)]);
        let outcome = server.run("doctor --space team");
        check_ok(&outcome, "all checks passed: workloads\n");
        assert_eq!(outcome.err, "");
    }

    #[test]
    fn only_an_error_exits_1() {
        let outcome = Server::new(&[("200 OK", &[], WARNING)]).run("doctor");
        assert_eq!(outcome.code, 0);
        insta::assert_snapshot!(outcome.transcript());
        let error = WARNING.replace("warning", "error");
        let outcome = Server::new(&[("200 OK", &[], error.as_str())]).run("doctor --json");
        assert_eq!((outcome.code, outcome.out.trim_end()), (1, error.as_str()));
        assert_eq!(outcome.err, "");
        let outcome = Server::new(&[("200 OK", &[], error.as_str())]).run("doctor");
        assert_eq!(outcome.err, "hearth: found 1 error\n");
    }

    #[test]
    fn silenced_error_is_shown_and_exits_1() {
        let body = WARNING.replace(r#""warning""#, r#""error","silencedUntilMs":1000"#);
        let outcome = Server::new(&[("200 OK", &[], body.as_str())]).run("doctor");
        assert_eq!(outcome.code, 1);
        assert!(
            outcome.out.contains("silenced until 1970-01-01"),
            "{outcome:?}"
        );
    }

    #[test]
    fn silent_node_is_a_finding() {
        let server = Server::raw(vec![String::new()]);
        let outcome = server.run("--timeout 100ms doctor --json");
        assert_eq!(outcome.code, 1, "{}", outcome.err);
        let report: Findings = serde_json::from_str(&outcome.out).unwrap();
        let finding = &report.findings[0];
        assert!(finding.problem.contains(&server.url), "{finding:?}");
        assert!(finding.remedy.contains("systemctl status"), "{finding:?}");
    }

    #[test]
    fn refusal_is_no_finding() {
        let outcome = Server::new(&[("403 Forbidden", &[], r#"{"error":"no"}"#)]).run("doctor");
        assert_eq!((outcome.code, outcome.out.as_str()), (77, ""));
    }

    #[test]
    fn member_checks_the_space_of_the_variable() {
        let forbidden = r#"{"error":"no"}"#;
        let server = Server::new(&[("403 Forbidden", &[], forbidden), ("200 OK", &[], PASSED)]);
        let line = format!("--api {} doctor", server.url);
        let outcome = run_adjusted(&line, "", false, |options| {
            options.selected_space = Some("team".parse().unwrap());
        });
        check_ok(&outcome, "all checks passed: workloads\n");
        assert!(outcome.err.contains("only space team"), "{outcome:?}");
        assert_eq!(server.requests()[1].line, "GET /v1/spaces/team/findings");
    }
}
