//! `hearth cluster backup key`: hands over the key that opens all backups.
//!
//! A key is printed first and then sent back, so that the cluster never encrypts under a key that was lost on the way.

use std::path::PathBuf;

use clap::Args;
use protocol::api::VolumePassword;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::password::read_secret;

const ADVICE: &str = "store this recovery key outside the cluster and its backups: if you lose all machines, no backup can be restored without it";

#[derive(Debug, Clone, Args)]
pub struct KeyArgs {
    /// Give the cluster its key from a file; `-` for standard input
    #[arg(long, value_name = "FILE")]
    set: Option<PathBuf>,
    /// Replace the cluster's current key; existing backups still need the old one
    #[arg(long, requires = "set")]
    force: bool,
}

/// Prints or sets the key.
///
/// # Errors
/// When a request fails, or the key cannot be read or printed.
pub(crate) async fn run(
    options: &Options,
    args: &KeyArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    if let Some(file) = &args.set {
        let text = read_secret(Some(file), "recovery key", console)?;
        let password = text.trim().to_owned();
        send(&api, &VolumePassword { password }, args.force).await?;
        return Ok(writeln!(console.err, "set the recovery key")?);
    }
    console.out.make_private();
    let response = api.request(paths::volume_password().post()).await?;
    let key: VolumePassword = response.json()?;
    if options.json {
        console.json(&response.text())?;
    } else {
        writeln!(console.err, "{ADVICE}")?;
        console.text(&key.password)?;
    }
    console.out.flush()?;
    send(&api, &key, false).await
}

/// Prints the key on standard error, for a command that has other output.
pub(crate) async fn hand_over(api: &Api, console: &mut Console<'_>) -> Result<(), Failure> {
    let key = api.fetch(paths::volume_password().post()).await?;
    writeln!(console.err, "recovery key: {}\n{ADVICE}", key.password)?;
    console.err.flush()?;
    send(api, &key, false).await
}

async fn send(api: &Api, key: &VolumePassword, force: bool) -> Result<(), Failure> {
    let call = paths::volume_password().put().json(key);
    api.request(call.force(force)).await.map(drop)
}
