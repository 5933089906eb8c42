//! The flags that make a route or domain require a JWT.

use std::collections::BTreeMap;

use clap::Args;
use protocol::JwtRequirement;
use protocol::jwt::TokenLocation;
use serde_json::{Value, json};

use crate::options::pair;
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

    /// Claim that must equal or list this value; repeatable. Put a string that looks like a number or a boolean in double quotes
    #[arg(long, value_name = "NAME=VALUE", requires = "jwt_issuer", value_parser = pair)]
    jwt_claim: Vec<(String, String)>,

    /// URL of the provider's keys, if it has no standard discovery document
    #[arg(long, value_name = "URL", requires = "jwt_issuer")]
    jwt_jwks_url: Option<String>,

    /// Header that carries the token
    #[arg(long, value_name = "NAME", requires = "jwt_issuer")]
    jwt_header: Option<String>,

    /// Cookie that carries the token
    #[arg(
        long,
        value_name = "NAME",
        requires = "jwt_issuer",
        conflicts_with = "jwt_header"
    )]
    jwt_cookie: Option<String>,

    /// Origin of a page that may send credentials, such as `https://shop.example.com`; repeatable
    #[arg(
        long,
        value_name = "ORIGIN",
        requires = "jwt_issuer",
        value_delimiter = ','
    )]
    jwt_origin: Vec<String>,
}

impl JwtArgs {
    /// The field `jwt` of the record.
    pub(crate) fn field(&self) -> Option<Value> {
        let (issuer, audience) = self.jwt_issuer.clone().zip(self.jwt_audience.clone())?;
        let header = self.jwt_header.clone().map(TokenLocation::Header);
        let cookie = self.jwt_cookie.clone().map(TokenLocation::Cookie);
        Some(json!(JwtRequirement {
            issuer,
            audience,
            scopes: self.jwt_scope.clone(),
            claims: self.claims(),
            jwks_url: self.jwt_jwks_url.clone(),
            from: header.or(cookie),
            origins: self.jwt_origin.clone(),
        }))
    }

    /// A repeated name becomes a list, which the node rejects, so that no value is silently dropped.
    fn claims(&self) -> BTreeMap<String, Value> {
        let mut claims = BTreeMap::<String, Value>::new();
        for (name, text) in &self.jwt_claim {
            let parsed = serde_json::from_str(text).ok();
            let value = parsed
                .filter(|value: &Value| !value.is_f64())
                .unwrap_or_else(|| json!(text));
            claims
                .entry(name.clone())
                .and_modify(|earlier| *earlier = json!([earlier.take(), value]))
                .or_insert(value);
        }
        claims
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

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    #[test]
    fn flags_set_the_options() {
        let line = r#"add --jwt-issuer https://id.example --jwt-audience shop --jwt-cookie session --jwt-origin https://a.example
            --jwt-jwks-url https://id.example/keys --jwt-claim hd=a.example --jwt-claim email_verified=true --jwt-claim id="74"
            --jwt-claim ver=2.0 --jwt-claim role=a --jwt-claim role=b"#;
        let command = JwtArgs::augment_args(Command::new("add"));
        let matches = command.get_matches_from(line.split_whitespace());
        let expected = json!({
            "issuer": "https://id.example", "audience": "shop", "jwksUrl": "https://id.example/keys",
            "from": {"cookie": "session"}, "origins": ["https://a.example"],
            "claims": {"hd": "a.example", "email_verified": true, "id": "74", "ver": "2.0", "role": ["a", "b"]},
        });
        let args = JwtArgs::from_arg_matches(&matches).unwrap();
        assert_eq!(args.field(), Some(expected));
    }
}
