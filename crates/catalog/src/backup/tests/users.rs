//! Imports between clusters whose accounts are in use.

use std::assert_matches;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use accounts::{Accounts, Caller, NewKey, Role, Scope, UserId};
use config::settings::{AuthSettings, Secret};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::*;

const ONE: &str = "the secret of one cluster, long enough";
const OTHER: &str = "the secret of another cluster, long enough";
const ADA: &str = "ada@example.com";

struct Cluster {
    backup: Backup,
    accounts: Accounts,
    keyring: watch::Sender<Keyring>,
    _stop: DropGuard,
    _dir: tempfile::TempDir,
}

impl Cluster {
    async fn start(secret: &str) -> Self {
        let (backup, keyring) = with_secrets(&[secret]);
        let dir = tempfile::tempdir().unwrap();
        let stop = CancellationToken::new();
        let accounts = Accounts::start(accounts::Args {
            store: Arc::clone(&backup.store),
            vault: backup.vault.clone(),
            settings: AuthSettings::default(),
            cluster_id: "theirs".into(),
            node: "n1".into(),
            data_dir: dir.path().to_owned(),
            tracker: TaskTracker::new(),
            stop: stop.clone(),
        });
        Self {
            accounts: accounts.await,
            backup,
            keyring,
            _stop: stop.drop_guard(),
            _dir: dir,
        }
    }

    /// Creates a user with an access key. Returns the user, and the key's id and secret.
    async fn add_user(&self, email: &str, password: &str, role: Role) -> (UserId, [String; 2]) {
        let operator = Caller::operator();
        let secret = Secret::new(password);
        let user = self.accounts.sign_up(Some(&operator), email, &secret);
        let id = user.await.unwrap().id;
        self.accounts.set_role(&id, role).await.unwrap();
        let new = NewKey {
            name: "sdk".to_owned(),
            scopes: [Scope::Read].into(),
            spaces: None,
            expires_in_seconds: None,
            aws: true,
        };
        let caller = self.login(email, password).await;
        let (key, secret) = self.accounts.create_key(&caller, new).await.unwrap();
        (id, [key.access_key_id.unwrap(), secret.expose().to_owned()])
    }

    async fn login(&self, email: &str, password: &str) -> Caller {
        let password = Secret::new(password);
        let from = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let tokens = eventually(
            async || match self.accounts.login(email, &password, from).await {
                Err(accounts::Error::NoSigningKey) => None,
                tokens => Some(tokens.unwrap()),
            },
        );
        let token = tokens.await.token;
        let caller = self.accounts.verify_in_store(token.expose().as_bytes());
        caller.await.unwrap()
    }

    async fn wait_until_accepted(&self, [id, secret]: &[String; 2]) {
        eventually(async || {
            let (_, known) = self.accounts.access_key(id).await.ok()?;
            (known.expose() == secret).then_some(())
        })
        .await;
    }

    async fn import(
        &self,
        records: &Records,
        importer: Option<&UserId>,
    ) -> Result<Imported, Error> {
        let importer = importer.map(UserId::as_str);
        self.backup.import(records, "theirs", importer).await
    }

    async fn export(&self) -> Records {
        self.backup.export().await.unwrap()
    }
}

async fn eventually<T>(attempt: impl AsyncFn() -> Option<T>) -> T {
    let attempts = async {
        loop {
            match attempt().await {
                Some(result) => return result,
                None => tokio::task::yield_now().await,
            }
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(20), attempts);
    result.await.unwrap()
}

#[tokio::test]
async fn imported_admin_replaces_the_importer_with_the_same_email() {
    let from = Cluster::start(ONE).await;
    let into = Cluster::start(ONE).await;
    let (restored, key) = from.add_user(ADA, "forgotten", Role::Admin).await;
    let (importer, _) = into
        .add_user("Ada@example.com", "remembered", Role::Admin)
        .await;
    let exported = from.export().await;
    let imported = into.import(&exported, Some(&importer)).await.unwrap();
    assert_eq!(imported.written, 3);
    assert!(
        imported.warnings[0].contains("log in again"),
        "{imported:?}"
    );
    assert!(into.export().await.keys().eq(exported.keys()));
    assert!(
        into.backup
            .store
            .list("sessions/")
            .await
            .unwrap()
            .entries
            .is_empty()
    );
    assert_eq!(
        into.login(ADA, "remembered").await.user_id(),
        Some(&restored)
    );
    into.wait_until_accepted(&key).await;
    let again = into.import(&exported, Some(&restored)).await.unwrap();
    assert_eq!((again.written, again.warnings.len()), (0, 0));
}

#[tokio::test]
async fn member_with_the_email_of_the_importer_is_refused() {
    let from = Cluster::start(ONE).await;
    let into = Cluster::start(ONE).await;
    from.add_user(ADA, "of a stranger", Role::Member).await;
    let (importer, _) = into.add_user(ADA, "of the admin", Role::Admin).await;
    let before = into.export().await;
    let refused = into.import(&from.export().await, Some(&importer)).await;
    assert_matches!(refused, Err(Error::Email(EmailConflict::NotAdmin { .. })));
    assert_eq!(into.export().await, before);
}

#[tokio::test]
async fn edited_email_logs_in() {
    let from = Cluster::start(ONE).await;
    let into = Cluster::start(ONE).await;
    let (id, _) = from.add_user(ADA, "password", Role::Member).await;
    let mut exported = from.export().await;
    exported.get_mut(&format!("users/{id}")).unwrap()["email"] = json!("new@example.com");
    into.import(&exported, None).await.unwrap();
    assert_eq!(
        into.login("new@example.com", "password").await.user_id(),
        Some(&id)
    );
    into.add_user(ADA, "password", Role::Member).await;
}

#[tokio::test]
async fn deleting_one_of_two_accounts_with_one_email_leaves_the_login_of_the_other() {
    let cluster = Cluster::start(ONE).await;
    let (id, _) = cluster.add_user(ADA, "password", Role::Admin).await;
    let record = &cluster.export().await[&format!("users/{id}")];
    let double = UserId::random();
    let key = format!("users/{double}");
    cluster
        .backup
        .store
        .put(&key, record.to_string().into(), None)
        .await
        .unwrap();
    cluster.accounts.begin_delete(&double).await.unwrap();
    cluster.accounts.finish_delete(&double).await.unwrap();
    assert_eq!(cluster.login(ADA, "password").await.user_id(), Some(&id));
}

#[tokio::test]
async fn access_key_keeps_its_secret_from_cluster_to_cluster() {
    let mut from = Cluster::start(ONE).await;
    let (_, key) = from.add_user(ADA, "password", Role::Member).await;
    let first = from.export().await;
    assert_eq!(from.import(&first, None).await.unwrap().written, 0);
    for _ in 0..2 {
        let exported = from.export().await;
        let into = Cluster::start(ONE).await;
        for written in [3, 0] {
            let imported = into.import(&exported, None).await.unwrap();
            assert_eq!((imported.written, imported.warnings.len()), (written, 0));
        }
        into.wait_until_accepted(&key).await;
        assert!(!format!("{:?}", into.export().await).contains(&key[1]));
        from = into;
    }
}

#[tokio::test]
async fn access_key_without_its_data_key_is_reported_and_repaired_later() {
    let from = Cluster::start(ONE).await;
    let into = Cluster::start(OTHER).await;
    let (_, key) = from.add_user(ADA, "password", Role::Member).await;
    let exported = from.export().await;
    let mut without = exported.clone();
    without.remove(vault::RECORD);
    for (records, why) in [(&without, "has no vault/key"), (&exported, "further line")] {
        let warning = into.import(records, None).await.unwrap().warnings.concat();
        assert!(
            warning.starts_with("1 access keys") && warning.contains(why),
            "{warning}"
        );
    }
    into.keyring.send_replace(Keyring::with(&[OTHER, ONE]));
    let repaired = into.import(&exported, None).await.unwrap();
    assert_eq!((repaired.written, repaired.warnings.len()), (1, 0));
    into.wait_until_accepted(&key).await;
}
