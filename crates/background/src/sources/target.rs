//! What a mapping currently invokes, and the limits that follow from the mapping, its function and the settings.

use std::sync::Arc;
use std::time::Duration;

use actors::invoker::Request;
use bytes::Bytes;
use catalog::Registry;
use config::Settings;
use protocol::function::Contract;
use protocol::invocation::{Call, Headers, TraceContext};
use protocol::{EventSourceMapping, Failure, Function, InvocationId, Qualifier, Version};

use super::Pattern;
use super::message::{ENVELOPE_BYTES, Message};

/// A mapping with its filters parsed and its qualifier resolved to one version.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) mapping: Arc<EventSourceMapping>,
    pub(super) function: Arc<Function>,
    pub(super) filters: Arc<[Pattern]>,
    version: Option<Version>,
    /// The function's reserved concurrency, which covers all its versions.
    reserved: Option<u32>,
    settings: Arc<Settings>,
}

impl Target {
    /// Resolves a mapping against the current registry.
    ///
    /// # Errors
    /// Fails if the mapping, function, version or alias no longer exists, or a filter cannot be parsed.
    pub(super) fn resolve(
        registry: &Registry,
        mapping: &EventSourceMapping,
        settings: &Arc<Settings>,
    ) -> Result<Self, String> {
        let stored = registry
            .table::<EventSourceMapping>()
            .get(mapping.space.as_str(), &mapping.uuid);
        let mapping = &stored.ok_or("the mapping is deleted")?.record;
        let space = &mapping.space;
        let id = &mapping.function_id;
        let qualifier = mapping.qualifier.as_ref().unwrap_or(&Qualifier::Latest);
        let version = registry.resolve(space, id, qualifier, |_| None, rand::random());
        let version = version.map_err(|error| Failure::from(error).message)?;
        let registered = registry.at(space, id, version);
        let registered =
            registered.ok_or_else(|| format!("function {id}:{qualifier} is not registered"))?;
        Ok(Self {
            filters: mapping
                .filters
                .iter()
                .map(|text| text.parse::<Pattern>())
                .collect::<Result<_, _>>()?,
            mapping: Arc::clone(mapping),
            function: Arc::clone(&registered.function),
            version,
            reserved: registry
                .function(space, id)
                .and_then(|current| current.function.limits.as_ref()?.concurrent),
            settings: Arc::clone(settings),
        })
    }

    pub(super) fn batch_size(&self) -> usize {
        self.mapping.batch_size.max(1) as usize
    }

    pub(super) fn window(&self) -> Duration {
        Duration::from_secs(self.mapping.window_seconds.into())
    }

    /// The maximum number of concurrent batches. Batches beyond the function's slots would use up their visibility
    /// timeout while waiting.
    pub(super) fn concurrency_max(&self) -> usize {
        let function = &self.function;
        let instances = function.contract().map_or(1, |_| function.scaling().max);
        let slots = instances.saturating_mul(function.limits().concurrency);
        let limits = [
            Some(self.settings.event_sources.concurrency_max),
            self.mapping.concurrency_max,
            self.reserved,
        ];
        limits.into_iter().flatten().fold(slots, u32::min) as usize
    }

    /// How many of these messages fit into one invocation.
    pub(super) fn fitting(&self, messages: &[Message]) -> usize {
        let node_max = self
            .settings
            .lambda
            .payload_max
            .min(self.settings.limits.body_max)
            .as_u64();
        let bytes_max = self
            .function
            .limits()
            .body_bytes
            .map_or(node_max, |max| node_max.min(max.into()));
        let mut bytes = ENVELOPE_BYTES;
        let fitting = messages
            .iter()
            .take(self.batch_size())
            .take_while(|message| {
                bytes += message.bytes();
                bytes as u64 <= bytes_max
            });
        fitting.count()
    }

    pub(super) fn request(&self, payload: Bytes) -> Request {
        Request {
            id: InvocationId::random(),
            space: self.mapping.space.clone(),
            function_id: self.mapping.function_id.clone(),
            version: self.version,
            payload,
            content_type: "application/json".to_owned(),
            call: self.alias_arn().map(|arn| {
                let headers = Headers::from_iter([("lambda-runtime-invoked-function-arn", arn)]);
                Arc::new(Call {
                    headers,
                    ..Call::default()
                })
            }),
            trace: TraceContext::default(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        }
    }

    /// The ARN with the alias, for a function of Lambda's contract: its instance knows only its version.
    fn alias_arn(&self) -> Option<String> {
        let (Some(Qualifier::Alias(alias)), Some(Contract::Lambda)) =
            (&self.mapping.qualifier, self.function.contract())
        else {
            return None;
        };
        let lambda = &self.settings.lambda;
        let id = &self.mapping.function_id;
        Some(format!(
            "arn:aws:lambda:{}:{}:function:{id}:{alias}",
            lambda.region, lambda.account_id
        ))
    }
}
