use proptest::prelude::*;

use super::*;

fn start_capacity() -> impl Strategy<Value = StartCapacity> {
    (
        any::<bool>(),
        any::<bool>(),
        any::<bool>(),
        0.0..1.0f64,
        any::<u64>(),
    )
        .prop_map(|(can_run, has_image, has_room, load, rank)| StartCapacity {
            can_run,
            has_image,
            has_room,
            load,
            rank,
        })
}

fn local() -> impl Strategy<Value = Local> {
    (0..3u32, 0..4u32, any::<bool>(), start_capacity()).prop_map(
        |(free_slots, instances, may_wait, start_capacity)| Local {
            free_slots,
            instances,
            may_wait,
            start_capacity,
        },
    )
}

fn peers() -> impl Strategy<Value = Vec<Remote>> {
    let peer = (0..3u32, 0..4u32, any::<bool>(), 0..9u32, start_capacity());
    prop::collection::vec(peer, 0..6).prop_map(|peers| {
        let named = peers.into_iter().enumerate();
        named
            .map(
                |(index, (free_slots, instances, is_frozen, in_flight, start_capacity))| Remote {
                    id: format!("peer-{index}").parse().unwrap(),
                    free_slots,
                    instances,
                    is_frozen,
                    in_flight,
                    start_capacity,
                },
            )
            .collect()
    })
}

fn request() -> impl Strategy<Value = PickRequest> {
    (
        any::<bool>(),
        any::<bool>(),
        1..8u32,
        0.0..1.0f64,
        any::<(u32, u32)>(),
    )
        .prop_map(
            |(is_forwarded, may_start, instances_max, pack_until, dice)| PickRequest {
                is_forwarded,
                may_start,
                instances_max,
                pack_until,
                dice,
            },
        )
}

fn instances(local: &Local, peers: &[Remote]) -> u32 {
    local.instances + peers.iter().map(|peer| peer.instances).sum::<u32>()
}

proptest! {
    #[test]
    fn running_peer_is_picked_before_frozen_one(local in local(), peers in peers(), request in request()) {
        if let Choice::Peer(id) = pick(&local, &peers, &request) {
            let has_running = peers.iter().any(|peer| peer.free_slots > 0 && !peer.is_frozen);
            let picked = peers.iter().find(|peer| peer.id == id).unwrap();
            prop_assert_eq!(picked.is_frozen, !has_running);
        }
    }

    #[test]
    fn free_local_slot_is_always_picked(mut local in local(), peers in peers(), request in request()) {
        local.free_slots = local.free_slots.max(1);
        prop_assert_eq!(pick(&local, &peers, &request), Choice::Local);
    }

    #[test]
    fn free_peer_slot_is_picked_before_any_start(mut local in local(), peers in peers(), mut request in request()) {
        local.free_slots = 0;
        request.is_forwarded = false;
        let choice = pick(&local, &peers, &request);
        let free = |id: &NodeId| peers.iter().any(|peer| peer.id == *id && peer.free_slots > 0);
        if peers.iter().any(|peer| peer.free_slots > 0) {
            prop_assert!(matches!(&choice, Choice::Peer(id) if free(id)), "{:?}", choice);
        } else {
            prop_assert!(!matches!(choice, Choice::Peer(_)), "{:?}", choice);
        }
    }

    #[test]
    fn forwarded_invocation_is_not_forwarded_again(local in local(), peers in peers(), mut request in request()) {
        request.is_forwarded = true;
        let choice = pick(&local, &peers, &request);
        prop_assert!(!matches!(choice, Choice::Peer(_) | Choice::ColdAt(_)), "{:?}", choice);
        if !request.may_start && local.free_slots == 0 {
            prop_assert!(matches!(choice, Choice::Shed(_)), "{:?}", choice);
        }
    }

    #[test]
    fn start_is_picked_only_where_it_fits(mut local in local(), peers in peers(), mut request in request()) {
        local.free_slots = 0;
        request.is_forwarded = false;
        match pick(&local, &peers, &request) {
            Choice::Cold => {
                prop_assert!(local.start_capacity.can_run && local.start_capacity.has_room && local.may_wait);
                prop_assert!(instances(&local, &peers) < request.instances_max);
            }
            Choice::ColdAt(id) => {
                let peer = peers.iter().find(|peer| peer.id == id).unwrap();
                let starts = peer.start_capacity.can_run && peer.start_capacity.has_room && instances(&local, &peers) < request.instances_max;
                prop_assert!(starts || peer.instances > 0, "it starts there, or waits where instances are");
            }
            _ => {}
        }
    }

    #[test]
    fn invocation_is_not_shed_while_start_fits(mut local in local(), peers in peers(), mut request in request()) {
        local.free_slots = 0;
        request.is_forwarded = false;
        let fits = |start_capacity: &StartCapacity| start_capacity.can_run && start_capacity.has_room;
        let fits_here = fits(&local.start_capacity) && local.may_wait;
        if (fits_here || peers.iter().any(|peer| fits(&peer.start_capacity))) && instances(&local, &peers) < request.instances_max {
            let choice = pick(&local, &peers, &request);
            prop_assert!(!matches!(choice, Choice::Shed(_)), "{:?}", choice);
        }
    }

    #[test]
    fn node_with_image_is_preferred_for_start(mut local in local(), mut peers in peers(), mut request in request()) {
        local.free_slots = 0;
        peers.iter_mut().for_each(|peer| peer.free_slots = 0);
        request.is_forwarded = false;
        request.instances_max = 1000;
        let fits = |start_capacity: &StartCapacity| start_capacity.can_run && start_capacity.has_room && start_capacity.has_image;
        if (fits(&local.start_capacity) && local.may_wait) || peers.iter().any(|peer| fits(&peer.start_capacity)) {
            let chosen = match pick(&local, &peers, &request) {
                Choice::Cold => local.start_capacity.clone(),
                Choice::ColdAt(id) => peers.iter().find(|peer| peer.id == id).unwrap().start_capacity.clone(),
                other => return Err(TestCaseError::fail(format!("{other:?}"))),
            };
            prop_assert!(chosen.has_image);
        }
    }

    #[test]
    fn lightly_loaded_nodes_pick_same_home(sites in prop::collection::vec(any::<u64>(), 2..6)) {
        let start_capacity = |rank: u64| StartCapacity { can_run: true, has_image: true, has_room: true, load: 0.1, rank };
        let request = PickRequest { is_forwarded: false, may_start: true, instances_max: 10, pack_until: 0.7, dice: (0, 0) };
        let name = |index: usize| -> NodeId { format!("node-{index}").parse().unwrap() };
        let homes: std::collections::HashSet<NodeId> = (0..sites.len()).map(|own| {
            let local = Local { free_slots: 0, instances: 0, may_wait: true, start_capacity: start_capacity(sites[own]) };
            let peers: Vec<Remote> = (0..sites.len()).filter(|other| *other != own).map(|other| Remote {
                is_frozen: false,
                id: name(other), free_slots: 0, instances: 0, in_flight: 0, start_capacity: start_capacity(sites[other]),
            }).collect();
            match pick(&local, &peers, &request) {
                Choice::Cold => name(own),
                Choice::ColdAt(id) => id,
                other => panic!("{other:?}"),
            }
        }).collect();
        let distinct: std::collections::HashSet<_> = sites.iter().collect();
        prop_assume!(distinct.len() == sites.len());
        prop_assert_eq!(homes.len(), 1);
    }
}

#[test]
fn full_queue_for_first_instance_is_function_busy() {
    let request = PickRequest {
        is_forwarded: false,
        may_start: true,
        instances_max: 10,
        pack_until: 0.7,
        dice: (0, 0),
    };
    let shed = |may_wait, has_room| {
        let start_capacity = StartCapacity {
            can_run: true,
            has_image: true,
            has_room,
            load: 0.1,
            rank: 1,
        };
        let local = Local {
            free_slots: 0,
            instances: 0,
            may_wait,
            start_capacity,
        };
        pick(&local, &[], &request)
    };
    assert_eq!(shed(false, true), Choice::Shed(ShedReason::FunctionBusy));
    assert_eq!(shed(true, false), Choice::Shed(ShedReason::NoRoom));
}
