//! Settings and a plain client, for the tests of all crates that use etcd.

use std::time::Duration;

use config::settings::EtcdSettings;
use etcd_client::Client;

/// Settings with short timeouts.
pub fn settings(endpoints: impl IntoIterator<Item = String>) -> EtcdSettings {
    EtcdSettings {
        endpoints: endpoints.into_iter().collect(),
        operation_timeout: Duration::from_secs(6),
        watch_progress_interval: Duration::from_millis(300),
        watch_silence_max: Duration::from_millis(1500),
        backoff_max: Duration::from_millis(300),
        ..EtcdSettings::default()
    }
}

/// Returns a client that accesses keys directly, bypassing the store and the queue.
///
/// # Panics
/// Panics if the URL is invalid.
pub async fn plain_client(url: String) -> Client {
    Client::connect([url], None).await.expect("a valid URL")
}
