//! Function URLs: a dedicated host name for a function or alias, as on AWS Lambda.

use serde::{Deserialize, Serialize};

use crate::Record;
use crate::id::{AliasName, FunctionId, Space};

/// The length of the first label of a URL's host, as on AWS.
pub const URL_ID_LEN: usize = 32;

/// The URL of a function or alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FunctionUrl {
    /// The space of the function.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The alias that is called; without one, `$LATEST`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<AliasName>,
    /// The first label of the host. It is random, so that no space can take the address of another.
    pub url_id: String,
    /// Who may call the URL.
    pub auth_type: AuthType,
    /// Whether responses are streamed.
    #[serde(default)]
    pub invoke_mode: InvokeMode,
    /// The CORS rules. Without them, the function handles preflight requests itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors: Option<Cors>,
    /// When the URL was created, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// When the URL last changed, in milliseconds since 1970.
    pub modified_at_ms: u64,
}

/// Who may call a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum AuthType {
    /// Everybody.
    None,
    /// Callers that may invoke the functions of the space.
    AwsIam,
}

/// Whether responses are buffered or streamed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum InvokeMode {
    /// The response is sent once it is complete.
    #[default]
    Buffered,
    /// The response is sent while the function writes it.
    ResponseStream,
}

/// The CORS rules of a URL, with the member names of AWS's API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Cors {
    /// Whether pages may send cookies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow_credentials: Option<bool>,
    /// The headers that pages may send, or `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow_headers: Vec<String>,
    /// The methods that pages may use, or `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow_methods: Vec<String>,
    /// The origins of the pages, `https://*`, `http://*` or `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow_origins: Vec<String>,
    /// The headers that pages may read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub expose_headers: Vec<String>,
    /// How long browsers may cache a preflight, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_age: Option<u32>,
}

impl FunctionUrl {
    /// The record id for the URL of a function, or of one of its aliases.
    pub fn id_of(function_id: &str, alias: Option<&str>) -> String {
        match alias {
            Some(alias) => format!("{function_id}/{alias}"),
            None => function_id.to_owned(),
        }
    }

    /// Generates a value for `url_id`.
    pub fn random_url_id() -> String {
        uuid::Uuid::new_v4().simple().to_string()
    }
}

impl Record for FunctionUrl {
    const PREFIX: &'static str = "urls/";
    const NOUN: &'static str = "Function URL";
    type Id = String;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> String {
        let alias = self.alias.as_ref().map(AliasName::as_str);
        Self::id_of(self.function_id.as_str(), alias)
    }
}
