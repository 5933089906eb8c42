//! Lets a handler add to the audit entry of its request.

use std::convert::Infallible;
use std::sync::Arc;

use accounts::audit::{Annotation, AuditActor, AuditOutcome, shortened};
use axum::extract::FromRequestParts;
use http::request::Parts;
use parking_lot::Mutex;
use protocol::Space;
use serde::Serialize;
use serde_json::Value;

/// An extractor. What a handler notes is recorded even if it then fails, or its client disconnects. Viewers read it, so it must
/// have no secret.
#[derive(Debug, Clone, Default)]
pub struct AuditNote(Arc<Mutex<Annotation>>);

impl AuditNote {
    /// Names a sender that has proved who it is in the body. From then on, a refusal is recorded too.
    pub fn actor(&self, mut actor: AuditActor) {
        for text in [&mut actor.email, &mut actor.key_id, &mut actor.key_name] {
            *text = text.as_deref().map(shortened);
        }
        self.0.lock().actor = Some(actor);
    }

    /// Puts the entry into the log of a space. Call it only once the sender has access to that space.
    pub fn space(&self, space: &Space) {
        self.0.lock().space = Some(space.clone());
    }

    /// Names whom or what the request concerns.
    pub fn target(&self, target: &str) {
        self.0.lock().target = Some(shortened(target));
    }

    /// Adds a detail: a text as it is, `None` not at all, and anything else as JSON.
    pub fn detail(&self, name: &'static str, value: impl Serialize) {
        let text = match serde_json::to_value(value).unwrap_or_default() {
            Value::Null => return,
            Value::String(text) => text,
            other => other.to_string(),
        };
        self.0.lock().details.insert(name.into(), shortened(&text));
    }

    /// Sets an outcome that the status does not show.
    pub fn outcome(&self, outcome: AuditOutcome) {
        self.0.lock().outcome = Some(outcome);
    }

    /// Takes all that was noted.
    pub fn take(&self) -> Annotation {
        std::mem::take(&mut self.0.lock())
    }
}

impl<S: Send + Sync> FromRequestParts<S> for AuditNote {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        // A request that is not recorded has none.
        Ok(parts.extensions.get::<Self>().cloned().unwrap_or_default())
    }
}
