//! `hearth cluster rotate-keys`: replaces the keys for data and tokens, after a machine was stolen.

use clap::Args;
use protocol::api::KeyRotation;
use reqwest::Method;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::credentials;
use crate::failure::Failure;
use crate::options::Options;

#[derive(Debug, Clone, Args)]
pub(super) struct RotateKeysArgs {
    /// Rotate the keys; without this flag, only show what would be affected
    #[arg(long)]
    yes: bool,
}

/// Lists what is affected, and with `--yes` replaces the keys.
pub(super) async fn run(
    options: &Options,
    args: &RotateKeysArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let method = if args.yes { Method::POST } else { Method::GET };
    let call = paths::key_rotation().method(method);
    let response = Api::config(options)?.request(call).await?;
    if args.yes {
        credentials::expire(options).await;
    }
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    Ok(console.text(&describe(&response.json()?, args.yes))?)
}

fn describe(affected: &KeyRotation, is_done: bool) -> String {
    let mut parts = vec![if is_done {
        "Rotated the encryption and signing keys, and revoked all user tokens. Sessions and API keys remain \
         valid, but other logged-in users will see their next command fail once."
    } else {
        "Rotating the keys revokes all user tokens. Sessions and API keys remain valid."
    }
    .to_owned()];
    for (heading, names) in [
        (
            "AWS access keys that stop working, and that their owners must replace",
            &affected.access_keys,
        ),
        (
            "Certificates that are reissued (the old ones stay valid until they expire)",
            &affected.issued_certificates,
        ),
        (
            "Secrets to change at their source, and then with `hearth secret set`",
            &affected.secrets,
        ),
        (
            "Uploaded certificates to revoke and replace",
            &affected.uploaded_certificates,
        ),
        (
            "Alert URLs to revoke at their source, and to replace with `hearth alert`",
            &affected.alert_targets,
        ),
    ] {
        if !names.is_empty() {
            parts.push(format!("{heading}:\n  {}", names.join("\n  ")));
        }
    }
    parts.push(if is_done {
        "Until now, an attacker could act as any user. Check `hearth admin users` and the audit log, and \
         replace the admin token with `hearth cluster rotate-admin-token` or in auth.admin_token_file. Existing \
         backups contain the old keys, so take a new one with `hearth cluster backup now`."
    } else {
        "Nothing was changed. Remove a stolen machine first, and then repeat the command with --yes."
    }
    .to_owned());
    parts.join("\n\n")
}
