//! Lambda: one synchronous invocation, <https://docs.aws.amazon.com/lambda/latest/api/API_Invoke.html>.

use bytes::Bytes;
use protocol::Reply;
use protocol::function::AwsLambdaProvider;
use protocol::text::truncate_middle;

use super::{Call, Service, check_size, percent_encode, url};
use crate::Error;
use crate::http::client::ApiResponse;

/// Bytes of a payload, 6 MiB: <https://docs.aws.amazon.com/lambda/latest/dg/gettingstarted-limits.html>.
const PAYLOAD_BYTES_MAX: usize = 6 * 1024 * 1024;

/// Characters of a function's error that are quoted.
const MESSAGE_CHARS_MAX: usize = 512;

pub(super) fn call<'a>(
    provider: &'a AwsLambdaProvider,
    endpoint: Option<&str>,
    payload: &Bytes,
) -> Result<Call<'a>, Error> {
    check_size(Service::Lambda, payload.len(), PAYLOAD_BYTES_MAX)?;
    let name = percent_encode(&provider.arn);
    let path = format!("/2015-03-31/functions/{name}/invocations");
    Ok(Call {
        service: Service::Lambda,
        region: &provider.region,
        resource: format!("function {}", provider.arn),
        url: url(Service::Lambda, &provider.region, endpoint, &path)?,
        headers: vec![
            ("content-type", "application/json"),
            ("x-amz-invocation-type", "RequestResponse"),
        ],
        body: payload.clone(),
        credentials: &provider.credentials,
    })
}

/// Reads the function's answer.
///
/// # Errors
/// When the function failed, with its message.
pub(super) fn reply(response: ApiResponse) -> Result<Reply, Error> {
    let Some(kind) = response.headers.get("x-amz-function-error") else {
        return Ok(super::reply("application/json", response.body));
    };
    let kind = String::from_utf8_lossy(kind.as_bytes());
    let message = String::from_utf8_lossy(&response.body);
    let message = truncate_middle(&message, MESSAGE_CHARS_MAX);
    Err(Error::Failed {
        why: format!("{kind}: {message}"),
        answered: None,
    })
}
