//! The routes that several kinds of records share: list, create, read, replace and delete, with their descriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use catalog::{Catalog, Rules, Versioned};
use gateway_core::handlers::{BoxedHandler, needs_schemas};
use gateway_core::{Error, GatewayState, PathParams, warnings};
use http::{HeaderMap, StatusCode};
use protocol::Space;
use protocol::api::Errors;
use serde::Serialize;
use serde_json::Value;
use utoipa::openapi::path::{
    HttpMethod, Operation, OperationBuilder, Parameter, ParameterBuilder, ParameterIn, Paths,
};
use utoipa::openapi::request_body::{RequestBody, RequestBodyBuilder};
use utoipa::openapi::schema::Schema;
use utoipa::openapi::{Content, Ref, RefOr, Required, ResponseBuilder};
use utoipa::{PartialSchema, ToSchema};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use super::filter::MetadataFilter;
use super::record_path::RecordPath;
use super::{JsonLine, etag, no_content_response, read_body, record_warnings};

/// A kind of record with routes of its own below each space.
pub(super) trait ApiRecord: Rules<Id: ToSchema> + ToSchema {
    /// The names used in paths and OpenAPI descriptions.
    const NAMES: Names;

    /// A record in responses.
    type View: Serialize + ToSchema + Send;

    /// A list of records in responses.
    type List: Serialize + ToSchema + From<Vec<Self::View>>;

    /// Reads and checks a record. `id` comes from the path of an update.
    fn read(space: &str, id: Option<&str>, body: &[u8]) -> Result<Self, Error>;

    /// The metadata that its owner sets.
    fn metadata(&self) -> Option<&BTreeMap<String, String>>;

    /// The identity provider whose tokens it requires.
    fn issuer(&self) -> Option<protocol::jwt::KeySource> {
        None
    }

    /// Warnings about fields in the request body that were ignored or cannot have the intended effect.
    fn warnings(&self, _sent: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Converts records of one space for a response.
    fn show(
        catalog: &Catalog,
        stored: Vec<Versioned<Self>>,
    ) -> impl Future<Output = Result<Vec<Self::View>, Error>> + Send;

    /// Adds the addresses at which this node serves a record.
    fn add_urls(_shown: &mut Self::View, _shared: &GatewayState) {}
}

/// How paths and descriptions name a kind of record.
pub(super) struct Names {
    /// The segment of paths, such as `eventtypes`.
    pub(super) path: &'static str,
    /// The suffix of the operation IDs for a single record, such as `event_type`.
    pub(super) operation: &'static str,
    /// The suffix of the list operation's ID.
    pub(super) list: &'static str,
    /// The singular noun with its article, for descriptions.
    pub(super) one: &'static str,
    /// The plural noun, for descriptions.
    pub(super) several: &'static str,
    /// The name of the id: `id` or `name`.
    pub(super) id: &'static str,
    /// Whether the id is taken from paths without decoding it.
    pub(super) is_id_raw: bool,
}

/// The routes of a kind of record.
pub(super) fn routes<R: ApiRecord>() -> OpenApiRouter<Arc<GatewayState>> {
    let all = format!("/v1/spaces/{{space}}/{}", R::NAMES.path);
    let one = format!("{all}/{{{}}}", R::NAMES.id);
    OpenApiRouter::new()
        .routes(described::<R>(
            &all,
            [
                (HttpMethod::Get, describe_list::<R>()),
                (HttpMethod::Post, describe_create::<R>()),
            ],
            get(BoxedHandler::new(list::<R>)).post(BoxedHandler::new(create::<R>)),
        ))
        .routes(described::<R>(
            &one,
            [
                (HttpMethod::Get, describe_read::<R>()),
                (HttpMethod::Put, describe_replace::<R>()),
                (HttpMethod::Delete, describe_delete::<R>()),
            ],
            get(BoxedHandler::new(read::<R>))
                .put(BoxedHandler::new(replace::<R>))
                .delete(BoxedHandler::new(delete::<R>)),
        ))
}

async fn list<R: ApiRecord>(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    filter: MetadataFilter,
) -> Result<JsonLine<R::List>, Error> {
    let mut stored = shared.catalog().list::<R>(&space).await?;
    stored.retain(|stored| filter.accepts(stored.record.metadata()));
    let shown = show(&shared, stored).await?;
    Ok(JsonLine(shown.into()))
}

async fn create<R: ApiRecord>(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let (_, body) = read_body(&shared, request).await?;
    let record = R::read(&space, None, &body)?;
    let found = body_warnings(&record, &space, &body);
    let catalog = shared.catalog().on_behalf_of(&caller);
    let issuer = record.issuer();
    let stored = catalog.create(record).await?;
    let response = (StatusCode::CREATED, answer(&shared, stored).await?).into_response();
    let response = warnings::attach(response, found);
    Ok(super::issuers::with_warnings(&shared, issuer, response).await)
}

async fn read<R: ApiRecord>(
    State(shared): State<Arc<GatewayState>>,
    RecordPath { space, id, .. }: RecordPath<R>,
) -> Result<Response, Error> {
    let stored = shared.catalog().get_applied::<R>(&space, &id).await?;
    answer(&shared, stored).await
}

async fn replace<R: ApiRecord>(
    State(shared): State<Arc<GatewayState>>,
    RecordPath { space, id, .. }: RecordPath<R>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let (fields, body) = read_body(&shared, request).await?;
    let record = R::read(&space, Some(&id), &body)?;
    let found = body_warnings(&record, &space, &body);
    let catalog = shared.catalog().on_behalf_of(&caller);
    let expected = etag::expected_revision::<R>(&shared, &space, &id, &fields).await?;
    let issuer = record.issuer();
    let stored = catalog.update(record, expected).await?;
    let response = warnings::attach(answer(&shared, stored).await?, found);
    Ok(super::issuers::with_warnings(&shared, issuer, response).await)
}

async fn delete<R: ApiRecord>(
    State(shared): State<Arc<GatewayState>>,
    RecordPath { space, id, .. }: RecordPath<R>,
    fields: HeaderMap,
) -> Result<Response, Error> {
    let expected = etag::expected_revision::<R>(&shared, &space, &id, &fields).await?;
    shared.catalog().delete::<R>(&space, &id, expected).await?;
    Ok(no_content_response())
}

fn body_warnings(record: &impl ApiRecord, space: &str, body: &[u8]) -> Vec<String> {
    let sent = record_warnings::sent_json(body);
    let mut found = record.warnings(&sent);
    found.extend(record_warnings::overridden(&sent, "space", space));
    found
}

async fn answer<R: ApiRecord>(
    shared: &GatewayState,
    stored: Versioned<R>,
) -> Result<Response, Error> {
    let revision = stored.revision;
    let shown = show(shared, vec![stored]).await?;
    Ok(etag::tagged(shown.first(), revision))
}

async fn show<R: ApiRecord>(
    shared: &GatewayState,
    stored: Vec<Versioned<R>>,
) -> Result<Vec<R::View>, Error> {
    let mut shown = R::show(shared.catalog(), stored).await?;
    for record in &mut shown {
        R::add_urls(record, shared);
    }
    Ok(shown)
}

/// One path with its operations, and the schemas that they name.
fn described<R: ApiRecord>(
    path: &str,
    operations: impl IntoIterator<Item = (HttpMethod, OperationBuilder)>,
    router: MethodRouter<Arc<GatewayState>>,
) -> UtoipaMethodRouter<Arc<GatewayState>> {
    let mut schemas = Vec::new();
    if needs_schemas() {
        add_schema::<R>(&mut schemas);
        add_schema::<R::View>(&mut schemas);
        add_schema::<R::List>(&mut schemas);
        add_schema::<R::Id>(&mut schemas);
        add_schema::<Space>(&mut schemas);
        add_schema::<Errors>(&mut schemas);
    }
    let mut paths = Paths::new();
    for (method, operation) in operations {
        let operation: Operation = operation.tag("config").build();
        paths.add_path_operation(path, vec![method], operation);
    }
    (schemas, paths, router)
}

fn add_schema<T: ToSchema>(schemas: &mut Vec<(String, RefOr<Schema>)>) {
    schemas.push((T::name().into_owned(), T::schema()));
    T::schemas(schemas);
}

fn describe_list<R: ApiRecord>() -> OperationBuilder {
    let names = R::NAMES;
    let filter = ParameterBuilder::new()
        .name("metadata.KEY")
        .parameter_in(ParameterIn::Query)
        .required(Required::False)
        .description(Some(
            "Only records whose metadata has this key with this value",
        ))
        .schema(Some(String::schema()));
    OperationBuilder::new()
        .operation_id(Some(format!("list_{}", names.list)))
        .summary(Some(format!("List the {} of a space.", names.several)))
        .parameter(space())
        .parameter(filter)
        .response("200", response::<R::List>("The records"))
}

fn describe_create<R: ApiRecord>() -> OperationBuilder {
    let names = R::NAMES;
    let exists = format!("There is a record with this {}", names.id);
    OperationBuilder::new()
        .operation_id(Some(format!("create_{}", names.operation)))
        .summary(Some(format!("Create {}.", names.one)))
        .parameter(space())
        .request_body(Some(body::<R>()))
        .response("201", response::<R::View>("Created"))
        .response("409", response::<Errors>(&exists))
}

fn describe_read<R: ApiRecord>() -> OperationBuilder {
    describe_one::<R>("read")
        .summary(Some(format!("Read {}.", R::NAMES.one)))
        .response("200", response::<R::View>("The record"))
}

fn describe_replace<R: ApiRecord>() -> OperationBuilder {
    describe_change::<R>("replace")
        .summary(Some(format!("Replace {}.", R::NAMES.one)))
        .request_body(Some(body::<R>()))
        .response("200", response::<R::View>("The record"))
}

fn describe_delete<R: ApiRecord>() -> OperationBuilder {
    describe_change::<R>("delete")
        .summary(Some(format!("Delete {}.", R::NAMES.one)))
        .response("204", ResponseBuilder::new().description("Deleted"))
}

/// Describes what all operations on one record share.
fn describe_one<R: ApiRecord>(verb: &str) -> OperationBuilder {
    let names = R::NAMES;
    let id = ParameterBuilder::new()
        .name(names.id)
        .parameter_in(ParameterIn::Path)
        .required(Required::True)
        .description(Some(format!("The {} of the record", names.id)))
        .schema(Some(reference::<R::Id>()));
    OperationBuilder::new()
        .operation_id(Some(format!("{verb}_{}", names.operation)))
        .parameter(space())
        .parameter(id)
        .response("404", response::<Errors>("There is no such record"))
}

/// Describes what all changes of one record share.
fn describe_change<R: ApiRecord>(verb: &str) -> OperationBuilder {
    let if_match = ParameterBuilder::new()
        .name("if-match")
        .parameter_in(ParameterIn::Header)
        .required(Required::False)
        .description(Some("Only if the record has this `ETag`"))
        .schema(Some(String::schema()));
    let conflict = "A concurrent request changed the record";
    let mismatch = "`if-match` does not match the current revision";
    describe_one::<R>(verb)
        .parameter(if_match)
        .response("409", response::<Errors>(conflict))
        .response("412", response::<Errors>(mismatch))
}

fn space() -> Parameter {
    ParameterBuilder::new()
        .name("space")
        .parameter_in(ParameterIn::Path)
        .required(Required::True)
        .description(Some("The space"))
        .schema(Some(reference::<Space>()))
        .build()
}

fn reference<T: ToSchema>() -> Ref {
    Ref::from_schema_name(T::name())
}

fn body<T: ToSchema>() -> RequestBody {
    RequestBodyBuilder::new()
        .content("application/json", Content::new(Some(reference::<T>())))
        .required(Some(Required::True))
        .build()
}

fn response<T: ToSchema>(description: &str) -> ResponseBuilder {
    ResponseBuilder::new()
        .description(description)
        .content("application/json", Content::new(Some(reference::<T>())))
}
