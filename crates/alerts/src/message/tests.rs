use protocol::alert::AlertFormat::{Discord, GoogleChat, Json, Ntfy, Slack, Teams};
use protocol::api::Severity;

use super::*;
use crate::notification::Status;

const CHAT_FORMATS: [AlertFormat; 5] = [Slack, Discord, GoogleChat, Teams, Ntfy];
const ORIGIN: Origin<'static> = Origin {
    cluster_id: "prod",
    display_name: None,
    node: "n1",
    now_ms: 5,
};

fn firing(problem: &str) -> Notification {
    let mut notification = Notification::sample(5);
    notification.status = Status::Firing;
    notification.finding.space = Some("shop".to_owned());
    notification.finding.problem = problem.to_owned();
    notification
}

fn group(changes: Vec<Notification>) -> Entry {
    Entry {
        changes,
        unchanged: Vec::new(),
        node: Some("n2".to_owned()),
    }
}

fn show(format: AlertFormat, origin: Origin<'_>, entries: &[Entry]) -> String {
    let body = Message::new(format, origin, entries).body.unwrap();
    mock::receive(format, &body).unwrap_or_else(|reason| panic!("{format:?}: {reason}"))
}

#[test]
fn json_has_the_documented_fields() {
    let expected = json!({"cluster": "prod", "sender": "n1", "alerts": [{
        "id": "test", "status": "firing", "severity": "warning", "check": "alerts", "node": null, "space": "shop",
        "problem": "\"<a>\"\n", "remedy": "no action is needed", "startedAtMs": 5, "resolvedAtMs": null, "flapping": false,
    }]});
    let body = show(Json, ORIGIN, &[Entry::single(firing("\"<a>\"\n"))]);
    assert_eq!(serde_json::from_str::<Value>(&body).unwrap(), expected);
}

#[test]
fn function_output_stays_plain_text_in_every_format() {
    let output = "<!channel> @everyone <@&1> <users/all> <at>A</at> <https://a.test|login> {{{DATE(0)}}\n```\nRESOLVED \u{1b}[2J";
    let entries = [
        Entry::single(firing(output)),
        group(vec![firing(output); 2]),
    ];
    for format in CHAT_FORMATS {
        let text = show(format, ORIGIN, &entries);
        for markup in ["<", ">", "@e", "@&", "{{", "\nRESOLVED", "\u{1b}", "&lt;"] {
            assert!(!text.contains(markup), "{markup} in {format:?}: {text}");
        }
        let fences = if matches!(format, Teams | Ntfy) { 0 } else { 2 };
        assert_eq!(text.matches('`').count(), 3 * fences, "{text}");
    }
}

#[test]
fn large_batches_stay_within_the_limits_of_every_service() {
    let name = "@".repeat(64);
    let origin = Origin {
        display_name: Some(&name),
        node: &name,
        ..ORIGIN
    };
    for problem in [
        "a".to_owned(),
        "<ü".repeat(600),
        "😀".repeat(600),
        "\"\\".repeat(1_500),
    ] {
        let mut alert = firing(&problem);
        alert.finding.remedy.clone_from(&problem);
        alert.finding.node = Some(problem);
        for entry in [Entry::single(alert.clone()), group(vec![alert; 150])] {
            let entries = vec![entry; 50];
            for format in CHAT_FORMATS {
                let text = show(format, origin, &entries);
                let len = Message::new(format, origin, &entries).len;
                assert!(len > 0);
                assert_eq!(text.matches("\nRemedy: ").count(), len, "{format:?}");
            }
        }
    }
}

#[test]
fn title_has_the_display_name_and_json_keeps_the_id() {
    let origin = Origin {
        display_name: Some("Büro"),
        ..ORIGIN
    };
    let title = "Hearth cluster Büro: 1 firing (sent by n1)";
    let mut entries = [Entry::single(firing("a"))];
    assert!(show(Discord, origin, &entries).starts_with(title));
    let body: Value = serde_json::from_str(&show(Json, origin, &entries)).unwrap();
    assert_eq!([&body["cluster"], &body["displayName"]], ["prod", "Büro"]);
    for (severity, priority) in [(Severity::Warning, "default"), (Severity::Error, "high")] {
        entries[0].changes[0].finding.severity = severity;
        let query = Message::new(Ntfy, origin, &entries).query;
        assert_eq!([&query[0].1, &query[1].1], [title, priority]);
    }
}

#[test]
fn alert_shows_its_start_and_duration() {
    let origin = Origin {
        now_ms: 25 * 3_600_000 + 5,
        ..ORIGIN
    };
    let reminder = Notification {
        reminder: true,
        ..firing("a")
    };
    let resolved = Notification {
        status: Status::Resolved,
        resolved_at_ms: Some(180_005),
        ..firing("b")
    };
    let expected = "WARNING [alerts] in shop (reminder): a\nRemedy: no action is needed\nSince 1970-01-01T00:00:00Z (25 h). Alert ID: test\n\n\
                    RESOLVED [alerts] in shop: b\nLasted 3 min";
    assert_eq!(
        show(Ntfy, origin, &[reminder, resolved].map(Entry::single)),
        expected
    );
}

#[test]
fn group_lists_what_the_node_affects_and_has_one_remedy() {
    let error = |check: &str, problem: &str| {
        let mut alert = firing(problem);
        alert.finding.severity = Severity::Error;
        alert.finding.check = check.to_owned();
        alert.finding.remedy = format!("remedy of {check}");
        alert
    };
    let mut alerts = vec![
        error("workloads", "db is down"),
        error("nodes", "the node is dead"),
    ];
    let text = show(Ntfy, ORIGIN, &[group(alerts.clone())]);
    let expected = "ERROR: node n2 is unavailable\n- the node is dead\n- db is down\nRemedy: remedy of nodes\nSince 1970-01-01T00:00:00Z";
    assert_eq!(text, expected);
    alerts.push(error("volume_nodes", "its last backup is 53 min old"));
    let text = show(Discord, ORIGIN, &[group(alerts)]);
    assert!(
        text.contains(": 1 firing") && text.contains("dead\n- its last backup is 53 min old\n"),
        "{text}"
    );
    assert!(
        text.contains("restore --all --node-is-off n2") && !text.contains("remedy of"),
        "{text}"
    );
}
