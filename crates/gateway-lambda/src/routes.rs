//! The routes of the operations, and the description of their errors.

use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use gateway_core::GatewayState;
use gateway_core::routes;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use crate::{
    account, aliases, concurrency, controls, deploy, download, durable, event_invoke, invoke,
    layers, mappings, permissions, provisioned, stream, tags, urls, versions,
};

/// An error. `x-amzn-errortype` names its type, which decides the fields.
#[derive(Debug, ToSchema)]
#[schema(as = AwsError)]
#[expect(
    dead_code,
    reason = "it only describes the format: crates/gateway-core/src/error/aws.rs writes it"
)]
pub struct ErrorBody {
    /// `User` or `Service`, if the type has this field.
    #[schema(rename = "Type")]
    kind: Option<String>,
    /// The error message. Some types use `Message` instead.
    message: Option<String>,
    /// The error message, for the types that capitalize this field.
    #[schema(rename = "Message")]
    other_message: Option<String>,
    /// Which limit was exceeded.
    #[schema(rename = "Reason")]
    reason: Option<String>,
}

/// The routes of the API.
pub fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(invoke::invoke))
        .routes(routes!(stream::invoke))
        .routes(routes!(deploy::list::list, deploy::create::create))
        .routes(routes!(deploy::get, deploy::delete))
        .routes(routes!(deploy::update_code))
        .routes(routes!(download::get))
        .merge(layers::routes())
        .merge(durable::routes())
        .routes(routes!(
            deploy::get_configuration,
            deploy::update_configuration
        ))
        .routes(routes!(versions::list, versions::publish))
        .routes(routes!(aliases::list, aliases::create))
        .routes(routes!(aliases::get, aliases::update, aliases::delete))
        .routes(routes!(concurrency::put, concurrency::delete))
        .routes(routes!(concurrency::get))
        .routes(routes!(account::get))
        .routes(routes!(
            provisioned::get,
            provisioned::put,
            provisioned::delete
        ))
        .routes(routes!(permissions::get, permissions::add))
        .routes(routes!(permissions::remove))
        .routes(routes!(
            controls::get_code_signing,
            controls::delete_code_signing
        ))
        .routes(routes!(controls::list_code_signing))
        .routes(routes!(controls::get_recursion, controls::put_recursion))
        .routes(routes!(
            controls::get_runtime_updates,
            controls::put_runtime_updates
        ))
        .routes(routes!(
            event_invoke::get,
            event_invoke::put,
            event_invoke::update,
            event_invoke::delete
        ))
        .routes(routes!(event_invoke::list))
        .routes(routes!(urls::create, urls::get, urls::update, urls::delete))
        .routes(routes!(urls::list))
        .routes(routes!(mappings::list, mappings::create))
        .routes(routes!(mappings::get, mappings::update, mappings::delete))
        .routes(routes!(tags::list, tags::add, tags::remove))
        // Bodies were read before, within the limits of this API.
        .layer(DefaultBodyLimit::disable())
}
