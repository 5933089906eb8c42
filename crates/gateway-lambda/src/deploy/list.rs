//! Lists functions.

use accounts::Scope;
use axum::Json;
use gateway_core::{Error, Query};
use protocol::Function;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use crate::context::Context;
use crate::name::invalid;
use crate::page::Page;
use crate::qualified::QualifiedFunction;
use crate::versions::sort_key;

/// Selects functions. AWS's `MasterRegion` is ignored.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct FunctionFilter {
    /// `ALL` lists the published versions too.
    #[serde(default, rename = "FunctionVersion")]
    function_version: Option<String>,
}

/// List functions (AWS Lambda's `ListFunctions`).
#[utoipa::path(
    get,
    path = "/2015-03-31/functions",
    operation_id = "aws_list_functions",
    tag = "aws",
    params(FunctionFilter, Page),
    responses((status = 200, description = "A page of functions, sorted by name", body = Value)),
)]
pub(crate) async fn list(
    Query(filter): Query<FunctionFilter>,
    Query(page): Query<Page>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let with_versions = match filter.function_version.as_deref() {
        None => false,
        Some("ALL") => true,
        Some(other) => return Err(invalid("functionVersion", other, "ALL")),
    };
    let catalog = context.catalog();
    let space = context.space.as_str();
    let latest = catalog.list::<Function>(space).await?;
    let mut all: Vec<_> = latest.into_iter().map(QualifiedFunction::latest).collect();
    if with_versions {
        let versions = catalog.versions_in_space(space).await?;
        all.extend(versions.into_iter().map(QualifiedFunction::of_version));
    }
    all.sort_by_cached_key(marker);
    let (functions, next) = page.select(all, marker, context.page_len_max())?;
    let describe = |function: &QualifiedFunction| {
        if with_versions {
            function.listed_version(&context)
        } else {
            function.configuration(&context)
        }
    };
    let functions: Vec<_> = functions.iter().map(describe).collect();
    Ok(Json(json!({"Functions": functions, "NextMarker": next})))
}

/// Sorts by name, then by version: a comma comes before all characters of names.
fn marker(function: &QualifiedFunction) -> String {
    let record = &function.stored.record;
    match record.version {
        None => record.function_id.to_string(),
        Some(_) => format!("{},{}", record.function_id, sort_key(record)),
    }
}
