//! Finds stored records that the current access rules would reject. They keep working until an admin changes them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use protocol::function::Provider;
use protocol::{ErrorCode, Function, Space, Subscription};
use tokio::time::{Instant, timeout_at};

use crate::registry::Registry;
use crate::{Catalog, Error};

/// The time limit for image lookups in one audit. The next audit checks the remaining images.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of concurrent image lookups.
const LOOKUPS_MAX: usize = 8;
/// How long a successful lookup is cached. Lookups count against the rate limits of registries.
const USABLE_TTL: Duration = Duration::from_hours(6);
/// How long a denied lookup is cached. This is short because the owner may make the image public.
const REFUSED_TTL: Duration = Duration::from_mins(5);

/// The result of [`Catalog::audit`].
#[derive(Debug, Default)]
pub struct Audit {
    /// The records that an admin should review.
    pub findings: Vec<Finding>,
    /// The number of images whose lookup failed or timed out.
    pub unchecked_images: usize,
}

/// A stored record that needs attention. A function may be a published version.
#[derive(Debug)]
pub enum Finding {
    /// A function in a space with members has this capability, which only admins grant.
    Capability(Arc<Function>, String),
    /// The space of a function may not use this image.
    Image(Arc<Function>, String),
    /// A subscription in a space with members gets system events.
    SystemEvents(Arc<Subscription>),
}

/// Caches, by image reference, whether all spaces may use an image and when that result expires.
#[derive(Debug, Default)]
pub(crate) struct ImageChecks(Mutex<HashMap<String, (bool, Instant)>>);

impl Catalog {
    /// Audits the records in this node's registry. `member_spaces` are the spaces that non-admins can change.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn audit(&self, member_spaces: &BTreeSet<Space>) -> Result<Audit, Error> {
        let mut audit = Audit::default();
        if self.access.is_open {
            return Ok(audit);
        }
        let registry = self.registry.get();
        let functions = all_functions(&registry);
        for function in &functions {
            if member_spaces.contains(&function.space)
                && let Some(name) = self.access.admin_capability(function)
            {
                let finding = Finding::Capability(Arc::clone(function), name.to_owned());
                audit.findings.push(finding);
            }
        }
        for subscribed in registry.subscriptions.iter() {
            let subscription = &subscribed.subscription;
            if subscription.is_system() && member_spaces.contains(&subscription.space) {
                let finding = Finding::SystemEvents(Arc::clone(subscription));
                audit.findings.push(finding);
            }
        }
        audit_images(self, functions, &mut audit).await?;
        Ok(audit)
    }
}

/// All functions and their versions, in a stable order.
fn all_functions(registry: &Registry) -> Vec<Arc<Function>> {
    let all = registry.iter().chain(registry.published());
    let mut all: Vec<_> = all.map(|found| Arc::clone(&found.function)).collect();
    all.sort_by_cached_key(|function| {
        (
            function.space.clone(),
            function.function_id.clone(),
            function.version,
        )
    });
    all
}

async fn audit_images(
    catalog: &Catalog,
    functions: Vec<Arc<Function>>,
    audit: &mut Audit,
) -> Result<(), Error> {
    let mut is_trusted = BTreeMap::new();
    let mut sent: BTreeMap<Space, BTreeSet<String>> = BTreeMap::new();
    let mut users: BTreeMap<String, Vec<Arc<Function>>> = BTreeMap::new();
    for function in functions {
        let (Provider::Container(container), space) = (&function.provider, &function.space) else {
            continue;
        };
        if !is_trusted.contains_key(space) {
            is_trusted.insert(
                space.clone(),
                catalog.images().uses_private_images(space).await?,
            );
        }
        if !is_trusted[space] {
            if !sent.contains_key(space) {
                let digests = catalog.images().uploaded_digests(space).await?;
                sent.insert(space.clone(), digests);
            }
            let digest = container.digest.as_ref();
            if digest.is_some_and(|digest| sent[space].contains(digest)) {
                continue;
            }
            let image = container.image.clone();
            users.entry(image).or_default().push(function);
        }
    }
    let now = Instant::now();
    catalog
        .image_checks
        .0
        .lock()
        .retain(|image, (_, until)| now < *until && users.contains_key(image));
    let lookups = stream::iter(users).map(|(image, functions)| async move {
        let lookup = Box::pin(is_usable(catalog, &functions[0].space, &image));
        let is_usable = timeout_at(now + LOOKUPS_TIMEOUT, lookup).await;
        (image, functions, is_usable)
    });
    let lookups: Vec<_> = lookups.buffered(LOOKUPS_MAX).collect().await;
    for (image, functions, is_usable) in lookups {
        match is_usable {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => {
                let finding = |function| Finding::Image(function, image.clone());
                audit.findings.extend(functions.into_iter().map(finding));
            }
            Ok(Err(_)) | Err(_) => audit.unchecked_images += 1,
        }
    }
    Ok(())
}

/// Whether a space that is not in `docker.spaces` may use an image. The result is the same for all such spaces.
async fn is_usable(catalog: &Catalog, space: &Space, image: &str) -> Result<bool, Error> {
    let known = catalog.image_checks.0.lock().get(image).map(|(is, _)| *is);
    if known == Some(true) || catalog.images().shared_reference(image).await?.is_some() {
        return Ok(true);
    }
    if known == Some(false) {
        return Ok(false);
    }
    let (is_usable, ttl) = match catalog.images().resolve_unrestricted(space, image).await {
        Ok(_) => (true, USABLE_TTL),
        Err(error) if error.code() == ErrorCode::ImageNotFound => (false, REFUSED_TTL),
        Err(error) => return Err(error),
    };
    let check = (is_usable, Instant::now() + ttl);
    catalog
        .image_checks
        .0
        .lock()
        .insert(image.to_owned(), check);
    Ok(is_usable)
}
