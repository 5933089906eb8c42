//! Subscriptions in Event Gateway's shape.

use std::collections::BTreeMap;

use catalog::{Catalog, Versioned};
use gateway_core::Error;
use protocol::api::Subscriptions;
use protocol::{Subscription, SubscriptionId};
use serde_json::Value;

use super::records::{ApiRecord, Names};
use super::{etag, record_warnings, refused};
use crate::ineffective;

impl ApiRecord for Subscription {
    const NAMES: Names = Names {
        path: "subscriptions",
        operation: "subscription",
        list: "subscriptions",
        one: "a subscription",
        several: "subscriptions",
        id: "id",
        is_id_raw: true,
    };
    type View = Self;
    type List = Subscriptions;

    fn read(space: &str, id: Option<&str>, body: &[u8]) -> Result<Self, Error> {
        let parsed = Self::parse(space, body);
        let mut subscription =
            parsed.map_err(|why| refused(Error::invalid_subscription(&why), body))?;
        ineffective::check_subscription(&subscription).map_err(Error::invalid)?;
        if let Some(id) = id {
            subscription.subscription_id = SubscriptionId::from_url(id);
        }
        Ok(subscription)
    }

    fn issuer(&self) -> Option<protocol::jwt::KeySource> {
        Some(self.jwt.as_ref()?.key_source())
    }

    fn warnings(&self, sent: &Value) -> Vec<String> {
        record_warnings::of_subscription(self, sent)
    }

    fn metadata(&self) -> Option<&BTreeMap<String, String>> {
        self.metadata.as_ref()
    }

    async fn show(_: &Catalog, stored: Vec<Versioned<Self>>) -> Result<Vec<Self>, Error> {
        Ok(etag::without_revisions(stored))
    }
}
