//! Getting an admin back with a token in a node's data directory.

use std::assert_matches;
use std::fs::File;
use std::time::SystemTime;

use protocol::UserLimits;
use protocol::api::RECOVERY_TOKEN_FILE;

use super::*;
use crate::{Recovery, Role};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const NEW: &str = "a new password";

fn offer(node: &Node, token: &str, age: Duration) {
    let path = node.data_dir.path().join(RECOVERY_TOKEN_FILE);
    std::fs::write(&path, format!("{token}\n")).unwrap();
    let file = File::open(path).unwrap();
    file.set_modified(SystemTime::now() - age).unwrap();
}

async fn recover(node: &Node, token: &str, password: &str) -> Result<(User, Recovery), Error> {
    let token = Secret::new(token);
    let password = Secret::new(password);
    node.accounts
        .recover_admin(&token, EMAIL, &password, false)
        .await
}

#[tokio::test]
async fn only_a_fresh_long_token_of_this_node_works_and_only_once() {
    let store = store();
    let one = node(&store, settings()).await;
    let other = node(&store, settings()).await;
    let is_refused = async |node: &Node, token: &str| {
        matches!(
            recover(node, token, PASSWORD).await,
            Err(Error::RecoveryToken)
        )
    };
    assert!(is_refused(&one, TOKEN).await);
    for (token, seconds) in [("", 0), ("short", 0), (TOKEN, 601)] {
        offer(&one, token, Duration::from_secs(seconds));
        assert!(is_refused(&one, token).await, "{token:?}");
    }
    offer(&one, TOKEN, Duration::ZERO);
    assert!(is_refused(&one, &TOKEN.to_uppercase()).await);
    assert!(is_refused(&other, TOKEN).await);
    assert_eq!(
        recover(&one, TOKEN, PASSWORD).await.unwrap().1,
        Recovery::Created
    );
    assert!(is_refused(&one, TOKEN).await);
    let token = login(&other.accounts, EMAIL).await.token;
    assert!(check(&other.accounts, &token).await.unwrap().is_admin());
}

#[tokio::test]
async fn locked_out_account_becomes_an_admin_who_can_log_in() {
    for (role, keeps_keys, expected, keys_left) in [
        (Role::Admin, false, Recovery::Reset { revoked_keys: 1 }, 0),
        (Role::Admin, true, Recovery::Reset { revoked_keys: 0 }, 1),
        (
            Role::Member,
            false,
            Recovery::Promoted { revoked_keys: 1 },
            0,
        ),
        (
            Role::Member,
            true,
            Recovery::Promoted { revoked_keys: 1 },
            0,
        ),
    ] {
        let settings = AuthSettings {
            login_failures_max: 1,
            login_delay: Duration::from_mins(1),
            ..settings()
        };
        let node = node(&store(), settings).await;
        let accounts = &node.accounts;
        let id = sign_up(accounts, EMAIL).await.id;
        accounts.set_role(&id, role).await.unwrap();
        let limits = UserLimits {
            concurrent: Some(1),
            rate: None,
        };
        accounts.set_limits(&id, limits, None).await.unwrap();
        let old = login(accounts, EMAIL).await.token;
        let caller = check(accounts, &old).await.unwrap();
        accounts
            .create_key(&caller, new_key(&[Scope::Write]))
            .await
            .unwrap();
        let new = Secret::new(NEW);
        accounts.login(EMAIL, &new, HERE).await.unwrap_err();
        let throttled = accounts.login(EMAIL, &new, HERE).await;
        assert_matches!(throttled, Err(Error::Throttled { .. }));

        offer(&node, TOKEN, Duration::ZERO);
        let token = Secret::new(TOKEN);
        let recovered = accounts.recover_admin(&token, EMAIL, &new, keeps_keys);
        let (admin, recovery) = recovered.await.unwrap();
        assert_eq!((&admin.id, recovery), (&id, expected));
        assert_eq!(admin.limits, UserLimits::default());
        let token = accounts.login(EMAIL, &new, HERE).await.unwrap().token;
        assert!(check(accounts, &token).await.unwrap().is_admin());
        refused(accounts, &old).await;
        assert_eq!(accounts.keys(&id).await.unwrap().len(), keys_left);
    }
}
