//! Warns of a function whose `placement` no node satisfies.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::api::{Cluster, ClusterNode};
use serde::Deserialize;

use crate::api::{Api, paths};
use crate::options::Options;

/// How long a command waits for the list of nodes, which it only needs for a warning.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Record {
    placement: BTreeMap<String, String>,
}

/// Warns if no live node matches a record's placement. Only admins can list nodes, so other users get no warning.
pub(crate) async fn warn_if_unsatisfied(options: &Options, record: &[u8]) {
    let Record { placement } = serde_json::from_slice(record).unwrap_or_default();
    if placement.is_empty() {
        return;
    }
    let Some(cluster) = read_cluster(options).await else {
        return;
    };
    let is_suitable = |node: &ClusterNode| {
        let mut required = placement.iter();
        node.state == "alive" && required.all(|(name, value)| node.labels.get(name) == Some(value))
    };
    if cluster.nodes.iter().any(is_suitable) {
        return;
    }
    options.warnings.add(&describe_unsatisfied(&placement));
}

/// Says that no live node has the labels of a placement.
pub(crate) fn describe_unsatisfied(placement: &BTreeMap<String, String>) -> String {
    let labels: Vec<_> = placement
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    format!(
        "no live node has the labels of the placement ({}), so the function cannot run yet; `hearth cluster` shows an admin the labels of the nodes",
        labels.join(", ")
    )
}

async fn read_cluster(options: &Options) -> Option<Cluster> {
    let api = Api::config(options).ok()?;
    let call = paths::cluster().get().timeout(CLUSTER_TIMEOUT);
    api.fetch(call).await.ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::testing::{Server, check_ok};

    fn cluster(nodes: &[(&str, Value)]) -> String {
        let nodes = nodes.iter().map(|(state, labels)| {
            json!({"name": "n", "id": "a", "generation": 1, "peerAddress": "127.0.0.1:7400", "state": state, "version": "0.1.0",
                "inFlight": 0, "instances": 0, "memoryUsedMb": 0, "memoryMaxMb": 1, "labels": labels, "hints": []})
        });
        let nodes: Vec<_> = nodes.collect();
        json!({"cluster": "c", "node": "n", "revision": 1, "storeStalenessSeconds": 0.0, "nodes": nodes})
            .to_string()
    }

    #[test]
    fn register_warns_only_if_it_sees_no_live_node_with_all_labels() {
        let both = || json!({"disk": "ssd", "gpu": "1"});
        let partly = || ("alive", json!({"disk": "hdd", "gpu": "1"}));
        for (status, body, warns) in [
            ("200 OK", cluster(&[partly(), ("dead", both())]), true),
            ("200 OK", cluster(&[partly(), ("alive", both())]), false),
            ("403 Forbidden", r#"{"error":"no"}"#.to_owned(), false),
        ] {
            let server = Server::new(&[("201 Created", &[], "{}"), (status, &[], body.as_str())]);
            let outcome =
                server.run("function register f --image i --placement disk=ssd --placement gpu=1");
            check_ok(&outcome, "registered f in space default\n");
            assert_eq!(server.requests()[1].line, "GET /v1/cluster");
            let said = (
                outcome.err.contains("placement (disk=ssd, gpu=1)"),
                outcome.err.is_empty(),
            );
            assert_eq!(said, (warns, !warns), "{body}: {}", outcome.err);
        }
    }
}
