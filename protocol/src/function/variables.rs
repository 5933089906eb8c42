//! The environment variables that a node sets for instances.

/// The environment variable with the URL at which an instance calls its node. The node sets it; a record cannot.
pub const URL_VARIABLE: &str = "HEARTH_URL";

/// The environment variable with the token that an instance sends in these calls. The node sets it; a record cannot.
pub const TOKEN_VARIABLE: &str = "HEARTH_TOKEN";

/// Precedes an instance's key in the path of `AWS_ENDPOINT_URL_LAMBDA`, which the node sets for durable functions.
pub const ENDPOINT_PREFIX: &str = "/lambda/";

/// The environment variable with the directory of an instance's secret files. The node sets it; a record cannot.
pub const SECRETS_VARIABLE: &str = "HEARTH_SECRETS";

/// The environment variables that the node sets for instances of the `lambda` contract, and that a record cannot set. AWS Lambda
/// reserves the same ones, and also those of credentials, which a record may set here.
pub const LAMBDA_VARIABLES: [&str; 14] = [
    "AWS_LAMBDA_RUNTIME_API",
    "AWS_LAMBDA_FUNCTION_NAME",
    "AWS_LAMBDA_FUNCTION_VERSION",
    "AWS_LAMBDA_FUNCTION_MEMORY_SIZE",
    "AWS_LAMBDA_LOG_GROUP_NAME",
    "AWS_LAMBDA_LOG_STREAM_NAME",
    "AWS_LAMBDA_INITIALIZATION_TYPE",
    "AWS_LAMBDA_MAX_CONCURRENCY",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_EXECUTION_ENV",
    "LAMBDA_TASK_ROOT",
    "LAMBDA_RUNTIME_DIR",
    "_X_AMZN_TRACE_ID",
];
