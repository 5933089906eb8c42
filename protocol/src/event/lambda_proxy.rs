//! HTTP requests and responses in the formats that AWS gateways use with Lambda functions ("Lambda proxy integration").
//! Each format has a module that encodes requests and decodes responses. This module holds their shared types.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use serde_json::Value;

use super::{AwsAccount, Event};

mod alb;
mod answer;
mod apigateway_v1;
mod apigateway_v2;
mod fields;
mod stream;

pub use answer::{Answer, MalformedResponse};
pub use apigateway_v2::decode_url_answer;
pub use stream::HeadReader;

/// AWS's placeholder for a missing route or stage.
const DEFAULT: &str = "$default";

/// A Lambda proxy integration format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Payload format 1.0.
    ApigatewayV1,
    /// Payload format 2.0.
    ApigatewayV2,
    /// A load balancer, with the last value of each header and parameter.
    Alb,
    /// A load balancer, with all values.
    AlbMultiValue,
}

impl Format {
    /// Writes a request as the payload of a function.
    pub fn encode(self, request: &Request<'_>) -> Bytes {
        match self {
            Self::ApigatewayV1 => apigateway_v1::encode(request),
            Self::ApigatewayV2 => apigateway_v2::encode(request),
            Self::Alb | Self::AlbMultiValue => alb::encode(request, self == Self::AlbMultiValue),
        }
    }

    /// Decodes a function's complete response, whose media type is `content_type`.
    ///
    /// # Errors
    /// Fails if the response is not valid in this format.
    pub fn decode(
        self,
        answer: &Bytes,
        content_type: Option<&str>,
    ) -> Result<Answer, MalformedResponse> {
        match self {
            Self::ApigatewayV1 => apigateway_v1::decode(answer),
            Self::ApigatewayV2 => apigateway_v2::decode(answer, content_type),
            Self::Alb | Self::AlbMultiValue => alb::decode(answer, self == Self::AlbMultiValue),
        }
    }
}

/// The stage of an API.
#[derive(Debug, Clone)]
pub struct Stage<'a> {
    name: &'a str,
    variables: BTreeMap<&'a str, &'a str>,
}

impl<'a> Stage<'a> {
    /// Reads `stage` and `stageVariables.NAME` of a subscription's metadata.
    pub fn of_metadata(metadata: &'a BTreeMap<String, String>) -> Self {
        let variables = metadata.iter().filter_map(|(key, value)| {
            Some((key.strip_prefix("stageVariables.")?, value.as_str()))
        });
        Self {
            name: metadata.get("stage").map_or(DEFAULT, String::as_str),
            variables: variables.collect(),
        }
    }
}

impl Default for Stage<'_> {
    fn default() -> Self {
        Self {
            name: DEFAULT,
            variables: BTreeMap::new(),
        }
    }
}

/// The authenticated caller of a function URL.
#[derive(Debug, Clone)]
pub struct IamCaller {
    /// The id of the access key; empty for a token.
    pub access_key: String,
    /// The user.
    pub user_id: String,
}

/// A request as these formats describe it.
#[derive(Debug, Clone)]
pub struct Request<'a> {
    /// The id of the invocation.
    pub id: &'a str,
    /// The method.
    pub method: &'a str,
    /// The version of HTTP, such as `HTTP/1.1`.
    pub protocol: Cow<'a, str>,
    /// The host: a name or an address, with a port unless it is the default one.
    pub host: &'a str,
    /// The path as it was sent.
    pub path: &'a str,
    /// The query as it was sent, without its question mark.
    pub query: &'a str,
    /// The decoded parameters of the query, each with its values in order.
    pub query_parameters: Vec<(String, Vec<String>)>,
    /// The path pattern that matched, such as `/users/:id`, if any.
    pub route: Option<&'a str>,
    /// The parameters of the path: decoded for format 2.0, else as they were sent.
    pub path_parameters: Vec<(String, String)>,
    /// The headers, with lower-case names that may repeat.
    pub headers: Vec<(String, Bytes)>,
    /// The client's address.
    pub source_ip: IpAddr,
    /// When a node accepted the request, in milliseconds since 1970.
    pub received_at_ms: u64,
    /// The authorizer's response, a JSON object.
    pub authorization: Option<&'a Value>,
    /// The caller, if the function URL requires authentication.
    pub caller: Option<&'a IamCaller>,
    /// The account of the function.
    pub account: &'a AwsAccount,
    /// The stage.
    pub stage: Stage<'a>,
    /// The body as it was sent.
    pub body: Bytes,
}

impl<'a> Request<'a> {
    /// The request for an event that is not a request itself: a CloudEvent in binary mode.
    pub fn of_event(event: &'a Event, account: &'a AwsAccount) -> Self {
        let headers = event.to_binary_headers().into_iter();
        let mut headers: Vec<_> = headers
            .map(|(name, value)| (name, Bytes::from(value)))
            .collect();
        if !event.data_type.is_empty() {
            let data_type = Bytes::copy_from_slice(event.data_type.as_bytes());
            headers.push(("content-type".to_owned(), data_type));
        }
        headers.extend(event.content_encoding());
        Self {
            id: &event.id,
            method: "POST",
            protocol: "HTTP/1.1".into(),
            host: "localhost",
            path: "/",
            query: "",
            query_parameters: Vec::new(),
            route: None,
            path_parameters: Vec::new(),
            headers,
            source_ip: Ipv4Addr::LOCALHOST.into(),
            received_at_ms: event.received_at_ms,
            authorization: None,
            caller: None,
            account,
            stage: Stage::default(),
            body: event.data.bare_bytes(&event.data_type),
        }
    }

    /// All values of a header, joined by commas.
    fn header(&self, name: &str) -> Option<String> {
        let lines = self.headers.iter().filter(|(known, _)| known == name);
        let lines = lines.map(|(_, value)| String::from_utf8_lossy(value));
        let joined = lines.reduce(|one, next| format!("{one},{next}").into());
        joined.map(Cow::into_owned)
    }
}

#[cfg(test)]
mod tests;
