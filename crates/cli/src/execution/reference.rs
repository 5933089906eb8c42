//! Parses and resolves execution references: an ID, the end of one, or a function with a key or a workflow's name.

use std::str::FromStr;

use protocol::workflow::name_of_key;
use protocol::{ExecutionId, FunctionId};

use super::{ListArgs, all};
use crate::api::{Api, paths};
use crate::failure::{Exit, Failure};
use crate::function::function_id;
use crate::function::invoke::space_option;
use crate::options::Options;

/// An execution as specified on the command line.
#[derive(Debug, Clone)]
pub(super) enum Reference {
    Id(ExecutionId),
    /// The last characters of an ID.
    Suffix(String),
    /// A function and a workflow name or idempotency key.
    Name(FunctionId, String),
}

impl Reference {
    /// The ID of the execution. A full ID needs no request.
    ///
    /// # Errors
    /// When no execution matches, or the API does not respond.
    pub(super) async fn resolve(
        &self,
        api: &Api,
        options: &Options,
    ) -> Result<ExecutionId, Failure> {
        let (function, key) = match self {
            Self::Id(id) => return Ok(*id),
            Self::Suffix(suffix) => {
                let space = &options.space;
                let missing = || {
                    Failure::new(Exit::Failed, format!("space {space} has no execution whose ID ends with {suffix}"))
.hint(format!("a call that was not a job has no execution; find it with `hearth calls --search {suffix}{}`", space_option(options)))
                };
                return search(api, options, None, suffix)
                    .await?
                    .ok_or_else(missing);
            }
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
        let found = match page.executions.first() {
            Some(workflow) => Some(workflow.id),
            None => search(api, options, Some(function), key).await?,
        };
        found.ok_or_else(|| {
            let message =
                format!("space {space} has no workflow {function}/{key}, and no job with that key");
            let space = space_option(options);
            Failure::new(Exit::Failed, message).hint(format!(
                "list executions with `hearth execution list --function {function}{space}`; if it is in another space, add --space"
            ))
        })
    }
}

/// Returns the newest execution that a search finds.
async fn search(
    api: &Api,
    options: &Options,
    function: Option<&FunctionId>,
    text: &str,
) -> Result<Option<ExecutionId>, Failure> {
    let wanted = ListArgs {
        function: function.cloned(),
        search: Some(text.to_owned()),
        limit: 1,
        ..ListArgs::default()
    };
    Ok(all(api, options, &wanted)
        .await?
        .first()
        .map(|found| found.id))
}

impl FromStr for Reference {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((function, name)) = text.split_once('/') else {
            let expected = "expected the UUID of an execution, its last eight or more characters, or FUNCTION/KEY";
            return match text.parse() {
                Ok(id) => Ok(Self::Id(id)),
                Err(_) if ExecutionId::is_suffix(text) => Ok(Self::Suffix(text.to_owned())),
                Err(_) => Err(expected.to_owned()),
            };
        };
        if name.is_empty() {
            return Err(
                "expected an idempotency key or the name of a workflow after the /".to_owned(),
            );
        }
        Ok(Self::Name(function_id(function)?, name.to_owned()))
    }
}
