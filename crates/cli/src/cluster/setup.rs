//! Arguments and output for `hearth cluster init`, `join` and `recover`. The `node` crate performs the actual setup.

use std::io::IsTerminal;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use clap::{Args, Subcommand};
use protocol::ErrorCode;
use protocol::api::{JOIN_TOKEN_PREFIX, MachineSetup};
use serde_json::json;

use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{Options, pair};

/// Sets up this machine. For `join`, the command contains the token itself rather than a file name.
pub type SetUpMachine =
    fn(SetupCommand) -> Pin<Box<dyn Future<Output = Result<MachineSetup, SetupError>>>>;

/// Why a machine was not set up.
#[derive(Debug)]
pub struct SetupError {
    /// The kind of error.
    pub code: ErrorCode,
    /// What went wrong.
    pub cause: String,
    /// What the user can do.
    pub remedy: String,
}

/// The subcommands that change this machine.
#[derive(Debug, Clone, Subcommand)]
pub enum SetupCommand {
    /// Create a secure cluster on this machine; an existing single node keeps its data
    Init {
        #[command(flatten)]
        machine: MachineArgs,
        /// Comma-separated client URLs of an external etcd [default: run the installed etcd]
        #[arg(long, value_name = "URL", value_delimiter = ',')]
        etcd: Vec<String>,
        /// Additional host name for all node certificates, such as a load balancer's; repeatable, and running init
        /// again adds more
        #[arg(long, value_name = "HOST")]
        tls_name: Vec<String>,
    },
    /// Add this machine to a cluster
    Join {
        /// Join token from `hearth cluster init` or `hearth cluster token`, a file that contains it, or - for standard
        /// input [default: --token-file, or standard input]
        #[arg(value_name = "TOKEN")]
        join_token: Option<String>,
        #[command(flatten)]
        machine: MachineArgs,
    },
    /// Recover a cluster on this machine from a backup, after etcd loses quorum, or after an address change
    Recover {
        /// Backup destination (a directory or `s3://BUCKET/PREFIX`), a single backup, or an etcd snapshot [default:
        /// this machine's etcd data]
        #[arg(long, value_name = "LOCATION")]
        from: Option<String>,
        /// Test a backup while the cluster keeps running; the restored copy serves its records, but runs and sends
        /// nothing
        #[arg(long, requires = "from")]
        drill: bool,
        /// File with the key from `hearth cluster backup key` [default: the keys that this machine has kept]
        #[arg(
            long,
            value_name = "FILE",
            requires = "from",
            alias = "volume-password-file"
        )]
        recovery_key_file: Option<PathBuf>,
        /// Recover with a new address even if the other etcd voters may still have a quorum
        #[arg(long, conflicts_with = "from")]
        force: bool,
        /// Return this machine to service after it was stopped by a recovery on another machine
        #[arg(long, conflicts_with_all = ["from", "force"])]
        undo: bool,
        #[command(flatten)]
        machine: MachineArgs,
    },
}

impl SetupCommand {
    fn machine(&self) -> &MachineArgs {
        let (Self::Init { machine, .. }
        | Self::Join { machine, .. }
        | Self::Recover { machine, .. }) = self;
        machine
    }
}

/// Options shared by `init`, `join` and `recover`.
#[derive(Debug, Clone, Args)]
pub struct MachineArgs {
    /// Address or host name that other machines use to reach this one
    #[arg(long, value_name = "HOST")]
    pub advertise: Option<String>,
    /// Name of the node [default: the host name, with a number if that is taken]
    #[arg(long)]
    pub name: Option<String>,
    /// IP address to listen on [default: all addresses for clients, and the --advertise address for peers]
    #[arg(long, value_name = "HOST", value_parser = listen_address)]
    pub listen: Option<IpAddr>,
    /// Keep settings and data in this directory, without requiring root or starting a service [default: /etc/hearth and
    /// /var/lib/hearth]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Set a node setting, such as node.zone=a; repeatable. Machines that join inherit all settings that are not
    /// machine-specific
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub set: Vec<(String, String)>,
}

fn listen_address(text: &str) -> Result<IpAddr, String> {
    let text = if text == "localhost" {
        "127.0.0.1"
    } else {
        text.trim_matches(['[', ']'])
    };
    text.parse()
        .map_err(|_| "expected an IP address without a port, such as 0.0.0.0".to_owned())
}

/// Runs one of the subcommands.
///
/// # Errors
/// When the token cannot be read, or the machine cannot be set up.
pub(super) async fn run(
    options: &Options,
    command: &SetupCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    warn_of_ignored_input(options, command);
    options.warnings.print(console);
    let set_up = options
        .set_up_machine
        .ok_or_else(|| Failure::usage("this build has only the client commands; run this command on the server, with the full build"))?;
    let mut command = command.clone();
    console.out.make_private();
    if let SetupCommand::Join { join_token, .. } = &mut command {
        *join_token = Some(read_token(options, join_token.as_deref(), console)?);
    }
    let is_service = command.machine().dir.is_none();
    let setup = set_up(command.clone()).await.map_err(|error| {
        let exit = match error.code {
            ErrorCode::InvalidRequest => Exit::Usage,
            ErrorCode::Unauthorized | ErrorCode::Forbidden => Exit::Unauthorised,
            ErrorCode::Unreachable | ErrorCode::StoreUnavailable => Exit::Unreachable,
            _ => Exit::Failed,
        };
        Failure::new(exit, error.cause).hint(error.remedy)
    })?;
    if options.json {
        return Ok(console.json(&json!(setup).to_string())?);
    }
    Ok(console.text(&describe(&command, &setup, is_service))?)
}

fn warn_of_ignored_input(options: &Options, command: &SetupCommand) {
    let warnings = &options.warnings;
    for flag in options.request_flags() {
        let reason = match (flag.as_str(), command) {
            ("--json" | "--output", _) => continue,
            ("--token-file", SetupCommand::Join { join_token, .. }) => match join_token {
                Some(_) => "the TOKEN argument takes precedence",
                None => continue,
            },
            _ => "this command sets up the local machine",
        };
        warnings.add(&format!("{flag} has no effect, because {reason}"));
    }
    warnings.add_repeated_keys("--set", &command.machine().set);
}

fn read_token(
    options: &Options,
    argument: Option<&str>,
    console: &mut Console<'_>,
) -> Result<String, Failure> {
    let file = match (argument, &options.token_file) {
        (Some("-"), _) => Path::new("-"),
        (Some(text), _) if text.starts_with(JOIN_TOKEN_PREFIX) || !Path::new(text).exists() => {
            return Ok(text.to_owned());
        }
        (Some(file), _) => Path::new(file),
        (None, Some(file)) if options.explicit.has("token_file") => file,
        (None, _) if std::io::stdin().is_terminal() => {
            return Err(Failure::usage("the token is missing").hint(
                "create one by running `sudo hearth cluster token` on a machine in the cluster",
            ));
        }
        (None, _) => Path::new("-"),
    };
    console.read_text(file)
}

fn describe(command: &SetupCommand, setup: &MachineSetup, is_service: bool) -> String {
    let MachineSetup {
        node,
        settings_file,
        ca_file,
        ca_hash,
        api,
        ..
    } = setup;
    let settings_file = shlex::try_quote(settings_file).unwrap_or_default();
    let (here, there) = if is_service {
        (
            "sudo hearth".to_owned(),
            "sudo hearth cluster join TOKEN --advertise ADDRESS",
        )
    } else {
        (
            format!("HEARTH_SETTINGS_FILE={settings_file} hearth"),
            "hearth cluster join TOKEN --advertise ADDRESS --dir DIR",
        )
    };
    // Only a standalone node lacks a CA.
    let is_single = ca_hash.is_empty();
    let mut parts = vec![match command {
        SetupCommand::Init { .. } => {
            format!("This machine is the first of its cluster, as node {node}.")
        }
        SetupCommand::Join { .. } => {
            format!("This machine has joined the cluster, as node {node}.")
        }
        SetupCommand::Recover { drill: true, .. } => {
            format!("This machine has a copy of the backup for a drill, as node {node}.")
        }
        SetupCommand::Recover { undo: true, .. } => {
            format!("This machine runs its former cluster again, as node {node}.")
        }
        SetupCommand::Recover { .. } if is_single => {
            format!("The node {node} is restored on this machine.")
        }
        SetupCommand::Recover { .. } => {
            format!("The cluster is recovered on this machine, as node {node}.")
        }
    }];
    if !setup.is_running {
        parts.push(format!(
            "Run the node:\n  hearth node --settings {settings_file}"
        ));
    }
    if is_single {
        return [parts, setup.notes.clone()].concat().join("\n\n");
    }
    match &setup.join_token {
        Some(token) => parts.push(format!(
            "On each further machine, within a day:\n  {}",
            there.replace("TOKEN", token)
        )),
        None if matches!(
            command,
            SetupCommand::Join { .. } | SetupCommand::Recover { drill: true, .. }
        ) => {}
        None => parts.push(format!(
            "Get a token for further machines:\n  {here} cluster token"
        )),
    }
    if let Some(file) = &setup.admin_token_file {
        parts.extend([
            format!("Become admin, on this machine (scripts can use the token in {file}):\n  {here} admin recover YOUR@EMAIL"),
            format!("The console is at {api}/console/. Its certificate is from the cluster's authority, {ca_file}."),
            format!("From your own computer:\n  hearth context add production --api {api} --ca-hash {ca_hash}\n  hearth context use production"),
        ]);
    }
    if matches!(
        command,
        SetupCommand::Recover {
            drill: false,
            undo: false,
            ..
        }
    ) {
        parts.push(format!("If a context no longer reaches the cluster:\n  hearth context add NAME --update --api {api} --ca-hash {ca_hash}"));
    }
    parts.extend(setup.notes.iter().cloned());
    parts.join("\n\n")
}
