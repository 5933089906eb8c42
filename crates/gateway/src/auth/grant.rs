//! Rechecks a caller's access for as long as its response streams.

use std::sync::Arc;

use accounts::Caller;
use gateway_core::access::bearer;
use gateway_core::{AnswerBody, Error, revocation};
use http::{HeaderMap, HeaderValue, Response, header};

use super::guard::{Guard, check};
use super::required_access::RequiredAccess;

/// The access that admitted a request. Creating a grant does not allocate, since most responses do not stream.
pub(crate) struct Grant {
    caller: Caller,
    access: RequiredAccess,
    /// The header with the admin token, which has no account and can be replaced while the node runs.
    admin_header: Option<HeaderValue>,
}

impl Guard {
    /// Creates a request's grant. Returns `None` if authentication is off.
    pub(super) fn grant(
        &self,
        caller: &Caller,
        access: RequiredAccess,
        fields: &HeaderMap,
    ) -> Option<Grant> {
        self.shared.requires_token.then(|| {
            let is_operator = caller.is_admin() && caller.user_id().is_none();
            let admin_header = is_operator.then(|| fields.get(header::AUTHORIZATION).cloned());
            Grant {
                caller: caller.clone(),
                access,
                admin_header: admin_header.flatten(),
            }
        })
    }

    /// Aborts a streamed response once its request would no longer be admitted.
    pub(crate) fn watch(
        self: &Arc<Self>,
        grant: Grant,
        response: Response<AnswerBody>,
    ) -> Response<AnswerBody> {
        let Grant {
            caller,
            access,
            admin_header,
        } = grant;
        let guard = Arc::clone(self);
        let authorize = move |current: &Caller| {
            let token = admin_header
                .as_ref()
                .and_then(|value| bearer(value.as_bytes()));
            if token.is_some_and(|token| !guard.is_admin_token(token)) {
                return Err(Error::unauthorized());
            }
            check(&access, current)
        };
        revocation::guard(&self.shared, caller, Arc::new(authorize), response)
    }
}
