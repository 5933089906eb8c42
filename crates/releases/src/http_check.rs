//! Encodes the `GET` of a deploy check for functions that receive HTTP requests as JSON events.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use protocol::event::lambda_proxy::{Format, Request, Stage};
use protocol::event::{self, Attributes, AwsAccount, HttpData, Payload};
use protocol::function::{Contract, EventFormat};
use protocol::invocation::{Body, Call};
use protocol::{Event, Function, InvocationId, Reply};
use serde_json::Value;
use support::clock::now_ms;

#[cfg(test)]
mod tests;

/// A `GET` request that checks whether a function works.
#[derive(Debug)]
pub struct HttpCheck<'a> {
    pub function: &'a Function,
    /// The host of the function's domain, if it has one.
    pub host: Option<&'a str>,
}

enum Encoding {
    /// The event of one of AWS's gateways.
    LambdaProxy(Format),
    /// An `http` event in the function's event format.
    HttpEvent,
}

impl HttpCheck<'_> {
    /// Encodes `GET target` as the function's payload. Returns `None` if the function expects a plain HTTP request.
    pub fn event(&self, target: &str, id: &InvocationId, account: &AwsAccount) -> Option<Bytes> {
        let encoding = self.encoding()?;
        let host = self.host.unwrap_or("localhost");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut headers = Call::check(target, Some(host)).headers.to_pairs();
        headers.push(("x-forwarded-port".to_owned(), Bytes::from_static(b"443")));
        let request = Request {
            id: id.as_str(),
            method: "GET",
            protocol: "HTTP/1.1".into(),
            host,
            path,
            query,
            query_parameters: parse_query(query),
            route: None,
            path_parameters: Vec::new(),
            headers,
            source_ip: Ipv4Addr::LOCALHOST.into(),
            received_at_ms: now_ms(),
            authorization: None,
            caller: None,
            account,
            stage: Stage::default(),
            body: Bytes::new(),
        };
        match encoding {
            Encoding::LambdaProxy(format) => Some(format.encode(&request)),
            Encoding::HttpEvent => {
                let encoded = http_event(&request).encode_for(self.function, false, account);
                encoded.ok().map(|encoded| encoded.payload)
            }
        }
    }

    /// Returns the HTTP status of the reply. A function that receives an event reports it in the body.
    pub fn status(&self, reply: &Reply) -> u16 {
        let response = match &reply.body {
            Body::Whole(body) if self.encoding().is_some() => {
                serde_json::from_slice::<Value>(body).ok()
            }
            _ => None,
        };
        let status = response.and_then(|response| response["statusCode"].as_u64());
        status.map_or(reply.status, |status| status.try_into().unwrap_or(u16::MAX))
    }

    /// Chooses the encoding in which real requests reach the function.
    fn encoding(&self) -> Option<Encoding> {
        let format = self.function.event_format();
        if let Some(proxy) = format.lambda_proxy() {
            return Some(Encoding::LambdaProxy(proxy));
        }
        if self.function.answers_as_lambda() && self.host.is_some() {
            match format {
                EventFormat::Raw => return None,
                // A `GET` cannot be encoded as an S3 notification, so only a function URL can deliver it.
                EventFormat::S3 => {}
                _ => return Some(Encoding::HttpEvent),
            }
        }
        // Function URLs use format 2.0 regardless of `eventFormat`.
        let is_lambda = self.function.contract() == Some(Contract::Lambda);
        is_lambda.then_some(Encoding::LambdaProxy(Format::ApigatewayV2))
    }
}

fn parse_query(query: &str) -> Vec<(String, Vec<String>)> {
    let mut parameters = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()).into_owned() {
        parameters.entry(name).or_default().push(value);
    }
    parameters.into_iter().collect()
}

fn http_event(request: &Request<'_>) -> Event {
    let headers = request
        .headers
        .iter()
        .filter(|(name, _)| name != "host")
        .map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value)));
    let data = HttpData {
        headers: headers.collect(),
        query: request.query_parameters.clone(),
        body: Payload::Bytes(Bytes::new()),
        host: request.host,
        path: &percent_decode_str(request.path).decode_utf8_lossy(),
        method: request.method,
        params: None,
    };
    Event {
        id: request.id.to_owned(),
        event_type: event::HTTP.to_owned(),
        received_at_ms: request.received_at_ms,
        data: data.to_payload(),
        data_type: "application/octet-stream".to_owned(),
        attributes: Attributes {
            source: request.path.to_owned(),
            is_transformed: true,
            ..Attributes::default()
        },
    }
}
