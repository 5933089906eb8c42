//! Records the mutating requests of all routes in the audit log.

use accounts::Caller;
use accounts::audit::{Annotation, AuditLog, AuditOutcome, AuditedRequest, shortened};
use gateway_core::client::Client;
use gateway_core::{AnswerBody, AuditNote, GatewayState, headers};
use http::request::Parts;
use http::{Method, Response, Uri};
use serde_json::Value;

use super::json;
use crate::auth::management::{is_change, is_dry_run, space_of};
use crate::listener::Listener;

/// The maximum recorded length of a method, which is arbitrary client input.
const METHOD_BYTES_MAX: usize = 16;

/// The parameters of a query that say what a request changes. Others may be credentials.
const RECORDED_PARAMETERS: [&str; 7] = [
    "name",
    "id",
    "space",
    "function",
    "force",
    "Qualifier",
    "tagKeys",
];

/// The fields that name a record in the APIs. A record's own id comes before those by which it refers to others.
const NAME_FIELDS: [&str; 11] = [
    "subscriptionId",
    "scheduleId",
    "corsId",
    "UUID",
    "LayerVersionArn",
    "id",
    "name",
    "Name",
    "functionId",
    "FunctionName",
    "userId",
];

/// The audit entry of a request in progress. Recorded on drop, so that it survives a client disconnect.
pub(super) struct PendingEntry {
    log: AuditLog,
    note: AuditNote,
    request: Option<AuditedRequest>,
}

impl PendingEntry {
    /// Starts an entry, unless the request changes nothing. The client and caller must be in the request's extensions.
    pub(super) fn begin(
        shared: &GatewayState,
        listener: Listener,
        parts: &mut Parts,
    ) -> Option<Self> {
        let path = parts.uri.path();
        if !is_change(listener, &parts.method, path) || is_dry_run(&parts.method, &parts.uri) {
            return None;
        }
        let note = AuditNote::default();
        parts.extensions.insert(note.clone());
        let caller = parts.extensions.get::<Caller>();
        Some(Self {
            log: shared.accounts.as_ref()?.audit().clone(),
            note,
            request: Some(AuditedRequest {
                caller: caller.cloned(),
                address: parts.extensions.get::<Client>()?.address,
                method: truncated(parts.method.as_str(), METHOD_BYTES_MAX),
                path: recorded_path(&parts.uri),
                space: caller.and_then(|caller| space_of(path, caller)),
                name: None,
                status: None,
                annotation: Annotation::default(),
            }),
        })
    }

    /// Notes the request's outcome. Only an error's code is kept, since its message may quote the body.
    pub(super) fn note_response(&mut self, response: &Response<AnswerBody>) {
        if let Some(request) = &mut self.request {
            request.status = Some(response.status().as_u16());
        }
        let error = response.headers().get(headers::ERROR);
        let code = error.and_then(|value| value.to_str().ok()?.split(';').next());
        self.note.detail("error", code);
        if response.headers().contains_key(headers::UNCHANGED) {
            self.note.outcome(AuditOutcome::Unchanged);
        }
    }

    /// Records the request with its response, which names a record that was created.
    pub(super) async fn finish(mut self, response: &mut Response<AnswerBody>) {
        self.note_response(response);
        let Some(request) = &mut self.request else {
            return;
        };
        let status = response.status();
        if request.method == Method::POST.as_str() && status.is_success() && json::is_json(response)
        {
            let body = json::copy(response.body_mut()).await;
            request.name = body
                .as_deref()
                .and_then(|body| record_name(&request.path, body));
        }
    }
}

impl Drop for PendingEntry {
    fn drop(&mut self) {
        if let Some(mut request) = self.request.take() {
            request.annotation = self.note.take();
            self.log.record(request);
        }
    }
}

fn recorded_path(uri: &Uri) -> String {
    let mut path = uri.path().to_owned();
    let parameters = uri.query().unwrap_or_default().split('&').filter(|pair| {
        let name = pair.split('=').next().unwrap_or_default();
        RECORDED_PARAMETERS.contains(&name)
    });
    for (position, parameter) in parameters.enumerate() {
        path.push(if position == 0 { '?' } else { '&' });
        path.push_str(parameter);
    }
    shortened(&path)
}

fn record_name(path: &str, body: &[u8]) -> Option<String> {
    let record: Value = serde_json::from_slice(body).ok()?;
    if let Some(application) = released_application(path) {
        return Some(match record["release"]["number"].as_u64() {
            Some(number) => releases::audit_name(application, number),
            None => application.to_owned(),
        });
    }
    let name = NAME_FIELDS
        .iter()
        .find_map(|field| record[*field].as_str())?;
    Some(shortened(name))
}

/// The application in the path of a deploy or a rollback, whose response does not name it.
fn released_application(path: &str) -> Option<&str> {
    let (_space, rest) = path.strip_prefix("/v1/spaces/")?.split_once('/')?;
    let (name, _action) = rest.strip_prefix("applications/")?.split_once('/')?;
    Some(name)
}

fn truncated(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deploy_is_named_by_its_application_and_release() {
        let name = |path: &str, body: &str| {
            record_name(&format!("/v1/spaces/team/{path}"), body.as_bytes()).unwrap()
        };
        let begun = r#"{"release":{"number":3}}"#;
        assert_eq!(name("applications/shop/releases", begun), "shop release 3");
        assert_eq!(name("applications/shop/rollback", "{}"), "shop");
        assert_eq!(name("functions", r#"{"functionId":"f"}"#), "f");
    }
}
