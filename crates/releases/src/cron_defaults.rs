//! Makes a scheduled command behave like a cron job. See docs/adr/0097.

use protocol::application::{ReleasePlan, ReleasedFunction};
use protocol::function::Contract;
use protocol::schedule::Overlap;

const TIMEOUT_MS: u32 = 3_600_000;

/// Fills in the defaults of a new function, and notes them in the plan. Returns whether they apply.
pub(crate) fn fill_new(function: &mut ReleasedFunction, plan: &mut ReleasePlan) -> bool {
    if !function.is_scheduled_job() || !is_command(function) {
        return false;
    }
    let filled = fill(function);
    if !filled.is_empty() {
        plan.notes.push(format!(
            "{} is a scheduled command, so it gets the defaults of cron: {}",
            function.record.function_id,
            filled.join(", ")
        ));
    }
    true
}

/// Fills in the defaults of a function that had them in the live release. Returns whether they still apply.
pub(crate) fn fill_existing(function: &mut ReleasedFunction, plan: &mut ReleasePlan) -> bool {
    if !is_command(function) {
        return false;
    }
    let is_unset = !function.record.has_attempts() || !function.record.has_own_timeout();
    let has_other_triggers = !function.domains.is_empty() || !function.subscriptions.is_empty();
    if is_unset && has_other_triggers {
        plan.warnings.push(format!(
            "{} has other triggers than schedules now, but keeps the defaults of cron: one attempt, and a timeout of \
             an hour; set delivery.attempts and limits.timeoutMs to what these triggers need",
            function.record.function_id
        ));
    }
    fill(function);
    true
}

fn is_command(function: &ReleasedFunction) -> bool {
    function.record.contract() == Some(Contract::Stdio)
}

/// Returns the settings that were absent, as a manifest would have them.
fn fill(function: &mut ReleasedFunction) -> Vec<String> {
    let record = &mut function.record;
    let mut filled = Vec::new();
    if !record.has_attempts() {
        record.delivery.get_or_insert_default().attempts = Some(1);
        filled.push("delivery.attempts = 1".to_owned());
    }
    if !record.has_own_timeout() {
        record.limits.get_or_insert_default().timeout_ms = Some(TIMEOUT_MS);
        filled.push(format!("limits.timeoutMs = {TIMEOUT_MS}"));
    }
    if record.log_output.is_none() {
        record.log_output = Some(true);
        filled.push("logOutput = true".to_owned());
    }
    let schedules = &mut function.schedules;
    if schedules.iter().any(|schedule| schedule.overlap.is_none()) {
        filled.push("overlap = \"skip\" in its schedules".to_owned());
    }
    for schedule in schedules {
        schedule.overlap.get_or_insert(Overlap::Skip);
    }
    filled
}
