//! Replaces the record of a function.

use std::fmt;
use std::sync::Arc;

use catalog::replacement::Replacement;
use catalog::{Error, Versioned};
use protocol::Function;
use store::Revision;

use super::{Change, ChangeService, overtaken};

/// A new record for an existing function.
#[derive(Debug)]
pub struct FunctionUpdate {
    pub(super) function: Function,
    /// The revision that the client expects.
    pub(super) expected: Option<Revision>,
    /// Whether the client allows waiting work to lose its order.
    is_confirmed: bool,
    pub(super) preview: Option<Preview>,
}

#[derive(Debug)]
pub(super) struct Preview {
    before: Versioned<Function>,
    /// The record as it will be stored, with its defaults and the digest of its image.
    pub(super) after: Arc<Function>,
}

impl FunctionUpdate {
    pub fn new(function: Function, expected: Option<Revision>, is_confirmed: bool) -> Self {
        Self {
            function,
            expected,
            is_confirmed,
            preview: None,
        }
    }

    /// Validates the update against the stored record, and describes its replacement. Returns `None` if that record is missing
    /// or damaged, so that no instance can be running it.
    pub(super) async fn plan(
        &mut self,
        service: &ChangeService,
    ) -> Result<Option<Replacement>, Error> {
        let before = match self.current(service).await {
            Ok(before) => before,
            Err(Error::NotFound { .. } | Error::Store(store::Error::Damaged { .. })) => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let catalog = service.catalog();
        let after = catalog.preview_update(self.function.clone(), self.expected);
        let after = Arc::new(Box::pin(after).await?);
        let registry = catalog.registry().get();
        // The registry's record would be older if another node has just changed it.
        let old_key = registry.preview(&before.record, &[]).key;
        let new_key = registry.preview(&after, &[]).key;
        // Calls by name use the instances of an application's live version until the record differs from it.
        let callee = registry.callee(&after.space, &after.function_id, None);
        let is_in_use = callee.is_some_and(|callee| {
            callee.function.version.is_some() && service.node.is_running(callee.key)
        });
        let replacement = Replacement {
            is_required: is_in_use && new_key != old_key,
            ..Replacement::new(Arc::clone(&after), [old_key])
        };
        self.preview = Some(Preview { before, after });
        Ok(Some(replacement))
    }

    async fn current(&self, service: &ChangeService) -> Result<Versioned<Function>, Error> {
        let space = self.function.space.as_str();
        let id = self.function.function_id.as_str();
        service.catalog().get::<Function>(space, id).await
    }
}

impl Change for FunctionUpdate {
    type Stored = Versioned<Function>;

    async fn validate(&self, service: &ChangeService) -> Result<(), Error> {
        if self.is_confirmed {
            return Ok(());
        }
        service.releases.require_order_kept(&self.function).await
    }

    async fn replacements(&mut self, service: &ChangeService) -> Result<Vec<Replacement>, Error> {
        if !Replacement::is_possible_for(&self.function) {
            return Ok(Vec::new());
        }
        Ok(Vec::from_iter(self.plan(service).await?))
    }

    async fn store(
        mut self,
        service: &ChangeService,
        has_waited: bool,
    ) -> Result<Self::Stored, Error> {
        let catalog = service.catalog();
        let Some(preview) = self.preview.take() else {
            return Box::pin(catalog.update(self.function, self.expected)).await;
        };
        let mut expected = self.expected;
        if has_waited && expected.is_none() {
            let current = self.current(service).await?;
            if !preview.may_replace(&current) {
                return Err(overtaken(&self));
            }
            expected = Some(current.revision);
        }
        let after = Arc::unwrap_or_clone(preview.after);
        Box::pin(catalog.update_previewed(after, expected)).await
    }
}

impl fmt::Display for FunctionUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let function = &self.function;
        write!(
            f,
            "function {} in space {}",
            function.function_id, function.space
        )
    }
}

impl Preview {
    /// Whether storing the record now would undo no other change. A pause survives an update, and a client that timed out may
    /// have sent the same record twice.
    fn may_replace(&self, current: &Versioned<Function>) -> bool {
        let has_settings_of = |other: &Function| {
            Function::clone(&current.record).without_pause() == other.clone().without_pause()
        };
        let before = &self.before;
        current.revision == before.revision
            || (current.record != before.record && has_settings_of(&before.record))
            || has_settings_of(&self.after)
    }
}
