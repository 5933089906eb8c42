use super::*;

const OLD: ClusterVersion = ClusterVersion::PREVIOUS;
const NEW: ClusterVersion = ClusterVersion::CURRENT;

fn address(number: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], number))
}

/// The running node `n<number>`, with its ID. An upgrade increases its generation.
fn alive(number: u16, version: ClusterVersion) -> (String, GossipedNode) {
    let member = ListedMember {
        name: format!("n{number}"),
        address: address(number),
        version,
        generation: Generation(version.0.into()),
        stopped_at_ms: None,
    };
    let node = GossipedNode {
        member,
        is_alive: true,
    };
    (format!("id{number}"), node)
}

fn dead(number: u16, version: ClusterVersion) -> (String, GossipedNode) {
    let (id, mut node) = alive(number, version);
    node.is_alive = false;
    (id, node)
}

fn stopping(number: u16, version: ClusterVersion, now_ms: u64) -> (String, GossipedNode) {
    let (id, mut node) = alive(number, version);
    node.member.stopped_at_ms = Some(now_ms);
    (id, node)
}

/// What the upgraded node `n1` observes.
fn seen(peers: impl IntoIterator<Item = (String, GossipedNode)>) -> Observation {
    Observation {
        nodes: peers.into_iter().chain([alive(1, NEW)]).collect(),
        machines: None,
        now_ms: 0,
    }
}

/// The record of a cluster in which only `n2` is not upgraded.
fn mixed() -> Record {
    Record::first(BTreeMap::new()).next(&seen([alive(2, OLD)]))
}

fn names(record: &Record) -> Vec<&str> {
    let members = record.members.values();
    members.map(|member| member.name.as_str()).collect()
}

#[test]
fn version_rises_only_when_no_member_is_behind() {
    let replacement = |change: fn(&mut ListedMember)| {
        let (id, mut node) = alive(3, NEW);
        change(&mut node.member);
        seen([(id, node), dead(2, OLD)])
    };
    let same_name = replacement(|member| member.name = "n2".into());
    let same_address = replacement(|member| member.address = address(2));
    let old_joins = seen([alive(2, NEW), alive(3, OLD)]);
    for (case, observation, expected) in [
        ("running", seen([alive(2, OLD)]), vec!["n2"]),
        ("stopping", seen([stopping(2, OLD, 0)]), vec!["n2"]),
        ("dead", seen([dead(2, OLD)]), vec!["n2"]),
        ("forgotten by gossip", seen([]), vec!["n2"]),
        ("an old node joins", old_joins, vec!["n3"]),
        ("upgraded", seen([alive(2, NEW)]), vec![]),
        ("upgraded and dead", seen([dead(2, NEW)]), vec![]),
        ("replaced by name", same_name, vec![]),
        ("replaced by address", same_address, vec![]),
    ] {
        let next = mixed().next(&observation);
        assert_eq!(next.held_back_by(&observation), expected, "{case}");
        assert_eq!(next.version == NEW, expected.is_empty(), "{case}");
        assert_eq!(next.next(&observation), next, "{case}");
    }
}

#[test]
fn version_neither_falls_nor_exceeds_this_build() {
    let upgraded = mixed().next(&seen([alive(2, NEW)]));
    assert_eq!(upgraded.next(&seen([alive(3, OLD)])).version, NEW);
    let later = ClusterVersion(NEW.0 + 1);
    assert_eq!(mixed().next(&seen([alive(2, later)])).version, NEW);
}

#[test]
fn node_that_was_rolled_back_holds_the_version_again() {
    let record = mixed().next(&seen([alive(3, NEW)]));
    let (id, mut node) = alive(3, OLD);
    node.member.generation = Generation(100);
    let record = record.next(&seen([(id, node)]));
    let observation = seen([alive(2, NEW)]);
    assert_eq!(record.next(&observation).held_back_by(&observation), ["n3"]);
}

#[test]
fn outdated_gossip_does_not_change_the_record() {
    let record = mixed().next(&seen([stopping(2, OLD, 5), alive(3, NEW)]));
    for outdated in [alive(2, OLD), stopping(2, OLD, 9), alive(3, OLD)] {
        assert_eq!(record.next(&seen([outdated])), record);
    }
}

#[test]
fn announced_node_counts_before_gossip_reports_it() {
    let announced = [1, 2].map(|number| (format!("id{number}"), address(number)));
    let record = Record::first(announced.into()).next(&seen([]));
    assert_eq!(record.held_back_by(&seen([])), ["127.0.0.1:2"]);
    assert_eq!(names(&record.next(&seen([dead(2, OLD)]))), ["n1", "n2"]);
}

#[test]
fn removed_node_is_listed_again_only_if_it_runs() {
    let mut record = mixed();
    record.members.remove("id2");
    assert_eq!(record.next(&seen([alive(2, OLD)])), mixed());
    let next = record.next(&seen([dead(2, OLD)]));
    assert_eq!((next.version, names(&next)), (NEW, vec!["n1"]));
}

#[test]
fn only_a_stopped_member_expires() {
    let record = mixed().next(&seen([stopping(2, OLD, 0), alive(3, NEW)]));
    let after = |now_ms| record.next(&Observation { now_ms, ..seen([]) });
    let retention_ms = duration_ms(STOPPED_RETENTION);
    assert_eq!(after(retention_ms - 1), record);
    let expired = after(retention_ms);
    assert_eq!((expired.version, names(&expired)), (NEW, vec!["n1", "n3"]));
}

#[test]
fn machines_of_a_managed_cluster_count_until_they_are_removed() {
    for (machines, expected) in [
        (vec!["n1", "n2", "n3"], vec!["n2", "n3"]),
        (vec!["n1", "n3"], vec!["n3"]),
        (vec!["n1"], vec![]),
    ] {
        let observation = Observation {
            machines: Some(machines.into_iter().map(str::to_owned).collect()),
            ..seen([dead(2, OLD)])
        };
        let next = mixed().next(&observation);
        assert_eq!(next.held_back_by(&observation), expected);
        assert_eq!(next.version == NEW, expected.is_empty());
    }
}

#[test]
fn list_is_bounded() {
    let record = mixed().next(&seen((2..3000).map(|number| alive(number, NEW))));
    assert_eq!(record.members.len(), MEMBERS_MAX);
}
