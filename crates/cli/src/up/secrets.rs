//! Finds all secrets that a deploy lacks. The API reports only the first.

use std::collections::BTreeSet;

use manifest::{Application, Manifest, RequiredSecret};
use protocol::{Reason, Space};

use crate::api::{Api, paths};
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// Checks that the space has the secrets of a single function.
pub(super) async fn check(
    options: &Options,
    manifest: &Manifest,
    is_process: bool,
) -> Result<(), Failure> {
    let wanted = manifest.required_secrets(&options.space, is_process)?;
    let missing = find_missing(options, wanted).await?;
    let Some(first) = missing.first() else {
        return Ok(());
    };
    let names = missing.iter().map(|secret| secret.name.as_str()).collect();
    let mut failure = Failure::from(first.error.clone());
    if !first.is_in_template {
        // Scripts get the same exit code as when the API rejects the record.
        failure.exit = Exit::Failed;
    }
    Err(failure.hint(describe_commands(&options.space, &names)))
}

/// If the API reports a missing secret, suggests the command that sets it.
pub(super) fn hint_at_reported(options: &Options, failure: Failure) -> Failure {
    if !failure.has_reason(Reason::SecretNotSet) {
        return failure;
    }
    let hint = describe_commands(&options.space, &BTreeSet::from([quoted_name(&failure)]));
    failure.hint(hint)
}

/// Like [`hint_at_reported`], but includes the other secrets that the application lacks and does not generate.
pub(super) async fn hint_at_all(
    options: &Options,
    application: &Application,
    is_process: bool,
    failure: Failure,
) -> Failure {
    if !failure.has_reason(Reason::SecretNotSet) {
        return failure;
    }
    let is_generated = |name: &str| {
        let mut declared = application.secrets.iter();
        declared.any(|(known, secret)| secret.generate && known.as_str() == name)
    };
    let wanted = application
        .functions
        .iter()
        .flat_map(|function| function.required_secrets(&options.space, is_process))
        .flatten()
        .filter(|secret| !is_generated(&secret.name))
        .collect();
    // If the secrets cannot be listed, the API's error is still the one to show.
    let missing = find_missing(options, wanted).await.unwrap_or_default();
    if missing.is_empty() {
        return hint_at_reported(options, failure);
    }
    let names = missing.iter().map(|secret| secret.name.as_str()).collect();
    failure.hint(describe_commands(&options.space, &names))
}

async fn find_missing(
    options: &Options,
    mut wanted: Vec<RequiredSecret>,
) -> Result<Vec<RequiredSecret>, Failure> {
    if !wanted.is_empty() {
        let call = paths::secrets(&options.space).get();
        let response = Api::config(options)?.request(call).await?;
        let known = response.list("secrets")?;
        wanted.retain(|wanted| known.iter().all(|secret| secret["name"] != wanted.name));
    }
    Ok(wanted)
}

/// The last name that the message quotes, or else a placeholder.
fn quoted_name(failure: &Failure) -> &str {
    failure.message.rsplit('"').nth(1).unwrap_or("NAME")
}

fn describe_commands(space: &Space, names: &BTreeSet<&str>) -> String {
    let commands: Vec<_> = names
        .iter()
        .map(|name| format!("hearth secret set {name} --space {space}"))
        .collect();
    match commands.as_slice() {
        [only] => format!("set it with `{only}`"),
        _ => format!(
            "{} secrets are missing; set them with:\n  {}",
            commands.len(),
            commands.join("\n  ")
        ),
    }
}
