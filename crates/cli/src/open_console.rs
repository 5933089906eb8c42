//! `hearth console`: opens the console of a node in a browser.

use std::process::{Command, Stdio};

use clap::Args;
use serde_json::json;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;

/// The program that opens a URL in the user's browser.
const OPENER: &str = if cfg!(target_os = "macos") {
    "open"
} else {
    "xdg-open"
};

#[derive(Debug, Clone, Args)]
pub struct ConsoleArgs {
    /// Print the URL without opening a browser; implied if the output is not a terminal
    #[arg(long)]
    no_browser: bool,
}

/// Prints and opens the console URL. The URL contains no credentials, because it ends up in the browser history.
///
/// # Errors
/// When the node cannot be reached.
pub(crate) async fn run(
    options: &Options,
    args: &ConsoleArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    api.call(paths::status().get()).await?;
    let mut url = format!("{}/console/", api.base().origin().ascii_serialization());
    if let Some(space) = &options.selected_space {
        url = format!("{url}#/overview?space={space}");
    }
    if options.json {
        return Ok(console.json(&json!({ "url": url }).to_string())?);
    }
    console.text(&url)?;
    if args.no_browser || !console.is_terminal {
        return Ok(());
    }
    open_browser(&url, console)
}

/// Opens a URL in the user's browser, or warns that it cannot.
pub(crate) fn open_browser(url: &str, console: &mut Console<'_>) -> Result<(), Failure> {
    // Do not wait for the opener, which may run as long as the browser does.
    let opened = Command::new(OPENER)
        .arg(url)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    if let Err(error) = opened {
        writeln!(
            console.err,
            "warning: cannot run {OPENER}: {error}; open the address in a browser"
        )?;
    }
    Ok(())
}
