//! The accounts of two nodes that share a store.

mod groups;
mod keys;
mod logins;
mod recovery;
mod restore;
mod roles;
mod sign_in;
mod trust_rules;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use config::Keyring;
use config::settings::{AuthSettings, Secret};
use store::{MemoryStore, Store};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use vault::Vault;

use crate::{
    Accounts, Args, Caller, CredentialError, CredentialVerdict, Error, NewKey, Scope, User,
};

const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const EMAIL: &str = "ada@example.com";
const PASSWORD: &str = "password123";

struct Node {
    accounts: Accounts,
    data_dir: tempfile::TempDir,
    _stops: DropGuard,
}

/// Settings with open sign-up, and without throttling, so that it does not slow the tests of other things.
fn settings() -> AuthSettings {
    AuthSettings {
        login_failures_max: 1_000,
        sign_up: config::settings::SignUp::Open,
        ..AuthSettings::default()
    }
}

async fn node(store: &Arc<dyn Store>, settings: AuthSettings) -> Node {
    let data_dir = tempfile::tempdir().unwrap();
    let stop = CancellationToken::new();
    let accounts = start(store, settings, &data_dir, &stop).await;
    Node {
        accounts,
        data_dir,
        _stops: stop.drop_guard(),
    }
}

async fn start(
    store: &Arc<dyn Store>,
    settings: AuthSettings,
    data_dir: &tempfile::TempDir,
    stop: &CancellationToken,
) -> Accounts {
    start_with_secret(store, settings, data_dir, stop, "a secret of sixteen bytes").await
}

async fn start_with_secret(
    store: &Arc<dyn Store>,
    settings: AuthSettings,
    data_dir: &tempfile::TempDir,
    stop: &CancellationToken,
    secret: &str,
) -> Accounts {
    let keyring = watch::Sender::new(Keyring::with(&[secret]));
    let started = Accounts::start(Args {
        store: Arc::clone(store),
        vault: Vault::new(Arc::clone(store), "test", keyring.subscribe()),
        settings,
        cluster_id: "test".into(),
        node: "n1".into(),
        data_dir: data_dir.path().to_owned(),
        tracker: TaskTracker::new(),
        stop: stop.clone(),
    });
    let accounts = started.await;
    // The first login needs a signing key.
    let has_key = async {
        while store.list("signing/").await.unwrap().entries.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), has_key)
        .await
        .unwrap();
    accounts
}

fn store() -> Arc<dyn Store> {
    Arc::new(MemoryStore::new())
}

async fn sign_up(accounts: &Accounts, email: &str) -> User {
    let password = Secret::new(PASSWORD);
    let operator = Caller::operator();
    let created = accounts.sign_up(Some(&operator), email, &password);
    created.await.unwrap()
}

/// Logs in, and retries while the node does not know its signing key yet.
async fn login(accounts: &Accounts, email: &str) -> crate::Tokens {
    let tried = async {
        loop {
            match accounts.login(email, &Secret::new(PASSWORD), HERE).await {
                Err(Error::NoSigningKey) => tokio::task::yield_now().await,
                tokens => return tokens.unwrap(),
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), tried)
        .await
        .unwrap()
}

/// Checks a credential as the gateway does.
async fn check(accounts: &Accounts, credential: &Secret) -> Result<Caller, CredentialError> {
    let credential = credential.expose().as_bytes();
    match accounts.verify(credential) {
        CredentialVerdict::Known(caller) => Ok(caller),
        CredentialVerdict::Unknown => accounts.verify_in_store(credential).await,
        CredentialVerdict::Denied(denied) => Err(denied),
    }
}

/// Waits until a node refuses a credential, which takes no longer than the watch's delay.
async fn refused(accounts: &Accounts, credential: &Secret) -> CredentialError {
    let refused = async {
        loop {
            match check(accounts, credential).await {
                Err(denied) => return denied,
                Ok(_) => tokio::task::yield_now().await,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(10), refused)
        .await
        .unwrap()
}

fn new_key(scopes: &[Scope]) -> NewKey {
    NewKey {
        name: "build".to_owned(),
        scopes: scopes.iter().copied().collect(),
        spaces: None,
        expires_in_seconds: None,
        aws: false,
    }
}
