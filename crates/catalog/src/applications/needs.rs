//! Validates `needs`, and derives the order in which a release starts its workers.

use protocol::application::{Application, Release};
use protocol::{ErrorCode, Function, FunctionId};

use super::{Releases, in_field};
use crate::Error;
use crate::error::refused;

impl Releases {
    /// Checks that `needs` lists only workers with a port, from this release or the same space, and has no cycle.
    pub(super) async fn check_needs(
        &self,
        application: &Application,
        release: &Release,
    ) -> Result<(), Error> {
        if release.restores.is_some() {
            return Ok(());
        }
        for (id, wanted) in &release.functions {
            for needed in &wanted.record.needs {
                let record = match release.functions.get(needed) {
                    Some(own) => Some(own.record.clone()),
                    None if application.has_function(needed.as_str()) => None,
                    None => {
                        self.catalog
                            .read::<Function>(release.space.as_str(), needed.as_str())
                            .await?
                    }
                };
                let expected = match record {
                    Some(record) if record.private_port().is_some() => continue,
                    Some(_) => "a container with `worker = true` and a `port`",
                    None => "a function of this application or its space",
                };
                return Err(invalid(
                    id,
                    format!("needs has \"{needed}\", expected {expected}"),
                ));
            }
        }
        start_order(release).map(drop)
    }
}

/// Sorts the functions that others need so that dependencies come first.
pub(super) fn start_order(release: &Release) -> Result<Vec<FunctionId>, Error> {
    let all = release
        .functions
        .values()
        .flat_map(|function| &function.record.needs);
    let mut waiting: Vec<_> = all.cloned().collect();
    waiting.sort();
    waiting.dedup();
    let mut order = Vec::new();
    while let Some(first) = waiting.first() {
        let is_next = |id: &FunctionId| {
            let function = release.functions.get(id);
            function.is_none_or(|function| {
                function
                    .record
                    .needs
                    .iter()
                    .all(|needed| order.contains(needed))
            })
        };
        let Some(next) = waiting.iter().position(is_next) else {
            let names = Vec::from_iter(waiting.iter().map(FunctionId::as_str)).join(", ");
            return Err(invalid(
                first,
                format!(
                    "needs has a cycle among {names}: remove a dependency so that one of them can start first"
                ),
            ));
        };
        order.push(waiting.remove(next));
    }
    Ok(order)
}

fn invalid(id: &FunctionId, why: String) -> Error {
    in_field(id, "function", refused(ErrorCode::InvalidRequest, why))
}
