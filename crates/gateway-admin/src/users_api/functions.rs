//! `/api/v1/functions`: functions that users create from images. They are stored in the user's own space, and functions elsewhere
//! are not found. The statuses are those that existing clients of this API expect.

use std::sync::Arc;

use accounts::{Caller, Scope};
use axum::Json;
use axum::extract::{FromRequestParts, Request, State};
use axum::response::{IntoResponse, Response};
use gateway_core::{Error, GatewayState, PathParams, Query, access, body, routes};
use http::StatusCode;
use http::request::Parts;
use protocol::api::InvokeError;
use protocol::function::Provider;
use protocol::{Function, FunctionId, Space, api};
use utoipa_axum::router::OpenApiRouter;

use super::{function_body, run};
use crate::config_api::{self, read_body};

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(create))
        .routes(routes!(list))
        .routes(routes!(read, run::run, delete))
        .routes(routes!(run::execute))
        .routes(routes!(executions))
}

/// The caller, as the owner of a space.
pub(super) struct Owner {
    caller: Caller,
    space: Space,
}

impl Owner {
    /// The caller's own space, if the credential allows this access.
    ///
    /// # Errors
    /// When the caller's API key does not allow it.
    pub(super) fn may(&self, scope: Scope) -> Result<&Space, Error> {
        access::may(&self.caller, &self.space, scope)?;
        Ok(&self.space)
    }
}

impl FromRequestParts<Arc<GatewayState>> for Owner {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<GatewayState>) -> Result<Self, Error> {
        let caller = parts.extensions.get::<Caller>();
        let caller = caller.ok_or_else(Error::unauthorized)?.clone();
        let space = caller.own_space().ok_or_else(Error::no_account)?.clone();
        Ok(Self { caller, space })
    }
}

/// Create a function from an image.
///
/// It runs to completion for each call, and its output is the result, unless `contract` says `http`.
#[utoipa::path(
    post,
    path = "/api/v1/functions",
    operation_id = "create_own_function",
    tag = "users",
    request_body = function_body::NewFunction,
    responses(
        (status = 201, description = "The function is created", body = api::FunctionCreated),
        (status = 404, description = "The image does not exist", body = InvokeError),
        (status = 409, description = "The caller has a function of this name", body = InvokeError),
    ),
)]
async fn create(
    State(shared): State<Arc<GatewayState>>,
    owner: Owner,
    request: Request,
) -> Result<Response, Error> {
    let space = owner.may(Scope::Write)?;
    let (fields, body) = read_body(&shared, request).await?;
    let body = body::plain(&fields, body, &shared.limits)?;
    let function = function_body::parse(space, &body)?;
    let function_id = function.function_id.clone();
    let catalog = shared.catalog().on_behalf_of(&owner.caller);
    let created = catalog.create(function).await;
    created.map_err(|error| match error {
        catalog::Error::Exists { id, .. } => Error::taken(&id),
        error => Error::from(error),
    })?;
    let answer = api::FunctionCreated {
        message: "Function created successfully.".to_owned(),
        function_id,
    };
    Ok((StatusCode::CREATED, Json(answer)).into_response())
}

/// List the caller's functions.
#[utoipa::path(
    get,
    path = "/api/v1/functions/me",
    operation_id = "list_own_functions",
    tag = "users",
    responses((status = 200, description = "All functions", body = Vec<api::OwnedFunction>)),
)]
async fn list(
    State(shared): State<Arc<GatewayState>>,
    owner: Owner,
) -> Result<Json<Vec<api::OwnedFunction>>, Error> {
    let space = owner.may(Scope::Read)?;
    let stored = shared.catalog().list::<Function>(space.as_str()).await?;
    let functions = stored.into_iter().map(|stored| api::OwnedFunction {
        image: image(&stored.record),
        id: stored.record.function_id.clone(),
    });
    Ok(Json(functions.collect()))
}

/// Read one of the caller's functions.
#[utoipa::path(
    get,
    path = "/api/v1/functions/{id}",
    operation_id = "read_own_function",
    tag = "users",
    params(("id" = FunctionId, Path, description = "The function's id")),
    responses(
        (status = 201, description = "The function", body = api::OwnedFunctionDetail),
        (status = 404, description = "The caller has no such function", body = InvokeError),
    ),
)]
async fn read(
    State(shared): State<Arc<GatewayState>>,
    owner: Owner,
    PathParams(id): PathParams<String>,
) -> Result<Response, Error> {
    let space = owner.may(Scope::Read)?;
    let function = shared
        .catalog()
        .get::<Function>(space.as_str(), &id)
        .await?
        .record;
    let answer = api::OwnedFunctionDetail {
        image: image(&function),
        function_id: function.function_id.clone(),
    };
    Ok((StatusCode::CREATED, Json(answer)).into_response())
}

/// Delete one of the caller's functions.
#[utoipa::path(
    delete,
    path = "/api/v1/functions/{id}",
    operation_id = "delete_own_function",
    tag = "users",
    params(("id" = FunctionId, Path, description = "The function's id")),
    responses(
        (status = 201, description = "The function is deleted", body = api::FunctionDeleted),
        (status = 404, description = "The caller has no such function", body = InvokeError),
        (status = 409, description = "A concurrent request changed the function", body = InvokeError),
    ),
)]
async fn delete(
    State(shared): State<Arc<GatewayState>>,
    owner: Owner,
    PathParams(id): PathParams<String>,
) -> Result<Response, Error> {
    let space = owner.may(Scope::Write)?;
    shared
        .catalog()
        .delete::<Function>(space.as_str(), &id, None)
        .await?;
    let answer = api::FunctionDeleted {
        message: "Function deleted successfully.".to_owned(),
    };
    Ok((StatusCode::CREATED, Json(answer)).into_response())
}

/// List the executions of one of the caller's functions, newest first.
#[utoipa::path(
    get,
    path = "/api/v1/functions/{id}/executions",
    operation_id = "list_own_executions",
    tag = "users",
    params(("id" = FunctionId, Path, description = "The function's id"), config_api::executions::Page),
    responses(
        (status = 200, description = "A page of executions", body = api::Executions),
        (status = 404, description = "The caller has no such function", body = InvokeError),
    ),
)]
async fn executions(
    State(shared): State<Arc<GatewayState>>,
    owner: Owner,
    PathParams(id): PathParams<String>,
    Query(page): Query<config_api::executions::Page>,
) -> Result<Json<api::Executions>, Error> {
    let space = owner.may(Scope::Read)?;
    let function = shared
        .catalog()
        .get::<Function>(space.as_str(), &id)
        .await?
        .record;
    let page = page.of_function(&function.function_id);
    Ok(Json(page.read(&shared, space).await?))
}

fn image(function: &Function) -> Option<String> {
    match &function.provider {
        Provider::Container(container) => Some(container.image.clone()),
        _ => None,
    }
}
