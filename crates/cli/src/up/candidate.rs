//! Tests a new version as a separate, temporary function that other callers do not know about.
//!
//! A published version would not work, because only the live record can be published.

use std::time::Duration;

use manifest::MADE_BY;
use protocol::{FunctionId, Reason};
use reqwest::StatusCode;
use reqwest::header::HeaderValue;
use serde_json::{Value, json};

use super::trial::{Invocation, Trial};
use super::{output, register, revision};
use crate::api::{Api, ApiResponse, paths};
use crate::bulk::ctrl_c;
use crate::console::Console;
use crate::execution;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// Appended to a function's ID to form its candidate's ID.
pub(super) const SUFFIX: &str = ".candidate";

/// Metadata key for the ID of the function that a candidate will replace.
const CANDIDATE_OF: &str = "candidateOf";

/// How long to wait for the deletion of the candidate, also after Ctrl-C.
const DELETE_TIMEOUT: Duration = Duration::from_secs(5);

const OLD_STAYS: &str = "the previous version stays in service";

/// The new version under test.
struct Candidate<'a> {
    options: &'a Options,
    /// The function that the candidate will replace.
    target: &'a FunctionId,
    id: FunctionId,
    /// Set once the candidate is registered.
    revision: Option<HeaderValue>,
}

/// Registers a record under another ID, invokes it, and deletes it again, also after a failure or Ctrl-C.
///
/// # Errors
/// When the new version did not answer successfully, or the user pressed Ctrl-C. The function in service has not changed.
pub(super) async fn invoke(
    options: &Options,
    target: &FunctionId,
    record: &[u8],
    trial: &Trial,
    console: &mut Console<'_>,
) -> Result<Invocation, Failure> {
    // Install the handler before registering, or Ctrl-C would kill the process and leave the candidate behind.
    let stop = ctrl_c();
    invoke_until(stop, options, target, record, trial, console).await
}

/// Like [`invoke`], with a future that resolves at Ctrl-C.
pub(super) async fn invoke_until(
    stop: impl Future<Output = ()>,
    options: &Options,
    target: &FunctionId,
    record: &[u8],
    trial: &Trial,
    console: &mut Console<'_>,
) -> Result<Invocation, Failure> {
    let mut candidate = Candidate {
        options,
        target,
        id: format!("{target}{SUFFIX}")
            .parse()
            .expect("the suffix has only characters of an ID, whose length has no limit"),
        revision: None,
    };
    let outcome = tokio::select! {
        outcome = candidate.run(record, trial, console) => outcome,
        () = stop => {
            let message = format!("stopped by Ctrl-C; {OLD_STAYS}");
            Err(Failure::new(Exit::Interrupted, message))
        }
    };
    let is_own = candidate.delete(console).await;
    if outcome.is_ok() && !is_own {
        // The response may have come from the other run's candidate.
        let message = format!("another `hearth up` of {target} ran at the same time; {OLD_STAYS}");
        return Err(Failure::new(Exit::Failed, message).hint("run this command again"));
    }
    outcome
}

impl Candidate<'_> {
    async fn run(
        &mut self,
        record: &[u8],
        trial: &Trial,
        console: &mut Console<'_>,
    ) -> Result<Invocation, Failure> {
        let record: Value = serde_json::from_slice(record).expect("the manifest made this JSON");
        let is_process = record["type"] == "process";
        self.revision = Some(self.register(&self.changed(record)).await?);
        let invocation = trial.run(self.options, &self.id).await;
        let invocation = invocation.map_err(|failure| self.renamed(failure).hint(OLD_STAYS))?;
        let Some(failure) = invocation.failure(ApiResponse::failure) else {
            return Ok(invocation);
        };
        output::print(self.options, &self.id, self.target, &failure, console).await;
        let mut failure = self.renamed(failure);
        if failure.exit != Exit::Failed {
            return Err(failure.hint(OLD_STAYS));
        }
        failure.message = format!("the new version failed; {OLD_STAYS}: {}", failure.message);
        Err(if is_process {
            failure.hint(
                "running instances keep the old program, but new instances will use the directory's current files",
            )
        } else {
            failure
        })
    }

    /// Rewrites the record for the candidate, so that it matches no metadata queries and starts no instance until
    /// invoked.
    fn changed(&self, mut record: Value) -> Vec<u8> {
        record["functionId"] = json!(self.id);
        record["metadata"] = json!({ MADE_BY.0: MADE_BY.1, CANDIDATE_OF: self.target });
        record["scaling"]["min"] = json!(0);
        record.to_string().into_bytes()
    }

    /// Registers the candidate, in place of one that an interrupted run has left.
    async fn register(&self, record: &[u8]) -> Result<HeaderValue, Failure> {
        let register = || register(self.options, &self.id, None, record.to_vec(), false, false);
        match register().await {
            Err(failure) if failure.has_reason(Reason::RecordExists) => {}
            registered => return registered.map_err(|failure| self.renamed(failure)),
        }
        // A deletion also removes the old output, which an update would keep.
        if let Some(revision) = self.leftover().await? {
            self.delete_revision(&revision).await?;
        }
        let registered = register().await;
        registered.map_err(|failure| self.renamed(failure))
    }

    /// Returns the revision of the stored candidate, if any.
    ///
    /// # Errors
    /// Fails if an unrelated function has the candidate's ID.
    async fn leftover(&self) -> Result<Option<HeaderValue>, Failure> {
        let path = paths::function(&self.options.space, &self.id);
        let call = path.get().timeout(DELETE_TIMEOUT);
        let response = Api::config(self.options)?.call(call).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let response = response.accept()?;
        if response.json::<Value>()?["metadata"][CANDIDATE_OF] != self.target.as_str() {
            let id = &self.id;
            let target = self.target;
            let message = format!(
                "cannot test the new version of {target} as function {id}, because another function has this ID"
            );
            return Err(Failure::new(Exit::Failed, message).hint(
                "delete that function, or replace the old version without a check with --no-invoke",
            ));
        }
        Ok(Some(revision(&response.headers)))
    }

    /// Deletes the candidate. Returns false if it is known not to be the one that this run registered.
    async fn delete(&self, console: &mut Console<'_>) -> bool {
        let Some(revision) = &self.revision else {
            // The registration may have succeeded without a response. The next run replaces what cannot be deleted now.
            if let Ok(Some(revision)) = self.leftover().await {
                let _ = self.delete_revision(&revision).await;
            }
            return false;
        };
        self.delete_revision(revision).await.unwrap_or_else(|failure| {
            let id = &self.id;
            let target = self.target;
            let reason = failure.message;
            // If the stream is broken, nobody can read the message.
            let _ = writeln!(
                console.err,
                "cannot delete {id}, which was created to test {target}: {reason}; delete it with `hearth delete {id}`"
            );
            true
        })
    }

    /// Deletes the candidate if its revision matches, and returns whether it did.
    async fn delete_revision(&self, revision: &HeaderValue) -> Result<bool, Failure> {
        let path = paths::function(&self.options.space, &self.id);
        let api = Api::config(self.options)?;
        let delete = || {
            let call = path.delete().header("if-match", revision);
            call.timeout(DELETE_TIMEOUT)
        };
        let mut response = api.call(delete()).await?;
        if response.status == StatusCode::CONFLICT {
            // An interrupted trial has left its workflow running.
            Box::pin(execution::stop_running(&api, self.options, &self.id)).await?;
            response = api.call(delete()).await?;
        }
        match response.status {
            StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED => Ok(false),
            _ => response.accept().map(|_| true),
        }
    }

    /// Replaces the candidate's ID in an error with the function ID that the user knows.
    fn renamed(&self, mut failure: Failure) -> Failure {
        let id = self.id.as_str();
        let target = self.target.as_str();
        failure.message = failure.message.replace(id, target);
        failure.body = failure.body.map(|body| body.replace(id, target));
        failure
    }
}
