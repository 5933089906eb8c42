//! Formats `hearth doctor` findings for test output.

use protocol::api::Findings;

/// Describes what a test broke, and the findings of one check with their remedies.
///
/// # Panics
/// When the check found nothing, or a finding has no remedy.
#[track_caller]
pub fn describe(breakage: &str, report: &Findings, check: &str) -> String {
    let mut lines = vec![format!("broken: {breakage}")];
    for finding in report
        .findings
        .iter()
        .filter(|finding| finding.check == check)
    {
        assert!(!finding.remedy.is_empty(), "{finding:?}");
        let node = finding.node.as_ref().map(|node| format!(" on {node}"));
        let severity = finding.severity.as_str();
        let node = node.unwrap_or_default();
        lines.push(format!("  {severity} [{check}]{node}: {}", finding.problem));
        lines.push(format!("    remedy: {}", finding.remedy));
    }
    assert!(lines.len() > 1, "{check} found nothing: {report:#?}");
    lines.join("\n")
}
