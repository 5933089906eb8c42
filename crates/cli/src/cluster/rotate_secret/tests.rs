use super::*;
use crate::testing::Server;

const OLD: &str = "a secret that somebody made by hand";

/// A secret that this command created this many minutes after the epoch.
fn made(minutes: u64) -> String {
    let at = SystemTime::UNIX_EPOCH + Duration::from_secs(minutes * 60);
    let at = humantime::format_rfc3339_seconds(at);
    format!("{at}-{}", "0f".repeat(32))
}

fn step(secrets: &[&str], begun: Option<&str>, again: bool) -> Result<Step, Failure> {
    let secrets: Vec<String> = secrets.iter().map(|&secret| secret.into()).collect();
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1000 * 60);
    next(&secrets, begun, again, now)
}

fn check(secrets: &[&str], again: bool, expected: &Step) {
    assert_eq!(step(secrets, None, again).unwrap(), *expected);
}

#[test]
fn the_new_secret_opens_then_seals_then_stays() {
    let new = &*made(999);
    let older = &*made(900);
    let owned = |secrets: &[&str]| secrets.iter().map(|&secret| secret.into()).collect();
    check(&[OLD], false, &Step::Add);
    check(&[older], false, &Step::Add);
    check(&[OLD, new], false, &Step::Promote(owned(&[new, OLD])));
    check(&[older, new], false, &Step::Promote(owned(&[new, older])));
    check(
        &[OLD, older, new],
        true,
        &Step::Promote(owned(&[new, OLD, older])),
    );
    check(&[new, OLD], false, &Step::Drop(owned(&[new])));
    check(&[new, older], false, &Step::Drop(owned(&[new])));
    for (last, again) in [(new, false), (new, true), (older, false)] {
        let done = step(&[last], Some(name_of(last)), again);
        assert_eq!(done.unwrap(), Step::Done, "{last}");
    }
}

#[test]
fn a_secret_of_this_hour_is_replaced_only_when_that_is_asked_for() {
    let new = &*made(999);
    let other = &*made(998);
    check(&[new], true, &Step::Add);
    for begun in [None, Some(name_of(other))] {
        let failure = step(&[new], begun, false).unwrap_err();
        assert_eq!(failure.exit, Exit::Failed);
        let shown = failure.to_string();
        for part in [
            "was not replaced",
            "created at 1970-01-01T16:39:00Z, less than an hour ago",
            "after 1970-01-01T17:39:00Z",
            "--again",
        ] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
    }
    // One secret is an hour old, and the other comes from a clock that runs ahead.
    check(&[&made(940)], false, &Step::Add);
    assert!(step(&[&made(2000)], None, false).is_err());
}

#[test]
fn ambiguous_newest_secret_is_refused() {
    let secrets = [OLD.to_owned(), "another one".to_owned()];
    let failure = next(&secrets, None, false, SystemTime::now()).unwrap_err();
    assert!(failure.message.contains("cannot tell which"), "{failure}");
    assert_eq!(failure.exit, Exit::Usage);
}

#[test]
fn a_secret_says_when_it_was_made_and_nobody_can_guess_it() {
    let one = fresh();
    let other = fresh();
    assert_ne!(one, other);
    let age = SystemTime::now().duration_since(created_at(&one).unwrap());
    assert!(age.unwrap() < Duration::from_mins(1), "{one}");
    assert_eq!(created_at(OLD), None);
    assert_eq!(created_at("2026-01-31T12:00:00Z-abc"), None);
}

#[test]
fn secrets_file_waits_for_nodes_to_catch_up() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    fs::write(&file, OLD).unwrap();
    let id = secret_id("demo", OLD.as_bytes());
    let node = |name: &str, state: &str, id: &str| {
        format!(
            r#"{{"name":"{name}","id":"a","generation":3,"peerAddress":"127.0.0.1:7400","state":"{state}","version":"0.1.0","inFlight":0,
            "instances":0,"memoryUsedMb":0,"memoryMaxMb":0,"hints":[],"secrets":["{id}"]}}"#
        )
    };
    let nodes = [
        node("n1", "alive", &id),
        node("n2", "draining", "0123456789abcdef"),
        node("n3", "dead", "0123456789abcdef"),
        // A node of a version that does not report secrets.
        node("n4", "silent", &id).replace("\"secrets\"", "\"more\""),
    ];
    let body = format!(
        r#"{{"cluster":"demo","node":"n1","revision":42,"storeStalenessSeconds":0.2,"nodes":[{}]}}"#,
        nodes.join(",")
    );
    let server = Server::new(&[("200 OK", &[], &body)]);
    let line = format!(
        "cluster rotate-secret --wait 1ms --secret-file {}",
        file.display()
    );
    let outcome = server.run(&line);
    assert_eq!(outcome.code, 1, "{}", outcome.err);
    assert!(
        outcome
            .err
            .contains("these nodes do not have the content of"),
        "{}",
        outcome.err
    );
    assert!(
        outcome.err.contains(": n2, n4\nhint: copy the file"),
        "{}",
        outcome.err
    );
    assert_eq!(fs::read_to_string(&file).unwrap(), OLD);
}

#[test]
fn missing_or_empty_secrets_file_is_refused() {
    let server = Server::new(&[("200 OK", &[], "{}")]);
    let outcome = server.run("cluster rotate-secret --secret-file no/such/file");
    assert_eq!(outcome.code, 64, "{}", outcome.err);
    assert!(
        outcome.err.contains("cannot read no/such/file"),
        "{}",
        outcome.err
    );
    let outcome = server.run("cluster rotate-secret --secret-file /dev/null");
    assert_eq!(outcome.code, 64, "{}", outcome.err);
    assert!(
        outcome.err.contains("/dev/null has no secret"),
        "{}",
        outcome.err
    );
    assert!(server.requests().is_empty());
}

#[test]
fn replaced_file_keeps_owner_and_permissions() {
    use std::os::unix::fs::{PermissionsExt, chown};
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    fs::write(&file, OLD).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    // Only root can change a file's owner; for other users this has no effect.
    let _ = chown(&file, Some(65534), Some(65534));
    let facts = || {
        let found = fs::metadata(&file).unwrap();
        (found.uid(), found.gid(), found.mode() & 0o777)
    };
    let before = facts();
    write(&file, &["new".to_owned()]).unwrap();
    assert_eq!(facts(), before);
    assert_eq!(fs::read_to_string(&file).unwrap(), "new\n");
}
