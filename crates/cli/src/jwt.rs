//! The flags and the manifest field that make a route or domain require a JWT.

use clap::Args;
use protocol::JwtRequirement;
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::{Value, json};

use crate::records::text;

/// The token that each request needs.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct JwtArgs {
    /// Require a bearer token from this identity provider, such as `https://id.example.com`
    #[arg(long, value_name = "URL", requires = "jwt_audience")]
    jwt_issuer: Option<String>,

    /// Audience that the token must have
    #[arg(long, value_name = "AUDIENCE", requires = "jwt_issuer")]
    jwt_audience: Option<String>,

    /// Scope that the token must have; repeatable
    #[arg(
        long,
        value_name = "SCOPE",
        requires = "jwt_issuer",
        value_delimiter = ','
    )]
    jwt_scope: Vec<String>,
}

impl JwtArgs {
    /// The field `jwt` of the record.
    pub(crate) fn field(&self) -> Option<Value> {
        let (issuer, audience) = self.jwt_issuer.clone().zip(self.jwt_audience.clone())?;
        Some(json!(JwtRequirement {
            issuer,
            audience,
            scopes: self.jwt_scope.clone()
        }))
    }
}

/// Deserializes a manifest's `jwt` field. An environment can set it to `false` to drop the requirement.
pub(crate) fn table_or_false<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<JwtRequirement>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Bool(false) => Ok(None),
        table @ Value::Object(_) => {
            serde_path_to_error::deserialize(table).map_err(D::Error::custom)
        }
        other => Err(D::Error::custom(format!(
            "got {other}, expected a table with issuer and audience, or false"
        ))),
    }
}

/// Formats the `AUTHORIZER` column for a route or domain.
pub(crate) fn guards(record: &Value) -> String {
    let authorizer = &record["authorizerId"];
    match (record["jwt"]["issuer"].as_str(), authorizer.as_str()) {
        (None, _) => text(authorizer),
        (Some(issuer), None) => format!("JWT of {issuer}"),
        (Some(issuer), Some(authorizer)) => format!("JWT of {issuer}, {authorizer}"),
    }
}
