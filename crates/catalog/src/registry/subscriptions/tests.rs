use std::time::Duration;

use nix::time::ClockId;
use serde_json::{Value, json};

use super::*;

fn subscribed(space: &str, body: &Value, created: u64) -> Arc<Subscribed> {
    let subscription = Subscription::parse(space, body.to_string().as_bytes()).unwrap();
    Arc::new(Subscribed {
        subscription: Arc::new(subscription),
        revision: Revision(created),
        created: Revision(created),
    })
}

/// Builds an index of these subscriptions, group by group.
fn index(all: &[Arc<Subscribed>]) -> Subscriptions {
    let mut groups: BTreeMap<GroupKey, Vec<Arc<Subscribed>>> = BTreeMap::new();
    for subscribed in all {
        let subscription = &subscribed.subscription;
        let key = GroupKey::of(&subscription.space, &subscription.subscription_id.key());
        groups
            .entry(key.unwrap())
            .or_default()
            .push(Arc::clone(subscribed));
    }
    let mut index = Subscriptions::default();
    for (key, group) in groups {
        index.set_group(&key, group);
    }
    index
}

fn http(space: &str, method: &str, path: &str, function: &str, created: u64) -> Arc<Subscribed> {
    let body = json!({"event": "http", "method": method, "path": path, "functionId": function});
    subscribed(space, &body, created)
}

fn custom(space: &str, event: &str, path: &str, function: &str, created: u64) -> Arc<Subscribed> {
    subscribed(
        space,
        &json!({"event": event, "path": path, "functionId": function}),
        created,
    )
}

fn space(name: &str) -> Space {
    name.parse().unwrap()
}

#[test]
fn http_request_matches_named_space_or_oldest_subscription() {
    let index = index(&[
        http("one", "GET", "/users/:id", "young", 9),
        http("two", "GET", "/users/me", "old", 3),
        http("two", "POST", "/users/:id", "post", 1),
    ]);
    let check = |named: Option<&str>, method: &str, path: &str, expected: Option<&str>| {
        let named = named.map(space);
        let found = index.http_route(named.as_ref(), method, path);
        let found = found.map(|found| found.subscription.function_id.to_string());
        assert_eq!(found.as_deref(), expected, "{named:?} {method} {path}");
    };
    check(None, "GET", "/users/me", Some("old"));
    check(None, "GET", "/users/7", Some("young"));
    check(Some("one"), "GET", "/users/me", Some("young"));
    check(Some("two"), "GET", "/users/7", None);
    check(Some("three"), "GET", "/users/7", None);
    check(None, "POST", "/users/7", Some("post"));
    check(None, "PUT", "/users/7", None);
    check(None, "get", "/users/7", None);
    check(None, "PROPFIND", "/users/7", None);
    let found = index.http_route(None, "POST", "/users/a%2Fb").unwrap();
    assert_eq!(found.params.get("id"), Some("a%2Fb"));
}

#[test]
fn events_match_subscriptions_by_name_pattern_and_path() {
    let index = index(&[
        custom("one", "user.created", "/", "exact", 5),
        custom("one", "user.created", "/", "older", 2),
        custom("two", "user.created", "/", "two", 1),
        custom("one", "user.created", "/path", "path", 1),
        custom("one", "user.*", "/", "pattern", 1),
        custom("two", "*", "/", "all", 1),
        custom("one", "user.created.*", "/", "longer", 1),
        custom("one", "gateway.*", "/", "own", 1),
        custom("one", "invoke", "/", "invoke", 1),
        http("one", "GET", "/", "http", 1),
    ]);
    let check = |named: Option<&str>, event: &str, path: &str, expected: &[&str]| {
        let named = named.map(space);
        let found = index.subscribers(named.as_ref(), event, path);
        let found: Vec<_> = found.map(|found| found.function_id.as_str()).collect();
        assert_eq!(found, expected, "{named:?} {event} {path}");
    };
    check(
        None,
        "user.created",
        "/",
        &["older", "exact", "two", "all", "pattern"],
    );
    check(
        Some("one"),
        "user.created",
        "/",
        &["older", "exact", "pattern"],
    );
    check(Some("two"), "user.created", "/", &["two", "all"]);
    check(None, "user.created", "/path", &["path"]);
    check(None, "user.created.v2", "/", &["all", "pattern", "longer"]);
    check(None, "user", "/", &["all"]);
    check(None, "gateway.event.received", "/", &["own"]);
    check(None, "http", "/", &[]);
    check(None, "invoke", "/", &[]);
    check(None, "", "/", &[]);
}

#[test]
fn invoke_event_needs_subscription_of_function_on_path() {
    let index = index(&[
        custom("one", "invoke", "/a", "f", 1),
        custom("one", "x", "/a", "g", 1),
    ]);
    let check = |named: &str, function: &str, path: &str, expected: bool| {
        let is_invokable = index
            .invoke_route(&space(named), &function.parse().unwrap(), path)
            .is_some();
        assert_eq!(is_invokable, expected, "{named} {function} {path}");
    };
    check("one", "f", "/a", true);
    check("one", "f", "/", false);
    check("one", "g", "/a", false);
    check("two", "f", "/a", false);
}

#[test]
fn replacing_one_group_keeps_the_others() {
    let all = [
        http("one", "GET", "/a", "f", 1),
        http("one", "POST", "/a", "f", 2),
        custom("one", "a", "/", "f", 3),
        custom("one", "a.*", "/", "g", 4),
    ];
    let mut index = index(&all);
    let ids: Vec<_> = index
        .iter()
        .map(|known| known.subscription.subscription_id.to_string())
        .collect();
    assert_eq!(
        ids,
        ["a,f,%2F", "a.*,g,%2F", "http,GET,%2Fa", "http,POST,%2Fa"]
    );
    assert!(index.uses(&space("one"), &"g".parse().unwrap()).is_some());
    for known in &all {
        let id = &known.subscription.subscription_id;
        assert_eq!(index.get(&space("one"), id), Some(known));
        index.set_group(
            &GroupKey::of(&space("one"), id.as_str()).unwrap(),
            Vec::new(),
        );
        assert_eq!(index.get(&space("one"), id), None);
    }
    assert_eq!(index.iter().count(), 0);
    assert!(index.http.is_empty() && index.events.is_empty() && index.patterns.is_empty());
    assert!(index.uses(&space("one"), &"g".parse().unwrap()).is_none());
}

/// This thread's CPU time, which is unaffected by other load on the machine.
fn processor_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap().into()
}

/// A generous bound for a debug build on a busy machine. The benchmark measures the target of 50 ms.
#[test]
fn ten_thousand_subscriptions_are_indexed_quickly() {
    let all: Vec<_> = (0..10_000)
        .map(|number| match number % 2 {
            0 => http(
                "one",
                "GET",
                &format!("/s{}/:id/{number}", number % 50),
                "f",
                number,
            ),
            _ => custom(
                "one",
                &format!("e{}", number % 500),
                "/",
                &format!("f{number}"),
                number,
            ),
        })
        .collect();
    let began = processor_time();
    let mut whole = index(&all);
    let built = processor_time() - began;
    let began = processor_time();
    let last = all.last().unwrap();
    let key = GroupKey::of(
        &last.subscription.space,
        last.subscription.subscription_id.as_str(),
    );
    whole.set_group(&key.unwrap(), vec![Arc::clone(last)]);
    let changed = processor_time() - began;
    println!("10,000 subscriptions: indexed in {built:?}, one group rebuilt in {changed:?}");
    assert!(built < Duration::from_secs(2) && changed < Duration::from_millis(500));
}

fn typed(
    space: &str,
    mode: &str,
    event: &str,
    method: &str,
    path: &str,
    function: &str,
    created: u64,
) -> Arc<Subscribed> {
    let body = json!({"type": mode, "eventType": event, "method": method, "path": path, "functionId": function});
    subscribed(space, &body, created)
}

#[test]
fn typed_and_untyped_subscriptions_share_path_groups() {
    let all = [
        custom("one", "a", "/x", "named", 1),
        typed("one", "async", "a", "POST", "/x", "queued", 2),
        typed("one", "async", "a", "PUT", "/x", "put", 3),
        typed("two", "sync", "a", "POST", "/:id", "old", 4),
        typed("one", "sync", "a", "POST", "/:other", "young", 5),
        typed("one", "sync", "http.request", "GET", "/page", "page", 6),
        typed("one", "async", "http.request", "GET", "/page", "log", 7),
    ];
    let index = index(&all);
    let one = space("one");
    let names = |found: Vec<&Arc<Subscription>>| -> Vec<String> {
        let names = found.into_iter();
        names
            .map(|subscription| subscription.function_id.to_string())
            .collect()
    };
    assert_eq!(
        names(index.subscribers(None, "a", "/x").collect()),
        ["named"]
    );
    let queued = |event: &str, method: &str, path: &str| {
        names(index.async_subscribers(None, event, method, path).collect())
    };
    assert_eq!(queued("a", "POST", "/x"), ["queued"]);
    assert_eq!(queued("a", "PUT", "/x"), ["put"]);
    assert_eq!(queued("a", "POST", "/y"), [""; 0]);
    assert_eq!(queued("http.request", "GET", "/page"), ["log"]);
    let answering = |space: Option<&Space>, method: &str| {
        let matched = index.sync_route(space, "a", method, "/7");
        matched.map(|matched| matched.subscription.function_id.to_string())
    };
    assert_eq!(
        answering(None, "POST").as_deref(),
        Some("old"),
        "the oldest of all spaces"
    );
    assert_eq!(answering(Some(&one), "POST").as_deref(), Some("young"));
    assert_eq!(answering(None, "PUT"), None);
    let page = index.http_route(None, "GET", "/page").unwrap();
    assert_eq!(page.subscription.function_id.as_str(), "page");
    for subscribed in &all {
        let subscription = &subscribed.subscription;
        let found = index.get(&subscription.space, &subscription.subscription_id);
        assert_eq!(found, Some(subscribed));
    }
    for (name, expected) in [("a", true), ("http.request", true), ("b", false)] {
        assert_eq!(
            index.uses_event_type(&one, &name.parse().unwrap()),
            expected,
            "{name}"
        );
    }
    assert_eq!(index.of_space(&one).count(), 6);
}
