//! Pauses and resumes the background work of functions.

use protocol::{Function, Record, Workload};
use store::retry_on_conflict;
use support::clock::now_ms;

use crate::records::{describe, known_record};
use crate::{Catalog, Change, Error, Versioned};

impl Catalog {
    /// Pauses or resumes a function. This is idempotent, and later updates preserve the state. It grants no privilege
    /// and does not claim the application, so it also works during a release.
    ///
    /// # Errors
    /// Fails if the function is missing or is a worker.
    pub async fn set_paused(
        &self,
        space: &str,
        id: &str,
        is_paused: bool,
    ) -> Result<Versioned<Function>, Error> {
        let key = Function::key_of(space, id);
        retry_on_conflict!(describe::<Function>(id), {
            let previous = self.previous::<Function>(&key, id, None).await?;
            let mut function = known_record(&previous)?.clone();
            let revision = if function.is_paused() == is_paused {
                Some(previous.entry.revision)
            } else if is_paused && !Workload::of(&function).takes_calls() {
                return Err(Error::WorkerPause(id.to_owned()));
            } else {
                function.set_paused(is_paused, now_ms());
                let mut change = Change::default();
                change.replace(Some(&previous.entry), &function);
                self.commit(change).await?
            };
            if let Some(revision) = revision {
                self.applied::<Function>(revision).await;
                return Ok(Versioned::new(function, revision));
            }
        })
    }
}
