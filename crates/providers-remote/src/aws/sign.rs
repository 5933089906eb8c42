//! Signs requests: Signature Version 4, <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv.html>.

use std::time::SystemTime;

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    self, PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode,
};
use aws_sigv4::sign::v4::SigningParams;
use bytes::Bytes;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use url::Url;

use super::Call;
use crate::Error;
use crate::http::client::ApiRequest;

/// The parts of a request that a signature covers.
pub(super) struct Unsigned<'a> {
    pub(super) service: &'a str,
    pub(super) region: &'a str,
    pub(super) method: &'a str,
    pub(super) url: &'a Url,
    pub(super) headers: &'a [(&'a str, &'a str)],
    pub(super) body: &'a Bytes,
}

/// Signs the request of an invocation at this time.
///
/// # Errors
/// When it cannot be signed; nothing was sent.
pub(super) fn sign_request(
    call: &Call<'_>,
    credentials: &Credentials,
    now: SystemTime,
) -> Result<ApiRequest, Error> {
    let unsigned = Unsigned {
        service: call.service.name(),
        region: call.region,
        method: "POST",
        url: &call.url,
        headers: &call.headers,
        body: &call.body,
    };
    sign(&unsigned, credentials, now).map_err(|why| Error::Refused {
        why: format!("{}: the request cannot be signed: {why}", call.location()),
        answered: None,
    })
}

/// Signs any request at this time.
pub(super) fn sign(
    call: &Unsigned<'_>,
    credentials: &Credentials,
    now: SystemTime,
) -> Result<ApiRequest, String> {
    let mut settings = SigningSettings::default();
    if call.service == "s3" {
        // S3 signs the path as it is sent, and requires the hash of the body in a header.
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    }
    let identity = credentials.clone().into();
    let params = SigningParams::builder()
        .identity(&identity)
        .region(call.region)
        .name(call.service)
        .time(now)
        .settings(settings)
        .build()
        .map_err(|error| error.to_string())?
        .into();
    let request = SignableRequest::new(
        call.method,
        call.url.as_str(),
        call.headers.iter().copied(),
        SignableBody::Bytes(call.body),
    );
    let request = request.map_err(|error| error.to_string())?;
    let signed = http_request::sign(request, &params).map_err(|error| error.to_string())?;
    let (instructions, _) = signed.into_parts();
    let mut headers = HeaderMap::with_capacity(call.headers.len() + 3);
    let call_headers = call.headers.iter().copied();
    for (name, value) in call_headers.chain(instructions.headers()) {
        let name = HeaderName::from_bytes(name.as_bytes());
        let value = HeaderValue::from_str(value);
        let (Ok(name), Ok(mut value)) = (name, value) else {
            return Err(
                "the credentials contain characters that are invalid in HTTP headers".to_owned(),
            );
        };
        value.set_sensitive(true);
        headers.insert(name, value);
    }
    Ok(ApiRequest {
        url: call.url.clone(),
        headers,
        body: call.body.clone(),
    })
}
