//! Finds the domains and routes whose authentication a release weakens.

use std::collections::BTreeSet;
use std::sync::Arc;

use catalog::{Catalog, Error, Versioned};
use protocol::application::{RecordChange, Release};
use protocol::{Domain, DomainName, JwtRequirement, Record, Subscription};

use crate::plan::Trigger;

/// Describes what the stored records lose in `staged`, to which `release` has been applied.
pub(crate) async fn losses(
    stored: &Catalog,
    staged: &Catalog,
    release: &Release,
) -> Result<Vec<String>, Error> {
    let space = release.space.as_str();
    let mut found = Vec::new();
    let names = changed_names::<Domain>(&release.changes);
    if !names.is_empty() {
        let before = list_domains(stored, space).await?;
        let after = list_domains(staged, space).await?;
        for name in names.iter().filter_map(|name| name.parse().ok()) {
            // Adding or deleting a path moves its requests between two domains of the host.
            if let (Some(before), Some(after)) = (serving(&before, &name), serving(&after, &name)) {
                let losses = domain_losses(&name, before, after);
                found.extend(describe::<Domain>(name.as_str(), losses));
            }
        }
    }
    let labels = changed_names::<Subscription>(&release.changes);
    for wanted in release.functions.values().flat_map(Subscription::wanted) {
        let label = wanted.label();
        if !labels.contains(label.as_str()) {
            continue;
        }
        let id = wanted.id().to_string();
        if let Some(before) = stored.read::<Subscription>(space, &id).await?
            && let Some(after) = staged.read::<Subscription>(space, &id).await?
        {
            let mut losses = jwt_losses(before.jwt.as_deref(), after.jwt.as_deref());
            if before.authorizer_id.is_some() && after.authorizer_id.is_none() {
                losses.push("loses its authorizerId".to_owned());
            }
            found.extend(describe::<Subscription>(&label, losses));
        }
    }
    Ok(found)
}

fn changed_names<R: Trigger>(changes: &[RecordChange]) -> BTreeSet<&str> {
    let of_kind = changes.iter().filter(|change| change.kind == R::KIND);
    of_kind.map(|change| change.name.as_str()).collect()
}

/// Skips damaged records, which may belong to another application and must not block this release.
async fn list_domains(catalog: &Catalog, space: &str) -> Result<Vec<Domain>, Error> {
    let listing = catalog.store().list(&Domain::prefix_of(space)).await?;
    let domains = listing.entries.iter().filter_map(Versioned::<Domain>::read);
    Ok(domains
        .map(|stored| Arc::unwrap_or_clone(stored.record))
        .collect())
}

/// Finds the domain that passes the requests for `name` to a function. A redirect passes none.
pub(crate) fn serving<'a>(
    domains: impl IntoIterator<Item = &'a Domain>,
    name: &DomainName,
) -> Option<&'a Domain> {
    let domain = domains
        .into_iter()
        .filter(|domain| domain.name.host() == name.host() && domain.covers(name.prefix()))
        .max_by_key(|domain| domain.name.prefix().len())?;
    domain.redirect_to.is_none().then_some(domain)
}

fn domain_losses(name: &DomainName, before: &Domain, after: &Domain) -> Vec<String> {
    if !before.is_guarded() || before.is_public(name.prefix()) {
        return Vec::new();
    }
    let mut losses = jwt_losses(before.jwt.as_ref(), after.jwt.as_ref());
    if before.basic_auth.is_some() && after.basic_auth.is_none() {
        losses.push("loses its basicAuth".to_owned());
    }
    if before.authorizer_id.is_some() && after.authorizer_id.is_none() {
        losses.push("loses its authorizerId".to_owned());
    }
    for path in &after.public {
        let overlaps = name.covers(path.as_str()) || path.covers(name.prefix());
        if overlaps && !before.is_public(path.as_str()) {
            losses.push(format!("gets the public path {path}"));
        }
    }
    losses
}

fn jwt_losses(before: Option<&JwtRequirement>, after: Option<&JwtRequirement>) -> Vec<String> {
    let (before, after) = match (before, after) {
        (None, _) => return Vec::new(),
        (Some(_), None) => return vec!["loses its jwt".to_owned()],
        (Some(before), Some(after)) => (before, after),
    };
    let mut losses = Vec::new();
    for (name, value) in &before.claims {
        if after.claims.get(name) != Some(value) {
            losses.push(format!("no longer requires the claim {name} = {value}"));
        }
    }
    for scope in &before.scopes {
        if !after.scopes.contains(scope) {
            losses.push(format!("no longer requires the scope {scope}"));
        }
    }
    for origin in &after.origins {
        if !before.origins.contains(origin) {
            losses.push(format!("allows credentials from the origin {origin}"));
        }
    }
    losses
}

fn describe<R: Trigger>(name: &str, losses: Vec<String>) -> Vec<String> {
    let kind = R::KIND;
    losses
        .into_iter()
        .map(|loss| {
            format!("{kind} {name} {loss}, so it will accept requests that it used to reject")
        })
        .collect()
}
