//! Fills a cluster with 10,000 functions and 100,000 subscriptions, by copying records in etcd.

use std::net::SocketAddr;

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::until;
use serde_json::json;

use super::nodes::READY_WITHIN;

const FUNCTIONS: usize = 10_000;
const SUBSCRIPTIONS: usize = 100_000;

/// etcd's default limit.
const TRANSACTION_LEN_MAX: usize = 128;

/// Half of the subscriptions are routes with the method of the measured one, half are for custom events.
pub(super) async fn create(sandbox: &Sandbox, webhook: SocketAddr) -> anyhow::Result<()> {
    sandbox
        .register(&Record::http("function-0", &format!("http://{webhook}/")))
        .await;
    let route = json!({ "event": "http", "functionId": "function-0", "method": "POST", "path": "/resource-0/:id" });
    sandbox.subscribe(&route).await;
    sandbox
        .subscribe(&json!({ "event": "event.0", "functionId": "function-0" }))
        .await;
    // Running nodes would update their index after each transaction.
    sandbox.nodes().iter().for_each(Node::kill9);
    copy(sandbox, "functions", FUNCTIONS).await?;
    copy(sandbox, "subscriptions", SUBSCRIPTIONS / 2).await?;
    for node in sandbox.nodes() {
        node.restart();
        node.wait_ready(READY_WITHIN).await;
        until("the node has all records", READY_WITHIN, || async {
            node.metric("gateway_functions_total", "default").await >= FUNCTIONS as f64
                && node.metric("gateway_subscriptions_total", "default").await
                    >= SUBSCRIPTIONS as f64
        })
        .await;
    }
    sandbox.wait_settled().await;
    Ok(())
}

/// Copies each record of `function-0` until there are `count` of it. Uses etcd's JSON API, since starting `etcdctl` for each
/// transaction is slow.
async fn copy(sandbox: &Sandbox, kind: &str, count: usize) -> anyhow::Result<()> {
    let etcd = sandbox.etcd();
    let mut samples = etcd
        .get_all(&format!("hearth/{}/{kind}/", sandbox.id()))
        .await;
    samples.retain(|(_, value)| value.contains("function-0"));
    let numbers: Vec<_> = (1..count).collect();
    for (key, value) in &samples {
        for chunk in numbers.chunks(TRANSACTION_LEN_MAX) {
            let put = |at: &usize| json!({ "requestPut": { "key": encode_copy(key, *at), "value": encode_copy(value, *at) } });
            let puts: Vec<_> = chunk.iter().map(put).collect();
            let request = sandbox.client().post(format!("{}/v3/kv/txn", etcd.url()));
            let response = request.json(&json!({ "success": puts })).send().await?;
            response
                .error_for_status()
                .context("copy records in etcd")?;
        }
    }
    Ok(())
}

fn encode_copy(text: &str, at: usize) -> String {
    let text = text
        .replace("function-0", &format!("function-{}", at % FUNCTIONS))
        .replace("resource-0", &format!("resource-{at}"))
        .replace("event.0", &format!("event.{}", at / 10));
    BASE64_STANDARD.encode(text)
}
