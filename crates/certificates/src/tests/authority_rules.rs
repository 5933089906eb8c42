//! Rate limits, refused accounts, and renewal windows.

use super::*;
use crate::ledger::{FIRST_ORDERS_MAX, SHARED_HOSTS_MAX};
use crate::renewals::AGE_MIN_MS;

const HOUR_MS: u64 = 60 * 60 * 1000;

fn start_with_hosts(count: usize) -> Cluster {
    let cluster = Cluster::start(&[]);
    *cluster.authority.lifetime_ms.lock() = Some(YEAR_MS);
    for number in 0..count {
        cluster.assign(&format!("h{number}.{HOST}"), "shop");
    }
    cluster
}

fn without_certificate(node: &Service) -> Vec<CertificateStatus> {
    let all = node.statuses(None).into_iter();
    all.filter(|status| status.state != State::Valid).collect()
}

#[tokio::test(start_paused = true)]
async fn retry_after_sets_the_next_attempt_and_is_no_failure() {
    let count = 2 * FAILED_HOSTS_MAX;
    let cluster = start_with_hosts(count);
    let node = &cluster.nodes[0];
    *cluster.authority.retry_after.lock() = Some(MINUTE * 180);
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE * 5).await;
    assert_eq!(cluster.orders().len(), count);
    let limited = status(node);
    assert!(limited.next_attempt_at_ms.unwrap() >= cluster.orders()[0].at_ms + 3 * HOUR_MS);
    assert_eq!(node.retry(&shop(), &limited.host).await.unwrap(), limited);

    *cluster.authority.retry_after.lock() = None;
    advance(MINUTE * 180).await;
    until("all have one", 60, || without_certificate(node).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn deactivated_account_is_replaced_once() {
    let cluster = with_certificate().await;
    let node = &cluster.nodes[0];
    let first = cluster.orders().remove(0).account_key;
    *cluster.authority.deactivated.lock() = Some(first.clone());
    cluster.assign("a.dev", "one");
    cluster.assign("b.dev", "two");
    until("all have one", 10, || without_certificate(node).is_empty()).await;
    let mut orders = cluster.orders();
    orders.retain(|order| order.account_key != first);
    assert_eq!(orders.len(), 2);
    assert_eq!(orders[0].account_key, orders[1].account_key);
}

#[tokio::test(start_paused = true)]
async fn renewal_window_brings_renewal_forward_without_a_loop() {
    let cluster = start_with_hosts(1);
    let node = &cluster.nodes[0];
    *cluster.authority.window_ms.lock() = Some(0..1);
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE * 3).await;
    assert_eq!(cluster.orders().len(), 1);
    let age_ms = status(node).renews_at_ms.unwrap() - cluster.orders()[0].at_ms;
    assert!(age_ms.abs_diff(AGE_MIN_MS) < 5000, "{age_ms}");

    advance(Duration::from_millis(AGE_MIN_MS)).await;
    sleep(MINUTE * 3).await;
    assert_eq!(cluster.orders().len(), 2);

    // A window after the default changes nothing.
    *cluster.authority.window_ms.lock() = Some(now_ms() + YEAR_MS..now_ms() + 2 * YEAR_MS);
    sleep(MINUTE * 3).await;
    let age_ms = status(node).renews_at_ms.unwrap() - cluster.orders()[1].at_ms;
    assert!(age_ms.abs_diff(YEAR_MS * 2 / 3) < 5000, "{age_ms}");
}

#[tokio::test(start_paused = true)]
async fn first_orders_of_a_space_are_limited_but_not_renewals() {
    let cluster = start_with_hosts(FIRST_ORDERS_MAX + 1);
    let node = &cluster.nodes[0];
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE * 3).await;
    assert_eq!(cluster.orders().len(), FIRST_ORDERS_MAX);
    let waiting = without_certificate(node).remove(0);
    assert_eq!(waiting.state, State::Ordering);
    let limit = crate::awaited_limit(&waiting).unwrap();
    assert!(limit.contains("in 3 hours"), "{limit}");
    let until_ms = cluster.orders()[0].at_ms + 3 * HOUR_MS;
    assert!(waiting.next_attempt_at_ms.unwrap().abs_diff(until_ms) < 5000);

    cluster.assign("other.dev", "other");
    node.rotate_keys().await.unwrap();
    sleep(MINUTE * 2).await;
    assert_eq!(cluster.orders().len(), 2 * FIRST_ORDERS_MAX + 1);

    advance(MINUTE * 180).await;
    until("all have one", 30, || without_certificate(node).is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn space_gets_only_its_part_of_a_shared_domain() {
    let cluster = start_with_hosts(SHARED_HOSTS_MAX + 1);
    let node = &cluster.nodes[0];
    cluster.assign("other.shop.dev", "other");
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE * 2).await;
    let waiting = without_certificate(node);
    assert_eq!(waiting.len(), 1);
    let reason = waiting[0].error.as_deref().unwrap();
    assert!(reason.contains("a week below shop.dev"), "{reason}");
}
