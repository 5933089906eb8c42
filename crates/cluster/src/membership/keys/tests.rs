use proptest::prelude::*;

use super::*;

const ALL: Bounds = Bounds {
    hints_max: 100,
    images_max: 100,
};

fn state() -> LocalState {
    LocalState {
        name: "n1".into(),
        version: "0.1.0".into(),
        commit: Some("10c6c90d".into()),
        protocol_version: 1,
        cluster_version: protocol::ClusterVersion::CURRENT,
        functions_address: ([127, 0, 0, 1], 3000).into(),
        config_address: ([127, 0, 0, 1], 4001).into(),
        urls: None,
        is_draining: true,
        is_leaving: true,
        drain: Some(protocol::api::DrainProgress {
            revision: 7,
            waiting_for: Some("2 instances".into()),
        }),
        problem: Some("the disk is full".into()),
        zone: Some("a".into()),
        labels: BTreeMap::from([("gpu".into(), "yes".into())]),
        processors: Processors {
            total_millis: 400,
            asked_millis: 2000,
            pressure_percent: 90,
            is_saturated: true,
        },
        has_engine: true,
        allows_processes: false,
        delivery_problem: None,
        secrets: vec!["0123456789abcdef".into()],
        load: Load {
            in_flight: 3,
            instances: 2,
            instances_max: 64,
            memory_used_mb: 256,
            memory_max_mb: 4096,
            sleeping: 1,
            sleeping_mb: 50,
        },
        hints: vec![CapacityHint::new(key(1), 5, 2)],
        images: vec!["sha256:aa".into(), "sha256:bb".into()],
    }
}

fn key(n: u8) -> InstanceKey {
    InstanceKey::hash([[n].as_slice()])
}

fn reread(entries: &BTreeMap<String, String>) -> Option<(LocalState, Fingerprint)> {
    read(
        entries
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str())),
    )
}

#[test]
fn state_round_trips() {
    let entries = write(&state(), Fingerprint([7; 32]), ALL);
    assert_eq!(reread(&entries), Some((state(), Fingerprint([7; 32]))));
}

#[test]
fn urls_are_read_unless_they_are_too_long() {
    for (host, is_read) in [("n1".to_owned(), true), ("n".repeat(URL_BYTES_MAX), false)] {
        let urls = [3000, 4000, 4001].map(|port| format!("https://{host}:{port}"));
        let mut state = state();
        state.urls = Some(Arc::new(urls.into()));
        let (read, _) = reread(&write(&state, Fingerprint([7; 32]), ALL)).unwrap();
        assert_eq!(read.urls, state.urls.filter(|_| is_read));
    }
}

#[test]
fn node_without_a_cluster_version_is_judged_by_its_features() {
    let mut entries = write(&state(), Fingerprint([7; 32]), ALL);
    let mut about: serde_json::Value = serde_json::from_str(&entries[ABOUT]).unwrap();
    let mut version_of = |about: &serde_json::Value| {
        entries.insert(ABOUT.to_owned(), about.to_string());
        reread(&entries).unwrap().0.cluster_version
    };
    about.as_object_mut().unwrap().remove("cluster_version");
    assert_eq!(version_of(&about), ClusterVersion::V0_2);
    about["features"].as_array_mut().unwrap().pop();
    assert_eq!(version_of(&about), ClusterVersion::V0_1);
    about.as_object_mut().unwrap().remove("features");
    assert_eq!(version_of(&about), ClusterVersion::V0_1);
}

#[test]
fn commit_is_optional_and_must_be_printable() {
    let reread_commit = |commit: Option<&str>| {
        let mut state = state();
        state.commit = commit.map(str::to_owned);
        let entries = write(&state, Fingerprint([7; 32]), ALL);
        reread(&entries).map(|(state, _)| state.commit)
    };
    assert_eq!(reread_commit(None), Some(None));
    assert_eq!(reread_commit(Some("a1")), Some(Some("a1".to_owned())));
    assert_eq!(reread_commit(Some("\u{1b}[2J")), None);
}

#[test]
fn delivery_problem_is_read_as_one_short_line() {
    let reread_problem = |problem: &str| {
        let mut state = state();
        state.delivery_problem = Some(problem.to_owned());
        let entries = write(&state, Fingerprint([7; 32]), ALL);
        reread(&entries).unwrap().0.delivery_problem.unwrap()
    };
    assert_eq!(reread_problem("no session"), "no session");
    assert_eq!(reread_problem("a\nb\u{1b}[2J"), "a b [2J");
    let long = reread_problem(&"€".repeat(PROBLEM_BYTES_MAX));
    assert_eq!(long, "€".repeat(PROBLEM_BYTES_MAX / 3));
}

#[test]
fn handoff_target_adds_a_key_and_changes_no_other() {
    let mut leaving = state();
    leaving.hints[0].handoff_target = 40;
    let mut entries = write(&leaving, Fingerprint([7; 32]), ALL);
    assert_eq!(reread(&entries).unwrap().0, leaving);
    entries.remove(&format!("handoff:{}", key(1))).unwrap();
    assert_eq!(entries, write(&state(), Fingerprint([7; 32]), ALL));
}

#[test]
fn frozen_instances_add_a_key_and_change_no_other() {
    let mut frozen = state();
    frozen.hints[0].frozen = 1;
    let mut entries = write(&frozen, Fingerprint([7; 32]), ALL);
    assert_eq!(reread(&entries).unwrap().0, frozen);
    entries.remove(&format!("frozen:{}", key(1))).unwrap();
    assert_eq!(entries, write(&state(), Fingerprint([7; 32]), ALL));
}

#[test]
fn calls_and_starts_add_a_key_and_change_no_other() {
    let mut working = state();
    (working.hints[0].busy, working.hints[0].starting) = (7, 1);
    let mut entries = write(&working, Fingerprint([7; 32]), ALL);
    assert_eq!(reread(&entries).unwrap().0, working);
    entries.remove(&format!("work:{}", key(1))).unwrap();
    assert_eq!(entries, write(&state(), Fingerprint([7; 32]), ALL));
}

#[test]
fn hints_and_images_are_bounded_to_the_first() {
    let mut state = state();
    state.hints = (0..10).map(|n| CapacityHint::new(key(n), 1, 1)).collect();
    state.images = (0..10).map(|n| format!("sha256:{n}")).collect();
    let (read, _) = reread(&write(
        &state,
        Fingerprint([0; 32]),
        Bounds {
            hints_max: 3,
            images_max: 2,
        },
    ))
    .unwrap();
    let mut keys: Vec<_> = read.hints.iter().map(|hint| hint.key).collect();
    let mut expected = vec![key(0), key(1), key(2)];
    keys.sort();
    expected.sort();
    assert_eq!(keys, expected);
    assert_eq!(read.images, ["sha256:0", "sha256:1"]);
}

#[test]
fn one_more_call_changes_only_the_load() {
    let before = write(&state(), Fingerprint([7; 32]), ALL);
    let mut busier = state();
    busier.load.in_flight += 1;
    busier.hints[0].free_slots = 4; // 5 was gossiped as 4
    let after = write(&busier, Fingerprint([7; 32]), ALL);
    let changed: Vec<_> = after
        .iter()
        .filter(|(key, value)| before.get(*key) != Some(value))
        .map(|(key, _)| key.as_str())
        .collect();
    assert_eq!(changed, ["load"]);
}

#[test]
fn malformed_value_does_not_affect_others() {
    let check = |key: &str, value: &str, is_read: bool| {
        let mut entries = write(&state(), Fingerprint([7; 32]), ALL);
        entries.insert(key.into(), value.into());
        assert_eq!(reread(&entries).is_some(), is_read, "{key} = {value}");
    };
    check("about", "{", false);
    check(
        "about",
        r#"{"name":"a b","protocol":1,"fingerprint":"00"}"#,
        false,
    );
    check(
        "addresses",
        r#"{"functions":"nowhere","config":"127.0.0.1:1"}"#,
        false,
    );
    check("status", "[]", true);
    check("load", r#"{"in_flight":-1}"#, true);
    check("hint:xyz", "1/1", true);
    check(&format!("hint:{}", key(9)), "1", true);
    check("img:", "", true);
    check("img:a b", "", true);
    check("tomorrow", "whatever", true);
}

#[test]
fn unknown_fields_are_ignored_and_missing_ones_default() {
    let mut entries = write(&state(), Fingerprint([7; 32]), ALL);
    entries.insert(
        "status".into(),
        r#"{"draining":true,"hibernating":true}"#.into(),
    );
    entries.remove("load");
    let (read, _) = reread(&entries).unwrap();
    assert!(read.is_draining && !read.has_engine);
    assert_eq!(read.delivery_problem, None);
    assert_eq!(read.load, Load::default());
}

proptest! {
    #[test]
    fn any_keys_and_values_are_read_without_a_panic(pairs in proptest::collection::vec(
        (prop_oneof![
            Just("about".to_owned()), Just("addresses".to_owned()), Just("status".to_owned()), Just("load".to_owned()),
            "hint:[0-9a-f]{0,40}", "img:.{0,20}", any::<String>(),
        ], prop_oneof![any::<String>(), r#"\{"[a-z]{0,10}":[0-9"\-]{0,12}\}"#, "[0-9]{0,12}/[0-9]{0,12}"]),
        0..20,
    )) {
        let _ = read(pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    }
}
