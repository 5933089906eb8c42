//! The config API on port 4001: records, releases, accounts, cluster administration and diagnostics.

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Extension, Router, middleware};
use gateway_core::{Error, GatewayState, body, headers, routes};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use protocol::json::LenientJson;
use protocol::{CorsRecord, Domain, EventTypeRecord, ScheduleRecord, Subscription};
use serde::de::DeserializeOwned;
use serde::{Deserializer, Serialize};
use utoipa_axum::router::OpenApiRouter;

use crate::ignored_input::{self, OnIgnoredSelector, RouteInputs};

mod access;
mod activity;
mod addresses;
mod alert_targets;
mod aliases;
mod applications;
mod archives;
mod attention;
mod audit;
mod backup;
mod blobs;
mod builds;
mod capabilities;
mod certificates;
mod connect;
mod cors;
mod dead_letter_search;
mod dead_letters;
mod domains;
pub(crate) mod drain;
mod etag;
mod event_steps;
mod event_types;
mod execution_content;
mod execution_progress;
mod execution_results;
mod execution_search;
pub(crate) mod executions;
mod filter;
mod findings;
mod function_check;
mod functions;
mod groups;
mod health;
mod images;
mod issuers;
mod key_rotation;
mod logs;
mod machines;
mod meters;
mod path_warnings;
mod record_path;
mod record_warnings;
mod records;
mod restart;
mod run;
mod scaling;
mod scheduled_backups;
mod schedules;
mod secrets;
mod shared_images;
mod silences;
mod spaceless;
mod spaces;
mod stored_images;
mod subscriptions;
mod trust_rules;
mod users;
mod versions;
mod view;
mod volume_password;
mod volumes;
mod workflows;

pub use findings::send_alerts;

/// Builds the routes and their OpenAPI description. `debug_kill` adds the route that kills actors.
pub fn routes(debug_kill: bool) -> OpenApiRouter<Arc<GatewayState>> {
    let routes = OpenApiRouter::new()
        .routes(routes!(health::status))
        .routes(routes!(health::ready))
        .routes(routes!(addresses::own))
        .routes(routes!(addresses::all))
        .routes(routes!(capabilities::read))
        .routes(routes!(view::cluster))
        .routes(routes!(drain::drain, drain::undrain))
        .routes(routes!(view::metrics))
        .routes(routes!(view::actors))
        .routes(routes!(view::route))
        .routes(routes!(view::spaces))
        .routes(routes!(backup::export))
        .routes(routes!(backup::import))
        .routes(routes!(key_rotation::preview, key_rotation::rotate))
        .routes(routes!(
            images::import,
            stored_images::list_imported,
            stored_images::delete_imported
        ))
        .merge(stored_images::routes())
        .routes(routes!(builds::support, builds::run_step))
        .merge(machines::routes())
        .merge(blobs::routes())
        .merge(shared_images::routes())
        .merge(scheduled_backups::routes())
        .merge(volumes::routes())
        .routes(routes!(volume_password::show, volume_password::set))
        .merge(certificates::routes())
        .routes(routes!(attention::list))
        .routes(routes!(findings::list))
        .routes(routes!(findings::list_of_space))
        .merge(alert_targets::routes())
        .merge(silences::routes())
        .routes(routes!(archives::download, archives::upload))
        .merge(accounts())
        .merge(audit::routes())
        .merge(all_records())
        .merge(versions())
        .merge(applications::routes())
        .merge(executions())
        .merge(dead_letters())
        .merge(spaceless::routes())
        .merge(dead_letter_search::routes())
        .merge(activity::routes())
        .merge(logs::routes())
        .merge(event_steps::routes())
        .merge(access::routes());
    if debug_kill {
        routes.routes(routes!(view::kill_actor))
    } else {
        routes
    }
}

/// Builds the router. `pages` lists the paths that already have a route with a trailing slash.
pub fn router(
    routes: OpenApiRouter<Arc<GatewayState>>,
    pages: &[&str],
) -> Router<Arc<GatewayState>> {
    let (mut router, described) = routes.split_for_parts();
    // Redirect paths with a trailing slash.
    for path in described
        .paths
        .paths
        .keys()
        .filter(|path| !pages.contains(&path.as_str()))
    {
        router = router.route(&format!("{path}/"), any(without_slash));
    }
    router
        .layer(middleware::from_fn_with_state(
            RouteInputs::new(&described.paths, OnIgnoredSelector::Reject),
            ignored_input::report,
        ))
        .layer(Extension(RecordRequest))
        .layer(middleware::from_fn(meters::count))
        .method_not_allowed_fallback(async || Error::plain_method_not_allowed())
        .fallback(async || Error::plain_not_found())
}

/// The routes of users, and of the settings of spaces.
fn accounts() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(users::list, users::create))
        .routes(routes!(users::read, users::change, users::delete))
        .routes(routes!(spaces::read, spaces::change))
        .routes(routes!(users::join, users::leave))
        .routes(routes!(users::join_as_viewer))
        .routes(routes!(trust_rules::list, trust_rules::create))
        .routes(routes!(trust_rules::delete))
}

/// The routes of this node's dead letters.
fn dead_letters() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(dead_letters::list))
        .routes(routes!(dead_letters::read, dead_letters::purge))
        .routes(routes!(dead_letters::redrive))
}

/// The routes of executions, which the functions API has as well.
pub(crate) fn executions() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(executions::list))
        .routes(routes!(executions::read, executions::cancel))
        .routes(routes!(execution_results::read_many))
        .routes(routes!(execution_progress::report))
        .routes(routes!(execution_content::result))
        .routes(routes!(execution_content::payload))
        .routes(routes!(executions::retry))
        .routes(routes!(executions::delete))
        .routes(routes!(groups::list_events))
        .routes(routes!(groups::read_event, groups::cancel_event))
        .routes(routes!(groups::retry_event))
        .routes(routes!(groups::cancel))
        .routes(routes!(workflows::resume))
        .routes(routes!(workflows::operations))
        .routes(routes!(workflows::succeed))
        .routes(routes!(workflows::fail))
        .routes(routes!(workflows::heartbeat))
}

fn all_records() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(functions::list, functions::create))
        .routes(routes!(
            functions::read,
            functions::replace,
            functions::delete
        ))
        .routes(routes!(functions::deploy))
        .routes(routes!(restart::function))
        .routes(routes!(restart::application))
        .routes(routes!(functions::pause))
        .routes(routes!(functions::resume))
        .routes(routes!(logs::read_function_logs))
        .routes(routes!(scaling::read))
        .routes(routes!(function_check::check))
        .merge(records::routes::<Subscription>())
        .merge(records::routes::<EventTypeRecord>())
        .merge(records::routes::<CorsRecord>())
        .merge(records::routes::<Domain>())
        .merge(records::routes::<ScheduleRecord>())
        .routes(routes!(schedules::run))
        .routes(routes!(run::run))
        .routes(routes!(run::exec))
        .routes(routes!(connect::connect))
        .routes(routes!(secrets::list, secrets::set_several))
        .routes(routes!(secrets::set, secrets::delete))
        .routes(routes!(secrets::restore))
}

fn versions() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(versions::list, versions::publish))
        .routes(routes!(versions::read, versions::delete))
        .routes(routes!(aliases::list))
        .routes(routes!(aliases::read, aliases::set, aliases::delete))
        .routes(routes!(aliases::roll_back))
}

/// Redirects to the path without its trailing slash. Event Gateway responds with 301, but clients follow that with a
/// GET, so other methods get 307.
async fn without_slash(method: Method, uri: Uri) -> Response {
    let path = uri.path().trim_end_matches('/');
    let target = uri
        .query()
        .map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    let status = match method {
        Method::GET | Method::HEAD => StatusCode::MOVED_PERMANENTLY,
        _ => StatusCode::TEMPORARY_REDIRECT,
    };
    match HeaderValue::try_from(target) {
        Ok(target) => (status, [(header::LOCATION, target)]).into_response(),
        Err(_) => Error::plain_not_found().into_response(),
    }
}

/// Marks the requests of the config API, whose bodies are records and are converted to UTF-8. Payloads stay as they are.
#[derive(Debug, Clone, Copy)]
struct RecordRequest;

/// Converts a record to UTF-8, because some editors save other encodings.
fn decode(body: Bytes) -> Result<Bytes, Error> {
    match protocol::text::decode(&body) {
        Ok(Cow::Borrowed(text)) => Ok(body.slice_ref(text.as_bytes())),
        Ok(Cow::Owned(text)) => Ok(text.into()),
        Err(why) => Err(Error::invalid(format!("the body cannot be read: {why}")).undecodable()),
    }
}

/// Reads a record's body, with the header fields of its request.
pub(crate) async fn read_body(
    shared: &GatewayState,
    request: Request,
) -> Result<(HeaderMap, Bytes), Error> {
    let (parts, mut body) = request.into_parts();
    let bytes = body::read(&parts.headers, &mut body, &shared.limits).await?;
    let bytes = match parts.extensions.get::<RecordRequest>() {
        Some(RecordRequest) => decode(bytes)?,
        None => bytes,
    };
    Ok((parts.headers, bytes))
}

/// Parses a JSON body, rejecting unknown fields. `expected` describes the body in errors.
pub(crate) async fn read_json<T: DeserializeOwned>(
    shared: &GatewayState,
    request: Request,
    expected: &str,
) -> Result<T, Error> {
    let (_, body) = read_body(shared, request).await?;
    parse_json(&decode(body)?, expected)
}

/// Parses a decoded body like [`read_json`].
fn parse_json<T: DeserializeOwned>(body: &[u8], expected: &str) -> Result<T, Error> {
    let refused = |why: &dyn Display| {
        let message = format!("the body cannot be read, expected {expected}: {why}");
        Error::invalid(message)
    };
    let mut unknown = None;
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let mut track = serde_path_to_error::Track::new();
    let tracked = serde_path_to_error::Deserializer::new(&mut deserializer, &mut track);
    let parsed = without_unknown(tracked, &mut unknown);
    let field = track.path().to_string();
    let parsed = parsed.and_then(|parsed| deserializer.end().map(|()| parsed));
    let parsed = parsed.or_else(|error| {
        // `LenientJson` accepts a whole number that is written like `4000.0`. Other errors are final, since a `Value` hides duplicate
        // fields.
        let is_float = error
            .to_string()
            .starts_with("invalid type: floating point");
        let value = is_float.then(|| serde_json::from_slice(body));
        let Some(Ok(value)) = value else {
            return Err(error);
        };
        unknown = None;
        without_unknown(LenientJson(&value), &mut unknown).map_err(|_| error)
    });
    match (parsed, unknown) {
        // Other messages already name their field, or are not about a field.
        (Err(error), _)
            if field != "." && error.to_string().starts_with("invalid ") && error.is_data() =>
        {
            Err(refused(&format!("{field}: {error}")))
        }
        (Err(error), _) => Err(refused(&error)),
        (Ok(_), Some(path)) => {
            let hint = protocol::json::UnknownField::within::<T>(&path).hint();
            Err(refused(&format!("unknown field `{path}`{hint}")))
        }
        (Ok(parsed), None) => Ok(parsed),
    }
}

/// Deserializes a value, and sets `unknown` to its first unknown field.
fn without_unknown<'de, T: DeserializeOwned, D: Deserializer<'de>>(
    deserializer: D,
    unknown: &mut Option<String>,
) -> Result<T, D::Error> {
    serde_ignored::deserialize(deserializer, |path| {
        unknown.get_or_insert_with(|| path.to_string().replace("?.", ""));
    })
}

/// Marks the error for a rejected record as undecodable if the body is not JSON.
fn refused(error: Error, body: &[u8]) -> Error {
    match serde_json::from_slice::<serde::de::IgnoredAny>(body) {
        Ok(_) => error,
        Err(_) => error.undecodable(),
    }
}

/// The response to a successful delete.
fn no_content_response() -> Response {
    let content_type = [(header::CONTENT_TYPE, headers::JSON)];
    (StatusCode::NO_CONTENT, content_type).into_response()
}

/// The response to an idempotent delete, with a header if there was nothing to delete.
fn removed(was_present: bool) -> Response {
    let unchanged = (!was_present).then_some([(headers::UNCHANGED, "true")]);
    (unchanged, no_content_response()).into_response()
}

/// A JSON response with a trailing newline, like Event Gateway's.
pub(crate) struct JsonLine<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for JsonLine<T> {
    fn into_response(self) -> Response {
        let mut body =
            serde_json::to_vec(&self.0).expect("answers have maps with string keys only");
        body.push(b'\n');
        ([(header::CONTENT_TYPE, headers::JSON)], body).into_response()
    }
}
