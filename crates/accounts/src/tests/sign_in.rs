//! Accounts of an identity provider.

use std::assert_matches;

use config::settings::OidcSettings;
use oidc::AuthenticatedUser;
use protocol::api::RECOVERY_TOKEN_FILE;

use super::*;
use crate::records::session;
use crate::{Role, Tokens};

/// A node with a password account, and a space for the groups `devs` and `support`.
async fn team(store: &Arc<dyn Store>) -> (Node, Tokens) {
    let node = node(store, settings()).await;
    sign_up(&node.accounts, EMAIL).await;
    let shop = "shop".parse().unwrap();
    let mapped = node.accounts.change_space(&shop, |settings| {
        (settings.member_groups, settings.viewer_groups) =
            (vec!["devs".into()], vec!["support".into()]);
    });
    mapped.await.unwrap();
    let tokens = login(&node.accounts, EMAIL).await;
    (node, tokens)
}

async fn sign_in(node: &Node, subject: &str, group: &str) -> Result<(User, Tokens), Error> {
    let person = AuthenticatedUser {
        issuer: "https://id.example.com".into(),
        subject: subject.into(),
        email: Some(EMAIL.into()),
        label: Some("Ada".into()),
        groups: [group.to_owned()].into(),
    };
    let settings = OidcSettings {
        admin_groups: vec!["ops".into()],
        ..OidcSettings::default()
    };
    node.accounts.sign_in(&person, &settings).await
}

#[tokio::test]
async fn equal_email_or_label_takes_over_no_account() {
    let (node, local) = team(&store()).await;
    let (first, _) = sign_in(&node, "1", "ops").await.unwrap();
    let (second, _) = sign_in(&node, "2", "devs").await.unwrap();
    assert!(first.id != local.user && first.id != second.id);
    assert_eq!([first.label.as_str(), second.label.as_str()], ["Ada"; 2]);
    assert_eq!(node.accounts.user(&local.user).await.unwrap().label, EMAIL);
    assert_eq!(sign_in(&node, "1", "ops").await.unwrap().0.id, first.id);
    node.accounts.begin_delete(&first.id).await.unwrap();
    node.accounts.finish_delete(&first.id).await.unwrap();
    assert_eq!(login(&node.accounts, EMAIL).await.user, local.user);
    assert_ne!(sign_in(&node, "1", "ops").await.unwrap().0.id, first.id);
}

#[tokio::test]
async fn each_sign_in_sets_the_access_of_all_sessions_and_keys() {
    let (node, _) = team(&store()).await;
    let shop = "shop".parse().unwrap();
    let (user, tokens) = sign_in(&node, "1", "ops").await.unwrap();
    let caller = check(&node.accounts, &tokens.token).await.unwrap();
    assert!(caller.is_admin());
    let (_, key) = node
        .accounts
        .create_key(&caller, new_key(&[Scope::Read]))
        .await
        .unwrap();
    sign_in(&node, "1", "support").await.unwrap();
    assert!(
        check(&node.accounts, &tokens.token)
            .await
            .unwrap()
            .is_viewer(&shop)
    );
    assert_matches!(
        node.accounts.set_role(&user.id, Role::Admin).await,
        Err(Error::ManagedByProvider)
    );
    assert_matches!(
        sign_in(&node, "1", "sales").await,
        Err(Error::NoGroup { .. })
    );
    for credential in [&tokens.token, &key] {
        assert_eq!(
            refused(&node.accounts, credential).await,
            CredentialError::Ended
        );
    }
}

#[tokio::test]
async fn neither_refresh_nor_key_outlasts_twelve_hours() {
    let store = store();
    let (node, _) = team(&store).await;
    let (user, tokens) = sign_in(&node, "1", "devs").await.unwrap();
    let deadline = support::clock::now_ms() + 12 * 3_600_000;
    let tokens = node.accounts.refresh(&tokens.refresh_token).await.unwrap();
    let stored = store
        .list(&session::prefix_of(&user.id))
        .await
        .unwrap()
        .entries;
    assert!(
        crate::accounts::parse::<session::Record>(&stored[0])
            .unwrap()
            .expires_at_ms
            <= deadline
    );
    let caller = check(&node.accounts, &tokens.token).await.unwrap();
    let (key, _) = node
        .accounts
        .create_key(&caller, new_key(&[Scope::Read]))
        .await
        .unwrap();
    assert!(key.expires_at_ms.unwrap() <= deadline);
    let long = NewKey {
        expires_in_seconds: Some(13 * 3600),
        ..new_key(&[Scope::Read])
    };
    assert_matches!(
        node.accounts.create_key(&caller, long).await,
        Err(Error::Field { .. })
    );
}

#[tokio::test]
async fn without_passwords_only_a_recovered_admin_logs_in() {
    let store = store();
    let password = Secret::new(PASSWORD);
    let (_first, before) = team(&store).await;
    let node = node(
        &store,
        AuthSettings {
            passwords: false,
            ..settings()
        },
    )
    .await;
    let accounts = &node.accounts;
    assert_matches!(
        accounts.login(EMAIL, &password, HERE).await,
        Err(Error::PasswordsOff)
    );
    assert_matches!(
        accounts.sign_up(None, "b@example.com", &password).await,
        Err(Error::PasswordsOff)
    );
    assert_matches!(
        accounts.refresh(&before.refresh_token).await,
        Err(Error::SessionEnded)
    );
    let token = Secret::new("t".repeat(32));
    std::fs::write(
        node.data_dir.path().join(RECOVERY_TOKEN_FILE),
        token.expose(),
    )
    .unwrap();
    accounts
        .recover_admin(&token, EMAIL, &password, false)
        .await
        .unwrap();
    let tokens = accounts
        .refresh(&login(accounts, EMAIL).await.refresh_token)
        .await
        .unwrap();
    assert!(check(accounts, &tokens.token).await.unwrap().is_admin());
    let hour_ago = support::clock::now_ms() - 3_600_000;
    accounts
        .change_user(&tokens.user, &[], |record| {
            record.recovered_at_ms = Some(hour_ago);
        })
        .await
        .unwrap();
    assert_matches!(
        accounts.login(EMAIL, &password, HERE).await,
        Err(Error::PasswordsOff)
    );
}
