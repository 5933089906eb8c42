//! Budgets for the allocations and system calls of one warm call, with authentication on. Nothing is timed.
//!
//! Two nodes and their client share one thread, so every call does the same work in the same order.

mod counters;
mod nodes;

use counters::Cost;
pub(crate) use nodes::hearth_beside;
use nodes::{HOST, Nodes, TOKEN};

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

fn invocation() -> String {
    let body = r#"{"function_name":"hello","payload":{"name":"Ada"}}"#;
    format!(
        "POST /invoke HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {TOKEN}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}
