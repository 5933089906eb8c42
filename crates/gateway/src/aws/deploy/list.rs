//! Lists functions, and divides lists into pages.

use std::sync::Arc;

use accounts::Scope;
use axum::Json;
use axum::extract::State;
use protocol::Function;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use crate::admin::Query;
use crate::aws::Context;
use crate::aws::name::invalid;
use crate::aws::versions::{QualifiedFunction, sort_key};
use crate::error::Error;
use crate::surface::Shared;

/// Selects a page of a list.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(in crate::aws) struct Page {
    /// `NextMarker` of the page before.
    #[serde(default, rename = "Marker")]
    pub(in crate::aws) marker: Option<String>,
    /// The largest number of items, from 1 to 10000.
    #[serde(default, rename = "MaxItems")]
    #[param(value_type = Option<u32>, minimum = 1, maximum = 10_000)]
    pub(in crate::aws) max_items: Option<String>,
}

impl Page {
    /// Selects the items of the page, and the marker of the next one. `all` must be sorted by name.
    ///
    /// # Errors
    /// When `MaxItems` is out of range.
    pub(in crate::aws) fn select<T>(
        &self,
        all: Vec<T>,
        name: impl Fn(&T) -> String,
        len_max: usize,
    ) -> Result<(Vec<T>, Option<String>), Error> {
        let requested = match self.max_items.as_deref() {
            None => len_max,
            Some(text) => {
                let number = text.parse::<usize>().ok();
                let number = number.filter(|number| (1..=10_000).contains(number));
                number.ok_or_else(|| invalid("maxItems", text, "1 to 10000"))?
            }
        };
        let rest = all.into_iter().skip_while(|item| {
            let marker = self.marker.as_deref().filter(|marker| !marker.is_empty());
            marker.is_some_and(|marker| name(item).as_str() <= marker)
        });
        let mut page: Vec<_> = rest.collect();
        let len = requested.min(len_max);
        let has_more = page.len() > len;
        page.truncate(len);
        let next = page.last().filter(|_| has_more).map(name);
        Ok((page, next))
    }
}

/// Selects functions.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(in crate::aws) struct FunctionFilter {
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
pub(in crate::aws) async fn list(
    State(shared): State<Arc<Shared>>,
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
    let (catalog, space) = (shared.catalog(), context.space.as_str());
    let latest = catalog.list::<Function>(space).await?;
    let mut all: Vec<_> = latest.into_iter().map(QualifiedFunction::latest).collect();
    if with_versions {
        let versions = catalog.versions_in_space(space).await?;
        all.extend(versions.into_iter().map(QualifiedFunction::of_version));
    }
    all.sort_by_cached_key(marker);
    let (functions, next) = page.select(all, marker, shared.lambda.page_len_max)?;
    let describe = |function: &QualifiedFunction| {
        let (mut fields, record) = (function.configuration(&context), &function.stored.record);
        if with_versions && record.version.is_none() {
            fields["FunctionArn"] = context
                .arn(&record.function_id, Some(protocol::version::LATEST))
                .into();
        }
        fields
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_each_other_without_a_gap() {
        let all = ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
        let page = |marker: Option<&str>, max: &str| {
            let page = Page {
                marker: marker.map(str::to_owned),
                max_items: Some(max.to_owned()),
            };
            page.select(all.clone(), String::clone, 3)
        };
        let (first, marker) = page(None, "2").unwrap();
        assert_eq!((first, marker.as_deref()), (all[..2].to_vec(), Some("b")));
        let (second, marker) = page(Some("b"), "100").unwrap();
        assert_eq!((second, marker), (all[2..].to_vec(), None));
        let (most, marker) = page(None, "100").unwrap();
        assert_eq!((most.len(), marker.as_deref()), (3, Some("c")));
        assert!(page(None, "0").is_err());
        assert!(page(None, "many").is_err());
    }
}
