//! Keeps the live release's `basicAuth`, `jwt` and authorizers where the target of a rollback lacks them.
//!
//! They become part of the new release, so that a further rollback keeps them too, and only a deploy removes them.

use std::collections::BTreeSet;

use protocol::application::{Release, ReleasedFunction};
use protocol::{Domain, DomainName, FunctionId, Record, Subscription};

use crate::plan::Trigger;
use crate::protection::serving;

/// Adds the guards of `live` to `target`. Returns a note for each domain and route that keeps one.
pub(crate) fn keep(live: &Release, target: &mut Release) -> Vec<String> {
    let own_authorizers = authorizers(target);
    keep_guarded_paths(live, target);
    let mut kept = Vec::new();
    for (id, function) in &mut target.functions {
        let live_function = live.functions.get(id);
        for domain in function
            .domains
            .iter_mut()
            .filter(|domain| domain.redirect_to.is_none())
        {
            if let Some(current) = live_domain(live, live_function, &domain.name)
                && keep_domain_guards(domain, current)
            {
                kept.push(format!("domain {}", domain.name));
            }
        }
        for route in function
            .subscriptions
            .iter_mut()
            .filter(|route| route.is_http())
        {
            if let Some(current) = live_route(live, live_function, route)
                && keep_route_guards(route, current)
            {
                kept.push(format!("subscription {}", route.label()));
            }
        }
    }
    for id in authorizers(target).difference(&own_authorizers) {
        // A function that also serves requests is rolled back, because that is what the user asked for.
        if !target.functions.get(id).is_some_and(has_triggers) {
            keep_function(live, target, id);
        }
    }
    let notes = kept.into_iter();
    notes
        .map(|record| {
            format!(
                "{record} keeps the authentication of the live release; only a deploy removes it"
            )
        })
        .collect()
}

/// Keeps each guarded path that is a domain only in `live`, because its requests would move to the domain above it. The
/// path gets that domain's function, and its guards in the next step.
fn keep_guarded_paths(live: &Release, target: &mut Release) {
    for guarded in domains(live).filter(|domain| domain.is_guarded()) {
        let Some(above) = serving(domains(target), &guarded.name) else {
            continue;
        };
        let mut path = Domain {
            name: guarded.name.clone(),
            ..above.clone()
        };
        if above.is_public(guarded.name.prefix()) {
            (path.jwt, path.basic_auth, path.authorizer_id) = (None, None, None);
        }
        path.public
            .retain(|public| guarded.name.covers(public.as_str()));
        if above.name != guarded.name
            && lacks_only(domain_guards(&path), domain_guards(guarded))
            && let Some(function) = target.functions.get_mut(&path.function_id)
        {
            function.domains.push(path);
        }
    }
}

/// The live domain that protects what `name` would serve: the one that gets its requests now, or else, for a name that has
/// been changed since, another domain of the function.
fn live_domain<'a>(
    live: &'a Release,
    function: Option<&'a ReleasedFunction>,
    name: &DomainName,
) -> Option<&'a Domain> {
    if let Some(domain) = serving(domains(live), name) {
        return (domain.name == *name || !domain.is_public(name.prefix())).then_some(domain);
    }
    function?.domains.iter().find(|domain| domain.is_guarded())
}

/// Like [`live_domain`]. The routes of a function can differ, so another one counts only if all are guarded.
fn live_route<'a>(
    live: &'a Release,
    function: Option<&'a ReleasedFunction>,
    route: &Subscription,
) -> Option<&'a Subscription> {
    let mut all = live
        .functions
        .values()
        .flat_map(|function| &function.subscriptions);
    all.find(|current| current.id() == route.id()).or_else(|| {
        let mut routes = function?
            .subscriptions
            .iter()
            .filter(|route| route.is_http());
        let is_guarded = routes
            .clone()
            .all(|route| route_guards(route).contains(&true));
        routes.next().filter(|_| is_guarded)
    })
}

fn keep_domain_guards(domain: &mut Domain, live: &Domain) -> bool {
    if !lacks_only(domain_guards(domain), domain_guards(live)) {
        return false;
    }
    // A password and a token cannot share the Authorization header, so the live pair stays together.
    if live.basic_auth.is_some() || domain.jwt.is_none() {
        domain.jwt.clone_from(&live.jwt);
    }
    domain.basic_auth = domain.basic_auth.take().or_else(|| live.basic_auth.clone());
    domain.authorizer_id = domain
        .authorizer_id
        .take()
        .or_else(|| live.authorizer_id.clone());
    let public = live
        .public
        .iter()
        .filter(|path| domain.name.covers(path.as_str()));
    domain.public = public.cloned().collect();
    true
}

fn keep_route_guards(route: &mut Subscription, live: &Subscription) -> bool {
    if !lacks_only(route_guards(route), route_guards(live)) {
        return false;
    }
    route.jwt = route.jwt.take().or_else(|| live.jwt.clone());
    route.authorizer_id = route
        .authorizer_id
        .take()
        .or_else(|| live.authorizer_id.clone());
    true
}

/// Whether the target lacks some kind of guard, and has no other kind in its place.
fn lacks_only<const N: usize>(target: [bool; N], live: [bool; N]) -> bool {
    target != live
        && target
            .into_iter()
            .zip(live)
            .all(|(target, live)| live || !target)
}

fn domain_guards(domain: &Domain) -> [bool; 3] {
    [
        domain.basic_auth.is_some(),
        domain.jwt.is_some(),
        domain.authorizer_id.is_some(),
    ]
}

fn route_guards(route: &Subscription) -> [bool; 2] {
    [route.jwt.is_some(), route.authorizer_id.is_some()]
}

/// Copies a live function without its triggers, and the functions that it needs and that `target` lacks.
fn keep_function(live: &Release, target: &mut Release, id: &FunctionId) {
    let Some(function) = live.functions.get(id) else {
        return;
    };
    let copy = ReleasedFunction {
        domains: Vec::new(),
        subscriptions: Vec::new(),
        schedules: Vec::new(),
        ..function.clone()
    };
    target.functions.insert(id.clone(), copy);
    for needed in &function.record.needs {
        if !target.functions.contains_key(needed) {
            keep_function(live, target, needed);
        }
    }
}

fn has_triggers(function: &ReleasedFunction) -> bool {
    !(function.domains.is_empty()
        && function.subscriptions.is_empty()
        && function.schedules.is_empty())
}

fn domains(release: &Release) -> impl Iterator<Item = &Domain> {
    release
        .functions
        .values()
        .flat_map(|function| &function.domains)
}

fn authorizers(release: &Release) -> BTreeSet<FunctionId> {
    let routes = release
        .functions
        .values()
        .flat_map(|function| &function.subscriptions);
    let of_routes = routes.map(|route| route.authorizer_id.clone());
    let of_domains = domains(release).map(|domain| domain.authorizer_id.clone());
    of_domains.chain(of_routes).flatten().collect()
}
