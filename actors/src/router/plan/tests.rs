use proptest::prelude::*;

use super::*;
use crate::router::site::tests::{NEEDS, idle};

fn plan_of(own: usize, sites: &[Site], needs: &Needs) -> Plan {
    let mut seen = sites.to_vec();
    seen.swap(0, own);
    plan(&seen, needs)
}

/// Lets all nodes follow their plans at the same moment, until none has anything to do. `load` sets the calls before each step.
/// Idle instances stop. Returns the instances of each node.
fn settle(mut sites: Vec<Site>, needs: Needs, load: impl Fn(&mut Site)) -> Vec<u32> {
    for _ in 0..20 {
        sites.iter_mut().for_each(&load);
        let next = (0..sites.len()).map(|at| {
            let plan = plan_of(at, &sites, &needs);
            let site = &sites[at];
            let started = plan.for_min.max(plan.for_peer.unwrap_or_default().0);
            let left = site.instances
                - plan
                    .surplus
                    .map_or(0, |(count, _)| count)
                    .max(plan.is_in_way_of_min.into());
            let is_idle = site.busy == 0 && needs.min > 0;
            started + if is_idle { left.min(plan.kept) } else { left }
        });
        let next: Vec<_> = next.collect();
        if sites
            .iter()
            .map(|site| site.instances)
            .eq(next.iter().copied())
        {
            return next;
        }
        let staying = sites.iter().zip(&next).filter(|(site, _)| !site.is_leaving);
        assert!(
            sum(staying.map(|(_, count)| *count)) <= needs.max,
            "{next:?}"
        );
        (sites.iter_mut().zip(next)).for_each(|(site, count)| site.instances = count);
    }
    panic!("the nodes do not settle: {sites:?}");
}

fn with_instances(processors: f64, instances: &[u32]) -> Vec<Site> {
    let mut sites = idle(&vec![processors; instances.len()]);
    (sites.iter_mut().zip(instances)).for_each(|(site, count)| site.instances = *count);
    sites
}

fn no_calls(site: &mut Site) {
    site.free_slots = site.instances;
}

/// Gives a node more calls than its instances and CPUs can serve.
fn overload(site: &mut Site) {
    site.busy = site.instances * 2;
    (site.asked, site.is_saturated) = (site.instances.into(), site.instances > 0);
}

#[test]
fn min_spreads_over_nodes_even_at_max() {
    let needs = |min, max| Needs { min, max, ..NEEDS };
    let settled =
        |instances: &[u32], needs| settle(with_instances(8.0, instances), needs, no_calls);
    assert_eq!(settled(&[0, 0, 0], needs(3, 10)), [1, 1, 1]);
    assert_eq!(settled(&[0, 0, 0], needs(5, 10)), [2, 2, 1]);
    assert_eq!(settled(&[0, 0, 3], needs(3, 10)), [1, 1, 1]);
    assert_eq!(settled(&[0, 0, 3], needs(3, 3)), [1, 1, 1]);
    assert_eq!(settled(&[0, 0, 0], needs(1, 10)), [1, 0, 0]);
    assert_eq!(
        settled(&[0, 0, 1], needs(1, 10)),
        [0, 0, 1],
        "one is not moved"
    );
}

#[test]
fn min_spreads_over_zones_first() {
    let mut sites = with_instances(8.0, &[1, 1, 0, 0]);
    sites[3].zone = 1;
    let needs = |min| Needs { min, ..NEEDS };
    assert_eq!(settle(sites.clone(), needs(2), no_calls), [1, 0, 0, 1]);
    assert_eq!(settle(sites, needs(4), no_calls), [1, 1, 0, 2]);
}

#[test]
fn joining_node_takes_its_share_even_at_max() {
    let settled = settle(with_instances(1.0, &[10, 0]), NEEDS, overload);
    assert_eq!(settled, [5, 4], "a waiting call starts the last one");
    let settled = settle(with_instances(1.0, &[0, 5, 5]), NEEDS, overload);
    assert_eq!(settled, [2, 3, 3], "waiting calls start the other two");
}

#[test]
fn saturated_node_gives_up_only_what_evens_the_load() {
    let mut sites = with_instances(4.0, &[4, 2]);
    (sites[0].is_saturated, sites[0].busy) = (true, 4);
    let plan = plan_of(0, &sites, &Needs { max: 6, ..NEEDS });
    assert_eq!(plan.surplus.unwrap().0, 1);
}

#[test]
fn node_with_instances_is_first_to_make_up_for_missing_ones() {
    let sites = with_instances(8.0, &[0, 1]);
    let needs = Needs { min: 2, ..NEEDS };
    let below = [0, 1].map(|at| plan_of(at, &sites, &needs).below_min);
    assert_eq!(below, [Some((1, 1)), Some((1, 0))]);
}

#[test]
fn instance_with_many_slots_gets_company_only_while_calls_compete() {
    let needs = Needs {
        concurrency: 100,
        ..NEEDS
    };
    let settled = |calls: u32, is_saturated| {
        settle(with_instances(1.0, &[1, 0, 0, 0]), needs, |site| {
            if site.instances > 0 {
                (site.busy, site.free_slots) = (calls, 100 - calls);
                (site.asked, site.is_saturated) = (1.0, is_saturated);
            }
        })
    };
    assert_eq!(settled(20, true), [1, 1, 1, 1]);
    assert_eq!(settled(20, false), [1, 0, 0, 0]);
    assert_eq!(settled(1, true), [1, 0, 0, 0]);
}

#[test]
fn leaving_node_is_replaced_for_its_calls() {
    let mut sites = with_instances(2.0, &[5, 0, 0]);
    (sites[0].is_leaving, sites[0].busy) = (true, 3);
    assert_eq!(takeover(&sites, &NEEDS), Takeover::Expected);
    assert_eq!(settle(sites.clone(), NEEDS, |_| {}), [5, 2, 1]);
    (sites[0].instances, sites[0].busy) = (1, 0);
    assert_eq!(
        settle(sites.clone(), Needs { max: 1, ..NEEDS }, |_| {}),
        [1, 1, 0]
    );
    sites[1].instances = 1;
    assert_eq!(takeover(&sites, &NEEDS), Takeover::Complete);
    sites[0].busy = 2;
    assert_eq!(
        takeover(&sites, &NEEDS),
        Takeover::Expected,
        "one is too few for its calls"
    );
    (sites[1].is_leaving, sites[2].is_leaving) = (true, true);
    assert_eq!(
        takeover(&sites, &NEEDS),
        Takeover::Impossible,
        "nobody waits when all nodes stop"
    );
}

/// Lets the first node leave, at a moment without calls, after its recent calls have needed `in_use` instances.
fn leaving(instances: &[u32], in_use: u32) -> Vec<Site> {
    let mut sites = with_instances(2.0, instances);
    sites[0].handoff_target = handoff_target(&sites, in_use);
    sites[0].is_leaving = true;
    sites
}

/// What the peers of the first node start at the same moment.
fn started_on_peers(sites: &[Site], needs: &Needs) -> Vec<u32> {
    let plans = (1..sites.len()).map(|at| plan_of(at, sites, needs));
    plans
        .map(|plan| plan.for_min.max(plan.for_peer.unwrap_or_default().0))
        .collect()
}

#[test]
fn leaving_node_is_replaced_for_recent_calls_and_min_within_max() {
    for case @ (instances, in_use, min, max, expected) in [
        ([2, 2, 2], 0, 6, 10, 2),
        ([2, 2, 2], 2, 6, 6, 2),
        ([2, 2, 2], 2, 0, 10, 2),
        ([4, 1, 0], 3, 2, 10, 3),
        ([4, 3, 3], 4, 0, 8, 2),
        // Instances that no call has needed lately are not replaced, except for the last one.
        ([2, 1, 0], 0, 0, 10, 0),
        ([2, 0, 0], 0, 0, 10, 1),
    ] {
        let needs = Needs { min, max, ..NEEDS };
        let mut sites = leaving(&instances, in_use);
        assert_eq!(missing_on_peers(&sites, &needs), expected, "{case:?}");
        let started = started_on_peers(&sites, &needs);
        assert_eq!(started.iter().sum::<u32>(), expected, "{case:?}");
        for (site, count) in sites[1..].iter_mut().zip(started) {
            site.instances += count;
        }
        assert_eq!(takeover(&sites, &needs), Takeover::Complete, "{case:?}");
        assert_eq!(started_on_peers(&sites, &needs), [0, 0], "{case:?}");
    }
}

#[test]
fn full_peer_leaves_its_share_to_another_and_the_handoff_ends_when_all_are_full() {
    let mut sites = leaving(&[4, 1, 0], 4);
    sites[1].has_room = false;
    assert_eq!(started_on_peers(&sites, &NEEDS), [0, 4]);
    sites[2].has_room = false;
    assert_eq!(takeover(&sites, &NEEDS), Takeover::Impossible);
}

#[test]
fn first_replacement_stays_while_the_leaving_node_waits_for_the_others() {
    let mut sites = leaving(&[3, 0], 3);
    sites[1].instances = 1;
    assert_eq!(plan_of(1, &sites, &NEEDS).kept_for_peer, 3);
    sites[0].instances = 0;
    assert_eq!(plan_of(1, &sites, &NEEDS).kept_for_peer, 0);
}

#[test]
fn instances_beyond_max_stop_except_the_last_of_a_node() {
    let needs = Needs { max: 4, ..NEEDS };
    let sites = with_instances(2.0, &[4, 2, 1]);
    let surplus = |at| {
        plan_of(at, &sites, &needs)
            .surplus
            .map_or(0, |(count, _)| count)
    };
    assert_eq!([0, 1, 2].map(surplus), [2, 0, 0]);
}

#[test]
fn last_instance_of_a_node_without_a_share_counts_towards_max() {
    let needs = Needs { max: 3, ..NEEDS };
    let sites = with_instances(2.0, &[2, 1, 1]);
    assert_eq!(
        [0, 1, 2].map(|at| plan_of(at, &sites, &needs).quota),
        [2, 1, 0]
    );
    assert_eq!(settle(sites.clone(), needs, no_calls), [1, 1, 1]);
    assert_eq!(settle(sites, needs, overload), [1, 1, 1]);
}

proptest! {
    #[test]
    fn nodes_settle_within_max(instances in prop::collection::vec(0..4u32, 1..6), min in 0..8u32, more in 0..4u32, is_loaded: bool) {
        let max = (min + more).max(instances.iter().sum()).max(1);
        let load = if is_loaded { overload } else { no_calls };
        let settled = settle(with_instances(1.0, &instances), Needs { min, max, ..NEEDS }, load);
        prop_assert!(settled.iter().sum::<u32>() >= min, "{:?}", settled);
    }
}

#[test]
fn leaving_node_waits_for_a_start_that_took_the_last_memory_of_its_peer() {
    let mut sites = idle(&[4.0, 4.0]);
    sites[0].is_leaving = true;
    sites[0].instances = 1;
    sites[1].starting = 1;
    sites[1].has_room = false;

    assert_eq!(takeover(&sites, &NEEDS), Takeover::Starting);
}

#[test]
fn instance_moves_for_the_minimum_only_if_the_others_can_take_its_calls() {
    let needs = Needs {
        min: 2,
        max: 2,
        ..NEEDS
    };
    let mut sites = idle(&[4.0, 4.0]);
    sites[0].instances = 2;
    sites[0].busy = 2;
    assert!(!plan(&sites, &needs).is_in_way_of_min);

    sites[0].busy = 1;
    assert!(plan(&sites, &needs).is_in_way_of_min);
}
