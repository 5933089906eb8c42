//! Indexes domains by host, for request routing.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::jwt::KeySource;
use protocol::{Domain, JwtRequirement, Record, SecretName, SecretRecord, Space};

use super::replica::split;
use super::{Registry, Table};
use crate::persistent_map::PersistentMap;

/// RFC 1035, section 2.3.4.
const HOST_LEN_MAX: usize = 253;

/// The domains of all spaces, by host. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DomainIndex(PersistentMap<Arc<str>, Arc<HostDomains>>);

/// The domains of one host, sorted by space and then by descending prefix length. Never empty. Only an edited import
/// can assign a host to several spaces, in which case the first space wins on every node.
#[derive(Debug)]
pub struct HostDomains(Vec<Arc<Domain>>);

/// A domain or route that responds with 503, because this node cannot enforce its restrictions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClosedRecord {
    /// The record's space.
    pub space: Space,
    /// `domain` or `subscription`.
    pub kind: &'static str,
    /// The record's ID.
    pub id: String,
    /// What the node lacks.
    pub cause: ClosedCause,
}

/// Why a node cannot enforce the restrictions of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClosedCause {
    /// The record requires restrictions that this version does not know.
    Unmet(Vec<String>),
    /// The secret with the password does not exist.
    MissingSecret(SecretName),
}

impl DomainIndex {
    /// Whether there is no domain.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Looks up a `Host` header, ignoring case, the port and a trailing dot. Does not allocate.
    pub fn host(&self, sent: &str) -> Option<&Arc<HostDomains>> {
        let host = sent.split_once(':').map_or(sent, |(host, _)| host);
        let host = host.trim_suffix('.');
        if !host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return self.0.get(host);
        }
        let mut buffer = [0; HOST_LEN_MAX];
        let lower = buffer.get_mut(..host.len())?;
        lower.copy_from_slice(host.as_bytes());
        lower.make_ascii_lowercase();
        self.0.get(std::str::from_utf8(lower).ok()?)
    }

    /// Applies the changed keys of a table.
    pub(super) fn update(&mut self, table: &Table<Domain>, changed: &BTreeSet<String>) {
        for (space, name) in changed.iter().filter_map(|key| split(Domain::PREFIX, key)) {
            let host = name.split_once('/').map_or(name, |(host, _)| host);
            let before = self.0.remove(host);
            let mut all = before.map_or_default(|before| before.0.clone());
            all.retain(|domain| domain.space != space || domain.name.as_str() != name);
            let stored = table.get(space.as_str(), name);
            all.extend(stored.map(|stored| Arc::clone(&stored.record)));
            all.sort_by_key(|domain| (domain.space.clone(), Reverse(domain.name.as_str().len())));
            if !all.is_empty() {
                self.0.insert(host.into(), Arc::new(HostDomains(all)));
            }
        }
    }
}

impl HostDomains {
    /// The host, in lower case.
    pub fn host(&self) -> &str {
        self.0[0].name.host()
    }

    /// The space that owns the host.
    pub fn space(&self) -> &Space {
        &self.0[0].space
    }

    /// The domain with the longest prefix that covers a path.
    pub fn find(&self, path: &str) -> Option<&Arc<Domain>> {
        let domain = self.0.iter().find(|domain| domain.covers(path))?;
        (domain.space == *self.space()).then_some(domain)
    }

    /// Whether `path`, compared case-insensitively, matches a longer prefix than `found` that requires different
    /// authentication.
    pub fn is_guarded_ignoring_case(&self, path: &str, found: &Domain) -> bool {
        self.0.iter().any(|other| {
            let prefix = other.name.prefix();
            let is_covered = |(start, rest): (&str, &str)| {
                start.eq_ignore_ascii_case(prefix) && (rest.is_empty() || rest.starts_with('/'))
            };
            prefix.len() > found.name.prefix().len()
                && other.is_guarded()
                && !other.has_guards_of(found)
                && path.split_at_checked(prefix.len()).is_some_and(is_covered)
        })
    }

    /// Whether the required credentials depend on the request path.
    pub fn authorizes_by_path(&self) -> bool {
        self.0[1..]
            .iter()
            .any(|domain| !domain.has_guards_of(&self.0[0]))
    }
}

impl Registry {
    /// Every host that has a domain, with its space, sorted.
    pub fn domain_hosts(&self) -> Vec<(Space, String)> {
        let hosts = self.domains.0.values();
        let mut hosts: Vec<_> = hosts
            .map(|domains| (domains.space().clone(), domains.host().to_owned()))
            .collect();
        hosts.sort_unstable();
        hosts
    }

    /// The issuers whose tokens domains and routes require.
    pub fn jwt_issuers(&self) -> BTreeSet<KeySource> {
        let domains = self
            .domains
            .0
            .values()
            .flat_map(|host| &host.0)
            .filter_map(|domain| domain.jwt.as_ref());
        let routes = self
            .subscriptions
            .iter()
            .filter_map(|subscribed| subscribed.subscription.jwt.as_deref());
        domains
            .chain(routes)
            .map(JwtRequirement::key_source)
            .collect()
    }

    /// The domains and routes whose restrictions this node cannot enforce.
    pub fn closed_records(&self) -> Vec<ClosedRecord> {
        let unmet =
            |names: &[String]| (!names.is_empty()).then(|| ClosedCause::Unmet(names.to_vec()));
        let missing_secret = |domain: &Domain| {
            let name = &domain.basic_auth.as_ref()?.secret;
            let secret = self
                .table::<SecretRecord>()
                .get(domain.space.as_str(), name.as_str());
            secret
                .is_none()
                .then(|| ClosedCause::MissingSecret(name.clone()))
        };
        let domains = self.domains.0.values().flat_map(|host| &host.0);
        let domains = domains.filter_map(|domain| {
            Some(ClosedRecord {
                cause: unmet(&domain.unmet).or_else(|| missing_secret(domain))?,
                space: domain.space.clone(),
                kind: "domain",
                id: domain.name.to_string(),
            })
        });
        let routes = self.subscriptions.iter().filter_map(|subscribed| {
            let route = &subscribed.subscription;
            Some(ClosedRecord {
                cause: unmet(&route.unmet)?,
                space: route.space.clone(),
                kind: "subscription",
                id: route.subscription_id.to_string(),
            })
        });
        domains.chain(routes).collect()
    }

    /// The space that owns a host.
    pub fn host_space(&self, host: &str) -> Option<&Space> {
        self.domains.host(host).map(|domains| domains.space())
    }
}
