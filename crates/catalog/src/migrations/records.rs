//! The migrations, as functions on the JSON of one record.
//!
//! They edit the JSON, so that unknown fields stay, and write explicit values, so that nodes of the previous version read
//! the same meaning. They leave a record alone if they cannot read it.

use std::collections::BTreeSet;

use accounts::records::space;
use protocol::application::{Application, Release, live_alias};
use protocol::domain::restriction::{PLACEHOLDER_ISSUER, Restricted};
use protocol::function::Provider;
use protocol::{
    Domain, Function, PublishedVersion, Record, Space, Subscription, TrustRule, VolumeName,
};
use serde::Deserialize;
use serde_json::Value;

/// The kinds of records that have migrations. Releases come first, because a rollback copies their records to the others.
pub(super) const PREFIXES: [&str; 7] = [
    Release::PREFIX,
    Application::PREFIX,
    space::PREFIX,
    Domain::PREFIX,
    Subscription::PREFIX,
    Function::PREFIX,
    PublishedVersion::PREFIX,
];

/// The shared volumes that a function mounts as the host's root. Their files have one set of owners, so no other function
/// that mounts them can get a user namespace.
#[derive(Debug, Default)]
pub(super) struct HostRootVolumes(BTreeSet<(Space, VolumeName)>);

impl HostRootVolumes {
    /// Finds them among all functions and versions.
    pub(super) fn of(mut functions: Vec<Function>) -> Self {
        functions.retain(|function| !function.has_user_namespace());
        let mut volumes = Self::default();
        // A function that stays the host's root passes that on through its other shared volumes.
        loop {
            let is_root = |function: &mut Function| volumes.needs_host_root(function);
            let found: Vec<_> = functions.extract_if(.., is_root).collect();
            if found.is_empty() {
                return volumes;
            }
            volumes.0.extend(found.iter().flat_map(shared_volumes));
        }
    }

    fn needs_host_root(&self, function: &Function) -> bool {
        function.disables_user_namespace()
            || function.host_capability().is_some()
            || shared_volumes(function).any(|volume| self.0.contains(&volume))
    }
}

/// Applies all migrations to the record with this key.
pub(super) fn migrate(key: &str, record: &mut Value, volumes: &HostRootVolumes) {
    match prefix_of(key) {
        Release::PREFIX => migrate_release(record, volumes),
        Application::PREFIX => list_live_release(record),
        space::PREFIX => limit_trust_rules(record),
        Domain::PREFIX => {
            remove_placeholder::<Domain>(record);
            fill_domain_defaults(record);
        }
        Subscription::PREFIX => migrate_subscription(record),
        Function::PREFIX => migrate_function(record, volumes),
        PublishedVersion::PREFIX => {
            if let Some(function) = record.get_mut("function") {
                migrate_function(function, volumes);
            }
        }
        _ => {}
    }
}

/// The function in the record of a function or version.
pub(super) fn function_in(key: &str, record: &Value) -> Option<Function> {
    match prefix_of(key) {
        Function::PREFIX => Function::deserialize(record).ok(),
        PublishedVersion::PREFIX => Function::deserialize(&record["function"]).ok(),
        _ => None,
    }
}

/// Sets a field unless it has a value, and creates the objects on its path.
pub(super) fn fill(record: &mut Value, path: &[&str], value: impl Into<Value>) {
    let mut field = record;
    for name in path {
        if !field.is_object() && !field.is_null() {
            return;
        }
        field = &mut field[*name];
    }
    if field.is_null() {
        *field = value.into();
    }
}

/// A release's domains get no defaults: an absent field there means that a deploy keeps the stored domain's value.
fn migrate_release(release: &mut Value, volumes: &HostRootVolumes) {
    let Some(Value::Object(functions)) = release.get_mut("functions") else {
        return;
    };
    for function in functions.values_mut() {
        if let Some(record) = function.get_mut("record") {
            migrate_function(record, volumes);
        }
        items(function, "domains").for_each(remove_placeholder::<Domain>);
        items(function, "subscriptions").for_each(migrate_subscription);
    }
}

fn migrate_function(record: &mut Value, volumes: &HostRootVolumes) {
    let Ok(function) = Function::deserialize(&*record) else {
        return;
    };
    if matches!(function.provider, Provider::Container(_)) {
        let has_user_namespace = !volumes.needs_host_root(&function);
        fill(record, &["sandbox", "userNamespace"], has_user_namespace);
        fill(record, &["sandbox", "shortNames"], true);
    }
    if function.contract().is_some() {
        fill(record, &["delivery", "hopsMax"], 1000);
    }
    // These two keep their old meaning: a retry repeats side effects, and freezing stops work between calls.
    if function.has_attempts() {
        fill(record, &["delivery", "retryInWorkflows"], false);
    }
    if function.freezes_by_default() {
        fill(record, &["scaling", "freeze"], false);
    }
}

fn migrate_subscription(record: &mut Value) {
    remove_placeholder::<Subscription>(record);
    // This keeps the old meaning, since nobody may be watching the subscriber's dead letters.
    if Subscription::deserialize(&*record).is_ok_and(|subscription| subscription.has_backlog()) {
        fill(record, &["delivery", "whenFull"], "refuse");
    }
}

fn fill_domain_defaults(record: &mut Value) {
    let Ok(domain) = Domain::deserialize(&*record) else {
        return;
    };
    // Deploys wrote `true` into the domains that predate `debugHeaders`. Those also predate the other two fields.
    let is_deployed = domain.alias == Some(live_alias());
    if is_deployed
        && (domain.buffer.is_none() || domain.timeout_scope.is_none())
        && let Some(debug_headers) = record.get_mut("debugHeaders")
    {
        *debug_headers = false.into();
    }
    fill(record, &["debugHeaders"], false);
    fill(record, &["buffer"], true);
    fill(record, &["timeoutScope"], "headers");
}

/// Moves `effectiveJwt` back to `jwt`. A record with unmet restrictions keeps its placeholder, and stays closed.
fn remove_placeholder<R: Record + Restricted>(record: &mut Value) {
    if record["jwt"]["issuer"] == PLACEHOLDER_ISSUER
        && let Ok(restricted) = R::deserialize(&*record)
        && restricted.unmet().is_empty()
        && let Some(fields) = record.as_object_mut()
    {
        fields.remove("jwt");
        if let Some(jwt) = fields.remove("effectiveJwt") {
            fields.insert("jwt".to_owned(), jwt);
        }
        fields.insert("requires".to_owned(), restricted.restrictions().into());
    }
}

/// Gives the rules in `trustRules` the default triggers, and moves them to the list that nodes read.
fn limit_trust_rules(settings: &mut Value) {
    let Some(fields) = settings.as_object_mut() else {
        return;
    };
    let Some(Value::Array(mut rules)) = fields.get("trustRules").cloned() else {
        return;
    };
    for record in &mut rules {
        let Ok(mut rule) = TrustRule::deserialize(&*record) else {
            return;
        };
        rule.apply_default_triggers();
        fill(record, &["triggers"], rule.triggers);
    }
    if let Some(Value::Array(restricted)) = fields.get("restrictedTrustRules") {
        rules.extend_from_slice(restricted);
    }
    fields.remove("trustRules");
    fields.insert("restrictedTrustRules".to_owned(), rules.into());
}

/// Adds the live release to an application's `releases`.
fn list_live_release(application: &mut Value) {
    if let Some(live) = application["live"].as_u64()
        && let Some(versions) = application.get("functions").cloned()
    {
        fill(application, &["releases", &live.to_string()], versions);
    }
}

fn shared_volumes(function: &Function) -> impl Iterator<Item = (Space, VolumeName)> {
    let shared = function.volumes.iter().filter(|(_, volume)| volume.shared);
    shared.map(|(name, _)| (function.space.clone(), name.clone()))
}

fn items<'a>(record: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> {
    let list = record.get_mut(field).and_then(Value::as_array_mut);
    list.into_iter().flatten()
}

/// The first segment of a key, with its slash.
fn prefix_of(key: &str) -> &str {
    key.split_inclusive('/').next().unwrap_or(key)
}
