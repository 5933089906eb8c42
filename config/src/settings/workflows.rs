//! `[workflows]`: the executions of durable functions.

use bytesize::ByteSize;

use super::Error;
use super::error::above_zero;
use super::field::{section, size};

section! {
    /// Workflows, which are the executions of durable functions.
    pub struct WorkflowsSettings {
        /// Size of all workflows in the config store from which none can start. A space gets two thirds of what the others leave. From 80% of that, it loses its oldest ended workflows; running ones go on up to 150%.
        #[serde(with = "size")]
        pub bytes_max: ByteSize = ByteSize::mib(512),
        /// Maximum size of the history of one workflow, with its payloads. Beyond it, the workflow fails.
        #[serde(with = "size")]
        pub history_max: ByteSize = ByteSize::mib(32),
        /// Maximum number of steps, waits and other operations of one workflow.
        pub operations_max: usize = 30_000,
        /// Maximum number of invocations in a row that fail without a checkpoint; then the workflow fails. The pause between them doubles from 1 s to 5 min. A function that fails before its first checkpoint has at most 5.
        pub attempts_max: u32 = 100,
        /// Memory of this node for the histories that it has used last.
        #[serde(with = "size")]
        pub cache_max: ByteSize = ByteSize::mib(32),
    }
}

impl WorkflowsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("workflows", self: bytes_max, history_max, operations_max, attempts_max, cache_max);
        Ok(())
    }
}
