//! Typed requests over real connections.

#![allow(unreachable_pub, reason = "the macro declares public types")]

use peer_requests::Error::{Down, Rejected};
use peer_requests::{Peers, SMALL};

use super::*;

peer_requests::requests! {
    StartJob(u64) -> bool;
    Standby(String) -> usize;
}

fn peers(pair: &Pair) -> Peers {
    let peers = crate::peers(pair.client_sees.subscribe(), Arc::new(pair.new_client()));
    peers.within(BOUND)
}

#[tokio::test]
async fn each_rejection_reaches_the_sender() {
    let pair = Pair::new();
    let peers = peers(&pair);
    for (ticket, rejection) in [
        (0, Rejection::Unknown),
        (1, Rejection::Failed("it broke".into())),
        (2, Rejection::Malformed("no field".into())),
        (3, Rejection::TooLarge),
    ] {
        let node = "n2".to_owned();
        let result = peers.ask(&pair.peer.id, &StartJob(ticket)).await;
        assert_eq!(result, Err(Rejected { node, rejection }));
    }
    let stranger = NodeId::random();
    assert_matches!(peers.ask(&stranger, &StartJob(0)).await, Err(Down { .. }));
}

#[tokio::test]
async fn standby_request_with_several_large_secrets_arrives() {
    let pair = Pair::new();
    let request = Standby("x".repeat(16 * SMALL));
    let received = peers(&pair).ask(&pair.peer.id, &request).await.unwrap();
    assert_eq!(received, r#"standby """#.len() + 16 * SMALL);
}
