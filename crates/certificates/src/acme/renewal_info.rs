//! Asks a CA when to renew a certificate (RFC 9773).

use std::ops::Range;

use instant_acme::{BytesResponse, Error};
use protocol::time::parse_rfc3339_ms;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::client::{Client, retry_after};
use super::other;
use crate::authority::RenewalAdvice;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewalInfo {
    suggested_window: Window,
}

#[derive(Deserialize)]
struct Window {
    start: String,
    end: String,
}

impl Window {
    /// `None` if the window is invalid.
    fn to_range_ms(&self) -> Option<Range<u64>> {
        let range = parse_rfc3339_ms(&self.start)?..parse_rfc3339_ms(&self.end)?;
        (!range.is_empty()).then_some(range)
    }
}

/// Fetches renewal advice directly, because `instant_acme` would require an account.
pub(super) async fn fetch(
    client: &Client,
    directory: &str,
    certificate_id: &str,
) -> Result<Option<RenewalAdvice>, Error> {
    let response = client.get(directory).await?;
    let directory: Directory = read_json(response).await?;
    let Some(base) = directory.renewal_info else {
        return Ok(None);
    };
    let url = format!("{}/{certificate_id}", base.trim_end_matches('/'));
    let response = client.get(&url).await?;
    let retry_after = retry_after(&response.parts.headers, support::clock::now());
    let info: RenewalInfo = read_json(response).await?;
    let Some(window_ms) = info.suggested_window.to_range_ms() else {
        return Err(other("the CA suggested an invalid renewal window"));
    };
    Ok(Some(RenewalAdvice {
        window_ms,
        retry_after,
    }))
}

async fn read_json<T: DeserializeOwned>(mut response: BytesResponse) -> Result<T, Error> {
    let status = response.parts.status;
    if !status.is_success() {
        return Err(other(format!("the CA responded with {status}")));
    }
    let body = response.body.into_bytes().await.map_err(Error::Other)?;
    Ok(serde_json::from_slice(&body)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_needs_two_times_in_order() {
        #[rustfmt::skip]
        let cases = [
            ("1970-01-01T00:00:01Z", "1970-01-01T01:00:02.5+01:00", Some(1000..2500)),
            ("1970-01-01T00:00:01Z", "1970-01-01T00:00:01Z", None),
            ("soon", "1970-01-01T00:00:01Z", None),
        ];
        for (start, end, expected) in cases {
            let start = start.to_owned();
            let end = end.to_owned();
            assert_eq!(Window { start, end }.to_range_ms(), expected);
        }
    }
}
