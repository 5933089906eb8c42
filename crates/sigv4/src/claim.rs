//! Parses a request's signature and computes the expected one.

use std::time::{Duration, SystemTime};

use hmac::{Hmac, KeyInit, Mac};
use http::request::Parts;
use http::{HeaderMap, HeaderName};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::Error::{self, Incomplete, Mismatch};
use crate::canonical::{canonical_path, canonical_query, pairs, push_trimmed};
use crate::time::{format_basic_time, parse_basic_time};

/// The only algorithm that is supported.
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The last part of a credential's scope.
const TERMINATOR: &str = "aws4_request";
/// When a request was signed, `20150830T123600Z`.
const DATE: HeaderName = HeaderName::from_static("x-amz-date");
/// The SHA-256 of the body, which a client may send.
const CONTENT_SHA256: HeaderName = HeaderName::from_static("x-amz-content-sha256");
/// The most headers that a signature names: as many as a request may have.
const SIGNED_HEADERS_MAX: usize = 100;

/// A request's signature and signing parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestSignature {
    pub access_key_id: String,
    /// The date in the credential scope, such as `20150830`.
    day: String,
    pub region: String,
    service: String,
    /// `20150830T123600Z`.
    signed_at: String,
    /// The names of the signed headers, in lower case, in the order of the request.
    signed_headers: Vec<String>,
    signature: [u8; 32],
    /// How many seconds the signature is valid, if it is in the query.
    expires: Option<u64>,
    /// Whether the request has a session token.
    pub has_session_token: bool,
}

impl RequestSignature {
    /// Reads the signature of a request, if it has one.
    ///
    /// # Errors
    /// When a part of it is missing or malformed.
    pub fn read(parts: &Parts) -> Result<Option<Self>, Error> {
        if let Some(value) = parts.headers.get(http::header::AUTHORIZATION) {
            let value = value.to_str().unwrap_or_default();
            return match value.strip_prefix(ALGORITHM) {
                Some(rest) => Self::of_header(rest, &parts.headers).map(Some),
                None => Ok(None),
            };
        }
        let query = parts.uri.query().unwrap_or_default();
        if query.contains("X-Amz-Signature=") {
            Self::of_query(query).map(Some)
        } else {
            Ok(None)
        }
    }

    /// Checks all that needs neither key nor body: the service, the signed headers and the time.
    ///
    /// # Errors
    /// When the signature is for another service or time, or leaves out a header that it must cover.
    pub fn check(
        &self,
        service: &str,
        fields: &HeaderMap,
        now: SystemTime,
        skew_max: Duration,
    ) -> Result<(), Error> {
        if self.service != service {
            return Err(Mismatch(format!(
                "Credential should be scoped to correct service: '{service}'."
            )));
        }
        if let Some(name) = self.unsigned(fields) {
            return Err(Mismatch(format!(
                "'{name}' must be a 'SignedHeader' in the AWS Authorization."
            )));
        }
        let signed_at = parse_basic_time(&self.signed_at).ok_or_else(|| {
            Incomplete(format!(
                "Date must be in ISO-8601 'basic format'. Got '{}'.",
                self.signed_at
            ))
        })?;
        if !self.signed_at.starts_with(&self.day) {
            return Err(Mismatch(format!(
                "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP: '{}' != '{}'.",
                self.day, self.signed_at
            )));
        }
        let at = &self.signed_at;
        let minutes = skew_max.as_secs() / 60;
        if signed_at > now + skew_max {
            return Err(Mismatch(format!(
                "Signature not yet current: {at} is still later than {} ({} + {minutes} min.)",
                format_basic_time(now + skew_max),
                format_basic_time(now)
            )));
        }
        let lifetime = self.expires.map_or(skew_max, Duration::from_secs);
        if now > signed_at + lifetime {
            return Err(Mismatch(format!(
                "Signature expired: {at} is now earlier than {} ({} - {} min.)",
                format_basic_time(now.checked_sub(lifetime).unwrap_or(now)),
                format_basic_time(now),
                lifetime.as_secs() / 60
            )));
        }
        Ok(())
    }

    /// Verifies the signature with the secret key. `payload_hash` is the SHA-256 of the body in hexadecimal digits; an unsigned
    /// body is not accepted.
    ///
    /// # Errors
    /// When the signature is wrong, or a header names another hash.
    pub fn verify(&self, secret: &str, parts: &Parts, payload_hash: &str) -> Result<(), Error> {
        let why = match parts.headers.get(CONTENT_SHA256) {
            Some(sent) if !bool::from(sent.as_bytes().ct_eq(payload_hash.as_bytes())) => {
                "The value of x-amz-content-sha256 is not the SHA-256 of the request's body."
            }
            _ if self.is_signed_by(secret, parts, payload_hash) => return Ok(()),
            _ => {
                "The request signature we calculated does not match the signature you provided. Check your secret access key and signing method."
            }
        };
        Err(Mismatch(why.to_owned()))
    }

    fn of_header(rest: &str, fields: &HeaderMap) -> Result<Self, Error> {
        let mut credential = None;
        let mut headers = None;
        let mut signature = None;
        for part in rest.split(',').map(str::trim) {
            match part.split_once('=') {
                Some(("Credential", value)) => credential = Some(value),
                Some(("SignedHeaders", value)) => headers = Some(value),
                Some(("Signature", value)) => signature = Some(value),
                _ => {
                    return Err(Incomplete(format!(
                        "Authorization header has {part:?}, expected Credential, SignedHeaders and Signature"
                    )));
                }
            }
        }
        let missing =
            |what| move || Incomplete(format!("Authorization header requires '{what}' parameter."));
        let date = fields.get(DATE).and_then(|date| date.to_str().ok());
        let date = date.ok_or_else(|| {
            Incomplete(
                "Authorization header requires existence of an 'X-Amz-Date' header.".to_owned(),
            )
        })?;
        let credential = credential.ok_or_else(missing("Credential"))?;
        let headers = headers.ok_or_else(missing("SignedHeaders"))?;
        let signature = signature.ok_or_else(missing("Signature"))?;
        let has_session_token = fields.contains_key("x-amz-security-token");
        Self::new(
            credential,
            headers,
            signature,
            date,
            None,
            has_session_token,
        )
    }

    fn of_query(query: &str) -> Result<Self, Error> {
        let find = |name: &str| {
            let pair = pairs(query).find(|(key, _)| key == name.as_bytes());
            let value = pair.map(|(_, value)| String::from_utf8_lossy(&value).into_owned());
            value.ok_or_else(|| Incomplete(format!("the query requires '{name}'")))
        };
        let algorithm = find("X-Amz-Algorithm")?;
        if algorithm != ALGORITHM {
            return Err(Incomplete(format!(
                "X-Amz-Algorithm is {algorithm:?}, expected {ALGORITHM}"
            )));
        }
        let expires = find("X-Amz-Expires")?;
        // At most a week, as in AWS.
        let seconds = expires
            .parse()
            .ok()
            .filter(|seconds| (1..=604_800).contains(seconds));
        let seconds = seconds.ok_or_else(|| {
            Incomplete(format!(
                "X-Amz-Expires is {expires:?}, expected 1 to 604800 seconds"
            ))
        })?;
        let has_session_token = find("X-Amz-Security-Token").is_ok();
        Self::new(
            &find("X-Amz-Credential")?,
            &find("X-Amz-SignedHeaders")?,
            &find("X-Amz-Signature")?,
            &find("X-Amz-Date")?,
            Some(seconds),
            has_session_token,
        )
    }

    fn new(
        credential: &str,
        headers: &str,
        signature: &str,
        date: &str,
        expires: Option<u64>,
        has_session_token: bool,
    ) -> Result<Self, Error> {
        let scope: Vec<_> = credential.split('/').collect();
        let [access_key_id, day, region, service, TERMINATOR] = scope.as_slice() else {
            return Err(Incomplete(format!(
                "Credential is {credential:?}, expected KEY/DAY/REGION/SERVICE/{TERMINATOR}"
            )));
        };
        let mut bytes = [0; 32];
        hex::decode_to_slice(signature, &mut bytes)
            .map_err(|_| Incomplete("Signature is not 64 hexadecimal digits".to_owned()))?;
        let signed_headers: Vec<_> = headers.split(';').map(str::to_owned).collect();
        if signed_headers.len() > SIGNED_HEADERS_MAX {
            return Err(Incomplete(format!(
                "SignedHeaders names more than {SIGNED_HEADERS_MAX} headers"
            )));
        }
        Ok(Self {
            access_key_id: (*access_key_id).to_owned(),
            day: (*day).to_owned(),
            region: (*region).to_owned(),
            service: (*service).to_owned(),
            signed_at: date.to_owned(),
            signed_headers,
            signature: bytes,
            expires,
            has_session_token,
        })
    }

    /// A header that must be signed and is not: `host`, or an `x-amz-*` header of the request.
    fn unsigned<'a>(&self, fields: &'a HeaderMap) -> Option<&'a str> {
        let is_signed = |name: &str| self.signed_headers.iter().any(|signed| signed == name);
        let names = fields.keys().map(HeaderName::as_str);
        let aws_names = names.filter(|name| name.starts_with("x-amz-"));
        std::iter::once("host")
            .chain(aws_names)
            .find(|name| !is_signed(name))
    }

    /// Whether this secret signs the request with the same signature.
    fn is_signed_by(&self, secret: &str, parts: &Parts, payload_hash: &str) -> bool {
        let mac = self.mac(secret, parts, payload_hash);
        mac.verify(&self.signature.into()).is_ok()
    }

    fn mac(&self, secret: &str, parts: &Parts, payload_hash: &str) -> Hmac<Sha256> {
        let canonical = self.canonical_request(parts, payload_hash);
        let to_sign = format!(
            "{ALGORITHM}\n{}\n{}/{}/{}/{TERMINATOR}\n{}",
            self.signed_at,
            self.day,
            self.region,
            self.service,
            hex::encode(Sha256::digest(&canonical)),
        );
        let mut key = format!("AWS4{secret}").into_bytes();
        for part in [&*self.day, &*self.region, &*self.service, TERMINATOR] {
            key = keyed(&key, part.as_bytes())
                .finalize()
                .into_bytes()
                .to_vec();
        }
        keyed(&key, to_sign.as_bytes())
    }

    fn canonical_request(&self, parts: &Parts, payload_hash: &str) -> Vec<u8> {
        let mut text = Vec::with_capacity(512);
        text.extend_from_slice(parts.method.as_str().as_bytes());
        text.push(b'\n');
        text.extend_from_slice(canonical_path(parts.uri.path()).as_bytes());
        text.push(b'\n');
        text.extend_from_slice(canonical_query(parts.uri.query().unwrap_or_default()).as_bytes());
        text.push(b'\n');
        for name in &self.signed_headers {
            text.extend_from_slice(name.as_bytes());
            text.push(b':');
            for (position, value) in parts.headers.get_all(name.as_str()).iter().enumerate() {
                if position > 0 {
                    text.push(b',');
                }
                push_trimmed(&mut text, value.as_bytes());
            }
            text.push(b'\n');
        }
        text.push(b'\n');
        text.extend_from_slice(self.signed_headers.join(";").as_bytes());
        text.push(b'\n');
        text.extend_from_slice(payload_hash.as_bytes());
        text
    }
}

fn keyed(key: &[u8], text: &[u8]) -> Hmac<Sha256> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.chain_update(text)
}

#[cfg(test)]
mod tests;
