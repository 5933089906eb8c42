//! Admits requests to the endpoint that a durable function's instance receives in `AWS_ENDPOINT_URL_LAMBDA`.
//!
//! The credential is in the path. Signatures are ignored, because a function may sign with its own AWS credentials.

use std::net::IpAddr;

use accounts::Caller;
use gateway_core::{AwsKind, Error, InFlight, Requester};
use gateway_lambda::{DurableOperation, LambdaCaller};
use http::request::Parts;
use http1::server::Incoming;
use protocol::function::ENDPOINT_PREFIX;

use super::{Admission, Callers, Destination, Guard, instances};

/// Splits a path or request target into the endpoint's key and the Lambda API path.
pub(super) fn split(target: &str) -> Option<(&str, &str)> {
    let (key, rest) = target.strip_prefix(ENDPOINT_PREFIX)?.split_at_checked(64)?;
    gateway_lambda::is_path(rest).then_some((key, rest))
}

impl Guard {
    /// Admits `Invoke` and the operations for durable executions, in the instance's space. Removes the key from the request.
    pub(super) async fn admit_endpoint(
        &self,
        (callers, from): (&dyn Callers, IpAddr),
        parts: &mut Parts,
        body: &mut Incoming,
        admission: &mut Admission,
    ) -> Result<Destination, Error> {
        let shared = &self.shared;
        let uri = std::mem::take(&mut parts.uri);
        let target = uri.path_and_query().map_or("", |target| target.as_str());
        let (key, rest) = split(target).ok_or_else(Error::unknown_instance)?;
        parts.uri = rest.parse().map_err(|_| Error::unknown_instance())?;
        let identified = callers.identify_endpoint(key, from).await;
        let (space, function_id) = identified.map_err(instances::refuse)?;
        let method = &parts.method;
        let path = parts.uri.path();
        DurableOperation::check(method, path)?;
        let operation = DurableOperation::of(method, path);
        if operation.is_none() && !gateway_lambda::is_invocation(method, path) {
            let message = format!(
                "AWS_ENDPOINT_URL_LAMBDA serves only invocations and durable executions, not {method} {path}: give this client another endpoint"
            );
            return Err(Error::aws(AwsKind::AccessDenied, message));
        }
        let in_flight = if operation == Some(DurableOperation::Checkpoint) {
            InFlight::default()
        } else {
            shared
                .in_flight
                .enter(Requester::of_space(space.as_str()))?
        };
        admission.is_body_read = true;
        let body = gateway_lambda::read_body(shared, parts, body).await?;
        let caller = Caller::instance(space);
        // The audit log reads the caller from the extensions.
        parts.extensions.insert(caller.clone());
        let caller = LambdaCaller {
            caller,
            region: None,
            sender: Some(function_id),
            in_flight,
        };
        Ok(Destination::Lambda(Box::new((caller, body))))
    }
}
