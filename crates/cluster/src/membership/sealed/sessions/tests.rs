use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::membership::sealed::parts::DATAGRAM_BYTES_MAX;

fn ends() -> (Sessions, Sessions) {
    (
        Sessions::new(&[[7; 32]], "hearth"),
        Sessions::new(&[[7; 32]], "hearth"),
    )
}

fn address(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

/// Passes datagrams between two ends until none is left; returns the messages delivered to each.
fn exchange(
    one: &mut Sessions,
    other: &mut Sessions,
    mut to_other: Vec<Vec<u8>>,
) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let mut at_one = Vec::new();
    let mut at_other = Vec::new();
    let mut to_one: Vec<Vec<u8>> = Vec::new();
    while !to_one.is_empty() || !to_other.is_empty() {
        for datagram in std::mem::take(&mut to_other) {
            carry(other, address(1), &datagram, &mut at_other, &mut to_one);
        }
        for datagram in std::mem::take(&mut to_one) {
            carry(one, address(2), &datagram, &mut at_one, &mut to_other);
        }
    }
    (at_one, at_other)
}

fn carry(
    end: &mut Sessions,
    from: SocketAddr,
    datagram: &[u8],
    delivered: &mut Vec<Vec<u8>>,
    back: &mut Vec<Vec<u8>>,
) {
    match end.incoming(from, datagram) {
        Incoming::Deliver(message) => delivered.push(message),
        Incoming::Send(to, datagrams) => {
            assert_eq!(to, from);
            back.extend(datagrams);
        }
        Incoming::Dropped(_, answer) => back.extend(answer),
        Incoming::Nothing => {}
    }
}

/// Two ends that know each other.
fn connected_ends() -> (Sessions, Sessions) {
    let (mut one, mut other) = ends();
    let first = one.outgoing(address(2), b"syn");
    assert_eq!(exchange(&mut one, &mut other, first).1, [b"syn"]);
    (one, other)
}

#[test]
fn computed_wire_bytes_are_those_of_the_datagrams() {
    use crate::membership::sealed::{packet_header_bytes, wire_bytes};
    let (mut one, _) = connected_ends();
    let to = address(2);
    for len in [1, 1142, 1143, 2280, 2281, DATAGRAM_BYTES_MAX] {
        let message = vec![1; len];
        let datagrams = one.outgoing(to, &message);
        let packets = datagrams
            .iter()
            .map(|datagram| datagram.len() + packet_header_bytes(to));
        assert_eq!(wire_bytes(to, len), packets.sum::<usize>(), "{len}");
    }
}

#[test]
fn the_first_message_arrives_after_a_hello() {
    let (mut one, mut other) = ends();
    let first = one.outgoing(address(2), b"syn");
    assert_eq!(
        exchange(&mut one, &mut other, first),
        (vec![], vec![b"syn".to_vec()])
    );
    let answer = other.outgoing(address(1), b"ack");
    assert_eq!(answer.len(), 1);
    assert_eq!(
        one.incoming(address(2), &answer[0]),
        Incoming::Deliver(b"ack".to_vec())
    );
}

#[test]
fn a_replayed_datagram_is_dropped() {
    let (mut one, mut other) = connected_ends();
    let datagram = one.outgoing(address(2), b"news").remove(0);
    assert_eq!(
        other.incoming(address(1), &datagram),
        Incoming::Deliver(b"news".to_vec())
    );
    assert_eq!(
        other.incoming(address(1), &datagram),
        Incoming::Dropped(Dropped::Replay, None)
    );
    assert_eq!(
        other.incoming(address(9), &datagram),
        Incoming::Dropped(Dropped::Replay, None)
    );
}

#[test]
fn datagram_recorded_before_a_restart_is_dropped() {
    let (mut one, mut other) = connected_ends();
    let recorded = one.outgoing(address(2), b"news").remove(0);
    let mut restarted = Sessions::new(&[[7; 32]], "hearth");
    let Incoming::Dropped(Dropped::Stale, Some(hello)) = restarted.incoming(address(1), &recorded)
    else {
        panic!("a restarted end drops datagrams for its former session");
    };
    // The real sender learns the new session, and its next message arrives.
    assert_eq!(one.incoming(address(2), &hello), Incoming::Nothing);
    let fresh = one.outgoing(address(2), b"more");
    assert_eq!(
        restarted.incoming(address(1), &fresh[0]),
        Incoming::Deliver(b"more".to_vec())
    );
    // A datagram for one end is dropped by another.
    let for_restarted = one.outgoing(address(2), b"even more");
    assert!(matches!(
        other.incoming(address(1), &for_restarted[0]),
        Incoming::Dropped(Dropped::Stale, Some(_))
    ));
}

#[test]
fn a_hello_never_answers_a_hello() {
    let (mut one, mut other) = ends();
    let first = one.outgoing(address(2), b"syn").remove(0);
    let Incoming::Send(_, hello) = other.incoming(address(1), &first) else {
        panic!("a first contact is answered")
    };
    let mut restarted = Sessions::new(&[[7; 32]], "hearth");
    assert_eq!(
        restarted.incoming(address(2), &hello[0]),
        Incoming::Dropped(Dropped::Stale, None)
    );
}

fn message_of(len: usize) -> Vec<u8> {
    (0..=250).cycle().take(len).collect()
}

const LENGTHS: [usize; 5] = [
    PAYLOAD_BYTES_MAX,
    PAYLOAD_BYTES_MAX + 1,
    2 * PAYLOAD_BYTES_MAX,
    2 * PAYLOAD_BYTES_MAX + 1,
    DATAGRAM_BYTES_MAX,
];

#[test]
fn large_message_arrives_in_datagrams_of_at_most_1200_bytes() {
    for len in LENGTHS {
        for (mut one, mut other) in [ends(), connected_ends()] {
            let datagrams = one.outgoing(address(2), &message_of(len));
            assert!(datagrams.iter().all(|datagram| datagram.len() <= 1200));
            let delivered = exchange(&mut one, &mut other, datagrams).1;
            assert_eq!(delivered, [message_of(len)]);
        }
    }
}

#[test]
fn counters_tell_version_0_2_that_this_node_joins_parts() {
    let (mut one, other) = ends();
    let datagram = one.outgoing(address(2), b"syn").remove(0);
    assert_eq!(other.seal.open(&datagram).unwrap().counter >> 63, 1);
}

#[test]
fn datagrams_from_this_node_are_dropped() {
    let (mut one, _) = ends();
    let datagram = one.outgoing(address(1), b"syn").remove(0);
    assert_eq!(
        one.incoming(address(1), &datagram),
        Incoming::Dropped(Dropped::Own, None)
    );
}

#[test]
fn node_answering_from_another_address_is_accepted() {
    let (mut one, mut other) = ends();
    let first = one.outgoing(address(2), b"syn").remove(0);
    let Incoming::Send(_, hello) = other.incoming(address(1), &first) else {
        panic!("a first contact is answered")
    };
    let Incoming::Send(to, again) = one.incoming(address(3), &hello[0]) else {
        panic!("the message is sent again")
    };
    assert_eq!(to, address(2));
    assert_eq!(
        other.incoming(address(1), &again[0]),
        Incoming::Deliver(b"syn".to_vec())
    );
}

#[test]
fn too_many_senders_do_not_allow_replays() {
    let mut node = Sessions::new(&[[7; 32]], "hearth");
    let mut first_of_all = None;
    for _ in 0..=SENDERS_MAX {
        let mut sender = Sessions::new(&[[7; 32]], "hearth");
        let syn = sender.outgoing(address(2), b"syn").remove(0);
        let Incoming::Send(_, hello) = node.incoming(address(1), &syn) else {
            panic!("a first contact is answered")
        };
        let Incoming::Send(_, again) = sender.incoming(address(2), &hello[0]) else {
            panic!("it is sent again")
        };
        let outcome = node.incoming(address(1), &again[0]);
        first_of_all.get_or_insert_with(|| again[0].clone());
        if let Incoming::Dropped(dropped, answer) = outcome {
            // The sender beyond the limit meets a node with a new session, and reaches it with that.
            assert_eq!(dropped, Dropped::Stale);
            sender.incoming(address(2), &answer.unwrap());
            let fresh = sender.outgoing(address(2), b"syn").remove(0);
            assert_eq!(
                node.incoming(address(1), &fresh),
                Incoming::Deliver(b"syn".to_vec())
            );
        }
    }
    let replayed = node.incoming(address(1), &first_of_all.unwrap());
    assert_matches!(replayed, Incoming::Dropped(Dropped::Stale, _));
    assert!(node.senders.len() <= SENDERS_MAX);
}

#[test]
fn addresses_remembered_are_bounded() {
    let (mut one, _) = ends();
    for port in 0..=ROUTES_MAX {
        one.outgoing(address(u16::try_from(port).unwrap()), b"syn");
    }
    assert_eq!(one.routes.len(), ROUTES_MAX);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Recorded, repeated and reordered datagrams: no message is delivered twice, and none that was not sent.
    #[test]
    fn nothing_is_delivered_twice(
        script in proptest::collection::vec((any::<prop::sample::Index>(), 0_u8..4), 1..200),
        restart_at in 0_usize..200,
    ) {
        let (mut one, mut other) = connected_ends();
        let mut recorded: Vec<Vec<u8>> = Vec::new();
        let mut delivered = std::collections::HashSet::new();
        let mut sent: u32 = 0;
        for (step, (index, action)) in script.into_iter().enumerate() {
            if step == restart_at {
                other = Sessions::new(&[[7; 32]], "hearth");
            }
            if action == 0 || recorded.is_empty() {
                recorded.extend(one.outgoing(address(2), &sent.to_be_bytes()));
                sent += 1;
            }
            let datagram = index.get(&recorded).clone();
            match other.incoming(address(1), &datagram) {
                Incoming::Deliver(message) => {
                    prop_assert!(u32::from_be_bytes(message.as_slice().try_into().unwrap()) < sent);
                    prop_assert!(delivered.insert(message));
                }
                Incoming::Send(_, answers) => recorded.extend(answers.into_iter().filter(|a| { one.incoming(address(2), a); false })),
                Incoming::Dropped(_, Some(answer)) if action == 1 => { one.incoming(address(2), &answer); }
                Incoming::Dropped(..) | Incoming::Nothing => {}
            }
        }
    }
}

proptest! {
    /// Input from a node with the secret is validated too: a bug or a later version there must not crash this node.
    #[test]
    fn any_well_sealed_datagram_is_read_without_a_panic(
        payloads in proptest::collection::vec((0_usize..3, any::<Vec<u8>>()), 1..20),
    ) {
        let (mut one, mut other) = connected_ends();
        for (kind, payload) in payloads {
            let kind = [Kind::Whole, Kind::Hello, Kind::Part][kind];
            let (_, datagram) = one.seal.seal(kind, other.seal.session(), &payload);
            match other.incoming(address(1), &datagram) {
                Incoming::Deliver(message) => prop_assert!(kind == Kind::Part || message.ends_with(&payload)),
                Incoming::Send(..) | Incoming::Nothing | Incoming::Dropped(..) => {}
            }
        }
    }
}
