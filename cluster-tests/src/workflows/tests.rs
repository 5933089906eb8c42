use super::*;

/// Evaluates one workflow of two steps. The script has `RUN:ACTION` for each event: `invoked`, `isolated`, `returned`, or a step's number after `run`
/// (its body), `send`, `ack` or `do` (all three). `result` names the run of each step.
fn evaluate(script: &str, result: [&str; 2]) -> Findings {
    let result = json!({ "id": "w", "steps": result, "callback": "approved-w" });
    evaluate_with_end(script, &format!("ended w succeeded {result}\n"))
}

fn evaluate_with_end(script: &str, end: &str) -> Findings {
    let mut record = "submitted w - -\n".to_owned();
    for event in script.split(' ') {
        let (run, action) = event.split_once(':').unwrap();
        let kind = action.trim_end_matches(char::is_numeric);
        let number = &action[kind.len()..];
        let whats: &[&str] = match kind {
            "run" => &["started"],
            "send" => &["sent"],
            "ack" => &["acknowledged"],
            "do" => &["started", "sent", "acknowledged"],
            other => &[other],
        };
        for what in whats {
            record.push_str(&format!("{what} w {run} step-{number}\n"));
        }
    }
    record.push_str(end);
    History::parse(&record).evaluate(2)
}

fn kinds(findings: &Findings) -> Vec<Broken> {
    findings
        .broken
        .iter()
        .map(|violation| violation.0)
        .collect()
}

#[test]
fn faults_that_keep_the_guarantees_are_counted() {
    // The counts are repeated bodies, lost acknowledgements, and starts by superseded invocations.
    let check = |script: &str, result, counts| {
        let findings = evaluate(script, result);
        assert!(findings.broken.is_empty(), "{script}: {findings}");
        let found = (
            findings.repeated,
            findings.acknowledgements_lost,
            findings.superseded_starts,
        );
        assert_eq!(found, counts, "{script}");
    };
    let ab = ["a", "b"];
    let bb = ["b", "b"];
    check("a:invoked a:do0 a:do1", ["a", "a"], (0, 0, 0));
    check("a:invoked a:do0 a:run1 b:invoked b:do1", ab, (1, 0, 0));
    check("a:invoked a:run0 a:send0 b:invoked b:do1", ab, (0, 1, 0));
    check("a:invoked a:do0 b:invoked b:do1 a:run1", ab, (0, 0, 1));
    // The acknowledgement of an old checkpoint arrives late.
    let late = "a:invoked a:run0 a:send0 b:invoked b:do1 a:ack0 a:run1";
    check(late, ab, (0, 0, 1));
    // The older invocation is delivered after the newer one.
    check("b:invoked a:invoked a:run0 b:do0 b:do1", bb, (1, 0, 0));
    let paused = "-:isolated b:invoked b:do0 b:do1 -:returned a:invoked a:run0";
    check(paused, bb, (0, 0, 1));
}

#[test]
fn each_violation_is_detected() {
    let check = |script: &str, result, expected: &[Broken]| {
        assert_eq!(kinds(&evaluate(script, result)), expected, "{script}");
    };
    let aa = ["a", "a"];
    let ab = ["a", "b"];
    let wrong = [Broken::WrongResult];
    check("a:invoked a:do0 a:do1", ab, &wrong);
    check("a:invoked a:do0 a:run1", aa, &wrong);
    check("a:invoked a:do0 a:run1 a:send1 b:invoked b:do1", aa, &wrong);
    let again = "a:invoked a:do0 a:do1 b:invoked b:run1";
    check(again, aa, &[Broken::RanAgain]);
    let paused_later = "a:invoked a:do0 a:do1 -:isolated -:returned b:invoked b:run1";
    check(paused_later, aa, &[Broken::RanAgain]);
    let twice = "a:invoked a:do0 a:run1 a:send1 b:invoked b:run1 a:ack1 b:send1 b:ack1";
    check(twice, aa, &[Broken::AcknowledgedTwice]);
    let unfenced = "a:invoked b:invoked a:do0 b:do1";
    check(unfenced, ab, &[Broken::SupersededWrite]);
}

#[test]
fn missing_or_wrong_end_is_detected() {
    let check = |end: &str, expected| {
        let findings = evaluate_with_end("a:invoked a:do0 a:do1", end);
        assert_eq!(kinds(&findings), [expected], "{end}");
    };
    let end = |status: &str, callback: &str| {
        let result = json!({ "id": "w", "steps": ["a", "a"], "callback": callback });
        format!("ended w {status} {result}\n")
    };
    check("", Broken::NotEnded);
    check(end("succeeded", "approved-w").trim_end(), Broken::NotEnded);
    check(&end("failed", "approved-w"), Broken::WrongResult);
    check(&end("succeeded", "approved-x"), Broken::WrongResult);
}
