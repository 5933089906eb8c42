//! Makes a scheduled command behave like a cron job. See docs/adr/0097.

use protocol::application::{ReleasePlan, ReleasedFunction};
use protocol::function::Contract;
use protocol::schedule::Overlap;

const TIMEOUT_MS: u32 = 3_600_000;

/// Fills in the defaults if they apply, and returns whether they do. A function that `had_defaults` in the live release
/// keeps them when it gains another trigger.
pub(crate) fn fill(
    function: &mut ReleasedFunction,
    had_defaults: bool,
    plan: &mut ReleasePlan,
) -> bool {
    let is_command = function.record.contract() == Some(Contract::Stdio);
    let keeps_defaults = had_defaults && !function.schedules.is_empty();
    if !is_command || !(function.is_scheduled_job() || keeps_defaults) {
        return false;
    }
    let is_unset = !function.record.has_attempts() || !function.record.has_own_timeout();
    let filled = fill_absent(function);
    let id = &function.record.function_id;
    if !had_defaults && !filled.is_empty() {
        plan.notes.push(format!(
            "{id} is a scheduled command, so it gets the defaults of cron: {}",
            filled.join(", ")
        ));
    }
    if is_unset && !function.is_scheduled_job() {
        plan.warnings.push(format!(
            "{id} has other triggers than schedules now, but keeps the defaults of cron: one attempt, and a timeout of \
             an hour; set delivery.attempts and limits.timeoutMs to what these triggers need"
        ));
    }
    true
}

/// Returns the settings that were absent, as a manifest would have them.
fn fill_absent(function: &mut ReleasedFunction) -> Vec<String> {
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
