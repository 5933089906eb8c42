use std::collections::BTreeSet;

use protocol::{Effect, ErrorCode, Failure};
use reqwest::header::HeaderMap;
use serde_json::json;

use super::errors::ERRORS;
use super::*;
use crate::aws::Service;

/// The outcome of a call: its code, whether it may have run, and whether AWS's message counts as the function's answer, which
/// ends a queued delivery.
type Outcome = (ErrorCode, Effect, bool);

const BUSY: Outcome = (ErrorCode::FunctionBusy, Effect::Refused, false);
const TRANSIENT: Outcome = (ErrorCode::Unreachable, Effect::Refused, false);
const PERMANENT: Outcome = (ErrorCode::Unreachable, Effect::Refused, true);
const TOO_LARGE: Outcome = (ErrorCode::PayloadTooLarge, Effect::Refused, false);
const WRONG_PAYLOAD: Outcome = (ErrorCode::InvalidRequest, Effect::Refused, false);
const MAY_HAVE_RUN: Outcome = (ErrorCode::Interrupted, Effect::Interrupted, false);

fn outcome(code: &str, status: u16, message: &str) -> Outcome {
    let call = Call {
        service: Service::Lambda,
        region: "eu-west-1",
        resource: "function f".into(),
        url: "http://h/".parse().unwrap(),
        headers: Vec::new(),
        body: bytes::Bytes::new(),
        credentials: &protocol::function::AwsCredentials::default(),
    };
    let body = json!({"__type": format!("com.amazonaws#{code}"), "message": message});
    let response = ApiResponse {
        status,
        headers: HeaderMap::new(),
        body: body.to_string().into(),
    };
    let failure = Failure::from(&to_error(&call, &response));
    assert!(failure.message.contains(code), "{failure}");
    (failure.code, failure.effect, failure.answered.is_some())
}

#[test]
fn each_documented_error_has_its_outcome() {
    let expected = [
        ("CodeArtifactUserDeletedException", 409, TRANSIENT),
        ("CodeArtifactUserFailedException", 409, PERMANENT),
        ("CodeArtifactUserPendingException", 409, BUSY),
        ("DurableExecutionAlreadyStartedException", 409, PERMANENT),
        ("EC2AccessDeniedException", 502, PERMANENT),
        ("EC2ThrottledException", 502, BUSY),
        ("EC2UnexpectedException", 502, TRANSIENT),
        ("EFSIOException", 410, MAY_HAVE_RUN),
        ("EFSMountConnectivityException", 408, TRANSIENT),
        ("EFSMountFailureException", 403, PERMANENT),
        ("EFSMountTimeoutException", 408, TRANSIENT),
        ("ENILimitReachedException", 502, BUSY),
        ("ENINotReadyException", 502, BUSY),
        ("InvalidParameterValueException", 400, PERMANENT),
        ("InvalidRequestContentException", 400, WRONG_PAYLOAD),
        ("InvalidRuntimeException", 502, PERMANENT),
        ("InvalidSecurityGroupIDException", 502, PERMANENT),
        ("InvalidSubnetIDException", 502, PERMANENT),
        ("InvalidZipFileException", 502, PERMANENT),
        ("KMSAccessDeniedException", 502, PERMANENT),
        ("KMSDisabledException", 502, PERMANENT),
        ("KMSInvalidStateException", 502, TRANSIENT),
        ("KMSNotFoundException", 502, PERMANENT),
        ("ModeNotSupportedException", 400, PERMANENT),
        ("NoPublishedVersionException", 400, PERMANENT),
        ("RecursiveInvocationException", 400, PERMANENT),
        ("RequestTooLargeException", 413, TOO_LARGE),
        ("ResourceConflictException", 409, BUSY),
        ("ResourceNotFoundException", 404, PERMANENT),
        ("ResourceNotReadyException", 502, BUSY),
        ("RuntimeAliasDeletedException", 409, PERMANENT),
        ("RuntimeVersionDeletedException", 409, PERMANENT),
        ("S3FilesMountConnectivityException", 408, TRANSIENT),
        ("S3FilesMountFailureException", 403, PERMANENT),
        ("S3FilesMountTimeoutException", 408, TRANSIENT),
        ("SerializedRequestEntityTooLargeException", 413, TOO_LARGE),
        ("ServiceException", 500, MAY_HAVE_RUN),
        ("ServiceQuotaExceededException", 402, BUSY),
        ("SnapStartException", 400, TRANSIENT),
        ("SnapStartNotReadyException", 409, BUSY),
        ("SnapStartRegenerationFailureException", 409, TRANSIENT),
        ("SnapStartTimeoutException", 408, TRANSIENT),
        ("SubnetIPAddressLimitReachedException", 502, BUSY),
        ("TooManyRequestsException", 429, BUSY),
        ("UnsupportedMediaTypeException", 415, WRONG_PAYLOAD),
        ("AccessDeniedException", 400, PERMANENT),
        ("DryRunOperationException", 400, PERMANENT),
        ("InternalFailureException", 500, MAY_HAVE_RUN),
        ("InvalidArgumentException", 400, PERMANENT),
        ("KMSOptInRequired", 400, PERMANENT),
        ("KMSThrottlingException", 400, BUSY),
        ("ProvisionedThroughputExceededException", 400, BUSY),
        ("InvalidKMSResourceException", 400, PERMANENT),
        ("InvalidSourceException", 400, PERMANENT),
        ("ServiceUnavailableException", 503, BUSY),
        ("InvalidAddress", 400, PERMANENT),
        ("InvalidMessageContents", 400, WRONG_PAYLOAD),
        ("InvalidSecurity", 400, PERMANENT),
        ("KmsAccessDenied", 400, PERMANENT),
        ("KmsDisabled", 400, PERMANENT),
        ("KmsInvalidKeyUsage", 400, PERMANENT),
        ("KmsInvalidState", 400, TRANSIENT),
        ("KmsNotFound", 400, PERMANENT),
        ("KmsOptInRequired", 400, PERMANENT),
        ("KmsThrottled", 400, BUSY),
        ("QueueDoesNotExist", 400, PERMANENT),
        ("RequestThrottled", 400, BUSY),
        ("UnsupportedOperation", 400, PERMANENT),
        ("ExpiredTokenException", 403, TRANSIENT),
        ("IncompleteSignature", 403, PERMANENT),
        ("InternalFailure", 500, MAY_HAVE_RUN),
        ("InvalidAction", 400, PERMANENT),
        ("InvalidClientTokenId", 403, PERMANENT),
        ("InvalidParameterCombination", 400, PERMANENT),
        ("InvalidParameterValue", 400, PERMANENT),
        ("InvalidQueryParameter", 400, PERMANENT),
        ("MalformedHttpRequestException", 400, PERMANENT),
        ("MalformedQueryString", 404, PERMANENT),
        ("MissingAction", 400, PERMANENT),
        ("MissingAuthenticationToken", 403, PERMANENT),
        ("MissingParameter", 400, PERMANENT),
        ("NotAuthorized", 401, PERMANENT),
        ("OptInRequired", 403, PERMANENT),
        ("RequestAbortedException", 400, MAY_HAVE_RUN),
        ("RequestEntityTooLargeException", 413, TOO_LARGE),
        ("RequestExpired", 400, TRANSIENT),
        ("RequestTimeoutException", 408, BUSY),
        ("ServiceUnavailable", 503, MAY_HAVE_RUN),
        ("ThrottlingException", 400, BUSY),
        ("UnknownOperationException", 404, PERMANENT),
        ("UnrecognizedClientException", 403, PERMANENT),
        ("ValidationError", 400, PERMANENT),
        ("AccessDenied", 403, PERMANENT),
        ("BandwidthLimitExceeded", 509, BUSY),
        ("ExpiredToken", 403, TRANSIENT),
        ("LimitExceededException", 400, BUSY),
        ("PriorRequestNotComplete", 400, BUSY),
        ("RequestEntityTooLarge", 413, TOO_LARGE),
        ("RequestLimitExceeded", 503, BUSY),
        ("RequestThrottledException", 400, BUSY),
        ("RequestTimeout", 400, BUSY),
        ("SlowDown", 503, BUSY),
        ("ThrottledException", 400, BUSY),
        ("Throttling", 400, BUSY),
        ("TransactionInProgressException", 400, BUSY),
    ];
    for (code, status, expected) in expected {
        assert_eq!(outcome(code, status, "why"), expected, "{code}");
    }
    let tested: BTreeSet<_> = expected.iter().map(|(code, ..)| *code).collect();
    let known: BTreeSet<_> = ERRORS.iter().map(|(code, _)| *code).collect();
    assert_eq!(tested, known);
    assert_eq!(known.len(), ERRORS.len(), "each code is listed once");
}

#[test]
fn unknown_errors_have_the_outcome_of_their_status() {
    for (status, expected) in [
        (400, PERMANENT),
        (403, PERMANENT),
        (404, PERMANENT),
        (408, TRANSIENT),
        (409, TRANSIENT),
        (413, TOO_LARGE),
        (429, BUSY),
        (500, MAY_HAVE_RUN),
        (504, MAY_HAVE_RUN),
    ] {
        assert_eq!(outcome("NewException", status, "why"), expected, "{status}");
    }
}

#[test]
fn a_wrong_signature_is_permanent_unless_a_clock_is_wrong() {
    let outcome = |message| outcome("InvalidSignatureException", 403, message);
    let differs = "The request signature we calculated does not match the signature you provided.";
    assert_eq!(outcome(differs), PERMANENT);
    let late = "Signature expired: 20131008T001036Z is now earlier than 20131008T001112Z";
    assert_eq!(outcome(late), TRANSIENT);
}
