//! The wording of chat messages. All text from findings is escaped here, in the same way for every service.

use std::time::{Duration, UNIX_EPOCH};

use protocol::api::Severity;
use protocol::time::format_age;

use super::{Origin, truncate};
use crate::entry::Entry;
use crate::notification::{Notification, Status};
use crate::{NODES_CHECK, VOLUME_NODES_CHECK};

pub(super) const TITLE_BYTES_MAX: usize = 250;
const LABEL_BYTES_MAX: usize = 200;
const REMEDY_BYTES_MAX: usize = 800;
/// The limit on each line of a group.
const ITEM_BYTES_MAX: usize = 260;
/// The room for the line that counts the omitted alerts of a group.
const OMISSION_BYTES: usize = 60;
/// The checks that report the state of a node itself, the most informative first.
const NODE_STATE_CHECKS: [&str; 3] = [NODES_CHECK, "ports", crate::DRAINS_CHECK];
/// The end of the year 9999, the latest time that can be formatted.
const TIME_MS_MAX: u64 = 253_402_300_799_000;

pub(super) fn title(origin: Origin<'_>, entries: &[Entry]) -> String {
    let labels = [
        (Status::Firing, "firing"),
        (Status::Resolved, "resolved"),
        (Status::Test, "test"),
    ];
    let counts = labels.into_iter().filter_map(|(status, label)| {
        let count = entries
            .iter()
            .filter(|entry| status_of(entry) == status)
            .count();
        (count > 0).then(|| format!("{count} {label}"))
    });
    let counts = counts.collect::<Vec<_>>().join(", ");
    let cluster = origin.display_name.unwrap_or(origin.cluster_id);
    let title = format!(
        "Hearth cluster {cluster}: {counts} (sent by {})",
        origin.node
    );
    escape(&title, TITLE_BYTES_MAX)
}

/// Describes an entry in at most `bytes_max`, which must leave room for a label and a remedy.
pub(super) fn paragraph(entry: &Entry, now_ms: u64, bytes_max: usize) -> String {
    match &entry.node {
        Some(node) if entry.alerts().count() > 1 => describe_group(entry, node, now_ms, bytes_max),
        _ => describe_alert(&entry.changes[0], now_ms, bytes_max),
    }
}

fn describe_alert(alert: &Notification, now_ms: u64, bytes_max: usize) -> String {
    let finding = &alert.finding;
    let mut label = format!(
        "{} [{}]",
        state(alert.status, finding.severity),
        finding.check
    );
    label.extend(finding.space.iter().map(|space| format!(" in {space}")));
    label.extend(finding.node.iter().map(|node| format!(" on {node}")));
    label.extend(alert.flapping.then_some(" (flapping)"));
    label.extend(alert.reminder.then_some(" (reminder)"));
    let label = escape(&label, LABEL_BYTES_MAX);
    let remedy = escape(&finding.remedy, REMEDY_BYTES_MAX);
    let footer = match alert.status {
        Status::Firing => format!(
            "\nRemedy: {remedy}\n{}. Alert ID: {}",
            since(alert.started_at_ms, now_ms),
            alert.id
        ),
        Status::Resolved => format!("\n{}", lasted(alert.started_at_ms, alert.resolved_at_ms)),
        Status::Test => format!("\nRemedy: {remedy}"),
    };
    let problem = escape(
        &finding.problem,
        bytes_max - label.len() - ": ".len() - footer.len(),
    );
    format!("{label}: {problem}{footer}")
}

fn describe_group(entry: &Entry, node: &str, now_ms: u64, bytes_max: usize) -> String {
    let status = status_of(entry);
    let mut alerts = Vec::from_iter(entry.alerts().filter(|alert| alert.status == status));
    // The state of the node comes first, and then the volumes, so that the ages of their backups are omitted last.
    alerts.sort_by_key(|alert| {
        let finding = &alert.finding;
        let rank = NODE_STATE_CHECKS
            .iter()
            .position(|check| *check == finding.check);
        (
            rank.unwrap_or(usize::MAX),
            finding.check != VOLUME_NODES_CHECK,
            finding.space.is_none(),
            finding.severity,
        )
    });
    let severities = alerts.iter().map(|alert| alert.finding.severity);
    let severity = severities.fold(Severity::Warning, Ord::min);
    let starts = alerts.iter().map(|alert| alert.started_at_ms);
    let started_at_ms = starts.min().unwrap_or(now_ms);
    let state = state(status, severity);
    // The node may be back already, or the target's filter hides its state.
    let is_down =
        NODE_STATE_CHECKS.contains(&alerts[0].finding.check.as_str()) && status == Status::Firing;
    let mut heading = if is_down {
        format!("{state}: node {node} is unavailable")
    } else {
        format!("{state}: problems caused by node {node}")
    };
    let footer = if status == Status::Firing {
        heading.extend(
            entry
                .changes
                .iter()
                .any(|change| change.reminder)
                .then_some(" (reminder)"),
        );
        let remedy = escape(&group_remedy(&alerts, node), REMEDY_BYTES_MAX);
        format!("\nRemedy: {remedy}\n{}", since(started_at_ms, now_ms))
    } else {
        let ends = alerts.iter().filter_map(|alert| alert.resolved_at_ms);
        format!("\n{}", lasted(started_at_ms, ends.max()))
    };
    let mut text = escape(&heading, LABEL_BYTES_MAX);
    alerts.extend(
        entry
            .changes
            .iter()
            .filter(|change| change.status != status && change.is_known),
    );
    for (index, alert) in alerts.iter().enumerate() {
        let prefix = if alert.status == status {
            ""
        } else {
            "resolved: "
        };
        let item = format!(
            "\n- {prefix}{}",
            escape(&alert.finding.problem, ITEM_BYTES_MAX)
        );
        if text.len() + item.len() + OMISSION_BYTES + footer.len() > bytes_max {
            text += &format!(
                "\n- and {} more, which 'hearth doctor' shows",
                alerts.len() - index
            );
            break;
        }
        text += &item;
    }
    text + &footer
}

/// A machine with volumes cannot be removed as the node's own remedy advises: they must be restored first.
fn group_remedy(alerts: &[&Notification], node: &str) -> String {
    let is_lost_volume =
        |alert: &&Notification| alert.finding.check == VOLUME_NODES_CHECK && alert.is_open_error();
    if !alerts.iter().any(is_lost_volume) {
        return alerts[0].finding.remedy.clone();
    }
    format!(
        "start the machine, and check `journalctl -u hearth` on it. Only if it is lost, switch it off and run `hearth volume restore \
         --all --node-is-off {node}`. That discards the writes since the last backups, and removes the machine. A volume without a \
         backup cannot be restored. In a managed cluster, \
         it also replaces the CA"
    )
}

/// A group is firing for as long as one of its alerts is.
fn status_of(entry: &Entry) -> Status {
    if entry.alerts().any(Notification::is_firing) {
        Status::Firing
    } else {
        entry.changes[0].status
    }
}

fn state(status: Status, severity: Severity) -> &'static str {
    match (status, severity) {
        (Status::Firing, Severity::Error) => "ERROR",
        (Status::Firing, Severity::Warning) => "WARNING",
        (Status::Resolved, _) => "RESOLVED",
        (Status::Test, _) => "TEST",
    }
}

fn since(started_at_ms: u64, now_ms: u64) -> String {
    let start = UNIX_EPOCH + Duration::from_millis(started_at_ms.min(TIME_MS_MAX));
    let start = humantime::format_rfc3339_seconds(start);
    match now_ms.saturating_sub(started_at_ms) {
        ..120_000 => format!("Since {start}"),
        age_ms => format!("Since {start} ({})", format_age(age_ms)),
    }
}

fn lasted(started_at_ms: u64, resolved_at_ms: Option<u64>) -> String {
    let age_ms = resolved_at_ms
        .unwrap_or_default()
        .saturating_sub(started_at_ms);
    format!("Lasted {}", format_age(age_ms))
}

/// Keeps a text on one line and inside its code block, and disables links and mentions in it.
fn escape(text: &str, bytes_max: usize) -> String {
    let mut escaped = support::printable::line(&text.replace(['\n', '\r', '\t'], " "))
        // Links and mentions are in angle brackets. Markdown would show an entity such as `&lt;` undecoded in a code block.
        .replace('<', "‹")
        .replace('>', "›")
        .replace('`', "'")
        // Some services look for `@name` even in a code block.
        .replace('@', "@\u{200b}")
        // Adaptive Cards evaluate `{{DATE(…)}}`.
        .replace("{{", "{\u{200b}{\u{200b}");
    truncate(&mut escaped, bytes_max);
    escaped
}
