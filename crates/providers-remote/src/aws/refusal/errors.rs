//! The errors that AWS documents for the operations called here, and what each means for the call.

/// The effect of an AWS error on the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// Nothing ran. The service or the function is busy, and accepts the same call later.
    Busy,
    /// Nothing ran. The same call is accepted once a credential is renewed, a clock is set or a resource is back.
    Transient,
    /// Nothing ran, and the same call is refused until somebody changes the function, its record or its permissions.
    Permanent,
    /// Nothing ran: the payload is larger than the service accepts.
    TooLarge,
    /// Nothing ran: the service does not accept this kind of payload.
    WrongPayload,
    /// The call may have run.
    MayHaveRun,
}

use Class::{Busy, MayHaveRun, Permanent, TooLarge, Transient, WrongPayload};

/// Errors by their codes. A code means the same in each service that has it.
pub(super) const ERRORS: &[(&str, Class)] = &[
    // Lambda, <https://docs.aws.amazon.com/lambda/latest/api/API_Invoke.html#API_Invoke_Errors>. The status is ambiguous: 502
    // means a wrong configuration as well as an interface that is not ready yet.
    ("CodeArtifactUserDeletedException", Transient),
    ("CodeArtifactUserFailedException", Permanent),
    ("CodeArtifactUserPendingException", Busy),
    ("DurableExecutionAlreadyStartedException", Permanent),
    ("EC2AccessDeniedException", Permanent),
    ("EC2ThrottledException", Busy),
    ("EC2UnexpectedException", Transient),
    // The function was reading or writing.
    ("EFSIOException", MayHaveRun),
    ("EFSMountConnectivityException", Transient),
    ("EFSMountFailureException", Permanent),
    ("EFSMountTimeoutException", Transient),
    ("ENILimitReachedException", Busy),
    ("ENINotReadyException", Busy),
    ("InvalidParameterValueException", Permanent),
    ("InvalidRequestContentException", WrongPayload),
    ("InvalidRuntimeException", Permanent),
    ("InvalidSecurityGroupIDException", Permanent),
    ("InvalidSubnetIDException", Permanent),
    ("InvalidZipFileException", Permanent),
    ("KMSAccessDeniedException", Permanent),
    ("KMSDisabledException", Permanent),
    ("KMSInvalidStateException", Transient),
    ("KMSNotFoundException", Permanent),
    ("ModeNotSupportedException", Permanent),
    ("NoPublishedVersionException", Permanent),
    ("RecursiveInvocationException", Permanent),
    ("RequestTooLargeException", TooLarge),
    // The function is being changed.
    ("ResourceConflictException", Busy),
    ("ResourceNotFoundException", Permanent),
    ("ResourceNotReadyException", Busy),
    ("RuntimeAliasDeletedException", Permanent),
    ("RuntimeVersionDeletedException", Permanent),
    ("S3FilesMountConnectivityException", Transient),
    ("S3FilesMountFailureException", Permanent),
    ("S3FilesMountTimeoutException", Transient),
    ("SerializedRequestEntityTooLargeException", TooLarge),
    ("ServiceException", MayHaveRun),
    ("ServiceQuotaExceededException", Busy),
    ("SnapStartException", Transient),
    ("SnapStartNotReadyException", Busy),
    ("SnapStartRegenerationFailureException", Transient),
    ("SnapStartTimeoutException", Transient),
    ("SubnetIPAddressLimitReachedException", Busy),
    ("TooManyRequestsException", Busy),
    ("UnsupportedMediaTypeException", WrongPayload),
    // Kinesis, <https://docs.aws.amazon.com/kinesis/latest/APIReference/API_PutRecord.html#API_PutRecord_Errors>; those of KMS that
    // Lambda has too are above.
    ("AccessDeniedException", Permanent),
    ("DryRunOperationException", Permanent),
    ("InternalFailureException", MayHaveRun),
    ("InvalidArgumentException", Permanent),
    ("KMSOptInRequired", Permanent),
    ("KMSThrottlingException", Busy),
    ("ProvisionedThroughputExceededException", Busy),
    // Firehose, <https://docs.aws.amazon.com/firehose/latest/APIReference/API_PutRecord.html#API_PutRecord_Errors>.
    ("InvalidKMSResourceException", Permanent),
    ("InvalidSourceException", Permanent),
    // A delivery stream also returns this error when it exceeds its limits.
    ("ServiceUnavailableException", Busy),
    // SQS, <https://docs.aws.amazon.com/AWSSimpleQueueService/latest/APIReference/API_SendMessage.html#API_SendMessage_Errors>.
    ("InvalidAddress", Permanent),
    ("InvalidMessageContents", WrongPayload),
    ("InvalidSecurity", Permanent),
    ("KmsAccessDenied", Permanent),
    ("KmsDisabled", Permanent),
    ("KmsInvalidKeyUsage", Permanent),
    ("KmsInvalidState", Transient),
    ("KmsNotFound", Permanent),
    ("KmsOptInRequired", Permanent),
    ("KmsThrottled", Busy),
    ("QueueDoesNotExist", Permanent),
    ("RequestThrottled", Busy),
    ("UnsupportedOperation", Permanent),
    // All services, <https://docs.aws.amazon.com/lambda/latest/api/CommonErrors.html> and the pages of that name of the other three.
    ("ExpiredTokenException", Transient),
    ("IncompleteSignature", Permanent),
    ("InternalFailure", MayHaveRun),
    ("InvalidAction", Permanent),
    ("InvalidClientTokenId", Permanent),
    ("InvalidParameterCombination", Permanent),
    ("InvalidParameterValue", Permanent),
    ("InvalidQueryParameter", Permanent),
    ("MalformedHttpRequestException", Permanent),
    ("MalformedQueryString", Permanent),
    ("MissingAction", Permanent),
    ("MissingAuthenticationToken", Permanent),
    ("MissingParameter", Permanent),
    ("NotAuthorized", Permanent),
    ("OptInRequired", Permanent),
    // The connection was closed before the answer was sent.
    ("RequestAbortedException", MayHaveRun),
    ("RequestEntityTooLargeException", TooLarge),
    // The clock of this node or of the service is more than 15 minutes off.
    ("RequestExpired", Transient),
    ("RequestTimeoutException", Busy),
    ("ServiceUnavailable", MayHaveRun),
    ("ThrottlingException", Busy),
    ("UnknownOperationException", Permanent),
    ("UnrecognizedClientException", Permanent),
    ("ValidationError", Permanent),
    // Other errors that AWS clients treat as throttling or transient failures
    // (<https://docs.aws.amazon.com/sdkref/latest/guide/feature-retry-behavior.html>), and older names for the errors
    // above.
    ("AccessDenied", Permanent),
    ("BandwidthLimitExceeded", Busy),
    ("ExpiredToken", Transient),
    ("LimitExceededException", Busy),
    ("PriorRequestNotComplete", Busy),
    ("RequestEntityTooLarge", TooLarge),
    ("RequestLimitExceeded", Busy),
    ("RequestThrottledException", Busy),
    ("RequestTimeout", Busy),
    ("SlowDown", Busy),
    ("ThrottledException", Busy),
    ("Throttling", Busy),
    ("TransactionInProgressException", Busy),
];

/// How the message about a wrong signature begins if the reason is a wrong clock:
/// <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-troubleshooting.html>.
const WRONG_CLOCK: [&str; 2] = ["Signature expired", "Signature not yet current"];

/// Classifies an error by its code, else by its status.
pub(super) fn classify(code: &str, status: u16, message: &str) -> Class {
    let known = ERRORS.iter().find(|(known, _)| *known == code);
    match (known, status) {
        (Some((_, class)), _) => *class,
        _ if WRONG_CLOCK.iter().any(|wrong| message.starts_with(wrong)) => Transient,
        (None, 429) => Busy,
        // Timed out before the request was read, or in conflict with the resource's current state: RFC 9110, section 15.5.
        (None, 408 | 409) => Transient,
        (None, 413) => TooLarge,
        (None, 500..) => MayHaveRun,
        (None, _) => Permanent,
    }
}
