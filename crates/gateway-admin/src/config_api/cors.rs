//! CORS configurations in the shape of Event Gateway's last versions.

use std::collections::BTreeMap;

use catalog::{Catalog, Versioned};
use gateway_core::Error;
use protocol::api::AllCors;
use protocol::{CorsId, CorsRecord};
use serde_json::Value;

use super::records::{ApiRecord, Names};
use super::{etag, path_warnings, record_warnings, refused};

impl ApiRecord for CorsRecord {
    const NAMES: Names = Names {
        path: "cors",
        operation: "cors",
        list: "cors",
        one: "a CORS configuration",
        several: "CORS configurations",
        id: "id",
        is_id_raw: true,
    };
    type View = Self;
    type List = AllCors;

    fn read(space: &str, id: Option<&str>, body: &[u8]) -> Result<Self, Error> {
        let mut cors = Self::parse(space, body).map_err(|tail| {
            let message = format!("CORS configuration doesn't validate. Validation error: {tail}");
            refused(Error::invalid(message), body)
        })?;
        if let Some(id) = id {
            cors.cors_id = CorsId::from_url(id);
        }
        Ok(cors)
    }

    fn warnings(&self, sent: &Value) -> Vec<String> {
        let mut found = Vec::from_iter(path_warnings::of_pattern(&self.path));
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
