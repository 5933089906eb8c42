//! Parses and resolves execution references: an ID, or a workflow's function and name.

use std::str::FromStr;

use protocol::workflow::name_of_key;
use protocol::{ExecutionId, FunctionId};

use crate::api::{Api, paths};
use crate::failure::{Exit, Failure};
use crate::function::function_id;
use crate::function::invoke::space_option;
use crate::options::Options;

/// An execution as specified on the command line.
#[derive(Debug, Clone)]
pub(super) enum Reference {
    Id(ExecutionId),
    /// A function and a workflow name or idempotency key.
    Name(FunctionId, String),
}

impl Reference {
    /// The ID of the execution. Only a name needs a request.
    ///
    /// # Errors
    /// When no workflow has the name, or the API does not respond.
    pub(super) async fn resolve(
        &self,
        api: &Api,
        options: &Options,
    ) -> Result<ExecutionId, Failure> {
        let (function, key) = match self {
            Self::Id(id) => return Ok(*id),
            Self::Name(function, key) => (function, key),
        };
        let space = &options.space;
        let name = name_of_key(key);
        let path = paths::executions(space);
        let query = format!("function={function}&name={name}");
        let mut page = api.fetch(path.get().query(&query)).await?;
        // A workflow that waits for its group is searched for among the jobs, which can take several requests.
        while let Some(after) = page.next.filter(|_| page.executions.is_empty()) {
            page = api
                .fetch(path.get().query(&format!("{query}&after={after}")))
                .await?;
        }
        // An older node ignores the name, and lists other executions.
        let mut listed = page.executions.into_iter();
        let found = listed.find(|execution| {
            execution
                .workflow
                .as_ref()
                .is_some_and(|workflow| workflow.name == name)
        });
        found.map(|execution| execution.id).ok_or_else(|| {
            let message =
                format!("space {space} has no workflow {function}/{key}");
            let space = space_option(options);
            Failure::new(Exit::Failed, message).hint(format!(
                "list workflows with `hearth execution list --function {function}{space}`; if it is in another space, add --space"
            ))
        })
    }
}

impl FromStr for Reference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((function, name)) = text.split_once('/') else {
            let expected = "expected the UUID of an execution, or FUNCTION/NAME of a workflow";
            return text.parse().map(Self::Id).map_err(|_| expected.to_owned());
        };
        if name.is_empty() {
            return Err("expected the name of the workflow after the /".to_owned());
        }
        Ok(Self::Name(function_id(function)?, name.to_owned()))
    }
}
