//! The fields of web servers and workers in a manifest.

use serde_json::{Map, Value, json};

use super::Manifest;
use crate::failure::Failure;

impl Manifest {
    pub(crate) fn has_health(&self) -> bool {
        self.file.health.is_some()
    }

    /// Rejects triggers on a worker, and `affinity` without domains.
    pub(super) fn check_callers(&self) -> Result<(), Failure> {
        let file = &self.file;
        let of_calls = [
            ("domains", !file.domains.is_empty()),
            ("routes", !file.routes.is_empty()),
            ("events", !file.events.is_empty()),
            ("schedules", !file.schedules.is_empty()),
            ("payload", file.payload.is_some()),
        ];
        if let Some((field, _)) = of_calls
            .into_iter()
            .find(|(_, is_set)| file.worker && *is_set)
        {
            let message = format!("{field} is set, but a worker cannot receive calls");
            return Err(self.error(&message).hint(
                "to handle calls with the same image, add a second function with the same `dir`",
            ));
        }
        if file.affinity.is_some() && file.domains.is_empty() {
            return Err(self.error("affinity is set, but sticky sessions require `domains`"));
        }
        Ok(())
    }

    pub(super) fn add_server_fields(&self, record: &mut Map<String, Value>) {
        let file = &self.file;
        // Functions that receive requests as events are only checked during a release.
        let health =
            (file.health.as_ref()).filter(|_| self.has_health_field && file.takes_requests());
        record.extend(health.map(|path| ("health".to_owned(), json!(path))));
        record.extend(
            file.affinity
                .map(|affinity| ("affinity".to_owned(), json!(affinity))),
        );
        record.extend(file.worker.then(|| ("worker".to_owned(), json!(true))));
    }
}
