#![allow(unreachable_pub, reason = "the macro declares public types")]

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::NodeId;
use tokio::time::{Instant, sleep};

use super::*;

crate::requests! {
    Probe -> u32;
    StartJob(u64) -> bool;
    ReadManifest { space: String } -> String;
}

/// Nodes that behave as their IDs say. All others have these handlers.
#[derive(Debug)]
struct Network(Handlers);

#[boxed_async]
impl Transport for Network {
    fn nodes(&self) -> Vec<Node> {
        let nodes = [
            ("dead", "a", false),
            ("garbled", "b", true),
            ("paused", "c", true),
            ("replaced", "d", false),
            ("well", "d", true),
        ];
        let nodes = nodes.map(|(id, name, is_alive)| Node {
            id: node(id),
            name: name.to_owned(),
            is_alive,
        });
        nodes.into()
    }

    async fn send(&self, node: &NodeId, message: Bytes, timeout: Duration) -> Result<Bytes, Error> {
        match node.as_str() {
            "garbled" => Ok("{".into()),
            "paused" => {
                sleep(timeout).await;
                Err(Error::Unheard("timed out".to_owned()))
            }
            _ => {
                let node = node.to_string();
                let response = self.0.dispatch(message).await;
                response.map_err(|rejection| Error::Rejected { node, rejection })
            }
        }
    }
}

fn node(id: &str) -> NodeId {
    id.parse().unwrap()
}

fn handlers(service: &Arc<u32>) -> Handlers {
    let handlers = Handlers::default();
    handlers
        .of(service)
        .on(|number, Probe| async move { *number })
        .on(|_, ReadManifest { space }| async move { space })
        .try_on(|_, StartJob(ticket)| async move { Err(format!("no ticket {ticket}")) });
    handlers
}

#[test]
fn no_name_begins_with_another() {
    for kind in Kind::ALL {
        let clashes = |other: &&Kind| *other != kind && other.name().starts_with(kind.name());
        assert_eq!(Kind::ALL.iter().find(clashes), None, "{kind:?}");
        assert!(kind.bytes_max() <= LARGE, "{kind:?}");
    }
}

#[tokio::test]
async fn dispatch_tells_unknown_invalid_and_failed_requests_apart() {
    let service = Arc::new(7);
    let handlers = handlers(&service);
    let ask = |message: &str| handlers.dispatch(message.to_owned().into());
    assert_eq!(ask(r#""Probe""#).await.unwrap(), "7");
    let later_version = r#"{"ReadManifest":{"space":"a","new":1}}"#;
    assert_eq!(ask(later_version).await.unwrap(), r#""a""#);
    for unknown in ["", "start-job", "disks", r#"{"New":{}}"#] {
        assert_eq!(ask(unknown).await, Err(Rejection::Unknown), "{unknown}");
    }
    for invalid in [
        "start-job ",
        "start-job x",
        r#""Probe" 1"#,
        r#"{"ReadManifest":"#,
    ] {
        assert_matches!(
            ask(invalid).await,
            Err(Rejection::Malformed(_)),
            "{invalid}"
        );
    }
    let long = format!("start-job {}", "1".repeat(SMALL));
    assert_eq!(ask(&long).await, Err(Rejection::TooLarge));
    let failed = Rejection::Failed("no ticket 5".to_owned());
    assert_eq!(ask("start-job 5").await, Err(failed));
    drop(service);
    assert_eq!(ask(r#""Probe""#).await, Err(Rejection::Unknown));
}

#[tokio::test(start_paused = true)]
async fn asking_all_returns_a_result_for_each_node_within_the_timeout() {
    let service = Arc::new(7);
    let peers = Peers::new(Arc::new(Network(handlers(&service))));
    let begun = Instant::now();
    let results = peers.ask_all(&Probe).await;
    assert_eq!(begun.elapsed(), Kind::Probe.timeout());
    let results = Vec::from_iter(
        results
            .iter()
            .map(|(node, result)| (node.id.as_str(), result)),
    );
    assert_matches!(
        results[..],
        [
            ("dead", Err(Error::Down { .. })),
            ("garbled", Err(Error::Unheard(_))),
            ("paused", Err(Error::Unheard(_))),
            ("well", Ok(7)),
        ]
    );

    let begun = Instant::now();
    let minute = Duration::from_mins(1);
    peers.within(minute).ask_all(&Probe).await;
    assert_eq!(begun.elapsed(), minute);
}

#[tokio::test(start_paused = true)]
async fn request_over_its_limit_is_not_sent() {
    let peers = Peers::new(Arc::new(Network(Handlers::default())));
    let space = "x".repeat(SMALL);
    let result = peers.ask(&node("paused"), &ReadManifest { space }).await;
    let expected = Error::Rejected {
        node: "c".to_owned(),
        rejection: Rejection::TooLarge,
    };
    assert_eq!(result, Err(expected));
}
