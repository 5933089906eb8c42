//! API keys: permissions, lifetime and limits.

use std::assert_matches;
use std::collections::BTreeSet;

use config::settings::AuthSettings;
use protocol::ErrorCode;
use tokio_util::sync::CancellationToken;

use super::{
    EMAIL, check, login, new_key, node, refused, settings, sign_up, start_with_secret, store,
};
use crate::{CredentialError, Error, NewKey, Scope};

#[tokio::test]
async fn key_works_within_its_scopes_until_revoked() {
    let store = store();
    let one = node(&store, settings()).await;
    let other = node(&store, settings()).await;
    let user = sign_up(&one.accounts, EMAIL).await;
    let token = login(&one.accounts, EMAIL).await.token;
    let owner = check(&one.accounts, &token).await.unwrap();
    let (key, secret) = one
        .accounts
        .create_key(&owner, new_key(&[Scope::Invoke]))
        .await
        .unwrap();
    let caller = check(&other.accounts, &secret).await.unwrap();
    let own = user.id.own_space();
    assert!(caller.can_access(&own, Scope::Invoke));
    assert!(!caller.can_access(&own, Scope::Write));
    assert_matches!(
        one.accounts
            .create_key(&caller, new_key(&[Scope::Read]))
            .await,
        Err(Error::NoSession)
    );
    assert_matches!(one.accounts.logout(&caller).await, Err(Error::NoSession));
    assert_eq!(
        other.accounts.keys(&user.id).await.unwrap(),
        std::slice::from_ref(&key)
    );
    one.accounts.revoke_key(&user.id, &key.id).await.unwrap();
    refused(&one.accounts, &secret).await;
    refused(&other.accounts, &secret).await;
    for id in [key.id.as_str(), "nothing", "../../users"] {
        let again = one.accounts.revoke_key(&user.id, id).await;
        assert_matches!(again, Err(Error::NoKey { .. }), "{id}");
    }
    for (wrong, field) in [
        (
            NewKey {
                name: String::new(),
                ..new_key(&[Scope::Read])
            },
            "name",
        ),
        (new_key(&[]), "scopes"),
        (
            NewKey {
                spaces: Some(BTreeSet::new()),
                ..new_key(&[Scope::Read])
            },
            "spaces",
        ),
        (
            NewKey {
                expires_in_seconds: Some(0),
                ..new_key(&[Scope::Read])
            },
            "expiresInSeconds",
        ),
    ] {
        let error = one.accounts.create_key(&owner, wrong).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidRequest);
        assert!(error.to_string().starts_with(field), "{error}");
    }
    let admins = one
        .accounts
        .create_key(&owner, new_key(&[Scope::Admin]))
        .await;
    assert_matches!(admins, Err(Error::NotAdmin { .. }));
}

#[tokio::test]
async fn keys_and_sessions_per_user_are_bounded() {
    let store = store();
    let settings = AuthSettings {
        keys_per_user_max: 3,
        sessions_per_user_max: 2,
        ..settings()
    };
    let node = node(&store, settings).await;
    let accounts = &node.accounts;
    let user = sign_up(accounts, EMAIL).await;
    let first = login(accounts, EMAIL).await;
    let owner = check(accounts, &first.token).await.unwrap();
    let made = futures_util::future::join_all(
        (0..6).map(|_| accounts.create_key(&owner, new_key(&[Scope::Read]))),
    );
    let made = made.await;
    assert_eq!(
        made.iter().filter(|made| made.is_ok()).count(),
        3,
        "{made:?}"
    );
    assert_eq!(accounts.keys(&user.id).await.unwrap().len(), 3);
    let second = login(accounts, EMAIL).await;
    login(accounts, EMAIL).await;
    refused(accounts, &first.token).await;
    assert!(check(accounts, &second.token).await.is_ok());
}

#[tokio::test]
async fn access_key_secret_is_same_on_all_nodes() {
    let store = store();
    let one = node(&store, settings()).await;
    let other = node(&store, settings()).await;
    let user = sign_up(&one.accounts, EMAIL).await;
    let token = login(&one.accounts, EMAIL).await.token;
    let owner = check(&one.accounts, &token).await.unwrap();
    let new = |spaces: &[&str]| NewKey {
        aws: true,
        spaces: (!spaces.is_empty())
            .then(|| spaces.iter().map(|space| space.parse().unwrap()).collect()),
        ..new_key(&[Scope::Invoke])
    };
    let (key, secret) = one.accounts.create_key(&owner, new(&[])).await.unwrap();
    let id = key.access_key_id.clone().unwrap();
    assert_eq!(secret.expose().len(), 40);
    for accounts in [&one.accounts, &other.accounts] {
        let (caller, found) = accounts.access_key(&id).await.unwrap();
        assert_eq!(found.expose(), secret.expose());
        assert_eq!(caller.home_space(), user.id.own_space());
        assert!(caller.can_access(&user.id.own_space(), Scope::Invoke));
        assert!(!caller.can_access(&user.id.own_space(), Scope::Write));
    }
    refused(&one.accounts, &secret).await;
    let team = "team".parse().unwrap();
    one.accounts.join_space(&user.id, &team).await.unwrap();
    let (second, other_secret) = one
        .accounts
        .create_key(&owner, new(&["team"]))
        .await
        .unwrap();
    assert_ne!(other_secret.expose(), secret.expose());
    one.accounts.leave_space(&user.id, &team).await.unwrap();
    let second_id = second.access_key_id.unwrap();
    let (caller, _) = one.accounts.access_key(&second_id).await.unwrap();
    assert_eq!(caller.home_space().as_str(), "team");
    assert!(
        !caller.can_access(&caller.home_space(), Scope::Invoke),
        "it is no member"
    );
    let two = one
        .accounts
        .create_key(&owner, new(&["team", "other"]))
        .await;
    let error = two.unwrap_err();
    assert!(
        error.to_string().starts_with("spaces is 2 spaces"),
        "{error}"
    );
    // A key that is not an access key has no access key id.
    let (plain, _) = one
        .accounts
        .create_key(&owner, new_key(&[Scope::Invoke]))
        .await
        .unwrap();
    assert_eq!(plain.access_key_id, None);
    let of_plain = format!("HKIA{}{}", user.id, plain.id).to_uppercase();
    let denied = one.accounts.access_key(&of_plain).await.unwrap_err();
    assert_eq!(denied, CredentialError::Invalid);
    one.accounts.revoke_key(&user.id, &key.id).await.unwrap();
    for accounts in [&one.accounts, &other.accounts] {
        let denied = accounts.access_key(&id).await.unwrap_err();
        assert_eq!(denied, CredentialError::Ended);
    }
}

#[tokio::test]
async fn access_key_is_unreadable_with_another_cluster_secret() {
    let store = store();
    let one = node(&store, settings()).await;
    sign_up(&one.accounts, EMAIL).await;
    let token = login(&one.accounts, EMAIL).await.token;
    let owner = check(&one.accounts, &token).await.unwrap();
    let new = NewKey {
        aws: true,
        ..new_key(&[Scope::Invoke])
    };
    let (key, _) = one.accounts.create_key(&owner, new).await.unwrap();

    let data_dir = tempfile::tempdir().unwrap();
    let stop = CancellationToken::new();
    let secret = "another secret of enough bytes";
    let restored = start_with_secret(&store, settings(), &data_dir, &stop, secret).await;
    let denied = restored.access_key(&key.access_key_id.unwrap()).await;
    assert_eq!(denied.unwrap_err(), CredentialError::Unreadable);
}

#[tokio::test]
async fn lists_of_keys_and_users_skip_damaged_records() {
    let store = store();
    let node = node(&store, settings()).await;
    let accounts = &node.accounts;
    let user = sign_up(accounts, EMAIL).await;
    let token = login(accounts, EMAIL).await.token;
    let owner = check(accounts, &token).await.unwrap();
    let (key, _) = accounts
        .create_key(&owner, new_key(&[Scope::Read]))
        .await
        .unwrap();
    let damaged = crate::records::key::prefix_of(&user.id) + "damaged";
    store.put(&damaged, "{".into(), None).await.unwrap();
    assert_eq!(accounts.keys(&user.id).await.unwrap(), [key]);

    for email in ["b@example.com", "c@example.com"] {
        sign_up(accounts, email).await;
    }
    let all = accounts.users(None, 3).await.unwrap();
    let damaged = all[0].id.record_key();
    store.put(&damaged, "{".into(), None).await.unwrap();
    for (max, expected) in [(1, &all[1..2]), (2, &all[1..]), (3, &all[1..])] {
        assert_eq!(accounts.users(None, max).await.unwrap(), expected, "{max}");
    }
}

#[tokio::test]
async fn key_beyond_its_owners_access_is_rejected() {
    let store = store();
    let one = node(&store, settings()).await;
    let accounts = &one.accounts;
    let user = sign_up(accounts, EMAIL).await;
    let token = login(accounts, EMAIL).await.token;
    // This caller predates the memberships, like one from a replica that lags.
    let owner = check(accounts, &token).await.unwrap();
    let shop = "shop".parse().unwrap();
    let blog = "blog".parse().unwrap();
    accounts.join_space(&user.id, &shop).await.unwrap();
    accounts
        .join_space_as_viewer(&user.id, &blog)
        .await
        .unwrap();
    for (spaces, scope, rejection) in [
        ("shop", Scope::Write, None),
        ("blog", Scope::Read, None),
        ("shop blog", Scope::Write, None),
        ("shop shpo", Scope::Read, Some(r#"spaces is "shpo""#)),
        ("blog", Scope::Invoke, Some(r#"scopes is "invoke""#)),
    ] {
        let new = NewKey {
            spaces: Some(
                spaces
                    .split(' ')
                    .map(|name| name.parse().unwrap())
                    .collect(),
            ),
            ..new_key(&[scope])
        };
        let created = accounts.create_key(&owner, new).await;
        match rejection {
            None => assert!(created.is_ok(), "{spaces}"),
            Some(text) => assert!(created.unwrap_err().to_string().contains(text), "{spaces}"),
        }
    }
    assert_eq!(accounts.keys(&user.id).await.unwrap().len(), 3);
}
