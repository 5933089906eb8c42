use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::certificate::{
    AcmeSettings, CertificateSource as Source, CertificateState as State, CertificateStatus,
};
use protocol::{ErrorCode, Space};
use store::Store;
use tokio::time::{advance, sleep};

use crate::orders::{FAILED_HOSTS_MAX, ORDERS_MAX};
use crate::testing::{Cluster, LIFETIME_MS, acme, now_ms, self_signed, until};
use crate::{Error, Service, records, replica, sweep};

mod authority_rules;

const HOST: &str = "shop.dev";
const MINUTE: Duration = Duration::from_mins(1);
const YEAR_MS: u64 = 365 * 24 * 60 * 60 * 1000;

fn shop() -> Space {
    "shop".parse().unwrap()
}

fn status(node: &Service) -> CertificateStatus {
    node.statuses(None).remove(0)
}

/// The first certificate of the chain that a node serves.
fn served(node: &Service) -> Option<Vec<u8>> {
    node.find(HOST).map(|key| key.cert[0].to_vec())
}

async fn upload(node: &Service, space: &str, lifetime_ms: u64) -> Result<CertificateStatus, Error> {
    let space = space.parse::<Space>().unwrap();
    let own = self_signed(HOST, now_ms(), lifetime_ms);
    node.upload(&space, HOST, own.chain, &own.key).await
}

/// A cluster whose nodes all serve an issued certificate.
async fn with_certificate() -> Cluster {
    let cluster = Cluster::start(&[HOST]);
    cluster.nodes[0].enable_acme(&acme()).await.unwrap();
    let is_served = || cluster.nodes.iter().all(|node| served(node).is_some());
    until("all nodes serve it", 10, is_served).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn nothing_is_ordered_without_an_email_or_for_private_names() {
    let cluster = Cluster::start(&[HOST]);
    let node = &cluster.nodes[0];
    sleep(MINUTE).await;
    let missing = status(node);
    assert_eq!(
        (missing.source, missing.state),
        (Source::None, State::Missing)
    );

    cluster.domains.0.lock().clear();
    cluster.assign("shop.localhost", "shop");
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(status(node).state, State::Missing);
    assert!(cluster.orders().is_empty());
}

#[tokio::test(start_paused = true)]
async fn one_order_gives_all_nodes_one_sealed_certificate() {
    let cluster = with_certificate().await;
    sleep(MINUTE).await;
    assert_eq!(cluster.orders().len(), 1);
    for node in &cluster.nodes {
        assert_eq!(served(node), served(&cluster.nodes[0]));
        assert_eq!(
            (status(node).source, status(node).state),
            (Source::Acme, State::Valid)
        );
    }
    let entries = cluster.store.list(records::PREFIX).await.unwrap().entries;
    let keys: Vec<_> = entries.iter().map(|entry| entry.key.as_str()).collect();
    let issued = records::issued_key(HOST);
    let ledger = records::ledger_key("shop");
    assert_eq!(
        keys,
        [
            records::ACCOUNT_KEY,
            issued.as_str(),
            ledger.as_str(),
            AcmeSettings::KEY
        ]
    );
    assert!(!String::from_utf8_lossy(&entries[1].value).contains("PRIVATE KEY"));
}

#[tokio::test(start_paused = true)]
async fn renewal_is_taken_over_when_its_node_is_killed() {
    let cluster = with_certificate().await;
    let first = served(&cluster.nodes[0]);
    *cluster.authority.delay.lock() = MINUTE;
    until("the renewal begins", 900, || cluster.orders().len() == 2).await;
    let orders = cluster.orders();
    let age_ms = orders[1].at_ms - orders[0].at_ms;
    assert!(age_ms.abs_diff(LIFETIME_MS * 2 / 3) < 5000, "{age_ms}");

    // A node that lives keeps its claim.
    sleep(store::claim::LIFETIME * 2).await;
    assert_eq!(cluster.orders().len(), 2);
    cluster.kill(orders[1].node);
    *cluster.authority.delay.lock() = Duration::ZERO;
    let survivor = &cluster.nodes[(orders[1].node + 1) % 3];
    until("another node renews", 20, || served(survivor) != first).await;
    assert_eq!(status(survivor).state, State::Valid);
    assert_eq!(cluster.orders().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn failed_orders_back_off_until_a_retry() {
    let cluster = Cluster::start(&[HOST]);
    let node = &cluster.nodes[0];
    *cluster.authority.refusal.lock() = Some("no A record");
    node.enable_acme(&acme()).await.unwrap();
    until("two orders fail", 200, || cluster.orders().len() == 2).await;
    until("the failure shows", 5, || {
        status(node).state == State::Failed
    })
    .await;
    let orders = cluster.orders();
    let failed = status(node);
    assert!(orders[1].at_ms - orders[0].at_ms >= 120_000);
    assert_eq!(failed.error.as_deref(), Some("no A record"));
    assert!(failed.next_attempt_at_ms.unwrap() >= orders[1].at_ms + 240_000);

    *cluster.authority.refusal.lock() = None;
    let postponed = node.retry(&shop(), HOST).await.unwrap();
    assert!(postponed.next_attempt_at_ms.unwrap() >= orders[1].at_ms + 60_000);
    until("the retry succeeds", 70, || {
        status(node).state == State::Valid
    })
    .await;
    assert_eq!(status(node).error, None);
    let refused = node.retry(&shop(), HOST).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::Conflict);
}

#[tokio::test(start_paused = true)]
async fn new_directory_replaces_certificates_and_ends_the_backoff() {
    let cluster = with_certificate().await;
    let node = &cluster.nodes[0];
    let first = served(&cluster.nodes[0]);
    let private = AcmeSettings {
        directory: "https://ca.internal/dir".to_owned(),
        ..acme()
    };
    *cluster.authority.refusal.lock() = Some("unknown account");
    node.enable_acme(&private).await.unwrap();
    until("the order fails", 10, || status(node).error.is_some()).await;
    assert_eq!(status(node).state, State::Valid);

    *cluster.authority.refusal.lock() = None;
    node.enable_acme(&private).await.unwrap();
    until("it is replaced", 10, || served(node) != first).await;
}

#[tokio::test(start_paused = true)]
async fn rotation_replaces_the_account_and_the_certificates() {
    let cluster = with_certificate().await;
    let node = &cluster.nodes[0];
    let first = served(&cluster.nodes[0]);
    assert_eq!(node.stored_names().await.unwrap().0, [HOST]);
    node.rotate_keys().await.unwrap();
    assert!(served(node).is_some());
    until("it is replaced", 60, || served(node) != first).await;
}

#[tokio::test(start_paused = true)]
async fn orders_are_bounded_and_share_one_account() {
    let hosts: Vec<_> = (0..10).map(|number| format!("h{number}.{HOST}")).collect();
    let cluster = Cluster::start(&hosts.iter().map(String::as_str).collect::<Vec<_>>());
    let node = &cluster.nodes[0];
    *cluster.authority.delay.lock() = MINUTE;
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE / 2).await;
    assert_eq!(cluster.orders().len(), ORDERS_MAX);

    let are_valid = || {
        node.statuses(None)
            .iter()
            .all(|status| status.state == State::Valid)
    };
    until("all hosts have one", 240, are_valid).await;
    let orders = cluster.orders();
    assert_eq!(orders.len(), hosts.len());
    assert!(
        orders
            .iter()
            .all(|order| order.account_key == orders[0].account_key)
    );
}

#[tokio::test(start_paused = true)]
async fn failing_hosts_hold_back_only_their_own_space() {
    let hosts: Vec<_> = (0..40).map(|number| format!("h{number}.{HOST}")).collect();
    let cluster = Cluster::start(&hosts.iter().map(String::as_str).collect::<Vec<_>>());
    let node = &cluster.nodes[0];
    let other = "other".parse::<Space>().unwrap();
    *cluster.authority.refusal.lock() = Some("no A record");
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE).await;
    let ordered = cluster.orders().len();
    let expected = FAILED_HOSTS_MAX..FAILED_HOSTS_MAX + 2 * ORDERS_MAX;
    assert!(expected.contains(&ordered), "{ordered}");

    // Failures also count after their domains are deleted.
    *cluster.authority.refusal.lock() = None;
    cluster.domains.0.lock().clear();
    cluster.assign(HOST, "shop");
    cluster.assign("other.dev", "other");
    let is_valid = || node.statuses(Some(&other))[0].state == State::Valid;
    until("the other space has one", 10, is_valid).await;
    assert_eq!(cluster.orders().len(), ordered + 1);

    advance(MINUTE * 60).await;
    until("the space orders again", 30, || served(node).is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn restarted_node_serves_while_the_store_is_down() {
    let mut cluster = with_certificate().await;
    let file = cluster.dirs[0].path().join(replica::FILE);
    until("the copy is written", 5, || file.exists()).await;
    assert!(
        !std::fs::read_to_string(&file)
            .unwrap()
            .contains("PRIVATE KEY")
    );
    cluster.kill(0);
    cluster.store.is_down.store(true, Ordering::Relaxed);
    let restarted = cluster.start_node(0);
    until("it serves", 5, || served(&restarted).is_some()).await;
    assert_eq!(served(&restarted), served(&cluster.nodes[1]));
}

#[tokio::test(start_paused = true)]
async fn damaged_certificate_is_ordered_again() {
    let cluster = with_certificate().await;
    let key = records::issued_key(HOST);
    cluster.store.put(&key, "{}".into(), None).await.unwrap();
    let is_replaced = || cluster.orders().len() == 2 && served(&cluster.nodes[0]).is_some();
    until("it is replaced", 10, is_replaced).await;
}

#[tokio::test(start_paused = true)]
async fn unknown_challenges_share_reads_of_the_store() {
    let cluster = with_certificate().await;
    let before = cluster.store.listings.load(Ordering::Relaxed);
    let requests = (0..1000).map(|_| cluster.nodes[0].challenge_response(HOST, "guessed"));
    assert!(join_all(requests).await.iter().all(Option::is_none));
    let reads = cluster.store.listings.load(Ordering::Relaxed) - before;
    assert!((1..=2).contains(&reads), "{reads}");
}

#[tokio::test(start_paused = true)]
async fn upload_goes_before_acme_until_it_expires() {
    let cluster = Cluster::start(&[HOST]);
    let node = &cluster.nodes[0];
    let uploaded = upload(node, "shop", 300_000).await.unwrap();
    assert_eq!(
        (uploaded.source, uploaded.state),
        (Source::Uploaded, State::Valid)
    );
    node.enable_acme(&acme()).await.unwrap();
    sleep(MINUTE * 3).await;
    assert!(cluster.orders().is_empty());
    sleep(MINUTE).await;
    assert_eq!(
        (cluster.orders().len(), status(node).source),
        (1, Source::Uploaded)
    );
    until("ACME takes over", 70, || {
        status(node).source == Source::Acme
    })
    .await;

    upload(node, "shop", YEAR_MS).await.unwrap();
    assert_eq!(status(node).source, Source::Uploaded);
    node.remove(&shop(), HOST).await.unwrap();
    assert_eq!(status(node).source, Source::Acme);
}

#[tokio::test(start_paused = true)]
async fn upload_belongs_to_its_space() {
    let cluster = Cluster::start(&[HOST]);
    let node = &cluster.nodes[0];
    let other = "other".parse::<Space>().unwrap();
    let refused = upload(node, "other", YEAR_MS).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::NotFound);
    upload(node, "shop", YEAR_MS).await.unwrap();
    let refused = node.remove(&other, HOST).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::NotFound);
    assert!(node.statuses(Some(&other)).is_empty());
    assert!(served(node).is_some());

    cluster.assign(HOST, "other");
    assert_eq!((served(node), status(node).state), (None, State::Missing));
}

#[tokio::test(start_paused = true)]
async fn certificates_are_removed_a_day_after_their_domain() {
    let cluster = with_certificate().await;
    let node = &cluster.nodes[0];
    node.disable_acme().await.unwrap();
    upload(node, "shop", YEAR_MS).await.unwrap();
    cluster.assign("kept.dev", "shop");
    let kept = self_signed("kept.dev", now_ms(), YEAR_MS);
    node.upload(&shop(), "kept.dev", kept.chain, &kept.key)
        .await
        .unwrap();
    cluster.domains.0.lock().remove(HOST);
    sleep(MINUTE).await;
    // The account, the ledger, and three certificates.
    assert_eq!(cluster.store.count(records::PREFIX).await.unwrap(), 5);

    advance(sweep::UNUSED_MAX).await;
    sleep(MINUTE).await;
    assert_eq!(cluster.store.count(records::PREFIX).await.unwrap(), 3);
    assert!(node.find("kept.dev").is_some());

    // The ledger goes a day after its last order has ceased to count.
    advance(sweep::UNUSED_MAX).await;
    sleep(MINUTE).await;
    assert_eq!(cluster.store.count(records::PREFIX).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn uploaded_certificate_of_a_damaged_domain_is_kept() {
    let cluster = with_certificate().await;
    let node = &cluster.nodes[0];
    node.disable_acme().await.unwrap();
    upload(node, "shop", YEAR_MS).await.unwrap();
    let store = &cluster.store;
    let domain = format!("domains/shop/{HOST}");
    store.put(&domain, "{".into(), None).await.unwrap();
    cluster.domains.0.lock().remove(HOST);
    sleep(MINUTE).await;
    advance(sweep::UNUSED_MAX).await;
    sleep(MINUTE).await;
    let uploaded = <protocol::certificate::UploadedCertificate as protocol::Record>::PREFIX;
    assert_eq!(store.count(uploaded).await.unwrap(), 1);

    store.delete(&domain, None).await.unwrap();
    sleep(MINUTE).await;
    assert_eq!(store.count(uploaded).await.unwrap(), 0);
}
