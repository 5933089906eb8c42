//! Keeps the images of live releases unpacked on two nodes, so that a failover or a drain only has to start the program.
//!
//! Each node decides for itself, with the ranks that also place the instances. The first node is the function's home, and
//! the second takes over from it.

use std::sync::Arc;
use std::time::Duration;

use catalog::Reader;
use catalog::registry::{RegisteredFunction, Registry};
use protocol::Workload;
use protocol::application::Application;

use crate::instances::Kind;
use crate::router::RouteTable;
use crate::router::site::{Site, eligible_ahead};
use crate::router::site_reader::{SiteReader, complete, slots_of};

/// How many nodes keep the image of a function.
const COPIES: usize = 2;
/// The pause between rounds. A round does no I/O for images that are present.
const INTERVAL: Duration = Duration::from_secs(10);

/// Runs until it is dropped. Images are fetched one at a time, to leave the disk and the network to real starts.
pub(super) async fn run(
    site_reader: SiteReader,
    registry: Reader<Registry>,
    routes: Reader<RouteTable>,
) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let live: Vec<_> = live_functions(&registry.get()).cloned().collect();
        for registered in live {
            let function = &registered.function;
            if let Some(launch) = site_reader.launchers.get(Kind::of(function))
                && is_wanted_here(&registered, &site_reader, &routes.get())
            {
                launch.prefetch_image(function).await;
            }
        }
    }
}

/// The functions of live releases that can move to another node.
fn live_functions(registry: &Registry) -> impl Iterator<Item = &Arc<RegisteredFunction>> {
    let applications = registry.table::<Application>().iter();
    let live = applications.flat_map(move |stored| {
        let application = &stored.record;
        let ids = application.functions.keys();
        ids.filter_map(move |id| registry.in_service(&application.space, id))
    });
    live.filter(|registered| !Workload::of(&registered.function).is_pinned())
}

fn is_wanted_here(
    registered: &RegisteredFunction,
    site_reader: &SiteReader,
    routes: &RouteTable,
) -> bool {
    let usable = routes.peers.values().filter(|route| route.is_usable());
    let needs = site_reader.needs(&registered.function);
    let peers = usable.map(|route| {
        let site = slots_of(route, registered, &needs, 1.0);
        complete(site, route, registered)
    });
    let peers: Vec<_> = peers.collect();
    // A node that gossip has not connected yet would take itself for the home of every function.
    if peers.is_empty() {
        return false;
    }
    let here = site_reader.complete_here(Site::default(), registered);
    eligible_ahead(&here, &peers).is_some_and(|count| count < COPIES)
}

#[cfg(test)]
mod tests {
    use cluster::membership::scripted::member;
    use protocol::InstanceKey;
    use serde_json::json;
    use store::Store;

    use super::*;
    use crate::fixtures::{TestNode, function, node_id, until};
    use crate::router::site::rank;

    /// Makes version 1 of `web` live, and returns its instance key.
    async fn deploy(node: &TestNode) -> InstanceKey {
        node.register("web", json!({})).await;
        let record = function("web", &json!({"version": 1}));
        let version = json!({"version": 1, "function": record, "publishedAtMs": 0, "digest": "d"});
        let application =
            json!({"space": "default", "name": "shop", "live": 1, "functions": {"web": 1}});
        for (key, value) in [
            ("versions/default/web/0000000001", version),
            ("applications/default/shop", application),
        ] {
            let stored = node.store.put(key, value.to_string().into(), None);
            stored.await.unwrap();
        }
        let registry = &node.running.control.registry;
        let live_key = || live_functions(&registry.get()).next().map(|live| live.key);
        until("the release is live", || live_key().is_some()).await;
        live_key().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn live_image_is_prefetched_on_the_two_best_eligible_nodes() {
        // The peers that outrank this node, how many of them cannot run the function, and the peers that rank lower.
        for (ahead, ineligible, behind, is_prefetched) in [
            (0, 0, 0, false),
            (0, 0, 2, true),
            (1, 0, 1, true),
            (2, 0, 0, false),
            (2, 1, 0, true),
        ] {
            let node = TestNode::start().await;
            node.register("standalone", json!({})).await;
            let key = deploy(&node).await;
            let names = (2..1000).map(|number| format!("n{number}"));
            let (higher, lower): (Vec<_>, Vec<_>) =
                names.partition(|name| rank(key, &node_id(name)) > rank(key, &node_id("n1")));
            let names = higher[..ahead].iter().chain(&lower[..behind]);
            let peers = names.enumerate().map(|(index, name)| {
                let mut peer = member(name, &[]);
                peer.state.allows_processes = index >= ineligible;
                node.peers.script(&peer.id, []);
                peer
            });
            if ahead + behind > 0 {
                node.set_members(peers).await;
            }

            tokio::time::sleep(INTERVAL + Duration::from_secs(1)).await;
            let expected = Vec::from_iter(is_prefetched.then(|| "web".parse().unwrap()));
            let prefetched = node.provider.take_prefetched();
            assert_eq!(prefetched, expected, "{ahead} {ineligible} {behind}");
        }
    }
}
