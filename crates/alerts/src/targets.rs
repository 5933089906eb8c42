//! Stores alert targets with encrypted URLs.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use protocol::AlertTargetName;
use protocol::alert::{AlertFormat, AlertTarget, NewAlertTarget};
use store::retry::STORE_TIMEOUT;
use store::{Entry, Precondition, Store, unless_conflict};
use url::Url;
use vault::Vault;

use crate::Error;

pub(crate) const TARGETS_MAX: usize = 16;
const URL_BYTES_MAX: usize = 4096;
const FILTER_SPACES_MAX: usize = 100;

/// The targets in the config store.
#[derive(Debug)]
pub(crate) struct TargetStore {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) vault: Vault,
}

impl TargetStore {
    /// Lists the targets by name. Fails quickly during an outage.
    pub(crate) async fn list(&self) -> Result<Vec<AlertTarget>, Error> {
        let listing = self.store.list_within(AlertTarget::PREFIX, STORE_TIMEOUT);
        Ok(listing
            .await?
            .entries
            .iter()
            .flat_map(Entry::decode)
            .collect())
    }

    pub(crate) async fn add(&self, new: NewAlertTarget, now_ms: u64) -> Result<AlertTarget, Error> {
        let url = parse_url(&new.url)?;
        check_filter(&new)?;
        let existing = self.list().await?;
        if existing.len() >= TARGETS_MAX {
            return Err(Error::TooManyTargets);
        }
        for target in &existing {
            let other = decrypt_url(&self.vault, target).await;
            if other.is_ok_and(|other| other == url) {
                return Err(Error::UrlTaken(target.name.clone()));
            }
        }
        let format = new.format.unwrap_or_else(|| default_format(&url));
        let name = new.name.unwrap_or_else(|| default_name(format, &existing));
        let key = AlertTarget::key_of(&name);
        let sealed = self.vault.key().await?.seal(&key, url.as_str().as_bytes());
        let target = AlertTarget {
            name,
            format,
            version: format!("{:016x}", rand::random::<u64>()),
            sealed: STANDARD.encode(sealed),
            created_at_ms: now_ms,
            filter: new.filter,
        };
        let value = serde_json::to_vec(&target).expect("a target has no maps");
        let put = self
            .store
            .put(&key, value.into(), Some(Precondition::Absent));
        match unless_conflict(put.await)? {
            Some(_) => Ok(target),
            None => Err(Error::NameTaken(target.name)),
        }
    }

    pub(crate) async fn remove(&self, name: &AlertTargetName) -> Result<(), Error> {
        let key = AlertTarget::key_of(name);
        let deleted = self.store.delete(&key, Some(Precondition::Present)).await;
        match unless_conflict(deleted)? {
            Some(_) => Ok(()),
            None => Err(Error::NotFound(name.clone())),
        }
    }
}

/// Decrypts a target's URL. The vault has a copy of its key, so this works without the store.
pub(crate) async fn decrypt_url(vault: &Vault, target: &AlertTarget) -> Result<Url, vault::Error> {
    let key = AlertTarget::key_of(&target.name);
    let altered = || vault::Error::Altered {
        record: key.clone(),
    };
    let sealed = STANDARD.decode(&target.sealed).map_err(|_| altered())?;
    let url = vault.open_record(&key, &sealed).await?;
    Url::parse(&String::from_utf8_lossy(url.expose())).map_err(|_| altered())
}

fn parse_url(text: &str) -> Result<Url, Error> {
    let text = text.trim();
    let why = match Url::parse(text) {
        _ if text.len() > URL_BYTES_MAX => format!("it is longer than {URL_BYTES_MAX} bytes"),
        _ if text.contains(char::is_whitespace) => "it contains whitespace".to_owned(),
        Ok(url) if matches!(url.scheme(), "http" | "https") => return Ok(url),
        Ok(_) => "its scheme is neither http nor https".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Error::InvalidUrl(why))
}

fn check_filter(new: &NewAlertTarget) -> Result<(), Error> {
    if new.format == Some(AlertFormat::Heartbeat) && !new.filter.is_empty() {
        let expected = "a format that receives alerts, because the target has a filter";
        return Err(Error::invalid("format", "heartbeat", expected));
    }
    let count = new.filter.spaces.len();
    if count > FILTER_SPACES_MAX {
        let expected = format!("at most {FILTER_SPACES_MAX}");
        return Err(Error::invalid(
            "the number of filter.spaces",
            count,
            expected,
        ));
    }
    Ok(())
}

fn default_format(url: &Url) -> AlertFormat {
    let host = url.host_str().unwrap_or_default();
    let is_at = |domain: &str| {
        host.strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    let is_discord = is_at("discord.com") || is_at("discordapp.com");
    match host {
        "hooks.slack.com" => AlertFormat::Slack,
        _ if is_discord && url.path().ends_with("/slack") => AlertFormat::Slack,
        _ if is_discord => AlertFormat::Discord,
        _ if is_at("api.powerplatform.com") => AlertFormat::Teams,
        "chat.googleapis.com" => AlertFormat::GoogleChat,
        "ntfy.sh" => AlertFormat::Ntfy,
        _ => AlertFormat::Json,
    }
}

/// The name is not derived from the URL, because some services put the secret into the host name.
fn default_name(format: AlertFormat, existing: &[AlertTarget]) -> AlertTargetName {
    let base = format.as_str();
    let mut name = base.to_owned();
    let mut number = 1;
    while existing.iter().any(|target| target.name.as_str() == name) {
        number += 1;
        name = format!("{base}-{number}");
    }
    name.parse().expect("the name of a format is a valid name")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use config::Keyring;
    use protocol::alert::AlertFilter;
    use store::MemoryStore;
    use tokio::sync::watch;

    use super::*;

    fn targets() -> TargetStore {
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let keyring = watch::Sender::new(Keyring::with(&["a secret of these tests, long enough"]));
        let vault = Vault::new(Arc::clone(&store), "test", keyring.subscribe());
        TargetStore { store, vault }
    }

    async fn add(targets: &TargetStore, url: &str, name: Option<&str>) -> String {
        let new = NewAlertTarget {
            url: url.to_owned(),
            name: name.map(|name| name.parse().unwrap()),
            format: None,
            filter: AlertFilter::default(),
        };
        match targets.add(new, 1).await {
            Ok(target) => target.name.to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn input_is_validated_without_quoting_the_url() {
        let targets = targets();
        let long = format!("https://a.test/{}", "s3cret".repeat(1000));
        for (url, name, expected) in [
            ("https://a.test/s3cret", None, "json"),
            (" https://b.test/s3cret\r\n", None, "json-2"),
            ("https://hooks.slack.com/s3cret", None, "slack"),
            ("https://a.test/s3cret", None, "json already has this URL"),
            ("https://c.test/s3cret", Some("json"), "already exists"),
            ("a.test/s3cret", None, "relative URL"),
            ("s3cret://a.test", None, "neither http nor https"),
            ("https://a.test/s3cret\nb", None, "whitespace"),
            (long.as_str(), None, "longer than"),
        ] {
            let outcome = add(&targets, url, name).await;
            assert!(outcome.contains(expected), "{outcome}");
            assert!(!outcome.contains("s3cret"), "{outcome}");
        }
        for number in 3..TARGETS_MAX {
            add(&targets, &format!("https://a.test/{number}"), None).await;
        }
        let outcome = add(&targets, "https://d.test", None).await;
        assert!(outcome.contains("the limit"), "{outcome}");
    }

    #[test]
    fn host_selects_the_format() {
        for (url, expected) in [
            ("https://hooks.slack.com/a", "slack"),
            ("https://discord.com/api/webhooks/1/a", "discord"),
            ("https://ptb.discord.com/api/webhooks/1/a/slack", "slack"),
            ("https://notdiscord.com/a", "json"),
            ("https://chat.googleapis.com/v1/a", "google-chat"),
            ("https://a.environment.api.powerplatform.com:443/a", "teams"),
            ("https://ntfy.sh/a", "ntfy"),
        ] {
            assert_eq!(default_format(&url.parse().unwrap()).as_str(), expected);
        }
    }

    #[test]
    fn invalid_filter_is_rejected() {
        let spaces = Vec::from_iter((0..=FILTER_SPACES_MAX).map(|number| format!("space{number}")));
        for (format, count, expected) in [
            ("heartbeat", 1, "format is"),
            ("json", spaces.len(), "filter.spaces is 101"),
        ] {
            let new = serde_json::json!({"url": "", "format": format, "filter": {"spaces": spaces[..count]}});
            let error = check_filter(&serde_json::from_value(new).unwrap()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }

    #[tokio::test]
    async fn url_is_encrypted_and_survives_key_rotation() {
        let targets = targets();
        add(&targets, "https://a.test/s3cret", None).await;
        targets.vault.rotate().await.unwrap();
        let target = targets.list().await.unwrap().remove(0);
        let sealed = STANDARD.decode(&target.sealed).unwrap();
        assert!(!String::from_utf8_lossy(&sealed).contains("s3cret"));
        let url = decrypt_url(&targets.vault, &target).await.unwrap();
        assert_eq!(url.path(), "/s3cret");
        targets.remove(&target.name).await.unwrap();
        let again = targets.remove(&target.name).await;
        assert_matches!(again, Err(Error::NotFound(_)));
    }
}
