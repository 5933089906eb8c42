//! Rejects guards, filters and references to secrets that would have no effect where they stand. Releases and records that are
//! already stored are not checked, so that rollbacks and restores keep working.

use std::collections::BTreeSet;

use gateway_core::{Error, GatewayState};
use protocol::application::{ApplicationSpec, FunctionSpec, ReleasedFunction};
use protocol::{Function, Record, SecretRecord, Space, Subscription};

/// A `${NAME}` in a plain string.
struct Reference {
    field: String,
    name: String,
}

pub(crate) async fn check_function(
    shared: &GatewayState,
    function: &Function,
) -> Result<(), Error> {
    let references = references(function);
    Box::pin(check_references(
        shared,
        &function.space,
        &references,
        BTreeSet::new(),
    ))
    .await
}

pub(crate) fn check_subscription(subscription: &Subscription) -> Result<(), String> {
    if subscription.filter.is_none() || !(subscription.is_http() || subscription.event.is_invoke())
    {
        return Ok(());
    }
    Err(format!(
        "filter is set for the event {}, expected none: it applies only to queued events, so the function would get every request",
        subscription.event.as_str()
    ))
}

/// Passes an application whose records are invalid, because its release reports that.
pub(crate) async fn check_application(
    shared: &GatewayState,
    spec: &ApplicationSpec,
    space: &Space,
) -> Result<(), Error> {
    let mut found = Vec::new();
    for (id, released) in spec.records(space).unwrap_or_default() {
        check_guards(&spec.functions[&id], &released).map_err(|(field, why)| {
            let field = format!("functions.{id}.{field}");
            Error::invalid_field(&field, format!("{field} {why}"))
        })?;
        for subscription in &released.subscriptions {
            check_subscription(subscription).map_err(|why| {
                let field = format!("functions.{id}.subscriptions");
                Error::invalid_field(&field, format!("{field}: {why}"))
            })?;
        }
        found.extend(
            references(&released.record)
                .into_iter()
                .map(|reference| Reference {
                    field: format!("functions.{id}.function.{}", reference.field),
                    ..reference
                }),
        );
        // This record repeats the function's variables, but those come first.
        let of_command = released.command_record().map(|record| references(&record));
        found.extend(of_command.into_iter().flatten().map(|reference| Reference {
            field: format!("functions.{id}.release"),
            ..reference
        }));
    }
    let declared = spec.secrets.keys().map(ToString::to_string).collect();
    check_references(shared, space, &found, declared).await
}

/// Finds a guard of a function that one of its routes lacks, and that route.
pub(crate) fn unguarded_route<'a>(
    sent: &FunctionSpec,
    released: &'a ReleasedFunction,
) -> Option<(&'static str, &'a Subscription)> {
    routes(released).find_map(|route| {
        if sent.jwt.is_some() && route.jwt.is_none() {
            return Some(("jwt", route));
        }
        (sent.authorizer_id.is_some() && route.authorizer_id.is_none())
            .then_some(("authorizerId", route))
    })
}

fn routes(released: &ReleasedFunction) -> impl Iterator<Item = &Subscription> {
    released
        .subscriptions
        .iter()
        .filter(|subscription| subscription.is_http())
}

/// A function's guards apply to its domains. Without domains, they may only repeat the guards of its routes. The error has the
/// field and what is wrong with it.
fn check_guards(
    sent: &FunctionSpec,
    released: &ReleasedFunction,
) -> Result<(), (&'static str, String)> {
    if !sent.domains.is_empty() {
        return Ok(());
    }
    if let Some((field, route)) = unguarded_route(sent, released) {
        let why = format!(
            "guards only domains, so the route {} would be open, expected it on each subscription",
            route.path
        );
        return Err((field, why));
    }
    let field = match (&sent.jwt, &sent.authorizer_id) {
        (Some(_), _) => "jwt",
        (None, Some(_)) => "authorizerId",
        (None, None) => return Ok(()),
    };
    if routes(released).next().is_none() {
        let why = "is set, expected a domain or a route to protect";
        return Err((field, why.to_owned()));
    }
    Ok(())
}

/// Leaves out the names of the function's own variables, which its program may expand by itself.
fn references(function: &Function) -> Vec<Reference> {
    let fields = function.unexpanded_references();
    let mut found = Vec::new();
    for (field, text) in function.texts() {
        if !fields.iter().any(|(unexpanded, _)| *unexpanded == field) {
            continue;
        }
        let starts = text.as_str().split("${").skip(1);
        for (inner, _) in starts.filter_map(|rest| rest.split_once('}')) {
            let name = inner.trim_suffix("|url");
            if !has_variable(function, name) {
                found.push(Reference {
                    field: field.to_string(),
                    name: name.to_owned(),
                });
            }
        }
    }
    found
}

/// A variable that refers to its own name does not count, because nothing could expand it.
fn has_variable(function: &Function, name: &str) -> bool {
    let own = function.env().and_then(|env| env.get(name));
    own.is_some_and(|text| text.is_template() || !text.as_str().contains(&format!("${{{name}")))
        || function
            .secrets()
            .iter()
            .any(|secret| secret.env.as_deref() == Some(name))
}

/// Rejects the first reference that names a secret of the space, or one in `secrets`.
async fn check_references(
    shared: &GatewayState,
    space: &Space,
    references: &[Reference],
    mut secrets: BTreeSet<String>,
) -> Result<(), Error> {
    if references.is_empty() {
        return Ok(());
    }
    let prefix = SecretRecord::prefix_of(space.as_str());
    let listing = shared.catalog().store().list(&prefix).await;
    let entries = listing.map_err(catalog::Error::from)?.entries;
    let stored = entries
        .iter()
        .filter_map(|entry| entry.key.strip_prefix(&prefix));
    secrets.extend(stored.map(str::to_owned));
    match references
        .iter()
        .find(|reference| secrets.contains(&reference.name))
    {
        None => Ok(()),
        Some(Reference { field, name }) => Err(Error::invalid_field(
            field,
            format!(
                "{field} is a plain string with ${{{name}}}, so the program would get that text instead of the secret {name}, \
             expected a template; in a template, $$ is a literal dollar sign"
            ),
        )),
    }
}
