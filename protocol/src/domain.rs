//! The record of a domain: a host name, or a path below one, whose requests go to a function as the client sent them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::feature::Feature;
use crate::id::{AliasName, FunctionId, Space};
use crate::record::Record;

mod name;

pub use name::DomainName;

/// A domain of a function or alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Domain {
    /// The space of the function. All domains of a host belong to one space.
    #[schema(required = false)]
    pub space: Space,
    /// The host name, with a path prefix if it has one: `shop.example.com` or `shop.example.com/api`.
    pub name: DomainName,
    /// The function that gets the requests.
    pub function_id: FunctionId,
    /// The alias that is called; without one, the current record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<AliasName>,
    /// The function of the same space that authorizes each request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authorizer_id: Option<FunctionId>,
}

impl Record for Domain {
    const PREFIX: &'static str = "domains/";
    const NOUN: &'static str = "Domain";
    type Id = DomainName;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> DomainName {
        self.name.clone()
    }

    fn features(&self) -> Vec<Feature> {
        vec![Feature::Domains]
    }
}
