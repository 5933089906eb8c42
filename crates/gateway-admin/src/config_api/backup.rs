//! Exports the whole configuration of the cluster as one document, and imports it into an empty cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use accounts::{Caller, UserId};
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use gateway_core::{Error, GatewayState, warnings};
use protocol::api::Errors;
use protocol::image::{StoredImage, format_digest};
use protocol::{Failure, Space};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{JsonLine, read_json};

/// The version of the export format. Incompatible formats use a different number.
const FORMAT: u32 = 1;

const WORKFLOWS_WARNING: &str = "workflows are running or waiting, but exports do not include them: use `hearth cluster backup schedule`";

/// The whole configuration of a cluster.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Export {
    /// The format of this document: 1.
    format: u32,
    /// The id of the exported cluster.
    #[serde(default)]
    cluster: String,
    /// The Hearth version that wrote the export.
    #[serde(default)]
    version: String,
    /// All records by key. Passwords and API keys are hashed, and secrets are encrypted. Records under `images/stored/`
    /// refer to blobs: download those with the export, and upload them before an import.
    records: BTreeMap<String, Value>,
    /// The zip archives that the records use. Download them with the export, and upload them before an import.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    archives: Vec<ExportedArchive>,
}

/// A zip archive, at `/v1/spaces/{space}/archives/{sha256}`.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
struct ExportedArchive {
    /// The archive's space.
    space: Space,
    /// The archive's SHA-256 in hexadecimal.
    sha256: String,
}

/// The result of an import.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Imported {
    /// The number of records written, excluding those that already existed.
    imported: usize,
    /// Warnings and follow-up steps, such as logging in again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The keys of the imported image records whose blobs no live node stores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_images: Vec<String>,
    /// Whether some imported access keys do not work, because this cluster lacks the exported cluster's secret.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_unusable_access_keys: bool,
}

/// Export the whole configuration: functions, subscriptions, event types, CORS, schedules, secrets, users, keys and space settings.
#[utoipa::path(
    get,
    path = "/v1/export",
    operation_id = "export_configuration",
    tag = "config",
    responses((status = 200, description = "The configuration", body = Export, headers(("x-hearth-warning" = Option<String>, description = "Set if workflows are running, which the export does not include")))),
)]
pub(super) async fn export(State(shared): State<Arc<GatewayState>>) -> Result<Response, Error> {
    let records = shared.node.backup().export().await.map_err(Failure::from)?;
    let mut archives = BTreeSet::new();
    for (space, used) in records
        .iter()
        .filter_map(|(key, value)| blob_store::archives_of(key, value))
    {
        archives.extend(used.iter().map(|archive| ExportedArchive {
            space: space.clone(),
            sha256: archive.sha256.to_string(),
        }));
    }
    let export = Export {
        format: FORMAT,
        cluster: shared.node.cluster().cluster,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        records,
        archives: archives.into_iter().collect(),
    };
    let mut response = JsonLine(export).into_response();
    if let Ok(workflows) = shared.emitter.workflows()
        && workflows.has_running().await?
    {
        warnings::append(response.headers_mut(), [WORKFLOWS_WARNING]);
    }
    Ok(response)
}

/// Import a configuration into an empty cluster.
///
/// Only the caller's account may already exist. An imported admin with the same email replaces it. If an import is
/// interrupted, retry it with the same document.
#[utoipa::path(
    post,
    path = "/v1/import",
    operation_id = "import_configuration",
    tag = "config",
    request_body = Export,
    responses(
        (status = 200, description = "The configuration is stored, and reaches every node within moments", body = Imported),
        (status = 409, description = "The cluster is not empty, or a member in the document has the email of the caller", body = Errors),
    ),
)]
pub(super) async fn import(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<JsonLine<Imported>, Error> {
    let expected = r#"{"format": 1, "records": {..}} as GET /v1/export answers"#;
    let document: Export = read_json(&shared, request, expected).await?;
    if document.format != FORMAT {
        let format = document.format;
        let message =
            format!("format is {format}, expected {FORMAT}: another version of hearth wrote it");
        return Err(Error::invalid(message));
    }
    let caller_id = caller.user_id().map(UserId::as_str);
    // Assume that a document without a cluster ID came from this cluster.
    let own_cluster = shared.node.cluster().cluster;
    let source_cluster = if document.cluster.is_empty() {
        &own_cluster
    } else {
        &document.cluster
    };
    let backup = shared.node.backup();
    let imported = backup.import(&document.records, source_cluster, caller_id);
    let imported = imported.await.map_err(Failure::from)?;
    tracing::info!(records = imported.written, "configuration imported");
    let mut warnings = imported.warnings;
    let missing = Box::pin(missing_images(&shared, &document.records)).await;
    warnings.extend(missing.values().cloned());
    Ok(JsonLine(Imported {
        imported: imported.written,
        warnings,
        missing_images: missing.into_keys().collect(),
        has_unusable_access_keys: imported.has_unusable_access_keys,
    }))
}

/// Returns a warning for each image with blobs that no live node stores, by the key of its record. The records are still
/// imported, because those nodes may come back.
async fn missing_images(
    shared: &GatewayState,
    records: &BTreeMap<String, Value>,
) -> BTreeMap<String, String> {
    let mut warnings = BTreeMap::new();
    let Some(packages) = shared.catalog().packages() else {
        return warnings;
    };
    for (key, value) in records {
        if !key.starts_with(StoredImage::PREFIX) {
            continue;
        }
        let Ok(image) = StoredImage::deserialize(value) else {
            continue;
        };
        for blob in image.blobs() {
            if !packages.is_blob_available(image.space.as_ref(), blob).await {
                warnings.insert(key.clone(), format!(
                    "no live node has all of image {}: import a backup with its directory FILE.code, or import or send the image again",
                    format_digest(image.sha256)
                ));
                break;
            }
        }
    }
    warnings
}
