//! Generates the OpenAPI 3.1 document for all three APIs from the handlers and body types, and serves the page that
//! shows it.
//!
//! Each handler's `#[utoipa::path(..)]` attribute both describes and routes it, so an undocumented handler is
//! unreachable. `POST /invoke` and the events API bypass the router, and are described in `openapi/unrouted.rs`. This
//! module adds what all routes share, such as authentication errors.

use std::sync::{Arc, LazyLock};

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect, Response as Answer};
use axum::routing::get;
use gateway_admin::{config_api, users_api};
use gateway_core::handlers::with_schemas;
use gateway_core::{Error, GatewayState, headers};
use http::{HeaderMap, StatusCode, header};
use utoipa::OpenApi;
use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::schema::{AnyOfBuilder, KnownFormat, ObjectBuilder, SchemaFormat, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::server::{Server, ServerBuilder};
use utoipa::openapi::{Content, ContentBuilder, Ref, RefOr, Response, ResponseBuilder, Schema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use utoipa_swagger_ui::{Config, Url};

use crate::console;

mod unrouted;

#[cfg(test)]
mod tests;

/// The path that redirects to the page, which is at the same path with a slash.
pub(crate) const PAGE: &str = "/docs";

/// The name of the only security scheme.
const BEARER: &str = "bearer";

/// The errors that any request may get. Errors of single operations are described beside their handlers.
const COMMON: [(u16, &str); 7] = [
    (
        400,
        "The request is invalid; the error says what is wrong and what was expected",
    ),
    (401, "The credential is missing, invalid or expired"),
    (
        403,
        "The caller lacks the permission, or the Host or Origin of the request is not allowed",
    ),
    (413, "The body is too large"),
    (
        429,
        "A limit is reached; `retry-after` says when to try again",
    ),
    (500, "An internal error; the node's log has the details"),
    (
        503,
        "The node or the config store is not available; `retry-after` says when to try again",
    ),
];

/// One of the three APIs of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Api {
    Functions,
    Events,
    Config,
}

impl Api {
    const ALL: [Self; 3] = [Self::Functions, Self::Events, Self::Config];

    /// The API's name, as in metric labels.
    fn name(self) -> &'static str {
        match self {
            Self::Functions => "functions",
            Self::Events => "events",
            Self::Config => "config",
        }
    }

    /// The API's default port.
    fn port(self) -> u16 {
        match self {
            Self::Functions => 3000,
            Self::Events => 4000,
            Self::Config => 4001,
        }
    }

    fn server(self) -> Server {
        let name = self.name();
        let port = self.port();
        ServerBuilder::new()
            .url(format!("http://127.0.0.1:{port}"))
            .description(Some(format!("The {name} API of a node")))
            .build()
    }
}

/// The format of a route's errors, which follows from its tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ErrorFormat {
    Functions,
    Config,
    /// Routes on both listeners use the format of the listener that was called.
    Both,
    /// The spaceless API has its own format, but uses the config API's for authentication errors.
    Spaceless,
    /// AWS Lambda's format.
    Aws,
}

impl ErrorFormat {
    const ALL: [Self; 5] = [
        Self::Functions,
        Self::Config,
        Self::Both,
        Self::Spaceless,
        Self::Aws,
    ];

    fn of(operation: &Operation) -> Self {
        let tag = operation.tags.as_ref().and_then(|tags| tags.first());
        match tag.map_or("", String::as_str) {
            "functions" | "users" => Self::Functions,
            "executions" => Self::Both,
            "spaceless" => Self::Spaceless,
            "aws" => Self::Aws,
            _ => Self::Config,
        }
    }

    /// The schemas of errors.
    fn schemas(self) -> &'static [&'static str] {
        match self {
            Self::Functions => &["InvokeError"],
            Self::Config => &["Errors"],
            Self::Both => &["InvokeError", "Errors"],
            Self::Spaceless => &["SpacelessError", "Errors"],
            Self::Aws => &["AwsError"],
        }
    }

    /// The name of a common response.
    fn answer(self, status: u16) -> String {
        format!("{self:?}{status}")
    }

    fn response(self, description: &str) -> Response {
        let schema: RefOr<Schema> = match self.schemas() {
            [name] => Ref::from_schema_name(*name).into(),
            several => {
                let refs = several.iter().map(|name| Ref::from_schema_name(*name));
                let any = refs.fold(AnyOfBuilder::new(), AnyOfBuilder::item);
                Schema::from(any.build()).into()
            }
        };
        let content = ContentBuilder::new().schema(Some(schema)).build();
        ResponseBuilder::new()
            .description(description)
            .content("application/json", content)
            .build()
    }
}

/// The document without its operations.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "Hearth",
        description = "Hearth is a self-hosted platform for functions, web apps and background jobs. Each node serves three APIs: functions (port 3000), events (4000) and config (4001). Each response names its invocation in `x-hearth-invocation` and its node in `x-hearth-node`; an error names its code and the component that failed in `x-hearth-error`, and may name a reason in `x-hearth-reason` and a field in `x-hearth-field`.",
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
        contact(),
    ),
    tags(
        (name = "functions", description = "Function invocations (port 3000)"),
        (name = "users", description = "Accounts, their tokens, keys and functions (port 3000)"),
        (name = "aws", description = "The AWS Lambda API; requests are signed with an access key (port 3000)"),
        (name = "executions", description = "Asynchronous invocations (ports 3000 and 4001)"),
        (name = "events", description = "Events, and HTTP requests that are routed to functions (port 4000)"),
        (name = "config", description = "Records, the node and the cluster (port 4001)"),
        (name = "spaceless", description = "The records of the `default` space, in the format of early Event Gateway versions (port 4001)"),
    ),
    components(schemas(protocol::api::InvokeError, protocol::api::Errors, gateway_lambda::ErrorBody))
)]
struct Document;

/// The whole description, with the default ports.
fn document() -> utoipa::openapi::OpenApi {
    let mut document = Document::openapi();
    let apis = with_schemas(|| {
        [
            (Api::Functions, functions_routes().into_openapi()),
            (Api::Functions, unrouted::Functions::openapi()),
            (Api::Events, unrouted::Events::openapi()),
            (Api::Config, config_routes(false).into_openapi()),
        ]
    });
    let components = document.components.get_or_insert_default();
    let bearer = Http::builder()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some(
            "A token from `POST /api/v1/users/login`, an API key, or the admin token",
        ))
        .build();
    components
        .security_schemes
        .insert(BEARER.to_owned(), RefOr::T(SecurityScheme::Http(bearer)));
    for format in ErrorFormat::ALL {
        let answers = COMMON.map(|(status, description)| {
            let response = format.response(description);
            (format.answer(status), RefOr::T(response))
        });
        components.responses.extend(answers);
    }
    for (api, mut described) in apis {
        for item in described.paths.paths.values_mut() {
            item.servers = Some(vec![api.server()]);
            for operation in operations(item) {
                complete(operation);
                describe_binary_bodies(operation);
            }
        }
        merge(&mut document, described, api);
    }
    document.security = Some(vec![SecurityRequirement::new(BEARER, Vec::<String>::new())]);
    document
}

/// Adds the operations of another API. A path that several APIs serve lists the servers of all.
fn merge(document: &mut utoipa::openapi::OpenApi, described: utoipa::openapi::OpenApi, api: Api) {
    let mut described = described;
    for (path, item) in std::mem::take(&mut described.paths.paths) {
        match document.paths.paths.get_mut(&path) {
            None => drop(document.paths.paths.insert(path, item)),
            Some(existing) => {
                existing.servers.get_or_insert_default().push(api.server());
                existing.merge_operations(item);
            }
        }
    }
    document.merge(described);
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    let PathItem {
        get,
        put,
        post,
        delete,
        options,
        head,
        patch,
        ..
    } = item;
    [get, put, post, delete, options, head, patch]
        .into_iter()
        .flatten()
}

/// Adds the common errors to the responses of an operation.
fn complete(operation: &mut Operation) {
    let format = ErrorFormat::of(operation);
    let has_body = operation.request_body.is_some();
    for (status, _) in COMMON
        .into_iter()
        .filter(|(status, _)| has_body || *status != 413)
    {
        let reference = Ref::from_response_name(format.answer(status));
        operation
            .responses
            .responses
            .entry(status.to_string())
            .or_insert(RefOr::Ref(reference));
    }
}

/// Gives uploads and downloads a schema. OpenAPI 3.1 needs none, but generators skip a body without one.
fn describe_binary_bodies(operation: &mut Operation) {
    for content in contents(operation) {
        content.schema.get_or_insert_with(|| {
            let binary = ObjectBuilder::new()
                .schema_type(Type::String)
                .format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary)));
            RefOr::T(Schema::Object(binary.build()))
        });
    }
}

/// The bodies of an operation's request and responses, except those behind a reference.
fn contents(operation: &mut Operation) -> impl Iterator<Item = &mut Content> {
    fn inline<T>(item: &mut RefOr<T>) -> Option<&mut T> {
        match item {
            RefOr::T(item) => Some(item),
            RefOr::Ref(_) => None,
        }
    }
    let request = operation.request_body.iter_mut().filter_map(inline);
    let responses = operation
        .responses
        .responses
        .values_mut()
        .filter_map(inline);
    request
        .flat_map(|body| body.content.values_mut())
        .chain(responses.flat_map(|response| response.content.values_mut()))
        .filter_map(inline)
}

/// The description as it is served, and as docs/openapi.json has it.
static JSON: LazyLock<String> = LazyLock::new(|| {
    let mut json = document()
        .to_pretty_json()
        .expect("a description has a JSON form");
    json.push('\n');
    json
});

/// The described routes of the functions listener.
pub(crate) fn functions_routes() -> OpenApiRouter<Arc<GatewayState>> {
    users_api::routes()
        .merge(pages())
        .merge(gateway_lambda::routes())
}

/// The described routes of the config listener.
pub(crate) fn config_routes(debug_kill: bool) -> OpenApiRouter<Arc<GatewayState>> {
    config_api::routes(debug_kill).merge(pages())
}

/// The routes of the description, its page and the console, which both listeners have.
fn pages() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(describe))
        .routes(routes!(page))
        .route("/docs/", get(index))
        .route("/docs/{file}", get(named))
        .merge(console::routes())
}

/// Describe all three APIs.
///
/// The server URLs point to the node that responds.
#[utoipa::path(
    get,
    path = "/openapi.json",
    operation_id = "describe",
    tag = "functions",
    security(()),
    responses((status = 200, description = "This document", body = serde_json::Value)),
)]
async fn describe(State(shared): State<Arc<GatewayState>>, fields: HeaderMap) -> Answer {
    let content_type = [(header::CONTENT_TYPE, headers::JSON)];
    (content_type, of_node(&JSON, &shared, &fields)).into_response()
}

/// The description with the addresses of this node.
fn of_node(json: &str, shared: &GatewayState, fields: &HeaderMap) -> String {
    let mut json = json.to_owned();
    for (api, origin) in Api::ALL.into_iter().zip(shared.origins(fields)) {
        let default = format!("http://127.0.0.1:{}\"", api.port());
        json = json.replace(&default, &format!("{origin}\""));
    }
    json
}

/// Show this API description as a page that can send requests.
#[utoipa::path(
    get,
    path = "/docs",
    operation_id = "show_docs",
    tag = "functions",
    security(()),
    responses((status = 303, description = "The page is at `/docs/`")),
)]
async fn page() -> Redirect {
    Redirect::to("/docs/")
}

/// `GET /docs/`
async fn index(State(shared): State<Arc<GatewayState>>, fields: HeaderMap) -> Answer {
    file(&shared, &fields, "index.html")
}

/// `GET /docs/{file}`
async fn named(
    State(shared): State<Arc<GatewayState>>,
    Path(name): Path<String>,
    fields: HeaderMap,
) -> Answer {
    file(&shared, &fields, &name)
}

/// Serves a file of the documentation page, with a content security policy that allows only this node's files and APIs.
fn file(shared: &GatewayState, fields: &HeaderMap, name: &str) -> Answer {
    static CONFIG: LazyLock<Arc<Config<'static>>> = LazyLock::new(|| {
        let url = Url::new("Hearth", "/openapi.json");
        let config = Config::new([url]).persist_authorization(false);
        Arc::new(config.try_it_out_enabled(true).filter(true))
    });
    let file = match utoipa_swagger_ui::serve(name, Arc::clone(&CONFIG)) {
        Ok(Some(file)) => file,
        Ok(None) => return Error::no_such_path(&format!("/docs/{name}")).into_response(),
        Err(error) => return Error::page(&*error).into_response(),
    };
    let apis = shared.origins(fields).join(" ");
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; \
         connect-src 'self' {apis}; frame-ancestors 'none'; base-uri 'none'; form-action 'none'"
    );
    let content_type = [
        (header::CONTENT_TYPE, headers::text(&file.content_type)),
        (header::CONTENT_SECURITY_POLICY, headers::text(&policy)),
    ];
    (StatusCode::OK, content_type, file.bytes.into_owned()).into_response()
}
