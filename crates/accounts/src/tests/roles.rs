//! Admins, members of spaces, and the settings of spaces.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use config::settings::{AuthMode, AuthSettings, Secret, SignUp};
use store::{FaultyStore, Store};

use super::{EMAIL, PASSWORD, check, login, new_key, node, settings, sign_up, store};
use crate::{Caller, CredentialError, Error, Events, Role, Scope, SpaceSettings};

#[tokio::test]
async fn role_and_space_changes_apply_immediately() {
    let store = store();
    let one = node(&store, settings()).await;
    let other = node(&store, settings()).await;
    let user = sign_up(&one.accounts, EMAIL).await;
    let token = login(&one.accounts, EMAIL).await.token;
    let team = "team".parse().unwrap();
    assert!(
        !check(&one.accounts, &token)
            .await
            .unwrap()
            .can_access(&team, Scope::Read)
    );
    let joined = one.accounts.join_space(&user.id, &team).await.unwrap();
    assert!(joined.spaces.contains(&team));
    assert!(
        check(&one.accounts, &token)
            .await
            .unwrap()
            .can_access(&team, Scope::Read)
    );
    one.accounts.leave_space(&user.id, &team).await.unwrap();
    assert!(
        !check(&one.accounts, &token)
            .await
            .unwrap()
            .can_access(&team, Scope::Read)
    );
    other
        .accounts
        .set_role(&user.id, Role::Admin)
        .await
        .unwrap();
    assert!(check(&other.accounts, &token).await.unwrap().is_admin());
}

#[tokio::test]
async fn recheck_follows_membership_key_and_session_but_not_the_token() {
    let store = store();
    let node = node(&store, settings()).await;
    let accounts = &node.accounts;
    let id = sign_up(accounts, EMAIL).await.id;
    let team = "team".parse().unwrap();
    accounts.join_space(&id, &team).await.unwrap();
    let token = login(accounts, EMAIL).await.token;
    let with_token = check(accounts, &token).await.unwrap();
    let created = accounts.create_key(&with_token, new_key(&[Scope::Write]));
    let (key, secret) = created.await.unwrap();
    let with_key = check(accounts, &secret).await.unwrap();
    let may_write = async |caller: &Caller| {
        let current = accounts.recheck(caller).await;
        current.map(|caller| caller.can_access(&team, Scope::Write))
    };
    // No token is valid without a signing key, and only the store has the API key.
    accounts.update_replica(|replica| {
        replica.signing.clear();
        replica.keys.clear();
    });
    assert_eq!(may_write(&with_token).await, Ok(true));
    assert_eq!(may_write(&with_key).await, Ok(true));
    accounts.leave_space(&id, &team).await.unwrap();
    assert_eq!(may_write(&with_token).await, Ok(false));
    accounts.revoke_key(&id, &key.id).await.unwrap();
    assert_eq!(may_write(&with_key).await, Err(CredentialError::Ended));
    accounts.logout(&with_token).await.unwrap();
    assert_eq!(may_write(&with_token).await, Err(CredentialError::Ended));
}

#[tokio::test]
async fn viewer_is_stored_apart_from_members() {
    let store = store();
    let node = node(&store, settings()).await;
    let accounts = &node.accounts;
    let id = sign_up(accounts, EMAIL).await.id;
    let token = login(accounts, EMAIL).await.token;
    let team = "team".parse().unwrap();
    let rights = async || {
        let caller = check(accounts, &token).await.unwrap();
        [Scope::Read, Scope::Write].map(|scope| caller.can_access(&team, scope))
    };
    accounts.join_space(&id, &team).await.unwrap();
    assert_eq!(rights().await, [true, true]);
    accounts.join_space_as_viewer(&id, &team).await.unwrap();
    assert_eq!(rights().await, [true, false]);
    let stored = store.get(&id.record_key()).await.unwrap().unwrap();
    let stored: serde_json::Value = serde_json::from_slice(&stored.value).unwrap();
    assert_eq!(stored["spaces"], serde_json::json!([]));
    assert_eq!(stored["viewerSpaces"][0], "team");
    accounts.leave_space(&id, &team).await.unwrap();
    assert_eq!(rights().await, [false, false]);
    let own = accounts.join_space_as_viewer(&id, &id.own_space()).await;
    assert_matches!(own, Err(Error::Field { field: "space", .. }));
}

/// Waits until there is a one-time token.
async fn offered(store: &Arc<dyn Store>) {
    let offered = async {
        while store.get("admin/init").await.unwrap().is_none() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), offered)
        .await
        .unwrap();
}

#[tokio::test]
async fn simultaneous_removals_keep_one_admin() {
    let faulty = Arc::new(FaultyStore::default());
    let store: Arc<dyn Store> = faulty.clone();
    let node = node(&store, settings()).await;
    let accounts = &node.accounts;
    let first = sign_up(accounts, EMAIL).await.id;
    let second = sign_up(accounts, "second@example.com").await.id;
    for id in [&first, &second] {
        accounts.set_role(id, Role::Admin).await.unwrap();
    }
    // Both find the other admin before either change is stored.
    *faulty.commit_delay.lock() = Duration::from_millis(10);
    let results = tokio::join!(
        accounts.set_role_keeping_an_admin(&first, Role::Member),
        accounts.try_begin_delete(&second, true),
    );
    assert_matches!(
        results,
        (Ok(_), Err(Error::LastAdmin(_))) | (Err(Error::LastAdmin(_)), Ok(_))
    );
}

#[tokio::test]
async fn losing_the_last_admin_logs_new_token() {
    let store = store();
    let settings = AuthSettings {
        mode: AuthMode::Required,
        sweep_interval: Duration::from_millis(1),
        ..settings()
    };
    let node = node(&store, settings).await;
    offered(&store).await;
    let user = sign_up(&node.accounts, EMAIL).await;
    store.delete("admin/init", None).await.unwrap();
    let offered_again = async {
        // The node checks at intervals, and must see an admin before it can see that there is none again.
        while store.get("admin/init").await.unwrap().is_none() {
            for role in [Role::Admin, Role::Member] {
                node.accounts.set_role(&user.id, role).await.unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), offered_again)
        .await
        .unwrap();
}

#[tokio::test]
async fn only_the_one_time_token_creates_first_admin() {
    let store = store();
    let settings = AuthSettings {
        mode: AuthMode::Required,
        sign_up: SignUp::Admin,
        ..settings()
    };
    let node = node(&store, settings).await;
    let accounts = &node.accounts;
    offered(&store).await;
    let password = Secret::new(PASSWORD);
    let wrong = Secret::new("guessed");
    let closed = accounts.sign_up(None, EMAIL, &password).await;
    assert_matches!(closed, Err(Error::SignUpClosed));
    let guessed = accounts.init_admin(&wrong, EMAIL, &password).await;
    assert_matches!(guessed, Err(Error::OneTimeToken));
    assert!(
        accounts
            .sign_up(Some(&Caller::operator()), EMAIL, &password)
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn space_can_be_opened_to_events() {
    let store = store();
    let one = node(&store, settings()).await;
    let other = node(&store, settings()).await;
    let space = "team".parse().unwrap();
    assert!(!one.accounts.events_are_open(&space));
    let mut settings = SpaceSettings {
        events: Events::Open,
        ..SpaceSettings::default()
    };
    settings
        .rest
        .insert("later".to_owned(), serde_json::json!({"version": 5}));
    one.accounts
        .set_space(&space, settings.clone())
        .await
        .unwrap();
    assert!(one.accounts.events_are_open(&space));
    assert_eq!(other.accounts.space(&space).await.unwrap(), settings);
    one.accounts
        .set_space(&space, SpaceSettings::default())
        .await
        .unwrap();
    assert!(!one.accounts.events_are_open(&space));
    assert!(store.list("spaces/").await.unwrap().entries.is_empty());
}
