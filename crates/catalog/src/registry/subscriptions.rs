//! The subscriptions this node knows, indexed for the three ways an event finds them: by method and path, by name and path, and by
//! the function that is called.
//!
//! A *group* is the unit of a lookup: the `http` subscriptions of a space and method, or those of a space and event. A change
//! rebuilds its group; all other groups are shared with the previous index. Typed subscriptions are in the same groups: a sync
//! one to `http.request` is in a group of `http`, and any other is in the group of its event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use protocol::path::Params;
use protocol::subscription::{EventType, Method, Mode};
use protocol::{FunctionId, PathTree, Space, Subscription, SubscriptionId};
use serde::Deserialize;
use store::{Entry, Revision};

use super::SpaceScope;
use super::space_map::SpaceMap;
use crate::persistent_map::PersistentMap;
use crate::{Index, Versioned};

#[cfg(test)]
mod tests;

/// The subscriptions this node knows, as of a revision of the store.
#[derive(Debug, Clone, Default)]
pub struct Subscriptions {
    /// The store revision that it was built from.
    pub revision: Revision,
    /// By space and key prefix.
    groups: SpaceMap<Arc<Group>>,
    /// The number of subscriptions per space.
    counts: PersistentMap<Space, usize>,
    /// The number of subscriptions that require a JWT, or a restriction that this version cannot enforce.
    jwt_routes: usize,
    http: PersistentMap<Method, Spaces>,
    events: PersistentMap<Arc<str>, Spaces>,
    /// Wildcard subscriptions, keyed by the text before the `*`.
    patterns: PersistentMap<Arc<str>, Spaces>,
}

/// The groups of one method, event or pattern.
type Spaces = Arc<BTreeMap<Space, Arc<Group>>>;

/// A subscription with its revisions.
#[derive(Debug, Clone, PartialEq)]
pub struct Subscribed {
    /// The record.
    pub subscription: Arc<Subscription>,
    /// The revision of its last change.
    pub revision: Revision,
    /// The revision at which it was created.
    pub created: Revision,
}

/// The subscription that a request goes to.
#[derive(Debug, Clone)]
pub struct Matched<'a> {
    /// The subscription. One with the path `/` has no parameters at all, rather than an empty set.
    pub subscription: &'a Arc<Subscription>,
    /// The parameters, as written in the request's path.
    pub params: Params<'a>,
}

/// Parses a stored subscription. Unreadable subscriptions receive no events.
pub(super) fn read_subscription(entry: &Entry) -> Option<Arc<Subscribed>> {
    let stored = Versioned::<Subscription>::read(entry)?;
    Some(Arc::new(Subscribed {
        subscription: stored.record,
        revision: stored.revision,
        created: created_at(entry),
    }))
}

/// The revision at which a subscription was created.
pub(crate) fn created_at(entry: &Entry) -> Revision {
    /// The field of a record that no API shows.
    #[derive(Deserialize)]
    struct Hidden {
        created: Option<Revision>,
    }

    let hidden = entry.decode::<Hidden>().ok();
    let created = hidden.and_then(|hidden| hidden.created);
    created.unwrap_or(entry.revision)
}

impl Index<Subscription> for Subscriptions {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn find(&self, space: &str, id: &str) -> Option<Versioned<Subscription>> {
        let found = self.get(&space.parse().ok()?, &SubscriptionId::from_url(id));
        found.map(|found| found.stored())
    }

    fn in_space(&self, space: &str) -> Vec<Versioned<Subscription>> {
        let Ok(space) = space.parse() else {
            return Vec::new();
        };
        self.of_space(&space).map(|found| found.stored()).collect()
    }
}

#[derive(Debug)]
struct Group {
    /// Sorted by ID.
    subscriptions: Vec<Arc<Subscribed>>,
    routes: Routes,
}

#[derive(Debug)]
enum Routes {
    /// The paths of a method.
    Tree(PathTree<Arc<Subscribed>>),
    /// The paths of an event.
    Event {
        /// Subscriptions whose events are queued, by path; the oldest of a path first.
        paths: HashMap<Box<str>, Vec<Arc<Subscribed>>>,
        /// Synchronous subscriptions, whose functions respond to the request.
        sync: HashMap<Method, PathTree<Arc<Subscribed>>>,
    },
}

/// Which group a subscription is in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupKey {
    space: Space,
    /// The event, with a comma after it, or `http,METHOD,`.
    prefix: Arc<str>,
}

impl Subscriptions {
    /// Finds the subscription for an `http` request. If the scope has several spaces, the oldest subscription whose path
    /// matches is taken.
    pub fn http_route<'a>(
        &'a self,
        scope: impl Into<SpaceScope<'a>>,
        method: &str,
        escaped_path: &'a str,
    ) -> Option<Matched<'a>> {
        let method = Method::from_name(method)?;
        oldest(self.http.get(&method)?, scope.into(), method, escaped_path)
    }

    /// The subscription for an `http` request in each space that has one.
    pub fn http_routes<'a>(
        &'a self,
        method: &str,
        escaped_path: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Subscription>> {
        let trees = Method::from_name(method).and_then(|method| {
            let groups = self.http.get(&method)?.values();
            Some(groups.filter_map(move |group| group.tree(method)))
        });
        let matches = trees
            .into_iter()
            .flatten()
            .filter_map(move |tree| tree.resolve(escaped_path));
        matches.map(|(subscribed, _)| &subscribed.subscription)
    }

    /// Finds the synchronous typed subscription for a custom event. Searches like [`Subscriptions::http_route`].
    pub fn sync_route<'a>(
        &'a self,
        scope: impl Into<SpaceScope<'a>>,
        event: &str,
        method: &str,
        escaped_path: &'a str,
    ) -> Option<Matched<'a>> {
        let spaces = self.events.get(event)?;
        oldest(
            spaces,
            scope.into(),
            Method::from_name(method)?,
            escaped_path,
        )
    }

    /// Whether any route requires a JWT.
    pub fn has_jwt_routes(&self) -> bool {
        self.jwt_routes > 0
    }

    /// Whether any space has a subscription to an event by its name; plain requests do not count.
    pub fn knows(&self, event: &str) -> bool {
        self.events.contains_key(event)
    }

    /// Whether an event of this name can have subscribers, by its name or by a pattern. Much cheaper than looking for them.
    pub fn may_match(&self, event: &str) -> bool {
        !self.patterns.is_empty() || self.knows(event)
    }

    /// The typed subscriptions for which an event is queued. Their filters are not applied.
    pub fn async_subscribers<'a>(
        &'a self,
        scope: impl Into<SpaceScope<'a>>,
        event: &str,
        method: &str,
        decoded_path: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Subscription>> {
        let scope = scope.into();
        let method = Method::from_name(method);
        let spaces = self.events.get(event).filter(|_| method.is_some());
        spaces
            .into_iter()
            .flat_map(move |spaces| groups(spaces, scope))
            .flat_map(move |group| group.at(decoded_path))
            .map(|subscribed| &subscribed.subscription)
            .filter(move |subscription| subscription.is_typed() && subscription.method == method)
            .filter(move |subscription| scope.admits(subscription))
    }

    /// Finds the subscription by which a function may be called with an `invoke` event on a path.
    pub fn invoke_route(
        &self,
        space: &Space,
        function_id: &FunctionId,
        decoded_path: &str,
    ) -> Option<&Arc<Subscription>> {
        let group = self.events.get("invoke")?.get(space)?;
        let all = group.at(decoded_path).iter();
        all.map(|subscribed| &subscribed.subscription)
            .find(|subscription| subscription.function_id == *function_id)
    }

    /// Whether an `invoke` subscription has this path.
    pub fn has_invoke_at(&self, space: Option<&Space>, decoded_path: &str) -> bool {
        let spaces = self.events.get("invoke");
        let mut groups = spaces
            .into_iter()
            .flat_map(|spaces| groups(spaces, space.into()));
        groups.any(|group| !group.at(decoded_path).is_empty())
    }

    /// Whether a subscription to any event has this path. It looks at every event that has subscribers.
    pub fn has_events_at(
        &self,
        space: Option<&Space>,
        decoded_path: &str,
        escaped_path: &str,
    ) -> bool {
        let all = self.events.values().chain(self.patterns.values());
        let mut groups = all.flat_map(|spaces| groups(spaces, space.into()));
        groups.any(|group| {
            let answering = group.tree(Method::Post);
            !group.at(decoded_path).is_empty()
                || answering.is_some_and(|tree| tree.resolve(escaped_path).is_some())
        })
    }

    /// The untyped subscriptions to an event: first those to its name, then those with a matching pattern, the shortest one
    /// first. Their filters are not applied. None for `http` and `invoke`, which are not delivered as events.
    pub fn subscribers<'a>(
        &'a self,
        scope: impl Into<SpaceScope<'a>>,
        event: &'a str,
        decoded_path: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Subscription>> {
        let scope = scope.into();
        let exact = self.events.get(event).filter(|_| event != "invoke");
        let ends = event.match_indices('.').map(|(at, dot)| at + dot.len());
        let patterns = std::iter::once(0)
            .chain(ends)
            .filter_map(|end| self.patterns.get(&event[..end]));
        exact
            .into_iter()
            .chain(patterns)
            .flat_map(move |spaces| groups(spaces, scope))
            .flat_map(move |group| group.at(decoded_path))
            .map(|subscribed| &subscribed.subscription)
            .filter(move |subscription| {
                !subscription.is_typed()
                    && subscription.event.matches(event)
                    && scope.admits(subscription)
            })
    }

    /// Finds a subscription.
    pub fn get(&self, space: &Space, id: &SubscriptionId) -> Option<&Arc<Subscribed>> {
        let key = GroupKey::of(space, &id.key())?;
        let group = self.groups.get(space.as_str(), &key.prefix)?;
        let known = &group.subscriptions;
        let at = known
            .binary_search_by(|subscribed| subscribed.subscription.subscription_id.cmp(id))
            .ok()?;
        known.get(at)
    }

    /// The subscriptions of a space, in the order of their keys.
    pub fn of_space<'a>(&'a self, space: &'a Space) -> impl Iterator<Item = &'a Arc<Subscribed>> {
        let groups = self.groups.sorted(space.as_str()).into_iter();
        groups.flat_map(|group| &group.subscriptions)
    }

    /// All subscriptions of all spaces, by space and key.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Subscribed>> {
        let spaces: BTreeSet<&Space> = self.spaces().collect();
        spaces
            .into_iter()
            .flat_map(move |space| self.of_space(space))
    }

    /// The spaces that have subscriptions.
    pub(super) fn spaces(&self) -> impl Iterator<Item = &Space> {
        self.groups.spaces()
    }

    /// The number of subscriptions of a space.
    pub(super) fn len_of(&self, space: &Space) -> usize {
        self.counts.get(space.as_str()).copied().unwrap_or(0)
    }

    /// Finds a subscription that needs a function: one that calls it, or else one that has it as authorizer.
    pub fn uses<'a>(
        &'a self,
        space: &'a Space,
        function_id: &FunctionId,
    ) -> Option<&'a Arc<Subscription>> {
        let all = self.of_space(space);
        find_user(all.map(|subscribed| &subscribed.subscription), function_id)
    }

    /// Whether a typed subscription is for an event type.
    pub fn uses_event_type(&self, space: &Space, name: &EventType) -> bool {
        // All groups are searched: subscriptions to plain requests are in the groups of `http`.
        self.of_space(space).any(|subscribed| {
            let subscription = &subscribed.subscription;
            subscription.is_typed() && subscription.event == *name
        })
    }

    /// The paths that a new subscription must not conflict with: the same space and method and, except for `http`, the
    /// same event.
    pub(crate) fn sibling_paths(
        &self,
        subscription: &Subscription,
    ) -> Option<&PathTree<Arc<Subscribed>>> {
        let method = subscription.method?;
        let spaces = if subscription.is_http() {
            self.http.get(&method)?
        } else {
            self.events.get(subscription.event.as_str())?
        };
        spaces.get(&subscription.space)?.tree(method)
    }

    /// Replaces all subscriptions of a group.
    pub(crate) fn set_group(&mut self, key: &GroupKey, subscriptions: Vec<Arc<Subscribed>>) {
        let group = (!subscriptions.is_empty()).then(|| Arc::new(Group::new(key, subscriptions)));
        let event = key.event();
        match (key.method(), event.strip_suffix('*')) {
            (Some(method), _) => put(&mut self.http, method, &key.space, group.clone()),
            (None, Some(prefix)) => {
                put(&mut self.patterns, prefix.into(), &key.space, group.clone());
            }
            (None, None) => put(
                &mut self.events,
                event.as_str().into(),
                &key.space,
                group.clone(),
            ),
        }
        let space = &key.space;
        let mut count = self.len_of(&key.space);
        if let Some(before) = self.groups.remove(space, &key.prefix) {
            count -= before.subscriptions.len();
            self.jwt_routes -= before.jwt_routes();
        }
        if let Some(group) = group {
            count += group.subscriptions.len();
            self.jwt_routes += group.jwt_routes();
            self.groups.insert(space, &key.prefix, group);
        }
        self.counts.remove(space.as_str());
        if count > 0 {
            self.counts.insert(space.clone(), count);
        }
    }
}

/// Finds a subscription that needs a function: one that calls it, or else one that has it as authorizer.
pub(crate) fn find_user<'a>(
    subscriptions: impl Iterator<Item = &'a Arc<Subscription>>,
    function_id: &FunctionId,
) -> Option<&'a Arc<Subscription>> {
    let mut authorized = None;
    for subscription in subscriptions {
        if subscription.function_id == *function_id {
            return Some(subscription);
        }
        if subscription.authorizer_id.as_ref() == Some(function_id) {
            authorized.get_or_insert(subscription);
        }
    }
    authorized
}

/// The groups of one space, or of all.
fn groups<'a>(spaces: &'a Spaces, scope: SpaceScope<'_>) -> impl Iterator<Item = &'a Arc<Group>> {
    let (one, all) = match scope {
        SpaceScope::Named(space) => (spaces.get(space), None),
        SpaceScope::All | SpaceScope::Unnamed(_) => (None, Some(spaces.values())),
    };
    one.into_iter().chain(all.into_iter().flatten())
}

/// Finds the oldest subscription whose path matches.
fn oldest<'a>(
    spaces: &'a Spaces,
    scope: SpaceScope<'_>,
    method: Method,
    escaped_path: &'a str,
) -> Option<Matched<'a>> {
    let matches = groups(spaces, scope)
        .filter_map(|group| group.tree(method)?.resolve(escaped_path))
        .filter(|(subscribed, _)| scope.admits(&subscribed.subscription));
    let (subscribed, params) = matches.min_by_key(|(subscribed, _)| subscribed.created)?;
    Some(Matched {
        subscription: &subscribed.subscription,
        params,
    })
}

fn put<K: Clone + std::hash::Hash + Eq>(
    index: &mut PersistentMap<K, Spaces>,
    key: K,
    space: &Space,
    group: Option<Arc<Group>>,
) {
    let mut spaces = index.remove(&key).unwrap_or_default();
    match group {
        Some(group) => Arc::make_mut(&mut spaces).insert(space.clone(), group),
        None => Arc::make_mut(&mut spaces).remove(space),
    };
    if !spaces.is_empty() {
        index.insert(key, spaces);
    }
}

impl Group {
    fn jwt_routes(&self) -> usize {
        self.subscriptions
            .iter()
            .map(|subscribed| &subscribed.subscription)
            .filter(|route| route.jwt.is_some() || !route.unmet.is_empty())
            .count()
    }

    fn new(key: &GroupKey, mut subscriptions: Vec<Arc<Subscribed>>) -> Self {
        subscriptions.sort_by(|left, right| left.id().cmp(right.id()));
        let mut by_age = subscriptions.clone();
        by_age.sort_by_key(|subscribed| subscribed.created);
        let routes = match key.method() {
            Some(_) => Routes::Tree(tree(by_age)),
            None => Routes::of_event(by_age),
        };
        Self {
            subscriptions,
            routes,
        }
    }

    fn at(&self, path: &str) -> &[Arc<Subscribed>] {
        match &self.routes {
            Routes::Event { paths, .. } => paths.get(path).map_or(&[], Vec::as_slice),
            Routes::Tree(_) => &[],
        }
    }

    fn tree(&self, method: Method) -> Option<&PathTree<Arc<Subscribed>>> {
        match &self.routes {
            Routes::Event { sync, .. } => sync.get(&method),
            Routes::Tree(tree) => Some(tree),
        }
    }
}

impl Routes {
    fn of_event(by_age: Vec<Arc<Subscribed>>) -> Self {
        let mut paths: HashMap<Box<str>, Vec<_>> = HashMap::default();
        let mut sync: HashMap<Method, Vec<_>> = HashMap::default();
        for subscribed in by_age {
            let subscription = &subscribed.subscription;
            match (subscription.mode, subscription.method) {
                (Some(Mode::Sync), Some(method)) => {
                    sync.entry(method).or_default().push(subscribed);
                }
                _ => match paths.get_mut(subscription.path.as_str()) {
                    Some(others) => others.push(subscribed),
                    None => {
                        let path = subscription.path.as_str().into();
                        paths.insert(path, vec![subscribed]);
                    }
                },
            }
        }
        let sync = sync.into_iter();
        let sync = sync.map(|(method, by_age)| (method, tree(by_age)));
        Self::Event {
            paths,
            sync: sync.collect(),
        }
    }
}

impl Subscribed {
    fn stored(&self) -> Versioned<Subscription> {
        Versioned {
            record: Arc::clone(&self.subscription),
            revision: self.revision,
        }
    }

    fn id(&self) -> &SubscriptionId {
        &self.subscription.subscription_id
    }
}

/// Builds a group's path tree. Stored paths should never conflict, but if they do, the older subscription wins.
fn tree(by_age: Vec<Arc<Subscribed>>) -> PathTree<Arc<Subscribed>> {
    let mut tree = PathTree::default();
    for subscribed in by_age {
        let subscription = Arc::clone(&subscribed.subscription);
        if let Err(error) = tree.add(&subscription.path, subscribed) {
            let space = &subscription.space;
            let id = &subscription.subscription_id;
            tracing::error!(%space, %id, %error, "a subscription in the store is ignored");
        }
    }
    tree
}

impl GroupKey {
    /// The group of a subscription's key; `None` for an invalid key.
    pub(crate) fn of(space: &Space, key: &str) -> Option<Self> {
        let comma = |from: usize| key[from..].find(',').map(|at| from + at + 1);
        let event = comma(0)?;
        let end = match &key[..event] {
            "http," => comma(event)?,
            _ => event,
        };
        Some(Self {
            space: space.clone(),
            prefix: key[..end].into(),
        })
    }

    /// The common prefix of the group's keys, without the prefix of all subscriptions.
    pub(crate) fn text(&self) -> String {
        format!("{}/{}", self.space, self.prefix)
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    fn event(&self) -> String {
        EventType::unescape(self.prefix.split(',').next().unwrap_or_default())
    }

    fn method(&self) -> Option<Method> {
        let name = self.prefix.strip_prefix("http,")?.strip_suffix(',')?;
        Method::from_name(name)
    }
}
