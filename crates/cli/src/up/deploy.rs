//! Sends a single function to the node, which checks it before it replaces the live one, and prints the outcome.

use std::time::Duration;

use manifest::Manifest;
use protocol::api::{Capabilities, CheckResult, DeployFunction};
use protocol::application::VersionCheck;
use protocol::execution::Status;
use protocol::time::format_duration;
use protocol::{Execution, ExecutionId, FunctionId, Reason};
use reqwest::header::HeaderValue;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::{LiveFunction, UpArgs, pin, revision, secrets};
use crate::api::{Api, ApiResponse, Call, paths};
use crate::change::{self, PlannedChange};
use crate::console::Console;
use crate::execution;
use crate::failure::{Exit, Failure};
use crate::function::invoke::{self, InvokeResult, space_option};
use crate::options::Options;
use crate::replaced::FieldChanges;

/// Nodes that can check a deploy list this among their capabilities.
const DEPLOY_FEATURE: &str = "functions.deploy";

const CHANGED_HINT: &str = "somebody else changed the function meanwhile; check it with `hearth function get`, and run this command again";

/// A built function that is ready to register.
pub(super) struct Deployment<'a> {
    pub(super) options: &'a Options,
    pub(super) args: &'a UpArgs,
    pub(super) manifest: &'a Manifest,
    pub(super) before: Option<LiveFunction>,
    pub(super) record: Value,
    pub(super) check: Option<VersionCheck>,
    /// The text of `--payload`, which is sent unchanged. The parsed value in `check` has rounded numbers and sorted keys.
    pub(super) payload_text: Option<Box<RawValue>>,
}

/// The response to a checked deploy. Unlike `api::FunctionDeployed`, it keeps the fields that this version does not know.
#[derive(Deserialize)]
struct Deployed {
    function: Value,
    check: Box<RawValue>,
}

impl Deployment<'_> {
    /// Registers the function, or replaces the record if it has not changed since `before`.
    pub(super) async fn run(&self, console: &mut Console<'_>) -> Result<(), Failure> {
        let options = self.options;
        let id = self.manifest.id();
        let space = &options.space;
        let response = self.send(console).await?;
        let (stored, outcome) = if self.check.is_some() {
            let Deployed { function, check } = response.json()?;
            (function, Some(check))
        } else {
            (response.json()?, None)
        };
        if let Some(before) = &self.before {
            FieldChanges::between(&before.record, &stored)
                .warn_of_removed(options, &format!("function {id} in space {space}"));
            writeln!(console.err, "updated {id} in space {space}")?;
        } else {
            writeln!(console.err, "registered {id} in space {space}")?;
        }
        if self.manifest.is_durable() && !self.args.process {
            pin::publish(options, id, &revision(&response.headers), "up", console).await?;
        } else if self.manifest.is_durable() && self.before.is_some() {
            pin::warn_of_running(options, id, console).await?;
        }
        match self.check.as_ref().zip(outcome) {
            Some((check, outcome)) => print_check(options, id, check, &outcome, console).await,
            None => Ok(()),
        }
    }

    async fn send(&self, console: &mut Console<'_>) -> Result<ApiResponse, Failure> {
        let id = self.manifest.id();
        if self.before.is_none() && self.check.is_none() {
            let call = paths::functions(&self.options.space).post();
            let api = Api::config(self.options)?;
            let response = api.request(call.json(&self.record)).await;
            return response.map_err(|failure| self.explain(failure));
        }
        let change = PlannedChange {
            options: self.options,
            awaited: match &self.check {
                Some(VersionCheck::Starts) | None => format!("the new version of {id} to start"),
                Some(_) => format!("the new version of {id} to start and pass its check"),
            },
            is_immediate: self.args.skips_checks(),
        };
        let response = if self.before.is_some() {
            change
                .send_with_confirmation(|| self.call(), self.args.yes, console)
                .await?
        } else {
            // A new function is registered before its check, so Ctrl-C cannot cancel that.
            let notice = format!("waiting for {}", change.awaited);
            change::wait(self.options, self.call().graceful(true), &notice, console).await?
        };
        if self.check.is_some() && is_from_older_node(self.options, &response).await {
            let message = format!(
                "nothing was changed, because the node runs an older version of Hearth, which cannot check {id} for this command"
            );
            return Err(Failure::new(Exit::Failed, message).hint(
                "upgrade the node, or use the `hearth` command of its version; to deploy without a check, add --immediate",
            ));
        }
        if response.status == StatusCode::PRECONDITION_FAILED {
            return Err(response.failure().hint(CHANGED_HINT));
        }
        change
            .accept(response)
            .map_err(|failure| self.explain(failure))
    }

    /// Checked deploys have a route of their own, so that a node which cannot check them stores nothing.
    fn call(&self) -> Call {
        let space = &self.options.space;
        let id = self.manifest.id();
        let call = match (&self.payload_text, self.check.clone()) {
            (Some(payload), _) => {
                let record = &self.record;
                let body = format!(r#"{{"function":{record},"check":{{"invoke":{payload}}}}}"#);
                paths::deploy_function(space, id)
                    .post()
                    .raw_json(body.into_bytes())
            }
            (None, Some(check)) => paths::deploy_function(space, id)
                .post()
                .json(&DeployFunction {
                    function: self.record.clone(),
                    check,
                }),
            (None, None) => paths::function(space, id).put().json(&self.record),
        };
        match &self.before {
            Some(before) => call.header("if-match", &before.revision),
            None => call.header("if-none-match", &HeaderValue::from_static("*")),
        }
    }

    fn explain(&self, failure: Failure) -> Failure {
        let hint = match failure.reason {
            Some(Reason::ProcessesDisabled) => {
                "use a node on this machine that allows local commands: `hearth dev`, or `hearth node --allow-process`"
            }
            Some(Reason::ImageUnavailable) => {
                "only this machine's engine has the image; push it to a registry that the nodes use with --push REGISTRY/NAME"
            }
            Some(Reason::RecordExists | Reason::RecordNotFound) => CHANGED_HINT,
            Some(Reason::CheckFailed) if self.args.process => {
                "running instances keep the old program, but new instances will use the directory's current files"
            }
            _ => return secrets::hint_at_reported(self.options, failure),
        };
        failure.hint(hint)
    }
}

/// Whether the node has rejected a deploy because it lacks the route. It tells a member that an unknown route is forbidden.
async fn is_from_older_node(options: &Options, response: &ApiResponse) -> bool {
    let may_be_unknown = matches!(
        response.status,
        StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::FORBIDDEN
    );
    if !may_be_unknown || response.failure().reason.is_some() {
        return false;
    }
    let Ok(api) = Api::config(options) else {
        return false;
    };
    let capabilities = api.fetch(paths::capabilities().get()).await;
    capabilities.is_ok_and(|Capabilities { features, .. }| {
        features.iter().all(|feature| feature != DEPLOY_FEATURE)
    })
}

/// Prints the result of the check, and how long the start and the check took together.
///
/// # Errors
/// When the function has failed a check that could only run after it was stored, as for a first deploy.
async fn print_check(
    options: &Options,
    id: &FunctionId,
    check: &VersionCheck,
    outcome: &RawValue,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let text = outcome.get();
    let outcome: CheckResult = serde_json::from_str(text).map_err(|error| {
        let message = format!("cannot parse the result of the check: {error}");
        Failure::new(Exit::Failed, message)
    })?;
    if let Some(error) = outcome.error {
        let mut failure = Failure::new(Exit::Failed, error);
        failure.body = Some(text.to_owned());
        let space = space_option(options);
        return Err(failure.hint(format!(
            "{id} stays registered; print its output with `hearth logs {id}{space}`"
        )));
    }
    if let Some(execution) = outcome.execution {
        return print_workflow(options, execution, console).await;
    }
    if options.json {
        console.json(text)?;
    } else if let Ok(InvokeResult { result }) = serde_json::from_str(text) {
        invoke::print(&result, console)?;
    }
    let summary = match (check, outcome.status) {
        (VersionCheck::Health(path) | VersionCheck::Responds(path), Some(status)) => {
            format!("GET {path} returned {status}")
        }
        (VersionCheck::Invoke(_), _) => {
            format!("ran on {}", outcome.node.as_deref().unwrap_or("a node"))
        }
        _ => "an instance started".to_owned(),
    };
    let took = format_duration(Duration::from_millis(outcome.duration_ms));
    Ok(writeln!(console.err, "{summary} in {took}")?)
}

/// Prints the result of the execution that checked a durable function, or the next step.
async fn print_workflow(
    options: &Options,
    id: ExecutionId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let response = execution::request_execution(&api, options, Method::GET, id).await?;
    if options.json {
        console.json(&response.text())?;
    } else {
        execution::print_result(&response, console)?;
    }
    let execution: Execution = response.json()?;
    let space = space_option(options);
    let status = execution::shown_status(&execution);
    let state = match execution.status {
        Status::Succeeded => status.to_owned(),
        Status::Cancelled => format!(
            "was only a check, and is stopped; start one with `hearth invoke {} --async{space}`",
            execution.function_id
        ),
        _ => format!("is {status}; follow it with `hearth execution show {id}{space}`"),
    };
    Ok(writeln!(console.err, "execution {id} {state}")?)
}
