//! Sends the requests of `aws-config` through our HTTP client, so that the node has one TLS library.

use std::sync::Arc;
use std::time::Duration;

use aws_smithy_runtime_api::box_error::BoxError;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use bytes::Bytes;

use crate::http::client::{ApiRequest, Client};

/// Bytes of a response with credentials or a token.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;

/// The time limit of a request for which the library names none.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Connector {
    client: Arc<Client>,
    timeout: Duration,
}

/// Adapts our client to the library.
pub(super) fn adapt(client: Arc<Client>) -> SharedHttpClient {
    http_client_fn(move |settings, _| {
        let limits = settings.connect_timeout().zip(settings.read_timeout());
        SharedHttpConnector::new(Connector {
            client: Arc::clone(&client),
            timeout: limits.map_or(TIMEOUT, |(connect, read)| connect + read),
        })
    })
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let client = Arc::clone(&self.client);
        let timeout = self.timeout;
        HttpConnectorFuture::new(async move {
            match tokio::time::timeout(timeout, exchange(&client, request)).await {
                Ok(outcome) => outcome.map_err(ConnectorError::io),
                Err(elapsed) => Err(ConnectorError::timeout(elapsed.into())),
            }
        })
    }
}

async fn exchange(client: &Client, request: HttpRequest) -> Result<HttpResponse, BoxError> {
    let url = request.uri().parse()?;
    let (head, body) = request.try_into_http1x()?.into_parts();
    let body = Bytes::copy_from_slice(body.bytes().ok_or("the request body is a stream")?);
    let request = ApiRequest {
        url,
        headers: head.headers,
        body,
    };
    let received = client
        .send(head.method, request, RESPONSE_BYTES_MAX)
        .await?;
    let mut response = http::Response::new(SdkBody::from(received.body));
    *response.status_mut() = http::StatusCode::from_u16(received.status)?;
    *response.headers_mut() = received.headers;
    Ok(HttpResponse::try_from(response)?)
}
