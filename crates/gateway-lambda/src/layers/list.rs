//! Lists layers and their versions.

use std::collections::BTreeMap;
use std::sync::Arc;

use accounts::Scope;
use axum::Json;
use gateway_core::{Error, PathParams, Query};
use protocol::package::LayerVersion;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use super::{describe, read, summary};
use crate::context::Context;
use crate::download::Endpoint;
use crate::layer_name;
use crate::page::Page;

/// Selects versions.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct CompatibilityFilter {
    /// Only versions that list this runtime.
    #[serde(default, rename = "CompatibleRuntime")]
    runtime: Option<String>,
    /// Only versions that list this architecture.
    #[serde(default, rename = "CompatibleArchitecture")]
    architecture: Option<String>,
}

/// Selects one version.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ByArn {
    /// The ARN of the version to return instead of a list.
    #[serde(default, rename = "Arn")]
    arn: Option<String>,
}

/// List layers, or read a version by its ARN (AWS Lambda's `ListLayers` and `GetLayerVersionByArn`).
#[utoipa::path(
    get,
    path = "/2018-10-31/layers",
    operation_id = "aws_list_layers",
    tag = "aws",
    params(ByArn, CompatibilityFilter, Page),
    responses(
        (status = 200, description = "A page of layers, sorted by name, or one version", body = Value),
        (status = 404, description = "There is no version with that ARN"),
    ),
)]
pub(super) async fn layers(
    Query(by): Query<ByArn>,
    Query(compatible): Query<CompatibilityFilter>,
    Query(page): Query<Page>,
    context: Context,
    endpoint: Endpoint,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    if let Some(arn) = &by.arn {
        let (name, version) = layer_name::parse_version_arn("arn", arn)?;
        let layer = read(&context, name, version).await?;
        return describe(&context, &endpoint, &layer).await;
    }
    let mut latest = BTreeMap::new();
    for layer in compatible.read(&context).await? {
        latest.insert(layer.name.clone(), layer);
    }
    let all: Vec<_> = latest.into_values().collect();
    let (layers, next) = page.select(all, |layer| layer.name.clone(), context.page_len_max())?;
    let item = |layer: &Arc<LayerVersion>| json!({"LayerName": layer.name, "LayerArn": context.layer_arn(&layer.name), "LatestMatchingVersion": summary(&context, layer)});
    let layers: Vec<_> = layers.iter().map(item).collect();
    Ok(Json(json!({"Layers": layers, "NextMarker": next})))
}

/// List the versions of a layer (AWS Lambda's `ListLayerVersions`).
#[utoipa::path(
    get,
    path = "/2018-10-31/layers/{name}/versions",
    operation_id = "aws_list_layer_versions",
    tag = "aws",
    params(("name" = String, Path, description = "The layer's name or ARN"), CompatibilityFilter, Page),
    responses((status = 200, description = "A page of versions, newest first", body = Value)),
)]
pub(super) async fn versions(
    PathParams(layer): PathParams<String>,
    Query(compatible): Query<CompatibilityFilter>,
    Query(page): Query<Page>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let name = layer_name::parse(&layer)?;
    let mut all = compatible.read(&context).await?;
    all.retain(|layer| layer.name == name);
    all.reverse();
    let marker = |layer: &Arc<LayerVersion>| format!("{:010}", u32::MAX - layer.version);
    let (versions, next) = page.select(all, marker, context.page_len_max())?;
    let versions: Vec<_> = versions
        .iter()
        .map(|layer| summary(&context, layer))
        .collect();
    Ok(Json(json!({"LayerVersions": versions, "NextMarker": next})))
}

impl CompatibilityFilter {
    async fn read(&self, context: &Context) -> Result<Vec<Arc<LayerVersion>>, Error> {
        let all = context
            .catalog()
            .layers()
            .list(context.space.as_str())
            .await?;
        let matching = all.into_iter().map(|stored| stored.record).filter(|layer| {
            self.runtime
                .iter()
                .all(|name| layer.runtimes.contains(name))
                && self
                    .architecture
                    .iter()
                    .all(|name| layer.architectures.contains(name))
        });
        Ok(matching.collect())
    }
}
