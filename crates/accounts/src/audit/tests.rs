use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use store::MemoryStore;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::caller::{Account, Credential};
use crate::{Role, UserId};

fn log_of(store: &Arc<dyn Store>, audit_entries_max: usize) -> AuditLog {
    let settings = AuthSettings {
        mode: AuthMode::Required,
        audit_entries_max,
        ..AuthSettings::default()
    };
    AuditLog::new(Arc::clone(store), &settings, "n1".into())
}

fn store() -> Arc<dyn Store> {
    Arc::new(MemoryStore::new())
}

fn team() -> Space {
    "team".parse().unwrap()
}

fn member() -> Caller {
    let user = UserId::random();
    Caller::account(Account {
        own_space: user.own_space(),
        user,
        email: "a@b.example".to_owned(),
        label: None,
        role: Role::Member,
        spaces: BTreeSet::from([team()]),
        viewer_spaces: BTreeSet::new(),
        credential: Credential::Session("s".to_owned()),
    })
}

fn request(caller: &Caller, space: &str, path: &str, status: u16) -> AuditedRequest {
    AuditedRequest {
        caller: Some(caller.clone()),
        address: Ipv4Addr::LOCALHOST.into(),
        method: "PUT".to_owned(),
        path: path.to_owned(),
        space: space.parse().ok(),
        name: None,
        status: Some(status),
        annotation: Annotation::default(),
    }
}

/// The paths of all selected entries, read in pages of two.
async fn paths(log: &AuditLog, mut filter: AuditFilter) -> Vec<String> {
    let mut paths = Vec::new();
    loop {
        let page = log.list(&filter, 2).await.unwrap();
        paths.extend(page.entries.into_iter().map(|entry| entry.path));
        filter.after = page.next;
        if filter.after.is_none() {
            return paths;
        }
    }
}

fn of_space(name: &str) -> AuditFilter {
    AuditFilter {
        space: name.parse().ok(),
        ..AuditFilter::default()
    }
}

#[tokio::test]
async fn stopping_node_stores_entries_in_batches_for_all_nodes() {
    let store = store();
    let ada = member();
    let stop = CancellationToken::new();
    let log = log_of(&store, 1_000);
    let before = store.list("").await.unwrap().revision;
    for number in 0..250 {
        log.record(request(&ada, "team", &number.to_string(), 200));
    }
    stop.cancel();
    log.run(stop).await;
    assert_eq!(store.list("").await.unwrap().revision.0, before.0 + 3);
    let expected: Vec<_> = (0..250).rev().map(|number| number.to_string()).collect();
    assert_eq!(
        paths(&log_of(&store, 1_000), of_space("team")).await,
        expected
    );
}

#[tokio::test]
async fn space_reads_only_requests_of_those_with_access() {
    let log = log_of(&store(), 100);
    let ada = member();
    log.record(request(&ada, "team", "own", 200));
    log.record(request(&ada, "other", "foreign", 403));
    log.record(request(&Caller::operator(), "other", "admin", 200));
    for (path, status) in [("sign-up", 201), ("refused", 403)] {
        log.record(AuditedRequest {
            caller: None,
            ..request(&ada, "", path, status)
        });
    }
    assert_eq!(paths(&log, of_space("team")).await, ["own"]);
    assert_eq!(paths(&log, of_space("other")).await, ["admin"]);
    let all = paths(&log, AuditFilter::default()).await;
    assert_eq!(all, ["sign-up", "admin", "foreign", "own"]);
}

#[tokio::test(start_paused = true)]
async fn flood_displaces_only_its_own_entries() {
    let store = store();
    let ada = member();
    let eve = member();
    let log = log_of(&store, 10);
    log.record(request(&ada, "team", "of ada", 200));
    log.record(request(&eve, "team", "of eve", 200));
    for _ in 0..=PENDING_MAX {
        log.record(request(&eve, "team", "flood", 400));
    }
    assert_eq!(log.0.pending.lock().entries.len(), PENDING_MAX);
    let is_trimmed = async {
        while store.count(entry::PREFIX).await.unwrap() != 9 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = log.clone().run(CancellationToken::new()) => panic!("the writer ended"),
        waited = tokio::time::timeout(Duration::from_secs(10), is_trimmed) => waited.unwrap(),
    }
    assert_eq!(
        paths(&log, of_space("team")).await[7..],
        ["of eve", "of ada"]
    );
}

#[tokio::test]
async fn entries_are_selected_and_removed_by_time() {
    let store = store();
    let log = log_of(&store, 100);
    let now = support::clock::now_ms();
    let day_ms = 86_400_000_u64;
    log.record(request(&member(), "team", "0", 200));
    let mut template = log
        .list(&of_space("team"), 1)
        .await
        .unwrap()
        .entries
        .remove(0);
    for days in [1, 2, 91] {
        template.path = days.to_string();
        let key = entry::record_key(Some(&team()), entry::first_id_at(now - days * day_ms));
        let value = crate::accounts::value(&template).unwrap();
        store.put(&key, value, None).await.unwrap();
    }
    for space in ["team", ""] {
        assert_eq!(paths(&log, of_space(space)).await, ["0", "1", "2"]);
        let range = AuditFilter {
            since_ms: Some(now - day_ms),
            until_ms: Some(now - 1_000),
            ..of_space(space)
        };
        assert_eq!(paths(&log, range).await, ["1"]);
    }
    log.trim().await.unwrap();
    assert_eq!(store.count(entry::PREFIX).await.unwrap(), 3);
    let error = parse_id("x").unwrap_err().to_string();
    assert!(error.starts_with(r#"after is "x", expected"#), "{error}");
}

#[tokio::test]
async fn search_by_email_continues_past_entries_of_others() {
    let log = log_of(&store(), 10_000);
    let ada = member();
    let record_others = |count: usize| {
        for _ in 0..count {
            let mut other = request(&ada, "team", "other", 200);
            other.annotation.actor = Some(AuditActor::default());
            log.record(other);
        }
    };
    for (path, others) in [("0", SCAN_PAGE_LEN), ("1", 0), ("2", 3), ("3", 1)] {
        log.record(request(&ada, "team", path, 200));
        record_others(others);
    }
    for space in ["team", ""] {
        let filter = AuditFilter {
            email: Some("A@b.example".to_owned()),
            ..of_space(space)
        };
        assert_eq!(paths(&log, filter).await, ["3", "2", "1", "0"]);
    }
}

#[tokio::test]
async fn pages_of_the_cluster_are_complete_without_reading_all_entries() {
    const PAGE_LEN: usize = 700;
    let log = log_of(&store(), 10_000);
    let operator = Caller::operator();
    let count = 4 * SCAN_PAGE_LEN;
    for number in 0..count {
        let space = match number % 500 {
            0 => "alpha",
            1 => "zebra",
            _ => "team",
        };
        log.record(request(&operator, space, &number.to_string(), 200));
    }
    log.flush().await.unwrap();

    let mut filter = AuditFilter::default();
    let mut found = Vec::new();
    let mut end = u128::MAX;
    loop {
        let read = log.read_newest(&(0..end), PAGE_LEN).await.unwrap();
        assert!(read.len() < 3 * SCAN_PAGE_LEN, "{} entries", read.len());
        let page = log.list(&filter, PAGE_LEN).await.unwrap();
        found.extend(page.entries.into_iter().map(|entry| entry.path));
        let Some(next) = page.next else {
            break;
        };
        end = parse_id(&next).unwrap();
        filter.after = Some(next);
    }

    let expected: Vec<_> = (0..count).rev().map(|number| number.to_string()).collect();
    assert_eq!(found, expected);
    assert_eq!(log.read_all().await.unwrap().len(), count);
}
