//! Serves the files of the console, which `build.rs` embeds.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Arc, LazyLock, OnceLock};

use axum::extract::State;
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use flate2::Compression;
use flate2::write::GzEncoder;
use gateway_core::{Error, GatewayState, PathParams, headers};
use http::{HeaderMap, StatusCode, header};
use sha2::{Digest, Sha256};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The path that redirects to the page, which is at the same path with a slash.
pub(crate) const PAGE: &str = "/console";

const INDEX: &str = "index.html";
const SOURCES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/console_files.rs"));

struct File {
    text: &'static str,
    etag: String,
    gzip: OnceLock<Vec<u8>>,
}

static FILES: LazyLock<BTreeMap<&str, File>> = LazyLock::new(|| {
    let file = |text: &'static str| File {
        text,
        etag: format!("W/\"{}\"", hex::encode(&Sha256::digest(text)[..8])),
        gzip: OnceLock::new(),
    };
    SOURCES
        .iter()
        .map(|(name, text)| (*name, file(text)))
        .collect()
});

/// The console's routes, served on the functions and config listeners.
pub(crate) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(page))
        .route("/console/", get(index))
        .route("/console/{*file}", get(file))
}

/// Show the console.
#[utoipa::path(
    get,
    path = "/console",
    operation_id = "show_console",
    tag = "functions",
    security(()),
    responses((status = 303, description = "The page is at `/console/`")),
)]
async fn page() -> Redirect {
    Redirect::to("/console/")
}

/// Serves the page, with a content security policy that allows only its own files and this node's three APIs.
async fn index(State(shared): State<Arc<GatewayState>>, fields: HeaderMap) -> Response {
    // The `Host` header may contain characters that are special in HTML or in a policy. Real host names do not.
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || " .-_:/[]".contains(*letter);
    let apis: String = shared
        .origins(&fields)
        .join(" ")
        .chars()
        .filter(is_plain)
        .collect();
    let page = FILES[INDEX].text.replace("{{apis}}", &apis);
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self' {apis}; \
         frame-ancestors 'none'; base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    );
    (
        [(header::CONTENT_SECURITY_POLICY, headers::text(&policy))],
        Html(page),
    )
        .into_response()
}

async fn file(PathParams(name): PathParams<String>, fields: HeaderMap) -> Result<Response, Error> {
    let not_found = || Error::no_such_path(&format!("{PAGE}/{name}"));
    let file = FILES.get(name.as_str()).ok_or_else(not_found)?;
    let content_type = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => return Err(not_found()),
    };
    let head = [
        (header::CONTENT_TYPE, content_type),
        (header::ETAG, file.etag.as_str()),
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
    ];
    let lists = |name, item: &str| {
        let list = fields
            .get::<header::HeaderName>(name)
            .and_then(|value| value.to_str().ok());
        list.is_some_and(|list| list.split(',').any(|listed| listed.trim() == item))
    };
    Ok(if lists(header::IF_NONE_MATCH, &file.etag) {
        (StatusCode::NOT_MODIFIED, head).into_response()
    } else if lists(header::ACCEPT_ENCODING, "gzip") {
        let body = file.gzip.get_or_init(|| compress(file.text)).as_slice();
        (head, [(header::CONTENT_ENCODING, "gzip")], body).into_response()
    } else {
        (head, file.text).into_response()
    })
}

fn compress(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let written = encoder.write_all(text.as_bytes());
    written
        .and_then(|()| encoder.finish())
        .expect("writing to memory does not fail")
}
