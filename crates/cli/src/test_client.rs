//! Runs commands against a node in the same process, for the tests of the `node` crate.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Parser;

use crate::api::CiJob;
use crate::command::execute;
use crate::console::Console;
use crate::{Command, LocalSettings, Options};

/// A user of one node, which is found as if it listened on the default addresses.
#[derive(Debug)]
pub struct TestClient {
    config_api: SocketAddr,
    functions_api: SocketAddr,
    credentials_file: PathBuf,
    /// Reads the settings of the node on this machine.
    pub local_settings: fn() -> LocalSettings,
    /// Takes the place of `HEARTH_ID_TOKEN`.
    pub ci_token: Option<String>,
}

/// The result of a command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit code.
    pub code: u8,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    command: Command,
}

impl TestClient {
    /// Creates a client that keeps its logins in `credentials_file`.
    pub fn new(config_api: SocketAddr, functions_api: SocketAddr, credentials_file: &Path) -> Self {
        Self {
            config_api,
            functions_api,
            credentials_file: credentials_file.to_owned(),
            local_settings: LocalSettings::default,
            ci_token: None,
        }
    }

    /// Runs a command line, whose words are separated by spaces.
    ///
    /// # Panics
    /// If the command line is invalid.
    pub async fn run(&self, line: &str) -> CommandOutput {
        let words = ["hearth"].into_iter().chain(line.split_whitespace());
        let mut parsed = Box::new(
            CommandLine::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}")),
        );
        let url = |address| {
            format!("http://{address}")
                .parse()
                .expect("an address is a valid host")
        };
        let options = &mut parsed.options;
        options.api = url(self.config_api);
        options.functions_api = url(self.functions_api);
        options.credentials_file = Some(self.credentials_file.clone());
        options.read_local_settings = Some(self.local_settings);
        options.ci_job = self.ci_token.clone().map(CiJob::with_token);
        let mut out = Vec::new();
        let mut err = Vec::new();
        let mut console = Console {
            out: &mut out,
            err: &mut err,
            input: &mut std::io::empty(),
            is_terminal: false,
            is_watched: false,
        };
        let code = Box::pin(execute(&parsed.options, &parsed.command, &mut console)).await;
        CommandOutput {
            code,
            out: String::from_utf8_lossy(&out).into_owned(),
            err: String::from_utf8_lossy(&err).into_owned(),
        }
    }
}
