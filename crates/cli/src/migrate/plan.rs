//! The steps of a migration, and how they are printed. They name settings, and never show the values of variables.

use serde::Serialize;
use serde_json::{Value, json};

use super::endpoint::failed;
use super::{differences, text};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::table::table;

#[derive(Default)]
pub(super) struct Plan(Vec<Step>);

#[derive(Serialize)]
struct Step {
    action: Action,
    resource: String,
    detail: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Update,
    /// The resource is already identical.
    Keep,
    /// The resource cannot be migrated.
    Skip,
    Fail,
}

impl Action {
    /// Returns the action that brings a resource to the wanted state.
    pub(super) fn to_reach(wanted: &Value, present: Option<&Value>) -> Self {
        match present {
            None => Self::Create,
            Some(present) if differences(wanted, present).is_empty() => Self::Keep,
            Some(_) => Self::Update,
        }
    }
}

impl Plan {
    pub(super) fn add(&mut self, action: Action, resource: &str, detail: impl Into<String>) {
        self.0.push(Step {
            action,
            resource: resource.to_owned(),
            detail: detail.into(),
        });
    }

    /// Records a failure in the plan, so that the migration continues with other resources.
    pub(super) fn check<T>(&mut self, resource: &str, outcome: Result<T, Failure>) -> Option<T> {
        outcome
            .map_err(|failure| self.add(Action::Fail, resource, failure.message))
            .ok()
    }

    /// Prints the steps, with skipped and failed ones last.
    pub(super) fn print(
        mut self,
        is_applied: bool,
        options: &Options,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        self.0
            .sort_by_key(|step| (step.action == Action::Fail, step.action == Action::Skip));
        let count = |action| self.0.iter().filter(|step| step.action == action).count();
        if options.json {
            console.json(&json!({"applied": is_applied, "steps": self.0}).to_string())?;
        } else {
            let row = |step: &Step| {
                [
                    text(&json!(step.action)).to_owned(),
                    step.resource.clone(),
                    step.detail.clone(),
                ]
            };
            console.text(&table(
                ["ACTION", "RESOURCE", "DETAIL"],
                self.0.iter().map(row),
            ))?;
            let [created, updated, kept, skipped] =
                [Action::Create, Action::Update, Action::Keep, Action::Skip].map(count);
            let rest = format!("{kept} unchanged, {skipped} not taken over");
            console.text(&if is_applied {
format!("\n{created} created, {updated} updated, {rest}")
} else {
format!("\n{created} to create, {updated} to update, {rest}\nNothing was changed: --apply carries out this plan.")
})?;
        }
        match count(Action::Fail) {
            0 => Ok(()),
            failures => Err(
                failed(format!("{failures} of {} steps failed", self.0.len()))
                    .hint("fix the errors and rerun the command; resources that were already copied are kept"),
            ),
        }
    }
}
