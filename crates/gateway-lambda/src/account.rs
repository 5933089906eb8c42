//! Reports the limits and usage of a space, which corresponds to an AWS account.

use accounts::Scope;
use axum::Json;
use gateway_core::Error;
use protocol::Function;
use serde_json::{Value, json};

use crate::context::Context;

/// Read the limits and the usage of the space (AWS Lambda's `GetAccountSettings`).
#[utoipa::path(
    get,
    path = "/2016-08-19/account-settings",
    operation_id = "aws_get_account_settings",
    tag = "aws",
    responses(
        (status = 200, description = "The limits and the usage", body = Value),
    ),
)]
pub(crate) async fn get(context: Context) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let catalog = context.catalog();
    let functions = catalog.list::<Function>(context.space.as_str()).await?;
    let reserved = functions
        .iter()
        .filter_map(|stored| stored.record.limits.as_ref()?.concurrent);
    let reserved: u64 = reserved.map(u64::from).sum();
    let concurrent = catalog
        .concurrent_max(&context.space)
        .map_or(context.shared.limits.in_flight_max as u64, u64::from);
    let mut limits = json!({
        "ConcurrentExecutions": concurrent,
        "UnreservedConcurrentExecutions": concurrent.saturating_sub(reserved),
    });
    let mut usage = json!({"FunctionCount": functions.len()});
    if let Some(packages) = catalog.packages() {
        let settings = packages.settings();
        limits["TotalCodeSize"] = json!(settings.space_max.as_u64());
        limits["CodeSizeZipped"] = json!(settings.upload_max.as_u64());
        limits["CodeSizeUnzipped"] = json!(settings.unpacked_max.as_u64());
        usage["TotalCodeSize"] = json!(packages.stored_bytes(&context.space).await?);
    }
    Ok(Json(json!({"AccountLimit": limits, "AccountUsage": usage})))
}
