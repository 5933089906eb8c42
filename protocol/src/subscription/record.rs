//! The record of a subscription as JSON, in the dialect that it was created in.

use std::collections::BTreeMap;

use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::{Cors, DeliverySpec, EventType, Method, Mode, OneOrMany, Subscription, SubscriptionId};
use crate::domain::restriction;
use crate::id::{AliasName, FunctionId, Space};
use crate::jwt::JwtRequirement;

/// Omits unset fields, and follows Event Gateway's field order, in which a typed record's path precedes its method.
impl Serialize for Subscription {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut record = serializer.serialize_struct("Subscription", 15)?;
        record.serialize_field("space", &self.space)?;
        record.serialize_field("subscriptionId", &self.subscription_id)?;
        if let Some(mode) = self.mode {
            record.serialize_field("type", &mode)?;
            record.serialize_field("eventType", &self.event)?;
            record.serialize_field("functionId", &self.function_id)?;
            record.serialize_field("path", &self.path)?;
            set(&mut record, "method", self.method.as_ref())?;
        } else {
            record.serialize_field("event", &self.event)?;
            record.serialize_field("functionId", &self.function_id)?;
            set(&mut record, "method", self.method.as_ref())?;
            record.serialize_field("path", &self.path)?;
        }
        set(&mut record, "alias", self.alias.as_ref())?;
        set(&mut record, "cors", self.cors.as_ref())?;
        set(&mut record, "authorizerId", self.authorizer_id.as_ref())?;
        set(&mut record, "jwt", self.jwt.as_ref())?;
        set(&mut record, "metadata", self.metadata.as_ref())?;
        set(&mut record, "filter", self.filter.as_ref())?;
        set(&mut record, "delivery", self.delivery.as_ref())?;
        let unmet = Some(&self.unmet).filter(|unmet| !unmet.is_empty());
        set(&mut record, "requires", unmet)?;
        record.end()
    }
}

fn set<R: SerializeStruct>(
    record: &mut R,
    name: &'static str,
    value: Option<&impl Serialize>,
) -> Result<(), R::Error> {
    match value {
        Some(value) => record.serialize_field(name, value),
        None => record.skip_field(name),
    }
}

/// A subscription. An untyped subscription sets `event`, and a typed one sets `type` and `eventType`.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Record {
    #[schema(required = false)]
    space: Space,
    #[schema(required = false)]
    subscription_id: SubscriptionId,
    #[serde(rename = "type")]
    mode: Option<Mode>,
    /// The event name or pattern of an untyped subscription.
    event: Option<EventType>,
    /// The event type of a typed subscription.
    event_type: Option<EventType>,
    function_id: FunctionId,
    /// The alias of `functionId` to call. Defaults to the function's current record (`$LATEST`).
    alias: Option<AliasName>,
    method: Option<Method>,
    #[schema(required = false)]
    path: String,
    cors: Option<Cors>,
    /// A function in the same space that authorizes each request before `functionId` is called. Only for `http`
    /// subscriptions, and `sync` subscriptions to `http.request`.
    authorizer_id: Option<FunctionId>,
    /// The JWT that each request must carry. Available for the same subscriptions as `authorizerId`.
    jwt: Option<JwtRequirement>,
    metadata: Option<BTreeMap<String, String>>,
    filter: Option<BTreeMap<String, OneOrMany>>,
    delivery: Option<DeliverySpec>,
    /// Restrictions that the stored route requires, but that the responding node cannot enforce. The node responds to the
    /// route's requests with 503.
    #[serde(default)]
    requires: Vec<String>,
    #[schema(ignore)]
    effective_jwt: Option<serde_json::Value>,
}

/// The schema of the deserialized form, which describes both dialects.
impl PartialSchema for Subscription {
    fn schema() -> RefOr<Schema> {
        Record::schema()
    }
}

impl ToSchema for Subscription {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        Record::schemas(schemas);
    }
}

impl<'de> Deserialize<'de> for Subscription {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut record = Record::deserialize(deserializer)?;
        // A record with `type` but no `eventType` is from a version without typed subscriptions.
        let (mode, event) = match (record.event_type, record.event) {
            (Some(event), _) => (record.mode, event),
            (None, Some(event)) => (None, event),
            (None, None) => return Err(serde::de::Error::missing_field("event")),
        };
        let jwt = restriction::restore_jwt(record.jwt, record.effective_jwt, &mut record.requires);
        let mut subscription = Self {
            space: record.space,
            subscription_id: record.subscription_id,
            mode,
            event,
            function_id: record.function_id,
            alias: record.alias,
            method: record.method,
            path: record.path,
            cors: record.cors,
            authorizer_id: record.authorizer_id,
            jwt: jwt.map(Box::new),
            metadata: record.metadata,
            filter: record.filter,
            delivery: record.delivery,
            unmet: Vec::new(),
        };
        subscription.unmet = restriction::find_unmet(&subscription, record.requires);
        Ok(subscription)
    }
}
