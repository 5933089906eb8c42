//! The record of a schedule: when it is due, and the event that it emits.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

use crate::feature::Feature;
use crate::id::{AliasName, FunctionId, Space};
use crate::record::Record;
use crate::subscription::EventType;

mod cron;
mod parse;
mod plan;

pub use crate::id::ScheduleId;
pub use parse::Invalid;
pub use plan::Plan;

/// The type of a schedule's events where its record names none.
pub const FIRED_EVENT_TYPE: &str = "hearth.schedule.fired";

/// The zone of a cron expression whose record names none.
pub const DEFAULT_ZONE: &str = "UTC";

/// A registered schedule. A field that was not set is absent from answers.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleRecord {
    /// Its space.
    #[schema(required = false)]
    pub space: Space,
    /// Its id within the space.
    #[schema(required = false)]
    pub schedule_id: ScheduleId,
    /// The cron expression of its slots; either this or `every` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The time zone that the cron expression is read in, by its IANA name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// The time from slot to slot.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "humantime_text"
    )]
    #[schema(value_type = Option<String>, example = "15m")]
    pub every: Option<Duration>,
    /// The only function that gets the event; when absent, all subscriptions to its type get it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function_id: Option<FunctionId>,
    /// The alias of that function that selects the version to call; when absent, its current record is called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<AliasName>,
    /// The type of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_type: Option<EventType>,
    /// The data of the event: JSON as it was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// What happens to slots that no node could fire in time.
    #[schema(required = false)]
    pub missed: Missed,
    /// What happens to a slot while the last run of its function has not ended; `allow` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
    /// Whether it fires at all.
    #[schema(required = false)]
    pub enabled: bool,
    /// Names and values that the owner attaches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
}

impl Record for ScheduleRecord {
    const PREFIX: &'static str = "schedules/";
    const NOUN: &'static str = "Schedule";
    type Id = ScheduleId;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> ScheduleId {
        self.schedule_id.clone()
    }

    fn features(&self) -> Vec<Feature> {
        let separators = self.event_type.as_ref().and_then(EventType::feature);
        let overlap = self.skips_overlap().then_some(Feature::ScheduleOverlap);
        let alias = self.alias.as_ref().map(|_| Feature::AliasTargets);
        [separators, overlap, alias].into_iter().flatten().collect()
    }
}

/// What happens to slots that no node could fire in time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Missed {
    /// They are skipped.
    #[default]
    Skip,
    /// Only the last of them is fired, late.
    Once,
}

/// What happens to a slot while the last run of the schedule's function has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// It fires.
    Allow,
    /// It is skipped.
    Skip,
}

impl ScheduleRecord {
    /// Whether it skips slots while its last run has not ended.
    pub fn skips_overlap(&self) -> bool {
        self.overlap == Some(Overlap::Skip)
    }

    /// The type of its events.
    pub fn event_type(&self) -> &str {
        self.event_type
            .as_ref()
            .map_or(FIRED_EVENT_TYPE, EventType::as_str)
    }

    /// Its slots.
    ///
    /// # Errors
    /// [`Invalid`], for a record that was not made by [`ScheduleRecord::parse`] of this version.
    pub fn plan(&self) -> Result<Plan, Invalid> {
        Plan::new(self.cron.as_deref(), self.time_zone.as_deref(), self.every)
    }

    /// Whether both have the same slots, so that the last fired slot of one is valid for the other.
    pub fn has_same_plan_as(&self, other: &Self) -> bool {
        (&self.cron, &self.time_zone, self.every) == (&other.cron, &other.time_zone, other.every)
    }

    /// Derives an id, the 16 bytes of a UUID, for something that a slot causes. It is the same on every node and at any time.
    pub fn derive_slot_id(&self, slot_ms: u64, purpose: &str) -> [u8; 16] {
        let mut hasher = Sha256::new();
        for part in [self.space.as_str(), self.schedule_id.as_str(), purpose] {
            hasher.update((part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        hasher.update(slot_ms.to_be_bytes());
        let mut id = [0; 16];
        id.copy_from_slice(&hasher.finalize()[..16]);
        uuid::Builder::from_custom_bytes(id)
            .into_uuid()
            .into_bytes()
    }

    /// The id of the event of a slot.
    pub fn event_id(&self, slot_ms: u64) -> String {
        uuid::Uuid::from_bytes(self.derive_slot_id(slot_ms, "")).to_string()
    }
}

/// Durations as `1h 30m`.
mod humantime_text {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    #[expect(clippy::ref_option, reason = "serde requires it")]
    pub(super) fn serialize<S: Serializer>(
        duration: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match duration {
            Some(duration) => serializer.collect_str(&humantime::format_duration(*duration)),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        let parsed = text.map(|text| humantime::parse_duration(&text));
        parsed.transpose().map_err(serde::de::Error::custom)
    }
}
