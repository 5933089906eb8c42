//! Handles the requests of extensions, and those with which the init process of a native container starts them.

use std::sync::Arc;

use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::{Connection, Response};
use crate::lambda::extensions::{EventType, ExtensionError, ExtensionProcess};
use crate::lambda::function_error::{FunctionError, describe};
use crate::lambda::request::{ExtensionPath, Request};
use crate::lambda::telemetry::{Subscription, deliver};

const FORBIDDEN: StatusCode = StatusCode::FORBIDDEN;

#[derive(Deserialize)]
struct Registration {
    events: Option<Vec<EventType>>,
}

impl Connection {
    pub(super) async fn extension(
        mut self,
        mut request: Request,
        path: ExtensionPath,
    ) -> Option<Self> {
        let body = self.body(&mut request.body).await.ok()?;
        let shared = Arc::clone(&self.shared);
        let caller = match request.header("lambda-extension-identifier") {
            Some(identifier) => shared.extensions.find(identifier).map_err(Response::from),
            None => Err(Response::refused(
                FORBIDDEN,
                "Extension.MissingExtensionIdentifier",
                "Lambda-Extension-Identifier is missing",
            )),
        };
        let response = match (path, caller) {
            (ExtensionPath::Process, _) => {
                self.read_output(&String::from_utf8_lossy(&body)).await;
                return None;
            }
            (ExtensionPath::Registered, _) => {
                shared.extensions.wait_until_registered().await;
                Response::Accepted
            }
            (ExtensionPath::Register, _) => self
                .register(&request, &body)
                .unwrap_or_else(|refusal| refusal),
            (_, Err(refusal)) => refusal,
            (ExtensionPath::Next, Ok((index, _))) => tokio::select! {
                body = shared.extensions.next_event(index) => {
                    let id = protocol::InvocationId::random();
                    Response::Json { headers: format!("Lambda-Extension-Event-Identifier: {id}\r\n"), body }
                }
                // The extension closed the connection, or sent another request before receiving the response.
                _ = self.http.read_raw() => return None,
            },
            (ExtensionPath::Error, Ok((_, name))) => {
                let error = describe(&FunctionError::new(request.error_type(), body));
                shared.end_extension(&name, &format!("failed: {error}"));
                Response::Accepted
            }
            (ExtensionPath::Telemetry, Ok((_, name))) => {
                self.subscribe(name, Subscription::parse(&body))
            }
            (ExtensionPath::Logs, Ok((_, name))) => {
                self.subscribe(name, Subscription::parse_logs(&body))
            }
        };
        self.respond(&response).await
    }

    fn register(&self, request: &Request, body: &[u8]) -> Result<Response, Response> {
        let shared = &self.shared;
        let name = request
            .header("lambda-extension-name")
            .filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| {
            Response::refused(
                FORBIDDEN,
                "Extension.InvalidExtensionName",
                "Lambda-Extension-Name is missing",
            )
        })?;
        let Registration { events } = serde_json::from_slice(body).map_err(|error| {
            Response::refused(FORBIDDEN, "InvalidRequestFormat", error.to_string())
        })?;
        let events = events.unwrap_or_default();
        if shared.slots > 1 && events.contains(&EventType::Invoke) {
            return Err(ExtensionError::ConcurrentInvoke.into());
        }
        let identifier = shared.extensions.register(name, events)?;
        let mut body = json!({"functionName": shared.name, "functionVersion": shared.version, "handler": shared.handler});
        let features = request.header("lambda-extension-accept-feature");
        if features.is_some_and(|features| features.contains("accountId")) {
            body["accountId"] = json!(shared.lambda.account_id);
        }
        Ok(Response::Json {
            headers: format!("Lambda-Extension-Identifier: {identifier}\r\n"),
            body: body.to_string(),
        })
    }

    fn subscribe(&self, name: String, parsed: Result<Subscription, String>) -> Response {
        let subscription = match parsed {
            Ok(subscription) => subscription,
            Err(why) => return Response::refused(StatusCode::BAD_REQUEST, "ValidationError", why),
        };
        let outcome = match self.shared.telemetry.subscribe(name, subscription) {
            Some(subscriber) => {
                let delivery = deliver(Arc::clone(&self.shared), subscriber);
                self.tasks.spawn(
                    self.shared
                        .closed
                        .clone()
                        .run_until_cancelled_owned(delivery),
                );
                "OK"
            }
            None => "AlreadySubscribed",
        };
        Response::Json {
            headers: String::new(),
            body: json!(outcome).to_string(),
        }
    }

    /// After the response, the connection carries the output of an extension until that exits.
    async fn read_output(&mut self, name: &str) {
        let mut process = match ExtensionProcess::new(&self.shared, name) {
            Ok(process) => process,
            Err(error) => {
                self.shared.fail_init(error.to_string());
                self.http.close_after_request();
                self.write_response(&error.into()).await;
                return;
            }
        };
        self.write_response(&Response::Accepted).await;
        while let Some(output) = self.http.read_raw().await {
            process.write(&output).await;
        }
    }
}

impl From<ExtensionError> for Response {
    fn from(error: ExtensionError) -> Self {
        Self::refused(FORBIDDEN, error.error_type(), error.to_string())
    }
}
