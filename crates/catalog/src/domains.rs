//! Rules for domains. Each host belongs to one space, recorded at `hosts/<host>`. A domain's function, alias and
//! authorizer, and the secret with its password, must exist, and cannot be deleted while it uses them. See
//! docs/adr/0068.

use accounts::SpaceSettings;
use bytes::Bytes;
use config::Settings;
use protocol::domain::restriction::StoredForm;
use protocol::domain::{hosted, pattern};
use protocol::json::read_exported;
use protocol::stored::encode;
use protocol::{
    Alias, Domain, DomainName, ErrorCode, Function, FunctionId, Record, SecretName, SecretRecord,
    Space,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use vault::Plaintext;

use crate::registry::{Indexed, Registry};
use crate::{Catalog, Change, Error, Guarded, Index, Previous, Rules, Secrets, Versioned, guards};

/// The key prefix of host claims.
pub(crate) const HOSTS_PREFIX: &str = "hosts/";

/// Why a domain was rejected.
#[derive(Debug, thiserror::Error)]
pub enum DomainError {
    /// Another space has a domain with this host.
    #[error("host {0} belongs to another space, which must remove its domains first")]
    Taken(String),
    /// No admin has allowed the host for the space.
    #[error(
        "host {host} is not allowed for space {space}; an admin allows it with: hearth space set --space {space} --domains '{with_host}'"
    )]
    NotAllowed {
        /// The host.
        host: String,
        /// The space.
        space: Space,
        /// The patterns of the space and the host, separated by commas.
        with_host: String,
    },
    /// The cluster uses the host for something else.
    #[error("host {host} is reserved for {purpose}, expected another one")]
    Reserved {
        /// The host.
        host: String,
        /// What the host is reserved for, and by which setting.
        purpose: &'static str,
    },
    /// The function, the alias, the authorizer or the target of a redirect does not exist.
    #[error("{field} is \"{value}\", expected {expected}")]
    UnknownTarget {
        /// The field of the record.
        field: &'static str,
        /// The field's value.
        value: String,
        /// What the field must refer to.
        expected: &'static str,
    },
}

impl DomainError {
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::Taken(_) => ErrorCode::Conflict,
            Self::NotAllowed { .. } => ErrorCode::Forbidden,
            Self::Reserved { .. } | Self::UnknownTarget { .. } => ErrorCode::InvalidRequest,
        }
    }
}

/// The node's settings for domains.
#[derive(Debug)]
pub(crate) struct DomainRules {
    per_space_max: usize,
    /// Patterns of hosts, each with its purpose.
    reserved: Vec<(String, &'static str)>,
}

const NODE_NAME: &str = "a node (node.advertise)";

impl DomainRules {
    pub(crate) fn new(settings: &Settings) -> Self {
        let urls = format!("*.{}", settings.lambda.url_domain);
        let mut reserved = vec![(urls, "function URLs (lambda.url_domain)")];
        let own = settings.node.advertise.iter();
        reserved.extend(own.map(|host| (host.clone(), NODE_NAME)));
        let listed = settings.domains.reserved.iter();
        reserved.extend(listed.map(|host| (host.clone(), "the cluster (domains.reserved)")));
        Self {
            per_space_max: settings.domains.per_space_max,
            reserved,
        }
    }
}

/// The owner of a host. Creating or deleting one of the host's domains rewrites the claim, so it also serves as their
/// guard.
#[derive(Serialize, Deserialize)]
struct HostClaim {
    space: Space,
}

/// Checks a claim that is imported.
pub(crate) fn check_claim(_: &str, value: &mut Value) -> Result<(), String> {
    read_exported::<HostClaim>(value).map(drop)
}

impl Indexed for Domain {
    const GAUGE: &'static str = "hearth_domains";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }

    fn references(&self) -> Vec<&str> {
        Vec::from_iter(self.basic_auth.as_ref().map(|auth| auth.secret.as_str()))
    }
}

impl Guarded for Domain {
    fn guards(&self) -> Vec<String> {
        vec![guards::serves(self.space.as_str())]
    }
}

impl Rules for Domain {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }

    fn encode(&self, _: Option<&Previous<Self>>) -> Bytes {
        encode(&StoredForm(self)).into()
    }

    fn fill_defaults(&mut self, previous: Option<&Self>) {
        self.apply_defaults(previous);
    }

    async fn check(
        &self,
        previous: Option<&Previous<Self>>,
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        if previous.is_none() {
            let host = self.name.host();
            refuse_reserved_host(catalog, host)?;
            claim_host(catalog, &self.space, host, change).await?;
            let max = catalog.access.domains.per_space_max;
            let limit = (max, "domains.per_space_max");
            catalog
                .require_capacity::<Self>(&self.space, limit, change)
                .await?;
        }
        require_targets(self, change);
        require_redirect_target(catalog, self, change).await?;
        // Touch the guard on updates too, because the domain may now refer to another function.
        change.touch(self.guards());
        Ok(())
    }

    async fn check_delete(
        (space, name): (&str, &str),
        change: &mut Change,
        catalog: &Catalog,
    ) -> Result<(), Error> {
        let host = name.split_once('/').map_or(name, |(host, _)| host);
        let key = format!("{HOSTS_PREFIX}{host}");
        let entry = catalog.store.get(&key).await?;
        change.require_unchanged(key.clone(), entry.as_ref());
        let claim = entry.and_then(|entry| entry.decode::<HostClaim>().ok());
        if let Some(claim) = claim.filter(|claim| claim.space.as_str() == space) {
            if count_on_host(catalog, space, host).await? > 1 {
                change.put(key, encode(&claim));
            } else {
                change.delete(key);
            }
        }
        Ok(())
    }
}

/// Requires that the function, the alias, the authorizer and the secret of a domain exist.
fn require_targets(domain: &Domain, change: &mut Change) {
    let space = domain.space.as_str();
    let id = domain.function_id.as_str();
    let unknown = |field, value: &str, expected| {
        Error::from(DomainError::UnknownTarget {
            field,
            value: value.to_owned(),
            expected,
        })
    };
    let function = "a function that is registered in the space";
    change.require(
        Function::key_of(space, id),
        unknown("functionId", id, function),
    );
    if let Some(alias) = &domain.alias {
        let key = Alias::key_of(space, &Alias::id_of(id, alias.as_str()));
        change.require(
            key,
            unknown("alias", alias.as_str(), "an alias of the function"),
        );
    }
    if let Some(id) = domain.authorizer_id.as_ref().map(FunctionId::as_str) {
        change.require(
            Function::key_of(space, id),
            unknown("authorizerId", id, function),
        );
    }
    if let Some(required) = &domain.basic_auth {
        let name = required.secret.as_str();
        let unknown = Error::UnknownSecret {
            field: "basicAuth.secret".to_owned(),
            name: name.to_owned(),
        };
        change.require(SecretRecord::key_of(space, name), unknown);
    }
}

/// Requires that a redirect leads to a domain of its own space that serves requests, which also rules out loops.
async fn require_redirect_target(
    catalog: &Catalog,
    domain: &Domain,
    change: &mut Change,
) -> Result<(), Error> {
    let Some(name) = &domain.redirect_to else {
        return Ok(());
    };
    let key = Domain::key_of(domain.space.as_str(), name.as_str());
    let entry = catalog.store.get(&key).await?;
    let target = entry
        .as_ref()
        .and_then(|entry| entry.decode::<Domain>().ok());
    if target.is_none_or(|target| target.redirect_to.is_some()) {
        return Err(Error::from(DomainError::UnknownTarget {
            field: "redirectTo",
            value: name.to_string(),
            expected: "a domain of the space that is not a redirect",
        }));
    }
    change.require_unchanged(key, entry.as_ref());
    Ok(())
}

/// Reads the domains of a space, and makes `change` conflict with any new or changed domain.
async fn read_guarded(
    catalog: &Catalog,
    space: &str,
    change: &mut Change,
) -> Result<Vec<Versioned<Domain>>, Error> {
    let key = guards::serves(space);
    let guard = catalog.store.get(&key).await?;
    change.require_unchanged(key, guard.as_ref());
    if guard.is_none() {
        return Ok(Vec::new());
    }
    catalog.list_stored::<Domain>(space).await
}

/// Lists the domains whose password is in a secret, as `domain NAME`.
pub(crate) async fn using_secret(
    catalog: &Catalog,
    (space, name): (&str, &str),
    change: &mut Change,
) -> Result<Vec<String>, Error> {
    let domains = read_guarded(catalog, space, change).await?;
    let users = domains
        .iter()
        .filter(|stored| stored.record.references().contains(&name));
    Ok(users
        .map(|stored| format!("domain {}", stored.record.name))
        .collect())
}

impl Secrets<'_> {
    /// Lists the domains whose password is in a secret, according to this node's registry.
    pub fn domains_using(self, secret: &SecretRecord) -> Vec<DomainName> {
        let registry = self.catalog.registry.load();
        registry
            .table::<Domain>()
            .naming(secret.space.as_str(), secret.name.as_str())
            .into_iter()
            .map(|stored| stored.record.name.clone())
            .collect()
    }

    /// Decrypts a domain's password from this node's registry. Returns `None` if the secret is missing or unreadable.
    pub async fn open_password(self, space: &Space, name: &SecretName) -> Option<Plaintext> {
        let secret = {
            let registry = self.catalog.registry.load();
            let known = registry.table::<SecretRecord>();
            known.get(space.as_str(), name.as_str())?.clone().record
        };
        let key = secret.key();
        let opened = self
            .catalog
            .vault
            .open_record(&key, &secret.sealed()?)
            .await;
        opened
            .inspect_err(|error| tracing::warn!(%space, secret = %name, %error, "password of a domain cannot be decrypted"))
            .ok()
    }
}

/// Requires that no domain names a function, or this alias of it.
pub(crate) async fn require_no_domain(
    catalog: &Catalog,
    (space, id): (&str, &str),
    alias: Option<&str>,
    change: &mut Change,
) -> Result<(), Error> {
    for stored in read_guarded(catalog, space, change).await? {
        let domain = &*stored.record;
        let is_target = domain.function_id.as_str() == id;
        let is_authorizer = domain.authorizer_id.as_ref().map(FunctionId::as_str) == Some(id);
        let why = |what: &str| {
            format!(
                "{what} cannot be deleted because domain {} uses it.",
                domain.name
            )
        };
        match (alias, &domain.alias) {
            (None, _) if is_target || is_authorizer => {
                return Err(Error::in_use::<Function>(why(&format!("Function {id}"))));
            }
            (Some(alias), Some(named)) if is_target && named.as_str() == alias => {
                return Err(Error::in_use::<Alias>(why("Alias")));
            }
            _ => {}
        }
    }
    Ok(())
}

fn refuse_reserved_host(catalog: &Catalog, host: &str) -> Result<(), DomainError> {
    let peers = catalog.cluster.peer_hosts();
    let mut reserved = catalog.access.domains.reserved.iter();
    let purpose = match reserved.find(|(reserved, _)| pattern::matches(reserved, host)) {
        Some((_, purpose)) => *purpose,
        None if peers.iter().any(|peer| peer.eq_ignore_ascii_case(host)) => NODE_NAME,
        None if hosted::label(host).is_some() => "Event Gateway's hosted domains",
        None => return Ok(()),
    };
    let host = host.to_owned();
    Err(DomainError::Reserved { host, purpose })
}

/// Claims a host for a space. A space that already owns the host needs no permission to add paths.
async fn claim_host(
    catalog: &Catalog,
    space: &Space,
    host: &str,
    change: &mut Change,
) -> Result<(), Error> {
    let key = format!("{HOSTS_PREFIX}{host}");
    let entry = catalog.store.get(&key).await?;
    let claim = entry
        .as_ref()
        .map(store::Entry::decode::<HostClaim>)
        .transpose();
    let owner = claim
        .map_err(|_| store::Error::damaged(&key))?
        .map(|claim| claim.space);
    if owner.as_ref() != Some(space) {
        require_allowed_host(catalog, space, host, change).await?;
        // An import can bring a claim without its domains.
        if let Some(owner) = owner
            && count_on_host(catalog, owner.as_str(), host).await? > 0
        {
            return Err(DomainError::Taken(host.to_owned()).into());
        }
    }
    change.require_unchanged(key.clone(), entry.as_ref());
    let space = space.clone();
    change.put(key, encode(&HostClaim { space }));
    Ok(())
}

async fn require_allowed_host(
    catalog: &Catalog,
    space: &Space,
    host: &str,
    change: &mut Change,
) -> Result<(), Error> {
    if catalog.has_admin_rights() {
        return Ok(());
    }
    let key = format!("{}{space}", accounts::records::space::PREFIX);
    let entry = catalog.store.get(&key).await?;
    let mut allowed = match &entry {
        Some(entry) => {
            entry
                .decode::<SpaceSettings>()
                .map_err(|_| store::Error::damaged(&key))?
                .domains
        }
        None => Vec::new(),
    };
    if allowed
        .iter()
        .any(|allowed| pattern::matches(allowed, host))
    {
        change.require_unchanged(key, entry.as_ref());
        return Ok(());
    }
    allowed.push(host.to_owned());
    Err(Error::from(DomainError::NotAllowed {
        host: host.to_owned(),
        space: space.clone(),
        with_host: allowed.join(","),
    }))
}

/// The number of domains that a space has with a host.
async fn count_on_host(catalog: &Catalog, space: &str, host: &str) -> Result<usize, Error> {
    let key = Domain::key_of(space, host);
    let whole = catalog.store.get(&key).await?;
    let prefix = format!("{key}/");
    Ok(usize::from(whole.is_some()) + catalog.store.count(&prefix).await?)
}
