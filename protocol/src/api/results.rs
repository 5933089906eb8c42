//! The bodies of `POST /v1/spaces/{space}/executions/results`, and the limits of waiting for executions.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::ExecutionDetail;
use crate::execution::ExecutionId;

/// Maximum number of executions that one request reads.
pub const RESULT_IDS_MAX: usize = 1_000;

/// The longest wait of one request. Proxies commonly close a connection that is silent for longer.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// The body of `POST /v1/spaces/{space}/executions/results`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReadResults {
    /// The executions to read, 1 to 1,000.
    #[schema(min_items = 1, max_items = 1000)]
    pub ids: Vec<ExecutionId>,
    /// How long to wait until one of them has finished, at most `60s`. By default, the request does not wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(example = "30s")]
    pub wait: Option<String>,
}

/// The response to `POST /v1/spaces/{space}/executions/results`. Each ID is in one list, in the order of the request.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct ExecutionResults {
    /// The finished executions with their results, but without payloads.
    pub finished: Vec<ExecutionDetail>,
    /// The executions to ask for again, because they have not finished or did not fit into this response.
    pub pending: Vec<ExecutionId>,
    /// The IDs that are unknown in this space. Such an execution may have finished and been removed.
    pub missing: Vec<ExecutionId>,
}

/// Parses how long a request waits for an execution.
///
/// # Errors
/// Returns a message for the client.
pub fn parse_wait(text: &str) -> Result<Duration, String> {
    let wait = humantime::parse_duration(text).ok();
    wait.filter(|wait| *wait <= WAIT_MAX).ok_or_else(|| {
        let seconds = WAIT_MAX.as_secs();
        let shown: String = text.chars().take(100).collect();
        format!("wait is {shown:?}, expected a duration of at most {seconds}s, such as 30s")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_a_duration_of_at_most_a_minute() {
        for (text, millis) in [("0s", 0), ("500ms", 500), ("1m", 60_000)] {
            assert_eq!(parse_wait(text), Ok(Duration::from_millis(millis)));
        }
        for text in ["", "30", "-1s", "61s", "true"] {
            let expected =
                format!("wait is {text:?}, expected a duration of at most 60s, such as 30s");
            assert_eq!(parse_wait(text), Err(expected));
        }
    }
}
