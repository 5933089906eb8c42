//! The certificates of domains, and the cluster's settings of ACME.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use certificates::Service;
use gateway_core::{Error, GatewayState, PathParams, routes};
use http::StatusCode;
use protocol::Space;
use protocol::api::Errors;
use protocol::certificate::{AcmeReport, AcmeSettings, CertificateList, CertificateStatus};
use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use vault::Plaintext;

use super::stored_images::parse_space;
use super::{JsonLine, no_content_response, read_json, removed};

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(upload, remove))
        .routes(routes!(retry))
        .routes(routes!(show_acme, enable_acme, disable_acme))
}

/// A certificate and its key, each at most 32 KiB.
#[derive(Deserialize, ToSchema)]
struct CertificateUpload {
    /// The certificate chain as PEM, leaf certificate first.
    chain: String,
    /// The private key as PEM, without a password.
    key: String,
}

/// List the certificate of each host of a space.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/certificates",
    operation_id = "list_certificates",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The certificates, without their keys", body = CertificateList)),
)]
async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
) -> Result<JsonLine<CertificateList>, Error> {
    let certificates = service(&shared)?.statuses(Some(&parse_space(&space)?));
    Ok(JsonLine(CertificateList { certificates }))
}

/// Upload a certificate for a host.
///
/// The certificate replaces any earlier upload, and takes precedence over ACME until it expires. No API returns the
/// key.
#[utoipa::path(
    put,
    path = "/v1/spaces/{space}/certificates/{host}",
    operation_id = "upload_certificate",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("host" = String, Path, description = "The host of a domain")),
    request_body = CertificateUpload,
    responses(
        (status = 200, description = "The certificate is stored", body = CertificateStatus),
        (status = 400, description = "The key does not match the certificate, or the certificate is not valid for the host", body = Errors),
        (status = 404, description = "The space has no domain with this host", body = Errors),
        (status = 409, description = "The space has too many unused certificates", body = Errors),
    ),
)]
async fn upload(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, host)): PathParams<(String, String)>,
    request: Request,
) -> Result<JsonLine<CertificateStatus>, Error> {
    let expected = r#"{"chain": "PEM", "key": "PEM"}"#;
    let sent: CertificateUpload = read_json(&shared, request, expected).await?;
    let space = parse_space(&space)?;
    let key = Plaintext::from(sent.key.into_bytes());
    let service = service(&shared)?;
    let status = service.upload(&space, &host, sent.chain, &key).await?;
    Ok(JsonLine(status))
}

/// Remove the uploaded certificate of a host.
#[utoipa::path(
    delete,
    path = "/v1/spaces/{space}/certificates/{host}",
    operation_id = "remove_certificate",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("host" = String, Path, description = "The host of a domain")),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "No certificate was uploaded for this host", body = Errors),
    ),
)]
async fn remove(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, host)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let space = parse_space(&space)?;
    service(&shared)?.remove(&space, &host).await?;
    Ok(no_content_response())
}

/// Retry a host's failed certificate order.
///
/// The retry starts immediately, or one minute after the failure if that is later.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/certificates/{host}/retry",
    operation_id = "retry_certificate",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("host" = String, Path, description = "The host of a domain")),
    responses(
        (status = 202, description = "The order is repeated at `nextAttemptAtMs`", body = CertificateStatus),
        (status = 404, description = "The space has no domain with this host", body = Errors),
        (status = 409, description = "No order has failed", body = Errors),
    ),
)]
async fn retry(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, host)): PathParams<(String, String)>,
) -> Result<(StatusCode, JsonLine<CertificateStatus>), Error> {
    let space = parse_space(&space)?;
    let status = service(&shared)?.retry(&space, &host).await?;
    Ok((StatusCode::ACCEPTED, JsonLine(status)))
}

/// Show whether and where the cluster orders certificates.
#[utoipa::path(
    get,
    path = "/v1/cluster/acme",
    operation_id = "show_acme",
    tag = "config",
    responses((status = 200, description = "The settings", body = AcmeReport)),
)]
async fn show_acme(State(shared): State<Arc<GatewayState>>) -> Result<JsonLine<AcmeReport>, Error> {
    let acme = service(&shared)?.acme().await?;
    Ok(JsonLine(AcmeReport { acme }))
}

/// Enable ACME certificates for all domains.
///
/// This accepts the CA's terms of service. Failed orders are retried immediately.
#[utoipa::path(
    put,
    path = "/v1/cluster/acme",
    operation_id = "enable_acme",
    tag = "config",
    request_body = AcmeSettings,
    responses(
        (status = 200, description = "The settings are stored", body = AcmeReport),
        (status = 400, description = "A field is invalid", body = Errors),
    ),
)]
async fn enable_acme(
    State(shared): State<Arc<GatewayState>>,
    request: Request,
) -> Result<JsonLine<AcmeReport>, Error> {
    let expected = r#"{"email": "ADDRESS", "directory": "URL", "directoryCa": "PEM"}"#;
    let acme: AcmeSettings = read_json(&shared, request, expected).await?;
    service(&shared)?.enable_acme(&acme).await?;
    tracing::info!(directory = %acme.directory, "ACME enabled");
    Ok(JsonLine(AcmeReport { acme: Some(acme) }))
}

/// Stop ordering and renewing certificates.
///
/// Existing certificates are still served.
#[utoipa::path(
    delete,
    path = "/v1/cluster/acme",
    operation_id = "disable_acme",
    tag = "config",
    responses((status = 204, description = "No certificates are ordered", headers(("x-hearth-unchanged" = Option<String>, description = "`true` if nothing changed")))),
)]
async fn disable_acme(State(shared): State<Arc<GatewayState>>) -> Result<Response, Error> {
    let was_enabled = service(&shared)?.acme().await?.is_some();
    service(&shared)?.disable_acme().await?;
    tracing::info!("ACME disabled");
    Ok(removed(was_enabled))
}

fn service(shared: &GatewayState) -> Result<&Service, Error> {
    let service = shared.certificates.service();
    service.ok_or_else(Error::plain_not_found)
}
