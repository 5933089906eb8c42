//! The record of a schedule: when it is due, and the event that it emits.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

use crate::id::{AliasName, FunctionId, Space};
use crate::record::Record;
use crate::subscription::EventType;

mod cron;
mod parse;
mod plan;

pub use crate::id::ScheduleId;
pub use parse::Invalid;
pub use plan::Plan;

/// The default type of a schedule's events.
pub const FIRED_EVENT_TYPE: &str = "hearth.schedule.fired";

/// The default time zone of cron expressions.
pub const DEFAULT_ZONE: &str = "UTC";

/// A registered schedule. Responses omit fields that are not set.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleRecord {
    /// The schedule's space.
    #[schema(required = false)]
    pub space: Space,
    /// The schedule's ID within the space.
    #[schema(required = false)]
    pub schedule_id: ScheduleId,
    /// A cron expression that determines when the schedule fires. Set either this or `every`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The IANA time zone of the cron expression. Defaults to UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// A fixed interval at which the schedule fires.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "humantime_text"
    )]
    #[schema(value_type = Option<String>, example = "15m")]
    pub every: Option<Duration>,
    /// The only function that receives the event. If absent, all subscribers to the event type receive it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function_id: Option<FunctionId>,
    /// The alias of `functionId` to call. Defaults to the function's current record (`$LATEST`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<AliasName>,
    /// The type of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_type: Option<EventType>,
    /// The event's data: any JSON value, passed on unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub data: Option<Box<RawValue>>,
    /// What to do about scheduled times that no node could fire on time. Defaults to `once` if the times are at least an hour
    /// apart, and otherwise to `skip`.
    #[schema(required = false)]
    pub missed: Missed,
    /// What to do if the schedule is due while its previous run is still in progress. Defaults to `allow`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
    /// Whether the schedule is active.
    #[schema(required = false)]
    pub enabled: bool,
    /// User-defined key-value pairs.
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
}

/// What to do about scheduled times that no node could fire on time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Missed {
    /// Skip all missed times.
    Skip,
    /// Fire once, for the most recent missed time.
    Once,
}

/// What to do if a schedule is due while its previous run is still in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    /// Fire anyway.
    Allow,
    /// Skip this time.
    Skip,
}

impl ScheduleRecord {
    /// Whether slots are skipped while the previous run is in progress.
    pub fn skips_overlap(&self) -> bool {
        self.overlap == Some(Overlap::Skip)
    }

    /// The cron expression, if it was written for Quartz. [`ScheduleRecord::parse`] rejects these, but a stored schedule
    /// can have one.
    pub fn quartz_expression(&self) -> Option<&str> {
        self.cron
            .as_deref()
            .filter(|text| cron::is_for_quartz(text))
    }

    /// The effective event type.
    pub fn event_type(&self) -> &str {
        self.event_type
            .as_ref()
            .map_or(FIRED_EVENT_TYPE, EventType::as_str)
    }

    /// The times at which the schedule fires.
    ///
    /// # Errors
    /// [`Invalid`], only for a record that this version's [`ScheduleRecord::parse`] did not validate.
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
            Some(duration) => serializer.serialize_str(&crate::time::format_duration(*duration)),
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
