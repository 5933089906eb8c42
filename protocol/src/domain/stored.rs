//! Reads a domain, either as the API shows it or as it is stored.

use serde::Deserialize;
use serde_json::Value;

use super::{BasicAuth, Domain, DomainName, PublicPath, TimeoutScope, restriction};
use crate::id::{AliasName, FunctionId, Space};
use crate::jwt::JwtRequirement;

/// The field that only the stored form has.
pub(crate) const HIDDEN_FIELD: &str = "effectiveJwt";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RawDomain {
    space: Space,
    name: DomainName,
    function_id: FunctionId,
    alias: Option<AliasName>,
    authorizer_id: Option<FunctionId>,
    jwt: Option<JwtRequirement>,
    basic_auth: Option<BasicAuth>,
    #[serde(default)]
    public: Vec<PublicPath>,
    #[serde(default)]
    compress: bool,
    buffer: Option<bool>,
    timeout_scope: Option<TimeoutScope>,
    redirect_to: Option<DomainName>,
    debug_headers: Option<bool>,
    #[serde(default)]
    requires: Vec<String>,
    effective_jwt: Option<Value>,
}

impl From<RawDomain> for Domain {
    fn from(mut raw: RawDomain) -> Self {
        let mut domain = Self {
            space: raw.space,
            name: raw.name,
            function_id: raw.function_id,
            alias: raw.alias,
            authorizer_id: raw.authorizer_id,
            jwt: restriction::restore_jwt(raw.jwt, raw.effective_jwt, &mut raw.requires),
            basic_auth: raw.basic_auth,
            public: raw.public,
            compress: raw.compress,
            buffer: raw.buffer,
            timeout_scope: raw.timeout_scope,
            redirect_to: raw.redirect_to,
            debug_headers: raw.debug_headers,
            unmet: Vec::new(),
        };
        domain.unmet = restriction::find_unmet(&domain, raw.requires);
        domain
    }
}
