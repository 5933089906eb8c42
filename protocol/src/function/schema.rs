//! The OpenAPI schema of a function's record: flat, as it is sent, so that client generators can read it.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::{
    AwsFirehoseProvider, AwsKinesisProvider, AwsLambdaProvider, AwsSqsProvider,
    AzureFunctionProvider, ContainerProvider, DeliverySpec, DurableSpec, EventFormat, Function,
    GcloudFunctionProvider, HttpProvider, LimitsSpec, OpenWhiskProvider, ProcessProvider,
    SandboxSpec, ScalingSpec,
};
use crate::id::{FunctionId, Space};
use crate::version::Version;

/// A function, with its provider and limits. Responses omit fields that are not set.
#[derive(ToSchema)]
#[schema(rename_all = "camelCase")]
#[expect(dead_code, reason = "only its schema is used")]
struct Record {
    /// The function's space, as in the path.
    #[schema(required = false)]
    space: Space,
    /// The function's id within its space.
    #[schema(required = false)]
    function_id: FunctionId,
    /// The published version. Present only in responses.
    #[schema(read_only)]
    version: Option<Version>,
    /// The kind of provider that runs the function.
    r#type: Type,
    /// The provider's configuration. The fields depend on `type`.
    provider: Fields,
    /// Resource and request limits.
    limits: Option<LimitsSpec>,
    /// Autoscaling settings.
    scaling: Option<ScalingSpec>,
    /// How queued events and invocations are delivered.
    delivery: Option<DeliverySpec>,
    /// Isolation settings for instances.
    sandbox: Option<SandboxSpec>,
    /// The labels that a node must have to run the function.
    placement: Option<BTreeMap<String, String>>,
    /// The format in which the function receives events.
    event_format: Option<EventFormat>,
    /// Set if each call starts a workflow.
    durable: Option<DurableSpec>,
    /// Whether the function is a worker: a long-running program that needs no port and cannot be invoked.
    worker: Option<bool>,
    /// The health check path. An instance must respond to `GET` with 2xx before its first call, and for as long as it
    /// runs.
    health: Option<String>,
    /// The `Host` header of health checks. Defaults to one of the function's domains. A release sets this
    /// automatically.
    health_host: Option<String>,
    /// A command that checks health inside the instance. It must exit with 0 before the instance counts as ready, and for as
    /// long as it runs.
    health_command: Option<Vec<super::Text>>,
    /// Whether the standard output of a `stdio` function also goes to its logs.
    log_output: Option<bool>,
    /// When failures become a finding of `hearth doctor`, and so an alert.
    alerting: Option<super::AlertingSpec>,
    /// Enables sticky sessions for the function's domains.
    affinity: Option<super::Affinity>,
    /// The volumes to mount, by their names in the space. A function with volumes has a single instance.
    volumes: Option<BTreeMap<String, super::VolumeSpec>>,
    /// The workers and servers that must be ready before a release runs this function's release command and check.
    needs: Option<Vec<FunctionId>>,
    /// When background work was paused, in milliseconds since 1970. Absent unless the function is paused.
    #[schema(read_only)]
    paused_at_ms: Option<u64>,
    /// When background work was last resumed, in milliseconds since 1970. Absent while the function is paused.
    #[schema(read_only)]
    resumed_at_ms: Option<u64>,
    /// User-defined key-value pairs.
    metadata: Option<BTreeMap<String, String>>,
}

/// What runs a function.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = FunctionType)]
#[expect(dead_code, reason = "only its schema is used")]
enum Type {
    Container,
    Process,
    Http,
    AwsLambda,
    AwsKinesis,
    AwsFirehose,
    AwsSqs,
    GcloudFunction,
    AzureFunction,
    OpenWhisk,
}

/// The provider configuration for each function type.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = FunctionProvider)]
#[expect(dead_code, reason = "only its schema is used")]
enum Fields {
    Container(ContainerProvider),
    Process(ProcessProvider),
    Http(HttpProvider),
    AwsLambda(AwsLambdaProvider),
    AwsKinesis(AwsKinesisProvider),
    AwsFirehose(AwsFirehoseProvider),
    AwsSqs(AwsSqsProvider),
    GcloudFunction(GcloudFunctionProvider),
    AzureFunction(AzureFunctionProvider),
    OpenWhisk(OpenWhiskProvider),
}

impl PartialSchema for Function {
    fn schema() -> RefOr<Schema> {
        Record::schema()
    }
}

impl ToSchema for Function {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        Record::schemas(schemas);
    }
}
