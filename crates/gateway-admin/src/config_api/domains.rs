//! Domains, and their URLs.

use std::collections::BTreeMap;

use catalog::{Catalog, Versioned};
use gateway_core::{Error, GatewayState};
use protocol::Domain;
use protocol::domain::{DomainName, DomainView, Domains};
use protocol::jwt::KeySource;
use serde_json::Value;

use super::records::{ApiRecord, Names};
use super::{etag, record_warnings, refused};

impl ApiRecord for Domain {
    const NAMES: Names = Names {
        path: "domains",
        operation: "domain",
        list: "domains",
        one: "a domain",
        several: "domains",
        id: "name",
        is_id_raw: false,
    };
    type View = DomainView;
    type List = Domains;

    fn read(space: &str, name: Option<&str>, body: &[u8]) -> Result<Self, Error> {
        Self::parse(space, name, body).map_err(|why| {
            let message = format!("Domain doesn't validate. Validation error: {why}");
            refused(Error::invalid(message), body)
        })
    }

    fn issuer(&self) -> Option<KeySource> {
        Some(self.jwt.as_ref()?.key_source())
    }

    fn warnings(&self, sent: &Value) -> Vec<String> {
        // Names are normalized, so different text can be the same name.
        let named: Option<DomainName> = sent["name"].as_str().and_then(|name| name.parse().ok());
        let warning = record_warnings::overridden(sent, "name", self.name.as_str());
        Vec::from_iter(warning.filter(|_| named.as_ref() != Some(&self.name)))
    }

    fn metadata(&self) -> Option<&BTreeMap<String, String>> {
        None
    }

    async fn show(_: &Catalog, stored: Vec<Versioned<Self>>) -> Result<Vec<DomainView>, Error> {
        let domains = etag::without_revisions(stored).into_iter();
        let shown = domains.map(|domain| DomainView {
            domain,
            urls: Vec::new(),
        });
        Ok(shown.collect())
    }

    fn add_urls(shown: &mut DomainView, shared: &GatewayState) {
        shown.urls = shared.domain_urls(&shown.domain.name);
    }
}
