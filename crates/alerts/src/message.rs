//! Formats the body of a request to a target.

use protocol::api::{Finding, Severity};
use serde::Serialize;
use serde_json::{Value, json};

const JSON_ALERTS_MAX: usize = 100;
/// Slack accepts 50 blocks in a message.
const SLACK_ALERTS_MAX: usize = 45;
/// Mattermost limits a post to 16,383 characters.
const SLACK_TEXT_BYTES_MAX: usize = 15_000;
/// Together, these stay below Slack's limit of 3,000 characters in a block.
const LABEL_BYTES_MAX: usize = 200;
const PROBLEM_BYTES_MAX: usize = 1_500;
const REMEDY_BYTES_MAX: usize = 1_000;

/// A change of one alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Notification {
    /// Stays the same from the first notification to the resolution.
    pub(crate) id: String,
    pub(crate) status: Status,
    #[serde(flatten)]
    pub(crate) finding: Finding,
    pub(crate) started_at_ms: u64,
    pub(crate) resolved_at_ms: Option<u64>,
    pub(crate) flapping: bool,
    /// Identifies the change for the tracker.
    #[serde(skip)]
    pub(crate) changed_at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    Firing,
    Resolved,
    Test,
}

/// The cluster and node that send a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) cluster: &'a str,
    pub(crate) node: &'a str,
}

/// A request body with as many of the given notifications as fit.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) body: String,
    /// The number of notifications in the body, counted from the first.
    pub(crate) len: usize,
}

impl Notification {
    /// The notification that `hearth alert test` sends.
    pub(crate) fn sample(now_ms: u64) -> Self {
        Self {
            id: "test".to_owned(),
            status: Status::Test,
            finding: Finding {
                severity: Severity::Warning,
                check: crate::CHECK.to_owned(),
                node: None,
                space: None,
                subject: None,
                problem: "this is a sample from `hearth alert test`".to_owned(),
                remedy: "no action is needed".to_owned(),
                caused_by: None,
                silenced_until_ms: None,
            },
            started_at_ms: now_ms,
            resolved_at_ms: None,
            flapping: false,
            changed_at: 0,
        }
    }
}

impl Message {
    pub(crate) fn json(origin: Origin<'_>, notifications: &[Notification]) -> Self {
        let len = notifications.len().min(JSON_ALERTS_MAX);
        let alerts = &notifications[..len];
        let body = json!({"cluster": origin.cluster, "sender": origin.node, "alerts": alerts});
        let body = body.to_string();
        Self { body, len }
    }

    /// Slack shows the `plain_text` blocks, in which it creates no links. Compatible services ignore blocks and render
    /// `text` as Markdown, so it has the same content in a code block.
    pub(crate) fn slack(origin: Origin<'_>, notifications: &[Notification]) -> Self {
        let mut bytes = 0;
        let paragraphs = notifications.iter().take(SLACK_ALERTS_MAX).map(paragraph);
        let paragraphs = paragraphs.take_while(|paragraph| {
            bytes += paragraph.len();
            bytes <= SLACK_TEXT_BYTES_MAX
        });
        let paragraphs: Vec<String> = paragraphs.collect();
        let len = paragraphs.len();
        let title = title(origin, &notifications[..len]);
        let blocks = std::iter::once(&title).chain(&paragraphs).map(
            |text| json!({"type": "section", "text": {"type": "plain_text", "text": text, "emoji": false}}),
        );
        let body = json!({
            "text": format!("{title}\n```\n{}\n```", paragraphs.join("\n\n")),
            "blocks": blocks.collect::<Vec<Value>>(),
            "mrkdwn": false,
            "unfurl_links": false,
            "unfurl_media": false,
        });
        let body = body.to_string();
        Self { body, len }
    }
}

/// Shortens a text to `bytes_max`, and marks the cut.
pub(crate) fn truncate(text: &mut String, bytes_max: usize) {
    const MARK: char = '…';
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max - MARK.len_utf8()));
        text.push(MARK);
    }
}

fn title(origin: Origin<'_>, notifications: &[Notification]) -> String {
    let labels = [
        (Status::Firing, "firing"),
        (Status::Resolved, "resolved"),
        (Status::Test, "test"),
    ];
    let counts = labels.into_iter().filter_map(|(status, label)| {
        let matching = notifications.iter().filter(|alert| alert.status == status);
        let count = matching.count();
        (count > 0).then(|| format!("{count} {label}"))
    });
    let counts = counts.collect::<Vec<_>>().join(", ");
    let Origin { cluster, node } = origin;
    let title = format!("Hearth cluster {cluster}: {counts} (sent by {node})");
    escape(&title, LABEL_BYTES_MAX)
}

fn paragraph(notification: &Notification) -> String {
    let finding = &notification.finding;
    let state = match notification.status {
        Status::Firing => finding.severity.as_str().to_uppercase(),
        Status::Resolved => "RESOLVED".to_owned(),
        Status::Test => "TEST".to_owned(),
    };
    let mut label = format!("{state} [{}]", finding.check);
    label.extend(finding.space.iter().map(|space| format!(" in {space}")));
    label.extend(finding.node.iter().map(|node| format!(" on {node}")));
    if notification.flapping {
        label.push_str(" (flapping)");
    }
    let label = escape(&label, LABEL_BYTES_MAX);
    let problem = escape(&finding.problem, PROBLEM_BYTES_MAX);
    if notification.status == Status::Resolved {
        return format!("{label}: {problem}");
    }
    let remedy = escape(&finding.remedy, REMEDY_BYTES_MAX);
    format!("{label}: {problem}\nRemedy: {remedy}")
}

/// Keeps a text on one line and inside its code block, and disables Slack's links and mentions in it.
fn escape(text: &str, bytes_max: usize) -> String {
    let mut escaped = support::printable::line(&text.replace(['\n', '\r', '\t'], " "))
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('`', "'")
        // Some compatible services look for `@name` even in a code block.
        .replace('@', "@\u{200b}");
    truncate(&mut escaped, bytes_max);
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin<'static> = Origin {
        cluster: "prod",
        node: "n1",
    };

    fn firing(problem: &str) -> Notification {
        let mut notification = Notification::sample(5);
        notification.status = Status::Firing;
        notification.finding.space = Some("shop".to_owned());
        notification.finding.problem = problem.to_owned();
        notification
    }

    fn parse(message: &Message) -> Value {
        serde_json::from_str(&message.body).unwrap()
    }

    #[test]
    fn json_has_the_documented_fields() {
        let expected = json!({"cluster": "prod", "sender": "n1", "alerts": [{
            "id": "test", "status": "firing", "severity": "warning", "check": "alerts", "node": null, "space": "shop",
            "problem": "\"<a>\"\n", "remedy": "no action is needed", "startedAtMs": 5, "resolvedAtMs": null, "flapping": false,
        }]});
        let message = Message::json(ORIGIN, &[firing("\"<a>\"\n")]);
        assert_eq!(parse(&message), expected);
    }

    #[test]
    fn function_output_stays_plain_text_in_slack() {
        let output = "<!channel> @here <https://a.test|login> &lt;\n```\nRESOLVED \u{1b}[2J";
        let body = parse(&Message::slack(ORIGIN, &[firing(output)]));
        let title = "Hearth cluster prod: 1 firing (sent by n1)";
        let paragraph = "WARNING [alerts] in shop: &lt;!channel&gt; @\u{200b}here &lt;https://a.test|login&gt; \
                         &amp;lt; ''' RESOLVED \\u001b[2J\nRemedy: no action is needed";
        assert_eq!(body["text"], format!("{title}\n```\n{paragraph}\n```"));
        let block = json!({"type": "plain_text", "text": paragraph, "emoji": false});
        assert_eq!(body["blocks"][1]["text"], block);
    }

    #[test]
    fn large_batches_stay_within_the_limits_of_slack() {
        for problem in ["short".to_owned(), "<ü".repeat(5_000)] {
            let mut notification = firing(&problem);
            notification.finding.remedy = problem;
            let message = Message::slack(ORIGIN, &vec![notification; 200]);
            let body = parse(&message);
            let blocks = body["blocks"].as_array().unwrap();
            assert!((2..=50).contains(&blocks.len()));
            assert_eq!(blocks.len(), message.len + 1);
            let len = |text: &Value| text.as_str().unwrap().len();
            assert!(
                blocks
                    .iter()
                    .all(|block| len(&block["text"]["text"]) <= 3_000)
            );
            assert!(len(&body["text"]) <= 16_383);
        }
    }
}
