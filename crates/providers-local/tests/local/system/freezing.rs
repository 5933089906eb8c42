//! Frozen containers, through their cgroup and through the engine.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use providers::{Launch, ProviderEvent};
use providers_local::docker::{Docker, remove_leftovers};
use serde_json::json;
use tokio::time::timeout;

use super::engine::{Cluster, proxy};
use super::starts::invoke;
use super::{http, text};
use crate::program::{invocation, spec};

#[tokio::test]
async fn local_container_is_frozen_through_its_cgroup() {
    check_freezing(None).await;
}

#[tokio::test]
async fn container_without_known_cgroup_is_paused() {
    let (url, _serving) = proxy().await;
    check_freezing(Some(url)).await;
}

async fn check_freezing(proxy: Option<String>) {
    let cluster = Cluster::new().await;
    let setup = |generation| {
        let mut setup = cluster.setup(generation);
        setup.settings.host = proxy.clone().or(setup.settings.host);
        setup.stop = setup.stop.child_token();
        setup.stop_grace = Duration::from_mins(1);
        setup
    };
    let first = setup(1);
    let docker = Docker::connect(first.clone());
    let mut events = docker.watch();
    let function = http(json!({"scaling": {"freeze": true}}));
    let launched = docker.start(spec(&function)).await.unwrap();
    let id = &launched.id;
    docker.thaw(id).await.expect("it is not frozen");
    docker.freeze(id).await.unwrap();
    let inspected = cluster.client.inspect_container(id.as_str(), None).await;
    assert_eq!(
        inspected.unwrap().state.unwrap().paused,
        Some(proxy.is_some())
    );
    assert_eq!(docker.reclaim_memory(id).await.is_some(), proxy.is_none());
    let mut call = pin!(invoke(&launched, &function, "hello"));
    assert!(
        timeout(Duration::from_millis(100), &mut call)
            .await
            .is_err()
    );
    docker.thaw(id).await.unwrap();
    assert_eq!(call.await, "hello");

    let other = docker.start(spec(&function)).await.unwrap().id;
    docker.freeze(&other).await.unwrap();
    docker.freeze(id).await.unwrap();
    while let Ok(event) = events.try_recv() {
        assert_eq!(event, ProviderEvent::Restored);
    }
    first.stop.cancel();
    let restarted = Docker::connect(setup(2));
    let listed = restarted.list().await.unwrap();
    let found = listed.iter().find(|instance| instance.id == *id).unwrap();
    assert!(found.is_adoptable);
    let adopted = restarted.adopt(found, Arc::clone(&function)).await.unwrap();
    let reply = adopted
        .invoke(&function, &invocation(&function, "again"))
        .await;
    assert_eq!(text(&reply.unwrap()), "again");

    restarted.freeze(id).await.unwrap();
    let stopped = timeout(Duration::from_secs(30), restarted.stop(id)).await;
    stopped.expect("it ends before its grace period").unwrap();
    assert_eq!(cluster.containers().await, [other.as_str()]);
    first.tasks.spawn(remove_leftovers(setup(3))).await.unwrap();
    assert!(cluster.containers().await.is_empty());
    cluster.finish().await;
}
