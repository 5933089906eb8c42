//! Reads the configuration of a function URL from a request, with the limits of AWS's model.

use axum::body::Bytes;
use config::settings::LambdaSettings;
use gateway_core::Error;
use http::HeaderName;
use protocol::FunctionUrl;
use protocol::function_url::{AuthType, Cors, InvokeMode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::sent::{RequestBody, mismatch};

const AUTH_TYPES: &str = "NONE or AWS_IAM";
const METHODS: [&str; 7] = ["GET", "PUT", "HEAD", "POST", "PATCH", "DELETE", "*"];

/// The members that a client sent.
#[derive(Debug)]
pub(super) struct RequestedUrl {
    auth_type: Option<AuthType>,
    invoke_mode: Option<InvokeMode>,
    cors: Option<Cors>,
}

impl RequestedUrl {
    /// Reads a body.
    ///
    /// # Errors
    /// Naming the first invalid member.
    pub(super) fn read(body: &Bytes, settings: &LambdaSettings) -> Result<Self, Error> {
        let mut sent = RequestBody::read(body)?;
        let requested = Self {
            auth_type: take(&mut sent, "AuthType", AUTH_TYPES)?,
            invoke_mode: take(&mut sent, "InvokeMode", "BUFFERED or RESPONSE_STREAM")?,
            cors: sent.object("Cors")?.map(read_cors).transpose()?,
        };
        sent.finish("")?;
        if requested.auth_type == Some(AuthType::None) && !settings.public_urls {
            let expected = "AWS_IAM, as lambda.public_urls is off";
            return Err(mismatch("AuthType", &json!(AuthType::None), expected));
        }
        Ok(requested)
    }

    /// Checks that the request sets `AuthType`.
    pub(super) fn require_auth_type(&self) -> Result<(), Error> {
        match self.auth_type {
            Some(_) => Ok(()),
            None => Err(mismatch("AuthType", &Value::Null, AUTH_TYPES)),
        }
    }

    /// Replaces the members that were sent. An empty `Cors` removes the rules.
    pub(super) fn apply(&self, url: FunctionUrl) -> FunctionUrl {
        let cors = self.cors.clone().or(url.cors);
        FunctionUrl {
            auth_type: self.auth_type.unwrap_or(url.auth_type),
            invoke_mode: self.invoke_mode.unwrap_or(url.invoke_mode),
            cors: cors.filter(|cors| *cors != Cors::default()),
            ..url
        }
    }
}

fn take<T: DeserializeOwned>(
    sent: &mut RequestBody,
    name: &str,
    expected: &str,
) -> Result<Option<T>, Error> {
    let read = |value: Value| T::deserialize(&value).map_err(|_| mismatch(name, &value, expected));
    sent.take(name).map(read).transpose()
}

fn read_cors(mut sent: RequestBody) -> Result<Cors, Error> {
    let header = "a header's name of at most 1024 characters, or *";
    let origin = "an origin such as https://example.com, https://*, or *";
    let method = format!("one of {}", METHODS.join(", "));
    let cors = Cors {
        allow_credentials: take(&mut sent, "AllowCredentials", "true or false")?,
        allow_headers: take_list(&mut sent, "AllowHeaders", 100, is_header, header)?,
        allow_methods: take_list(&mut sent, "AllowMethods", 6, is_method, &method)?,
        allow_origins: take_list(&mut sent, "AllowOrigins", 100, is_origin, origin)?,
        expose_headers: take_list(&mut sent, "ExposeHeaders", 100, is_header, header)?,
        max_age: sent.number("MaxAge", (0, 86_400))?,
    };
    sent.finish("Cors.")?;
    Ok(cors)
}

fn take_list(
    sent: &mut RequestBody,
    name: &str,
    len_max: usize,
    is_valid: fn(&str) -> bool,
    expected: &str,
) -> Result<Vec<String>, Error> {
    let items = sent.list(name)?.unwrap_or_default();
    if items.len() > len_max {
        let count = json!(format!("{} items", items.len()));
        return Err(mismatch(name, &count, &format!("at most {len_max} items")));
    }
    match items.iter().find(|item| !is_valid(item)) {
        Some(item) => Err(mismatch(name, &json!(item), expected)),
        None => Ok(items),
    }
}

fn is_header(text: &str) -> bool {
    text.len() <= 1024 && text.parse::<HeaderName>().is_ok()
}

fn is_method(text: &str) -> bool {
    METHODS.iter().any(|known| known.eq_ignore_ascii_case(text))
}

fn is_origin(text: &str) -> bool {
    let is_plain = text.len() <= 253 && text.bytes().all(|byte| byte.is_ascii_graphic());
    match text.split_once("://") {
        Some((_, host)) => is_plain && (host == "*" || !host.contains('*')),
        None => text == "*",
    }
}
