//! Removing groups from a space.

use std::assert_matches;
use std::sync::atomic::Ordering;

use config::settings::OidcSettings;
use oidc::AuthenticatedUser;
use protocol::{Space, UserLimits};
use serde_json::{Value, json};
use store::{FaultyStore, Transaction, Write};

use super::*;
use crate::groups::Access;
use crate::records::groups::record_key;
use crate::{Tokens, UserId};

fn shop() -> Space {
    "shop".parse().unwrap()
}

fn names(list: &str) -> Vec<String> {
    list.split_whitespace().map(str::to_owned).collect()
}

/// Starts a node that can sign tokens.
async fn ready_node(store: &Arc<dyn Store>) -> Node {
    let node = node(store, settings()).await;
    let mut progress = node.accounts.inner.sync_progress.subscribe();
    let has_key = progress.wait_for(|_| !node.accounts.replica().signing.is_empty());
    has_key.await.unwrap();
    node
}

async fn set_groups(node: &Node, members: &str, viewers: &str) -> Result<(), Error> {
    let space = shop();
    let changed = node.accounts.change_space(&space, |settings| {
        settings.member_groups = names(members);
        settings.viewer_groups = names(viewers);
    });
    changed.await.map(drop)
}

async fn sign_in_with(
    node: &Node,
    subject: &str,
    groups: &str,
    groups_claim: &str,
) -> Result<(User, Tokens), Error> {
    let person = AuthenticatedUser {
        issuer: "https://id.example.com".into(),
        subject: subject.into(),
        email: None,
        label: Some("Ada".into()),
        groups: names(groups).into_iter().collect(),
    };
    let settings = OidcSettings {
        groups_claim: groups_claim.into(),
        ..OidcSettings::default()
    };
    node.accounts.sign_in(&person, &settings).await
}

async fn sign_in(node: &Node, subject: &str, groups: &str) -> (User, Tokens) {
    sign_in_with(node, subject, groups, "groups").await.unwrap()
}

async fn access(node: &Node, id: &UserId) -> Access {
    let (_, record) = node.accounts.user_record(id).await.unwrap();
    record.access_to(&shop())
}

/// Rewrites a record as an import does, without touching any other.
async fn rewrite(store: &Arc<dyn Store>, key: &str, change: impl FnOnce(&mut Value)) {
    let mut record: Value = store.get(key).await.unwrap().unwrap().decode().unwrap();
    change(&mut record);
    let transaction = Transaction {
        preconditions: Vec::new(),
        writes: vec![Write::Put(key.to_owned(), record.to_string().into())],
    };
    store.commit(transaction).await.unwrap();
}

async fn wait_until_revoked(node: &Node, credential: &Secret) {
    let revoked = async {
        while (check(&node.accounts, credential).await.unwrap()).can_access(&shop(), Scope::Read) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), revoked)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn removal_revokes_sessions_keys_and_streams_on_every_node() {
    let store = store();
    let first = ready_node(&store).await;
    let second = ready_node(&store).await;
    set_groups(&first, "dev contractors", "").await.unwrap();
    let (_, tokens) = sign_in(&first, "1", "contractors").await;
    let streaming = check(&second.accounts, &tokens.token).await.unwrap();
    let created = second
        .accounts
        .create_key(&streaming, new_key(&[Scope::Read]));
    let (_, key) = created.await.unwrap();
    let cached = check(&second.accounts, &key).await.unwrap();
    assert!(cached.can_access(&shop(), Scope::Read));

    set_groups(&first, "dev", "").await.unwrap();
    wait_until_revoked(&second, &key).await;
    wait_until_revoked(&second, &tokens.token).await;
    let rechecked = second.accounts.recheck(&streaming).await.unwrap();
    assert!(!rechecked.can_access(&shop(), Scope::Read));
}

#[tokio::test(start_paused = true)]
async fn user_keeps_what_the_remaining_groups_grant_and_gains_nothing() {
    // The user's groups; the new member and viewer groups; the access with stored groups, and without.
    #[rustfmt::skip]
    let cases = [
        ("dev", "dev ops new", "support", Access::Member, Access::Member),
        ("dev", "dev", "support", Access::Member, Access::None),
        ("dev", "ops", "support", Access::None, Access::None),
        ("dev", "ops", "support dev", Access::Viewer, Access::None),
        ("dev new", "new", "", Access::Member, Access::None),
        ("dev support", "ops", "support", Access::Viewer, Access::None),
        ("support", "dev ops support", "", Access::Viewer, Access::Viewer),
        ("support", "support", "", Access::Viewer, Access::None),
        ("support", "dev ops", "", Access::None, Access::None),
    ];
    for (groups, members, viewers, if_stored, if_unknown) in cases {
        let store = store();
        let node = ready_node(&store).await;
        set_groups(&node, "dev ops", "support").await.unwrap();
        let (stored, tokens) = sign_in(&node, "1", groups).await;
        // Creating a key and setting limits both rewrite the user, which must not make the groups unknown.
        let caller = check(&node.accounts, &tokens.token).await.unwrap();
        let created = node.accounts.create_key(&caller, new_key(&[Scope::Read]));
        created.await.unwrap();
        let limited = node
            .accounts
            .set_limits(&stored.id, UserLimits::default(), None);
        limited.await.unwrap();
        let (unknown, _) = sign_in(&node, "2", groups).await;
        rewrite(&store, &unknown.id.record_key(), |_| {}).await;
        set_groups(&node, members, viewers).await.unwrap();
        let actual = [
            access(&node, &stored.id).await,
            access(&node, &unknown.id).await,
        ];
        assert_eq!(
            actual,
            [if_stored, if_unknown],
            "{groups} in {members:?} and {viewers:?}"
        );
    }
}

#[tokio::test]
async fn removal_reaches_every_page_and_spares_password_accounts() {
    let node = ready_node(&store()).await;
    set_groups(&node, "dev", "").await.unwrap();
    let local = sign_up(&node.accounts, EMAIL).await;
    node.accounts.join_space(&local.id, &shop()).await.unwrap();
    for subject in 0..300 {
        sign_in(&node, &subject.to_string(), "dev").await;
    }
    set_groups(&node, "", "").await.unwrap();
    let mut members = node.accounts.users(None, 1000).await.unwrap();
    members.retain(|user| user.spaces.contains(&shop()));
    assert_eq!(
        Vec::from_iter(members.iter().map(|user| &user.id)),
        [&local.id]
    );
}

#[tokio::test(start_paused = true)]
async fn removal_in_the_store_is_completed_after_an_outage() {
    let faulty = Arc::new(FaultyStore::default());
    let store: Arc<dyn Store> = faulty.clone();
    let node = ready_node(&store).await;
    set_groups(&node, "dev ops", "").await.unwrap();
    let (user, tokens) = sign_in(&node, "1", "dev").await;
    faulty.is_contended.store(true, Ordering::SeqCst);
    assert!(set_groups(&node, "ops", "").await.is_err());
    let records: Arc<dyn Store> = faulty.records.clone();
    rewrite(&records, "spaces/shop", |space| {
        space["memberGroups"] = json!(["ops"]);
    })
    .await;
    // The clock is paused, so this passes at once, and lets several attempts fail.
    tokio::time::sleep(Duration::from_mins(2)).await;
    assert_eq!(access(&node, &user.id).await, Access::Member);
    faulty.is_contended.store(false, Ordering::SeqCst);
    wait_until_revoked(&node, &tokens.token).await;
}

#[tokio::test(start_paused = true)]
async fn sign_in_during_a_removal_gets_no_access() {
    let faulty = Arc::new(FaultyStore::default());
    let slow_store: Arc<dyn Store> = faulty.clone();
    let store: Arc<dyn Store> = faulty.records.clone();
    let slow = ready_node(&slow_store).await;
    let other = ready_node(&store).await;
    set_groups(&other, "dev ops", "").await.unwrap();
    *faulty.commit_delay.lock() = Duration::from_millis(500);
    let (signed_in, removed) = tokio::join!(
        biased;
        sign_in_with(&slow, "1", "dev", "groups"),
        set_groups(&other, "ops", "")
    );
    removed.unwrap();
    assert_matches!(signed_in, Err(Error::NoGroup { .. }));
    let users = other.accounts.users(None, 10).await.unwrap();
    assert_eq!(access(&other, &users[0].id).await, Access::None);
}

#[tokio::test(start_paused = true)]
async fn thousands_of_groups_take_little_space_and_are_deleted_with_the_user() {
    let store = store();
    let node = ready_node(&store).await;
    set_groups(&node, "dev ops", "").await.unwrap();
    let mut groups: Vec<_> = (0..2000).map(|index| format!("{index:036}")).collect();
    groups.push("dev".to_owned());
    let (user, _) = sign_in(&node, "1", &groups.join(" ")).await;
    let key = record_key(&user.id);
    assert!(store.get(&key).await.unwrap().unwrap().value.len() < 100);
    set_groups(&node, "dev", "").await.unwrap();
    assert_eq!(access(&node, &user.id).await, Access::Member);
    node.accounts.begin_delete(&user.id).await.unwrap();
    node.accounts.finish_delete(&user.id).await.unwrap();
    assert_eq!(store.get(&key).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn only_emails_match_in_any_ascii_case() {
    let node = ready_node(&store()).await;
    set_groups(&node, "Kim@example.com ops", "").await.unwrap();
    for (name, claim) in [
        ("kim@example.com", "groups"),
        ("\u{212a}im@example.com", "email"),
    ] {
        let rejected = sign_in_with(&node, "1", name, claim).await;
        assert_matches!(rejected, Err(Error::NoGroup { .. }), "{name}");
    }
    let (user, _) = sign_in_with(&node, "1", "kim@EXAMPLE.com", "email")
        .await
        .unwrap();
    set_groups(&node, "Kim@example.com", "").await.unwrap();
    assert_eq!(access(&node, &user.id).await, Access::Member);
}
