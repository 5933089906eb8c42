//! The user of this node in etcd, with and without authentication.

use super::*;

fn as_user(etcd: &Etcd, user: &str, password: &str) -> EtcdSettings {
    EtcdSettings {
        user: Some(user.into()),
        password: Some(Secret::new(password)),
        ..settings([etcd.url()])
    }
}

/// Creates users and turns authentication on: `hearth` has full access to the keys of the cluster `test`, and `other` has none.
async fn require_authentication(etcd: &Etcd) {
    let mut admin = plain_client(etcd.url()).await;
    for user in ["root", "hearth", "other"] {
        admin.user_add(user, "password", None).await.unwrap();
        admin.role_add(user).await.unwrap();
        admin.user_grant_role(user, user).await.unwrap();
    }
    let grant = etcd_client::Permission::read_write("hearth/test/").with_prefix();
    admin.role_grant_permission("hearth", grant).await.unwrap();
    admin.auth_enable().await.unwrap();
}

#[tokio::test]
async fn configured_user_works_without_etcd_authentication() {
    let etcd = Etcd::temporary().await;
    let store = connect(&as_user(&etcd, "hearth", "password")).await;
    store.check_access().await.unwrap();
    store.put("a", "1".into(), None).await.unwrap();
    let mut watched = empty(&store).await;
    let mut watch = store.watch("", watched.revision);
    require_authentication(&etcd).await;
    store.put("b", "1".into(), None).await.unwrap();
    watched.until(&mut watch, &["a", "b"]).await;
    assert!(store.get("a").await.unwrap().is_some());
}

#[tokio::test]
async fn start_fails_with_advice_when_etcd_denies_access() {
    let etcd = Etcd::temporary().await;
    require_authentication(&etcd).await;
    for (settings, expected) in [
        (
            settings([etcd.url()]),
            "etcd asks for a user: set store.etcd.user",
        ),
        (
            as_user(&etcd, "hearth", "wrong one"),
            "set store.etcd.user and store.etcd.password to",
        ),
        (
            as_user(&etcd, "nobody", "password"),
            "set store.etcd.user and store.etcd.password to",
        ),
        (
            as_user(&etcd, "other", "password"),
            "must be allowed to read and write",
        ),
    ] {
        let store = connect(&settings).await;
        let mut message = String::new();
        // Retry, because the check passes if etcd is slow to respond.
        until("access is refused", async || {
            let refused = store.check_access().await.err();
            message = refused.map(|error| error.to_string()).unwrap_or_default();
            !message.is_empty()
        })
        .await;
        assert!(
            message.contains(expected) && message.contains(&etcd.url()),
            "{message}"
        );
        assert!(!message.contains("wrong one"), "{message}");
    }
    let right = connect(&as_user(&etcd, "hearth", "password")).await;
    right.check_access().await.unwrap();
}

#[tokio::test]
async fn unreachable_etcd_does_not_block_the_start() {
    let down = Etcd::unstarted();
    connect(&as_user(&down, "hearth", "password"))
        .await
        .check_access()
        .await
        .unwrap();
    let hanging = Etcd::temporary().await;
    hanging.stop();
    let begun = Instant::now();
    connect(&settings([hanging.url()]))
        .await
        .check_access()
        .await
        .unwrap();
    assert!(
        begun.elapsed() < settings([]).operation_timeout,
        "{:?}",
        begun.elapsed()
    );
}
