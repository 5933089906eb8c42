//! The request context of an operation: caller, space, region and account.

use std::sync::Arc;

use accounts::{Caller, Scope};
use axum::body::{Body, Bytes};
use axum::extract::FromRequestParts;
use catalog::Catalog;
use gateway_core::{AnswerBody, Error, GatewayState, InFlight, access};
use http::request::Parts;
use protocol::invocation::Body as ReplyBody;
use protocol::{FunctionId, InvocationId, Space};

/// The authenticated caller of an operation.
#[derive(Debug)]
pub struct LambdaCaller {
    pub caller: Caller,
    /// The region that the request was signed for.
    pub region: Option<String>,
    /// The function of the instance that sent the request to the inner listener.
    pub sender: Option<FunctionId>,
    /// Counts the request until its operation finishes. Checkpoints are exempt, because callers that hold permits wait
    /// for them.
    pub in_flight: InFlight,
}

/// The request context that every operation needs.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    pub(crate) shared: Arc<GatewayState>,
    pub(crate) id: InvocationId,
    pub(crate) caller: Caller,
    /// The space of everything that the request names.
    pub(crate) space: Space,
    pub(crate) region: Arc<str>,
    pub(crate) account_id: Arc<str>,
    /// The function of the instance that sent the request to the inner listener.
    pub(crate) sender: Option<FunctionId>,
    /// Released when the last clone of the context is dropped.
    in_flight: Arc<InFlight>,
}

impl Context {
    pub(crate) fn new(
        id: &InvocationId,
        verified: LambdaCaller,
        shared: &Arc<GatewayState>,
    ) -> Self {
        let settings = &shared.lambda;
        let is_region = |text: &&str| {
            let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
            (1..=32).contains(&text.len()) && text.bytes().all(is_plain)
        };
        let region = verified.region.as_deref().filter(is_region);
        let region = region.unwrap_or(&settings.region);
        Self {
            shared: Arc::clone(shared),
            id: id.clone(),
            space: verified.caller.home_space(),
            region: region.into(),
            account_id: settings.account_id.as_str().into(),
            caller: verified.caller,
            sender: verified.sender,
            in_flight: Arc::new(verified.in_flight),
        }
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        self.shared.catalog()
    }

    /// Counts the request for the function whose result it will wait for.
    pub(crate) fn admit_call(&self, id: &FunctionId, payload: &[u8]) -> Result<(), Error> {
        let budgets = &self.shared.in_flight;
        budgets.assign(&self.in_flight, &self.space, id, payload.len())
    }

    /// Counts a function's result until it has been sent.
    pub(crate) async fn hold_result(&self, result: Bytes) -> Result<ReplyBody, Error> {
        let budgets = &self.shared.in_flight;
        budgets.hold_result(&self.in_flight, result).await
    }

    /// Like [`Self::hold_result`], for a result that is the whole body of the response.
    pub(crate) async fn result_body(&self, result: Bytes) -> Result<Body, Error> {
        Ok(Body::new(AnswerBody::from(self.hold_result(result).await?)))
    }

    /// The maximum number of items on a page.
    pub(crate) fn page_len_max(&self) -> usize {
        self.shared.lambda.page_len_max
    }

    /// Checks that the caller has the scope in its space.
    pub(crate) fn may(&self, scope: Scope) -> Result<(), Error> {
        access::may(&self.caller, &self.space, scope)
    }

    /// The ARN of a function, with the region that the caller uses.
    pub(crate) fn arn(&self, id: &FunctionId, qualifier: Option<&str>) -> String {
        let region = &self.region;
        let account = &self.account_id;
        match qualifier {
            None => format!("arn:aws:lambda:{region}:{account}:function:{id}"),
            Some(qualifier) => {
                format!("arn:aws:lambda:{region}:{account}:function:{id}:{qualifier}")
            }
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Context {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        let context = parts.extensions.get::<Self>().cloned();
        context.ok_or_else(Error::lost)
    }
}
