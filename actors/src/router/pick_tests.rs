use proptest::prelude::*;

use super::*;
use crate::router::site::tests::{NEEDS, idle};

fn site() -> impl Strategy<Value = Site> {
    let counts = (0..3u32, 0..4u32, 0..2u32, 0..6u32);
    let numbers = (0.0..1.0f64, 0.1..8.0f64, 0.0..8.0f64, any::<u64>());
    (counts, numbers, any::<[bool; 8]>()).prop_map(|(counts, numbers, flags)| Site {
        free_slots: counts.0,
        instances: counts.1,
        starting: counts.2,
        busy: counts.3,
        is_frozen: flags[0],
        is_outlier: flags[1],
        can_run: flags[2],
        has_image: flags[3],
        has_room: flags[4],
        has_problem: flags[5],
        is_leaving: flags[6],
        is_saturated: flags[7],
        memory_load: numbers.0,
        processors: numbers.1,
        asked: numbers.2,
        rank: numbers.3,
        ..Site::default()
    })
}

fn sites() -> impl Strategy<Value = Vec<Site>> {
    prop::collection::vec(site(), 1..7)
}

fn request(needs: Needs) -> PickRequest {
    PickRequest {
        is_forwarded: false,
        may_start: true,
        needs,
        is_hop_cheap: false,
        is_gossip_slow: false,
        declines: 0,
        dice: 7,
    }
}

/// The inputs of `pick` on the node at index `own`. Each peer's ID contains its index.
fn seen_from(own: usize, sites: &[Site]) -> (Local, Vec<Remote>) {
    let others = sites.iter().enumerate().filter(|(at, _)| *at != own);
    let peers = others.map(|(at, site)| Remote {
        id: format!("node-{at}").parse().unwrap(),
        site: *site,
    });
    let local = Local {
        site: sites[own],
        may_wait: true,
    };
    (local, peers.collect())
}

/// The index of the node that gets a call which enters at `own`, and the choice.
fn picked(own: usize, sites: &[Site], needs: Needs) -> (Option<usize>, Choice) {
    let (local, peers) = seen_from(own, sites);
    let choice = pick(&local, &peers, &request(needs));
    let at = match &choice {
        Choice::Local | Choice::Wait | Choice::Cold => Some(own),
        Choice::Peer(id) | Choice::ColdAt(id) => id.as_str()["node-".len()..].parse().ok(),
        Choice::Shed(_) => None,
    };
    (at, choice)
}

/// Sends a burst to the last node before any instance is ready, and returns the number of calls on each node.
fn burst(mut sites: Vec<Site>, needs: Needs, calls: u32) -> Vec<u32> {
    for _ in 0..calls {
        let (at, _) = picked(sites.len() - 1, &sites, needs);
        sites[at.unwrap()].busy += 1;
    }
    sites.iter().map(|site| site.busy).collect()
}

proptest! {
    #[test]
    fn free_local_slot_is_picked_while_node_has_time_to_spare(mut sites in sites()) {
        sites[0] = Site { free_slots: 1, is_saturated: false, is_outlier: false, ..sites[0] };
        prop_assert_eq!(picked(0, &sites, NEEDS).1, Choice::Local);
    }

    #[test]
    fn free_slot_is_picked_before_any_start(sites in sites()) {
        let (at, choice) = picked(0, &sites, NEEDS);
        let takes_slot = matches!(choice, Choice::Local | Choice::Peer(_));
        prop_assert!(takes_slot || sites.iter().all(|site| site.free_slots == 0 || site.is_outlier));
        prop_assert!(!takes_slot || sites[at.unwrap()].free_slots > 0);
    }

    #[test]
    fn running_peer_is_picked_before_frozen_one(mut sites in sites()) {
        sites.iter_mut().for_each(|site| site.is_outlier = false);
        if let (Some(at), Choice::Peer(_)) = picked(0, &sites, NEEDS) {
            let has_running = sites[1..].iter().any(|site| site.free_slots > 0 && !site.is_frozen);
            prop_assert_eq!(sites[at].is_frozen, !has_running);
        }
    }

    #[test]
    fn forwarded_invocation_is_not_forwarded_again(sites in sites(), may_start: bool) {
        let (local, peers) = seen_from(0, &sites);
        let choice = pick(&local, &peers, &PickRequest { is_forwarded: true, may_start, ..request(NEEDS) });
        prop_assert!(!matches!(choice, Choice::Peer(_) | Choice::ColdAt(_)), "{:?}", choice);
        if !may_start && local.site.free_slots == 0 {
            prop_assert!(matches!(choice, Choice::Shed(_)), "{:?}", choice);
        }
    }

    #[test]
    fn start_is_picked_only_where_it_fits(sites in sites(), max in 1..12u32) {
        if let (Some(at), Choice::Cold | Choice::ColdAt(_)) = picked(0, &sites, Needs { max, ..NEEDS }) {
            let total: u32 = sites.iter().filter(|site| !site.is_leaving).map(Site::present).sum();
            let site = &sites[at];
            let starts = site.can_run && site.has_room && total < max;
            prop_assert!(starts || site.present() + site.busy > 0, "it starts there, or waits where instances are");
        }
    }

    #[test]
    fn invocation_is_not_shed_while_start_fits(sites in sites()) {
        let (at, choice) = picked(0, &sites, Needs { max: 1000, ..NEEDS });
        prop_assert!(at.is_some() || sites.iter().all(|site| !site.can_run || !site.has_room), "{:?}", choice);
    }

    #[test]
    fn all_nodes_pick_same_home_whatever_their_instances_ask_for(asked in prop::collection::vec(0.0..9.0f64, 2..6)) {
        for own in 0..asked.len() {
            let mut sites = idle(&vec![1.0; asked.len()]);
            sites.iter_mut().zip(asked.iter().cycle().skip(own)).for_each(|(site, asked)| site.asked = *asked);
            prop_assert_eq!(picked(own, &sites, NEEDS).0, Some(0));
        }
    }
}

#[test]
fn burst_fills_the_processors_of_the_home_and_then_spreads() {
    assert_eq!(burst(idle(&[8.0, 8.0]), NEEDS, 8), [8, 0]);
    assert_eq!(burst(idle(&[2.0, 2.0, 2.0]), NEEDS, 5), [2, 2, 1]);
    assert_eq!(burst(idle(&[1.0, 1.0]), NEEDS, 8), [4, 4]);
    assert_eq!(burst(idle(&[1.0, 3.0]), NEEDS, 8), [2, 6]);
}

#[test]
fn burst_stays_within_max_and_fills_the_slots_of_a_starting_instance() {
    assert_eq!(
        burst(idle(&[1.0; 3]), Needs { max: 1, ..NEEDS }, 9),
        [9, 0, 0]
    );
    let two = burst(idle(&[1.0; 3]), Needs { max: 2, ..NEEDS }, 10);
    assert_eq!(two, [5, 5, 0]);
    let many_slots = Needs {
        concurrency: 50,
        ..NEEDS
    };
    assert_eq!(burst(idle(&[1.0; 3]), many_slots, 60), [50, 10, 0]);
}

#[test]
fn image_is_preferred_but_no_condition() {
    let mut sites = idle(&[1.0, 1.0]);
    sites[0].has_image = false;
    assert_eq!(burst(sites.clone(), NEEDS, 1), [0, 1]);
    assert_eq!(burst(sites, NEEDS, 2), [1, 1]);
}

#[test]
fn start_avoids_a_troubled_home_unless_there_is_no_other_node() {
    let troubles: [fn(&mut Site); 4] = [
        |site| site.is_saturated = true,
        |site| site.has_problem = true,
        |site| site.is_leaving = true,
        |site| site.memory_load = 0.9,
    ];
    for trouble in troubles {
        let mut sites = idle(&[4.0, 4.0]);
        trouble(&mut sites[0]);
        assert_eq!(picked(0, &sites, NEEDS).0, Some(1), "{:?}", sites[0]);
        assert_eq!(picked(0, &sites[..1], NEEDS).0, Some(0), "{:?}", sites[0]);
    }
}

#[test]
fn saturated_node_shares_calls_by_processors() {
    let picked_with = |own_calls, peer_calls, peer_processors| {
        let mut sites = idle(&[1.0, peer_processors]);
        for (site, busy) in sites.iter_mut().zip([own_calls, peer_calls]) {
            (site.instances, site.free_slots, site.busy) = (1, 9, busy);
            site.is_saturated = true;
        }
        picked(0, &sites, NEEDS).0.unwrap()
    };
    assert_eq!(picked_with(4, 1, 1.0), 1);
    assert_eq!(picked_with(9, 8, 1.0), 0, "a hop must be worth it");
    assert_eq!(picked_with(4, 1, 0.33), 0);
    assert_eq!(picked_with(2, 4, 3.0), 1);
}

#[test]
fn free_slot_of_an_outlier_is_taken_only_at_max() {
    let mut sites = idle(&[4.0, 4.0]);
    (sites[0].instances, sites[0].free_slots, sites[0].is_outlier) = (1, 1, true);
    assert_eq!(picked(1, &sites, NEEDS), (Some(1), Choice::Cold));
    assert_eq!(picked(1, &sites, Needs { max: 1, ..NEEDS }).0, Some(0));
}

#[test]
fn full_queue_for_first_instance_is_function_busy() {
    let shed = |may_wait, has_room| {
        let site = Site {
            has_room,
            ..idle(&[1.0])[0]
        };
        pick(&Local { site, may_wait }, &[], &request(NEEDS))
    };
    assert_eq!(shed(false, true), Choice::Shed(ShedReason::FunctionBusy));
    assert_eq!(shed(true, false), Choice::Shed(ShedReason::NoRoom));
}

#[test]
fn slow_call_goes_to_the_shortest_queue_without_a_margin() {
    let mut sites = idle(&[1.0, 1.0]);
    for (site, busy) in sites.iter_mut().zip([4, 3]) {
        (site.instances, site.busy) = (1, busy);
    }
    let (local, peers) = seen_from(0, &sites);
    let short = request(Needs { max: 2, ..NEEDS });
    assert_eq!(pick(&local, &peers, &short), Choice::Wait);
    let long = PickRequest {
        is_hop_cheap: true,
        ..short
    };
    assert_eq!(
        pick(&local, &peers, &long),
        Choice::ColdAt(peers[0].id.clone())
    );
}

#[test]
fn calls_do_not_queue_for_instances_that_max_forbids() {
    // The home's share is all three instances, but two of them run on the other nodes.
    let mut sites = idle(&[4.0; 3]);
    for site in &mut sites {
        (site.instances, site.busy) = (1, 16);
    }
    let needs = Needs {
        max: 3,
        concurrency: 16,
        ..NEEDS
    };
    let calls = burst(sites, needs, 48);
    assert!(calls.iter().all(|count| *count >= 28), "{calls:?}");
}

#[test]
fn starts_go_to_as_many_nodes_as_have_instances_when_gossip_is_slow() {
    let chosen = |full: usize, is_gossip_slow| {
        let mut sites = idle(&[1.0; 12]);
        for site in &mut sites[..full] {
            (site.instances, site.busy) = (1, 1);
        }
        let (local, peers) = seen_from(11, &sites);
        let choices = (0..12).map(|dice| {
            let request = PickRequest {
                is_gossip_slow,
                dice,
                ..request(NEEDS)
            };
            match pick(&local, &peers, &request) {
                Choice::ColdAt(id) => id.to_string(),
                other => panic!("{other:?}"),
            }
        });
        Vec::from_iter(choices.collect::<std::collections::BTreeSet<_>>())
    };
    assert_eq!(chosen(0, true), ["node-0"]);
    assert_eq!(chosen(3, true), ["node-3", "node-4", "node-5"]);
    assert_eq!(chosen(3, false), ["node-3"]);
}

#[test]
fn calls_that_only_wait_do_not_overload_a_node() {
    let overloaded = |concurrency, busy, is_saturated| {
        let needs = Needs {
            concurrency,
            ..NEEDS
        };
        let instances = needs.instances_for(busy);
        is_overloaded(
            &Site {
                instances,
                busy,
                is_saturated,
                ..idle(&[4.0])[0]
            },
            &needs,
        )
    };
    assert!(!overloaded(1, 3, false) && overloaded(1, 4, false));
    assert!(!overloaded(100, 399, false) && overloaded(100, 400, false));
    assert!(!overloaded(100, 2, true) && overloaded(100, 20, true));
}

#[test]
fn calls_queue_behind_a_slow_first_start_unless_its_node_is_short_of_memory() {
    let mut sites = idle(&[2.0, 2.0, 2.0]);
    sites[0].starting = 1;
    sites[0].busy = 30;
    let choice = |sites: &[Site]| {
        let (local, peers) = seen_from(1, sites);
        pick(&local, &peers, &request(NEEDS))
    };
    assert_eq!(choice(&sites), Choice::Cold, "a burst spreads");

    sites[0].is_start_slow = true;
    assert_eq!(choice(&sites), Choice::ColdAt("node-0".parse().unwrap()));

    sites[0].memory_load = 0.9;
    assert_eq!(choice(&sites), Choice::Cold);
}
