//! Appends an instance's output, and the node's messages about the instance, to the function's log.

use std::sync::{Arc, OnceLock};

use protocol::{Function, FunctionId, InvocationId, Space, Version};

use super::crashes::{SEARCHED_LINES, with_last_output};
use super::store::Epoch;
use super::{Entry, Line, Outputs, RunningInvocations, Stream, now_us};

/// The output of a function, opened for one instance. Clones add to the same output.
#[derive(Debug, Clone)]
pub struct InstanceLog {
    pub(super) outputs: Outputs,
    pub(super) space: Space,
    function_id: FunctionId,
    version: Option<Version>,
    epoch: Epoch,
    instance: String,
    memory_mb: u32,
    running: Arc<RunningInvocations>,
    pub(super) observer: Arc<OnceLock<Box<dyn LineObserver>>>,
}

/// Receives every line that an instance writes, including lines that are not stored.
pub trait LineObserver: Send + Sync + std::fmt::Debug {
    fn on_line(&self, text: &str);

    /// Whether it has a use for lines now.
    fn is_active(&self) -> bool;
}

impl InstanceLog {
    pub(super) fn open(
        outputs: &Outputs,
        function: &Function,
        instance: &str,
        running: Arc<RunningInvocations>,
    ) -> Self {
        Self {
            outputs: outputs.clone(),
            space: function.space.clone(),
            function_id: function.function_id.clone(),
            version: function.version,
            epoch: outputs.open(&function.space, &function.function_id),
            instance: instance.to_owned(),
            memory_mb: function.limits().memory_mb,
            running,
            observer: Arc::default(),
        }
    }

    /// Sets the observer of this log and its clones. Later calls have no effect.
    pub fn observe(&self, observer: Box<dyn LineObserver>) {
        let _ = self.observer.set(observer);
    }

    /// A clone that does not share the observer.
    pub fn unobserved(&self) -> Self {
        Self {
            observer: Arc::default(),
            ..self.clone()
        }
    }

    /// Adds a line about the start or the end of an invocation.
    pub fn add_platform_line(&self, id: &InvocationId, text: &str) {
        self.add(now_us(), Stream::Platform, &[id], text);
    }

    /// Adds a line of the node about something that ended the instance or its run at that time (microseconds since 1970).
    pub fn add_notice(&self, at_us: u64, text: &str) {
        let invocations = self.running.invocations_at(at_us);
        let text = self.outputs.one_line(text);
        self.add(at_us, Stream::Hearth, &invocations, &text);
    }

    /// Reports that the instance exited unexpectedly: in the function's log, in the node's log, and to `hearth doctor`.
    pub fn report_crash(&self, at_us: u64, why: &str) {
        let space = &self.space;
        let function = &self.function_id;
        tracing::warn!(%space, %function, instance = %self.instance, cause = why, "instance crashed");
        let cause = with_last_output(why, &self.last_output());
        let key = (space.clone(), function.clone(), self.version);
        self.outputs.shared.crashes.lock().add(key, cause);
        self.add_notice(at_us, why);
    }

    /// Reports that an idle instance exited with code 0, which `hearth doctor` objects to only if it keeps happening.
    pub fn report_clean_exit(&self) {
        let key = (self.space.clone(), self.function_id.clone(), self.version);
        self.outputs
            .report_lapse(key, "the instance exited with code 0".to_owned());
    }

    fn last_output(&self) -> String {
        let key = (self.space.clone(), self.function_id.clone());
        // Other instances of the function write to the same log.
        let count = 10 * SEARCHED_LINES;
        let stored = self.outputs.shared.store.lock().tail(&key, count);
        let streams = [Stream::Stdout.as_str(), Stream::Stderr.as_str()];
        let own = stored
            .iter()
            .filter_map(|json| serde_json::from_slice::<Line>(json).ok())
            .filter(|line| {
                line.instance == self.instance && streams.contains(&line.stream.as_str())
            });
        Vec::from_iter(own.map(|line| line.text)).join("\n")
    }

    /// Whether no invocation runs on the instance.
    pub fn is_idle(&self) -> bool {
        self.running.is_idle()
    }

    /// The value of `limits.memoryMb` with which the instance was started.
    pub fn memory_mb(&self) -> u32 {
        self.memory_mb
    }

    /// The invocations that a line written at that time belongs to.
    pub(super) fn invocations_at(&self, at_us: u64) -> Vec<String> {
        self.running.invocations_at(at_us)
    }

    /// Returns the size of the line as JSON.
    pub(super) fn add(
        &self,
        at_us: u64,
        stream: Stream,
        invocations: &[impl serde::Serialize],
        text: &str,
    ) -> usize {
        let entry = Entry {
            at_ms: support::clock::from_local_ms(at_us / 1000),
            node: &self.outputs.shared.node,
            stream: stream.as_str(),
            instance: &self.instance,
            invocations,
            text,
        };
        self.outputs
            .append(&self.space, &self.function_id, self.epoch, &entry)
    }
}
