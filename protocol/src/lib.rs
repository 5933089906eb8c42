//! The types and wire formats that all parts of Hearth share: validated IDs, records, events, invocations, errors, API
//! bodies and peer messages. Also parses and validates the JSON that clients send.
//!
//! Start reading at [`function`] (the central record), [`invocation`] (one call) and [`code`] (errors).
//!
//! # Invariants
//!
//! - The crate does no I/O, reads no clock and uses no async runtime, so every other crate can depend on it and tests
//!   control time. It does not map errors to HTTP status codes, because the gateway decides those in one place.
//! - IDs are validated when they are constructed, so they can go into store keys and headers without further checks.
//! - New fields have defaults, and rewriting a record keeps its unknown fields ([`stored`]), because nodes of
//!   neighbouring versions share one store during an upgrade. Anything that an earlier node would misread waits for
//!   the [`ClusterVersion`].
//! - Only this crate computes instance keys ([`Function::instance_key`]), because all nodes must agree on which
//!   instances are interchangeable.

pub mod alert;
pub mod api;
pub mod application;
pub mod build;
pub mod certificate;
mod cluster_version;
pub mod code;
pub mod cors;
pub mod destination;
pub mod domain;
pub mod event;
pub mod event_source;
pub mod event_type;
pub mod execution;
pub mod function;
pub mod function_url;
pub mod hint;
pub mod id;
pub mod image;
pub mod invocation;
pub mod json;
pub mod jwt;
pub mod label;
pub mod lambda_error;
pub mod log_replay;
pub mod media_type;
mod nearest;
pub mod one_off;
mod origin;
pub mod package;
pub mod path;
pub mod peer;
pub mod quota;
pub mod reason;
mod record;
pub mod redaction;
pub mod retention;
pub mod schedule;
mod schema;
pub mod secret;
pub mod secret_id;
pub mod silence;
pub mod stored;
pub mod subscription;
pub mod text;
pub mod time;
pub mod trust_rule;
pub mod tunnel;
pub mod version;
pub mod volume;
pub mod workflow;
pub mod workload;

pub use cluster_version::ClusterVersion;
pub use code::{Component, Effect, ErrorCode, Failure, FailureResponse};
pub use cors::{CorsId, CorsRecord};
pub use destination::Destination;
pub use domain::{Domain, DomainName};
pub use event::Event;
pub use event_source::{EventSourceMapping, QueueArn};
pub use event_type::EventTypeRecord;
pub use execution::{Execution, ExecutionId};
pub use function::Function;
pub use function_url::FunctionUrl;
pub use id::{
    AlertTargetName, AliasName, ApplicationName, DiskId, FunctionId, Generation, InstanceId,
    InstanceKey, InvocationId, NodeId, SecretName, SilenceId, Space, VolumeName,
};
pub use invocation::{Deadline, Hop, Invocation, Phases, Reply};
pub use jwt::JwtRequirement;
pub use nearest::nearest;
pub use origin::{redact_url, shown_origin};
pub use path::PathTree;
pub use quota::{RateSpec, SpaceLimits, UserLimits};
pub use reason::{FieldPath, Reason};
pub use record::Record;
pub use schedule::{ScheduleId, ScheduleRecord};
pub use secret::{SecretRecord, SecretUse};
pub use secret_id::secret_id;
pub use subscription::{Subscription, SubscriptionId};
pub use trust_rule::TrustRule;
pub use version::{Alias, PublishedVersion, Qualifier, Version};
pub use volume::Volume;
pub use workload::{RoutedWorkload, Workload};
