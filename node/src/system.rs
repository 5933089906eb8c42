//! Budgets for the allocations and system calls of one warm call, with authentication on. Nothing is timed.
//!
//! Two nodes and their client share one thread, so every call does the same work in the same order.

mod counters;
mod nodes;

use counters::Cost;
pub(crate) use nodes::hearth_beside;
use nodes::{BUFFERED_HOST, HOST, Nodes, STREAMED_HOST, TOKEN};

/// Lower a budget when a change saves work. A commit that raises one must explain why.
const WARM: Cost = Cost {
    allocations: 19,
    system_calls: 5,
};
/// The total for both nodes.
const FORWARDED: Cost = Cost {
    allocations: 46,
    system_calls: 9,
};
const DOMAIN: Cost = Cost {
    allocations: 24,
    system_calls: 5,
};
const RAW_ROUTE: Cost = Cost {
    allocations: 37,
    system_calls: 5,
};

/// The most system calls for a MiB that a client sends. The exact number depends on how fast the function reads.
const TRANSFER_SYSTEM_CALLS_MAX: usize = 150;

#[tokio::test]
async fn warm_call_keeps_its_budget() {
    let nodes = Nodes::start().await;
    let address = nodes.home.addresses().functions;
    let counted = counters::count(address, invocation()).await;
    nodes.stop().await;
    counted.assert_cost(WARM);
}

#[tokio::test]
async fn forwarded_call_keeps_its_budget() {
    let nodes = Nodes::start().await;
    let address = nodes.other.addresses().functions;
    let counted = counters::count(address, invocation()).await;
    nodes.stop().await;
    counted.assert_cost(FORWARDED);
}

#[tokio::test]
async fn call_through_domain_keeps_its_budget() {
    let nodes = Nodes::start().await;
    let address = nodes.home.addresses().events;
    let request = format!("GET / HTTP/1.1\r\nhost: {HOST}\r\naccept: */*\r\n\r\n");
    let counted = counters::count(address, request).await;
    nodes.stop().await;
    counted.assert_cost(DOMAIN);
}

#[tokio::test]
async fn call_of_raw_route_keeps_its_budget() {
    let nodes = Nodes::start().await;
    let address = nodes.home.addresses().events;
    let counted = counters::count(address, invocation()).await;
    nodes.stop().await;
    counted.assert_cost(RAW_ROUTE);
}

#[tokio::test]
async fn uploads_and_websocket_messages_keep_their_budget() {
    const MIBS: usize = 8;
    let nodes = Nodes::start().await;
    let address = nodes.home.addresses().events;
    let length = format!("content-length: {}", MIBS << 20);
    let mut counts = Vec::new();
    for (host, method, fields) in [
        (BUFFERED_HOST, "PUT", length.as_str()),
        (STREAMED_HOST, "PUT", length.as_str()),
        (
            BUFFERED_HOST,
            "GET",
            "connection: upgrade\r\nupgrade: websocket",
        ),
    ] {
        let head = format!("{method} /{MIBS} HTTP/1.1\r\nhost: {host}\r\n{fields}\r\n\r\n");
        counts.push(counters::count_transfer(address, head, MIBS << 20).await / MIBS);
    }
    nodes.stop().await;
    println!("system calls for each MiB: {counts:?}");
    assert!(
        counts
            .iter()
            .all(|count| *count <= TRANSFER_SYSTEM_CALLS_MAX),
        "{counts:?}"
    );
}

fn invocation() -> String {
    let body = r#"{"function_name":"hello","payload":{"name":"Ada"}}"#;
    format!(
        "POST /invoke HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {TOKEN}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}
