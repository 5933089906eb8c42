use serde_json::json;

use super::*;

/// The nodes n1, n2 and so on, at 10.0.0.1, 10.0.0.2 and so on.
fn nodes(states: &[&str]) -> Vec<ClusterNode> {
    let mut nodes = Vec::new();
    for (index, state) in states.iter().enumerate() {
        let name = format!("n{}", index + 1);
        let address = format!("10.0.0.{}:7400", index + 1);
        let node = json!({"name": name, "id": name, "generation": 1, "peerAddress": address, "state": state, "version": "0.1.0",
            "inFlight": 0, "instances": 0, "memoryUsedMb": 0, "memoryMaxMb": 1, "hints": []});
        nodes.push(serde_json::from_value(node).unwrap());
    }
    nodes
}

/// Returns why n1 cannot be drained. Each voter is a name, the last byte of its address, and whether it is up.
fn check(states: &[&str], drained: &[&str], voters: &[(&str, u8, bool)]) -> String {
    let drained: BTreeSet<String> = drained.iter().map(|name| (*name).to_owned()).collect();
    let voters = voters.iter().map(|&(name, host, is_up)| Voter {
        name: name.to_owned(),
        hosts: vec![IpAddr::from([10, 0, 0, host])],
        is_up,
    });
    let voters: Vec<Voter> = voters.collect();
    drain_blocker("n1", &nodes(states), &drained, &voters).unwrap_or_default()
}

#[test]
fn last_node_that_takes_work_is_refused() {
    let last = "n1 is the only node";
    assert!(check(&["alive"], &[], &[]).starts_with(last));
    assert!(check(&["alive", "dead"], &[], &[]).starts_with(last));
    assert!(check(&["alive", "alive"], &["n2"], &[]).starts_with(last));
    assert_eq!(check(&["drained", "alive"], &["n1"], &[]), "");
}

#[test]
fn node_that_the_quorum_needs_is_refused() {
    let three = ["alive"; 3];
    let by_name = [("n1", 7, true), ("n2", 8, true), ("n3", 9, true)];
    let by_host = [("a", 1, true), ("b", 2, true), ("c", 3, true)];
    for voters in [by_name, by_host] {
        assert_eq!(check(&three, &[], &voters), "");
        assert!(check(&three, &["n2"], &voters).contains("1 of 3 voters"));
        assert!(check(&three, &[], &voters[..2]).contains("1 of 2 voters"));
    }
    let one_down = [("a", 1, true), ("b", 2, false), ("c", 3, true)];
    assert!(check(&three, &[], &one_down).contains("1 of 3 voters"));
    let own_down = [("a", 1, false), ("b", 2, true), ("c", 3, true)];
    assert_eq!(check(&three, &[], &own_down), "");
    assert_eq!(check(&three, &[], &[("elsewhere", 9, true)]), "");
}
