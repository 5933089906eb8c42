//! Event types in the shape of Event Gateway's last versions.

use std::collections::BTreeMap;

use catalog::{Catalog, Versioned};
use gateway_core::Error;
use protocol::EventTypeRecord;
use protocol::api::EventTypes;
use serde_json::Value;

use super::records::{ApiRecord, Names};
use super::{etag, record_warnings, refused};

impl ApiRecord for EventTypeRecord {
    const NAMES: Names = Names {
        path: "eventtypes",
        operation: "event_type",
        list: "event_types",
        one: "an event type",
        several: "event types",
        id: "name",
        is_id_raw: false,
    };
    type View = Self;
    type List = EventTypes;

    fn read(space: &str, name: Option<&str>, body: &[u8]) -> Result<Self, Error> {
        let parsed = Self::parse(space, name, body);
        parsed.map_err(|why| refused(Error::invalid_event_type(&why), body))
    }

    fn warnings(&self, sent: &Value) -> Vec<String> {
        let mut found = Vec::from_iter(record_warnings::overridden(
            sent,
            "name",
            self.name.as_str(),
        ));
        found.extend(record_warnings::unknown::<Self>(sent));
        found
    }

    fn metadata(&self) -> Option<&BTreeMap<String, String>> {
        self.metadata.as_ref()
    }

    async fn show(_: &Catalog, stored: Vec<Versioned<Self>>) -> Result<Vec<Self>, Error> {
        Ok(etag::without_revisions(stored))
    }
}
