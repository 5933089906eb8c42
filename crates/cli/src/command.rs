//! The subcommands, and the function that runs them.

mod identity;

use std::process::ExitCode;

use clap::Subcommand;

use self::identity::{hint_at_login, hint_at_spaces, log_in, uses_login};
use crate::admin::{self, AdminCommand};
use crate::alert::{self, AlertCommand};
use crate::alias::{self, AliasCommand};
use crate::api::{self, Endpoint, Nodes};
use crate::app::{self, AppCommand, ReleasesArgs, RollbackArgs};
use crate::audit::{self, AuditArgs};
use crate::backup::{self, ExportArgs, ImportArgs};
use crate::build::{self, BuildArgs};
use crate::calls::{self, CallsArgs};
use crate::certificate::{self, CertificateCommand};
use crate::cluster::{self, ClusterArgs};
use crate::console::{Console, Escaped, with_process_streams};
use crate::context::{self, ContextCommand, Refresh};
use crate::dead_letter::{self, DeadLetterCommand};
use crate::domain::{self, DomainCommand};
use crate::emit::{self, EmitArgs};
use crate::event_type::{self, EventTypeCommand};
use crate::execution::{self, ExecutionCommand};
use crate::failure::{EXIT_CODES, Failure};
use crate::function::invoke::InvokeArgs;
use crate::function::logs::LogsArgs;
use crate::function::{self, FunctionCommand};
use crate::image::{self, ImageCommand};
use crate::init::{self, InitArgs};
use crate::key::{self, KeyCommand};
use crate::login::{self, LoginArgs};
use crate::migrate::{self, MigrateCommand};
use crate::new::{self, NewArgs};
use crate::open_console::{self, ConsoleArgs};
use crate::options::Options;
use crate::output::{OutputFormat, YamlWriter};
use crate::ready::{self, ReadyArgs};
use crate::restart::{self, RestartArgs};
use crate::run::{ExecArgs, RunArgs};
use crate::schedule::{self, ScheduleCommand};
use crate::sdk::{self, SdkArgs};
use crate::secret::{self, SecretCommand};
use crate::simulate::{self, SimulateArgs};
use crate::space::{self, SpaceCommand};
use crate::subscription::{self, SubscriptionCommand};
use crate::trust::{self, TrustCommand};
use crate::up::{self, UpArgs};
use crate::user::{self, UserCommand};
use crate::version::{self, VersionCommand};
use crate::volume::{self, VolumeCommand};
use crate::{credentials, dev_node, doctor, local, project_space, schema, top};

/// The subcommands for operators.
#[derive(Debug, Clone, Subcommand)]
pub enum Command {
    /// Create a function or application from a template
    New(NewArgs),

    /// Create a hearth.toml from source code, Dockerfiles or Compose
    Init(InitArgs),

    /// Print the library for Python or TypeScript
    Sdk(SdkArgs),

    /// Build and deploy the application or function in a directory
    Up(UpArgs),

    /// List the releases of an application
    #[command(after_help = EXIT_CODES)]
    Releases(ReleasesArgs),

    /// List and delete applications
    #[command(subcommand, after_help = EXIT_CODES)]
    App(AppCommand),

    /// Print the JSON Schema of hearth.toml, for editors
    #[command(after_help = EXIT_CODES)]
    Schema,

    /// Build a project's container images
    Build(BuildArgs),

    /// Import, list, delete and share container images
    #[command(subcommand)]
    Image(ImageCommand),

    /// Copy functions from another platform
    #[command(subcommand, after_help = EXIT_CODES)]
    Migrate(MigrateCommand),

    /// Open the console in a browser
    #[command(after_help = EXIT_CODES)]
    Console(ConsoleArgs),

    /// Manage and invoke functions
    #[command(subcommand, after_help = EXIT_CODES)]
    Function(FunctionCommand),

    /// Invoke a function and print its result; short for `function invoke`
    Invoke(InvokeArgs),

    /// List the functions in the space; short for `function list`
    #[command(after_help = EXIT_CODES)]
    List,

    /// Show function logs; short for `function logs`
    #[command(after_help = EXIT_CODES)]
    Logs(LogsArgs),

    /// List recent calls, with their status and duration
    #[command(after_help = EXIT_CODES)]
    Calls(CallsArgs),

    /// Show each function's latency, waiting work, CPU and memory
    #[command(after_help = top::AFTER_HELP)]
    Top,

    /// Delete a function; short for `function delete`
    #[command(after_help = EXIT_CODES)]
    Delete(function::DeleteArgs),

    /// Emit an event to the functions that subscribe to it
    Emit(EmitArgs),

    /// Manage function versions, or print Hearth's version; a function version is an immutable snapshot
    #[command(after_help = EXIT_CODES)]
    Version {
        /// Without a subcommand, prints Hearth's own version.
        #[command(subcommand)]
        command: Option<VersionCommand>,
    },

    /// Manage aliases, which route invocations to versions
    #[command(subcommand, after_help = EXIT_CODES)]
    Alias(AliasCommand),

    /// Roll back an application or an alias
    Rollback(RollbackArgs),

    /// Restart a function or an application; new instances start before the old ones stop
    Restart(RestartArgs),

    /// Manage subscriptions, which send events to functions
    #[command(subcommand, after_help = EXIT_CODES)]
    Subscription(SubscriptionCommand),

    /// Manage domains, which send a host's requests to a function
    #[command(subcommand, after_help = EXIT_CODES)]
    Domain(DomainCommand),

    /// List, back up, restore, move and delete volumes
    #[command(subcommand)]
    Volume(VolumeCommand),

    /// Manage event types, which typed subscriptions refer to
    #[command(subcommand, after_help = EXIT_CODES)]
    EventType(EventTypeCommand),

    /// Manage jobs and workflows; any node can access all of them
    #[command(subcommand, after_help = EXIT_CODES)]
    Execution(ExecutionCommand),

    /// Manage schedules
    #[command(subcommand, after_help = EXIT_CODES)]
    Schedule(ScheduleCommand),

    /// Run a one-off command with a function's image and secrets
    Run(RunArgs),

    /// Run a command inside a running instance of a function
    Exec(ExecArgs),

    /// Relay a local port to a private port of a function
    Proxy(crate::proxy::ProxyArgs),

    /// Manage secrets; functions can read their values, users cannot
    #[command(subcommand, after_help = EXIT_CODES)]
    Secret(SecretCommand),

    /// Manage TLS certificates for domains; order them with ACME, or upload your own
    #[command(subcommand, after_help = EXIT_CODES)]
    Certificate(CertificateCommand),

    /// Inspect and retry failed deliveries; with the `embedded` queue, each node stores its own dead letters
    #[command(subcommand, after_help = EXIT_CODES)]
    DeadLetter(DeadLetterCommand),

    /// Log in to a cluster; later commands run as this user
    #[command(after_help = EXIT_CODES)]
    Login(LoginArgs),

    /// Log out and revoke the session on every node
    #[command(after_help = EXIT_CODES)]
    Logout,

    /// Manage saved connections to clusters
    #[command(subcommand, after_help = EXIT_CODES)]
    Context(ContextCommand),

    /// Create an account, or manage your own
    #[command(subcommand, after_help = EXIT_CODES)]
    User(UserCommand),

    /// Manage your API keys
    #[command(subcommand, after_help = EXIT_CODES)]
    Key(KeyCommand),

    /// Let CI jobs deploy without a stored API key
    #[command(subcommand)]
    Trust(TrustCommand),

    /// Create the first admin, and manage users
    #[command(subcommand, after_help = EXIT_CODES)]
    Admin(AdminCommand),

    /// Show the audit log, newest first
    #[command(after_help = EXIT_CODES)]
    Audit(AuditArgs),

    /// List spaces, and manage their limits and access
    #[command(subcommand, after_help = EXIT_CODES)]
    Space(SpaceCommand),

    /// Export the cluster's configuration
    #[command(after_help = EXIT_CODES)]
    Export(ExportArgs),

    /// Import a configuration into an empty cluster
    #[command(after_help = EXIT_CODES)]
    Import(ImportArgs),

    /// Show, set up and maintain the cluster; without a subcommand, list its nodes as seen by one of them
    #[command(after_help = EXIT_CODES)]
    Cluster(ClusterArgs),

    /// Diagnose problems in the cluster and suggest fixes
    #[command(after_help = doctor::AFTER_HELP)]
    Doctor,

    /// Send alerts to chat or webhooks, and silence them (admins only)
    #[command(subcommand, after_help = EXIT_CODES)]
    Alert(AlertCommand),

    /// Check whether a node is ready; exits with 0 if it is, and 1 if it is not
    #[command(after_help = EXIT_CODES)]
    Ready(ReadyArgs),

    /// Compare autoscaling policies on recorded calls; reports cold starts and memory use
    Simulate(SimulateArgs),
}

/// Runs a subcommand with the streams of the process and returns its exit code.
///
/// The caller must install a rustls crypto provider first.
///
/// # Cancel safety
/// Dropping the future cancels the request in flight; the node may still carry it out.
pub async fn run(mut options: Options, command: Command) -> ExitCode {
    options.has_piped_input = Some(support::terminal::has_piped_input);
    let code =
        with_process_streams(async |mut console| execute(&options, &command, &mut console).await)
            .await;
    ExitCode::from(code)
}

/// Runs a subcommand in the selected output format, prints its failure, and returns the exit code.
pub(crate) async fn execute(options: &Options, command: &Command, console: &mut Console<'_>) -> u8 {
    // Piped or redirected results are data, so they are not escaped.
    let mut escaped = Escaped(&mut *console.out);
    let mut err = Escaped(&mut *console.err);
    let mut suggestions = dev_node::Suggestions(&mut err);
    let console = &mut Console {
        out: if console.is_terminal {
            &mut escaped
        } else {
            escaped.0
        },
        err: if options.dev {
            &mut suggestions
        } else {
            suggestions.0
        },
        input: &mut *console.input,
        ..*console
    };
    let format = match OutputFormat::of(options) {
        Ok(format) => format,
        Err(failure) => return report(options, &failure, console),
    };
    let options = Options {
        json: format != OutputFormat::Table,
        ..options.clone()
    };
    if format != OutputFormat::Yaml {
        return execute_as_text(&options, command, console).await;
    }
    let mut out = YamlWriter::new(&mut *console.out);
    let mut console = Console {
        out: &mut out,
        err: &mut *console.err,
        input: &mut *console.input,
        // JSON needs no indentation before its conversion.
        is_terminal: false,
        is_watched: console.is_watched,
    };
    execute_as_text(&options, command, &mut console).await
}

/// Runs a subcommand, which prints text or JSON.
async fn execute_as_text(options: &Options, command: &Command, console: &mut Console<'_>) -> u8 {
    if options.explicit.is_space_ignored {
        options
            .warnings
            .add("--space has no effect on this command");
    }
    let outcome = match command {
        Command::Cluster(args) if args.is_setup() => {
            Box::pin(cluster::run(options, args, console)).await
        }
        _ => Box::pin(perform_in_cluster(options, command, console)).await,
    };
    options.warnings.print(console);
    match outcome {
        Ok(()) => 0,
        Err(failure) => report(options, &failure, console),
    }
}

async fn perform_in_cluster(
    options: &Options,
    command: &Command,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut options = Box::pin(select_cluster(options, command)).await?;
    Box::pin(locate_api(&mut options, command)).await;
    let outcome = Box::pin(perform_as_user(&options, command, console)).await;
    outcome.map_err(|failure| context::hint_at_context(&options, options.local.explain(failure)))
}

/// Resolves the API addresses, and records the context or local node that supplied them.
async fn select_cluster(options: &Options, command: &Command) -> Result<Options, Failure> {
    // These commands do not contact a cluster, and must work even if the contexts are broken.
    if matches!(
        command,
        Command::New(_)
            | Command::Init(_)
            | Command::Schema
            | Command::Sdk(_)
            | Command::Version { command: None }
            | Command::Build(_)
            | Command::Context(_)
            | Command::Simulate(_)
    ) {
        return Ok(options.with_context(None));
    }
    if options.dev {
        return dev_node::select(options, std::path::Path::new(".")).await;
    }
    let settings = local::read(options)?;
    let selected = if settings.node().is_some_and(|node| node.overrides_context) {
        None
    } else {
        context::selected(options)?
    };
    let mut options = options.with_context(selected);
    if options.context.is_none() {
        local::select(&mut options, settings).await;
    }
    if is_about_one_node(command) && options.selected_api.is_none() {
        options.nodes = Nodes::default();
    }
    Ok(options)
}

/// Whether failover must be disabled, because readiness and the data directory are specific to one node.
fn is_about_one_node(command: &Command) -> bool {
    matches!(
        command,
        Command::Ready(_) | Command::Admin(AdminCommand::Recover(_))
    )
}

/// Discovers the functions or events API, if the command needs it and its address is only a guess.
async fn locate_api(options: &mut Options, command: &Command) {
    let mut is_login_in_doubt = false;
    if options.assumed.contains(&Endpoint::Functions)
        && uses_login(command)
        && options.token_file.is_none()
    {
        if let Some(url) = credentials::functions_api_of_login(options) {
            options.set_url(Endpoint::Functions, url);
        } else {
            // A login at the assumed address may be for another node on the same host.
            let user = credentials::user_at(options, &options.functions_api);
            is_login_in_doubt = matches!(user, Ok(Some(_)));
        }
    }
    let needed = match command {
        Command::Emit(_) => Endpoint::Events,
        Command::Login(_)
        | Command::Invoke(_)
        | Command::Function(FunctionCommand::Invoke(_))
        | Command::Up(_)
        | Command::Migrate(_)
        | Command::User(_)
        | Command::Key(_)
        | Command::Admin(AdminCommand::Init(_) | AdminCommand::Recover(_)) => Endpoint::Functions,
        _ => Endpoint::Config,
    };
    if is_login_in_doubt || options.assumed.contains(&needed) {
        let outcome = api::discover(options).await;
        options.discovery_failure = outcome.err().map(Box::new);
    }
}

async fn perform_as_user(
    options: &Options,
    command: &Command,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut options = match log_in(options, command).await {
        // Refreshing a login is the first request to the node.
        Err(failure) if matches!(command, Command::Doctor) => {
            return doctor::report_failure(options, failure, console);
        }
        outcome => outcome?,
    };
    options = project_space::select(options, command, std::path::Path::new("."))?;
    options.warnings.print(console);
    if let Some(context) = options
        .context
        .as_ref()
        .filter(|_| options.explicit.is_change && !options.has_selected_address())
    {
        writeln!(console.err, "using context {}", context.name)?;
    }
    let outcome = Box::pin(perform(&options, command, console)).await;
    if outcome
        .as_ref()
        .is_err_and(|failure| failure.is_unauthenticated)
    {
        credentials::expire(&options).await;
    }
    let refresh = match command {
        _ if outcome.is_err() => Refresh::Never,
        Command::Login(_) | Command::Cluster(_) => Refresh::Now,
        _ => Refresh::IfDue,
    };
    if outcome.is_ok() && matches!(command, Command::Login(_)) && options.context.is_some() {
        let login = Box::pin(credentials::find(&options)).await;
        options.login = login.ok().flatten();
    }
    if !is_about_one_node(command) {
        Box::pin(context::update(&options, refresh)).await;
    }
    outcome.map_err(|failure| {
        let failure = hint_at_login(&options, command, hint_at_spaces(&options, failure));
        if uses_login(command) {
            credentials::hint_at_unused_logins(&options, failure)
        } else {
            failure
        }
    })
}

async fn perform(
    options: &Options,
    command: &Command,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    match command {
        Command::New(args) => new::run(options, args, console),
        Command::Init(args) => init::run(options, args, console),
        Command::Sdk(args) => sdk::run(options, args, console),
        Command::Schema => schema::run(options, console),
        Command::App(command) => app::run(options, command, console).await,
        Command::Releases(args) => Box::pin(app::list_releases(options, args, console)).await,
        Command::Console(args) => open_console::run(options, args, console).await,
        Command::Up(args) => up::run(options, args, console).await,
        Command::Build(args) => build::run(options, args, console).await,
        Command::Function(command) => function::run(options, command, console).await,
        Command::Invoke(args) => function::invoke::run(options, args, console).await,
        Command::List => function::list::run(options, console).await,
        Command::Logs(args) => Box::pin(function::logs::run(options, args, console)).await,
        Command::Calls(args) => Box::pin(calls::run(options, args, console)).await,
        Command::Delete(args) => function::delete(options, args, console).await,
        Command::Emit(args) => emit::run(options, args, console).await,
        Command::Version { command: None } => version::print_own(options, console),
        Command::Version {
            command: Some(command),
        } => version::run(options, command, console).await,
        Command::Alias(command) => alias::run(options, command, console).await,
        Command::Rollback(args) => Box::pin(app::roll_back(options, args, console)).await,
        Command::Restart(args) => Box::pin(restart::run(options, args, console)).await,
        Command::Subscription(command) => subscription::run(options, command, console).await,
        Command::Volume(command) => Box::pin(volume::run(options, command, console)).await,
        Command::Domain(command) => domain::run(options, command, console).await,
        Command::EventType(command) => event_type::run(options, command, console).await,
        Command::Execution(command) => execution::run(options, command, console).await,
        Command::Schedule(command) => schedule::run(options, command, console).await,
        Command::Exec(args) => Box::pin(crate::run::exec(options, args, console)).await,
        Command::Proxy(args) => Box::pin(crate::proxy::run(options, args, console)).await,
        Command::Run(args) => Box::pin(crate::run::run(options, args, console)).await,
        Command::Secret(command) => secret::run(options, command, console).await,
        Command::Certificate(command) => certificate::run(options, command, console).await,
        Command::DeadLetter(command) => dead_letter::run(options, command, console).await,
        Command::Login(args) => login::login(options, args, console).await,
        Command::Logout => login::logout(options, console).await,
        Command::Simulate(args) => simulate::run(options, args, console),
        Command::Context(command) => context::run(options, command, console).await,
        Command::User(command) => user::run(options, command, console).await,
        Command::Trust(command) => trust::run(options, command, console).await,
        Command::Key(command) => key::run(options, command, console).await,
        Command::Admin(command) => admin::run(options, command, console).await,
        Command::Audit(args) => audit::run(options, args, console).await,
        Command::Space(command) => space::run(options, command, console).await,
        Command::Image(command) => image::run(options, command, console).await,
        Command::Migrate(command) => Box::pin(migrate::run(options, command, console)).await,
        Command::Export(args) => backup::export(options, args, console).await,
        Command::Import(args) => backup::import(options, args, console).await,
        Command::Cluster(args) => cluster::run(options, args, console).await,
        Command::Alert(command) => Box::pin(alert::run(options, command, console)).await,
        Command::Top => Box::pin(top::run(options, console)).await,
        Command::Doctor => doctor::run(options, console).await,
        Command::Ready(args) => ready::run(options, args, console).await,
    }
}

fn report(options: &Options, failure: &Failure, console: &mut Console<'_>) -> u8 {
    if !failure.message.is_empty() {
        // If the streams are broken, only the exit code can report the failure.
        if let Some(body) = failure.body.as_deref().filter(|_| options.json) {
            let _ = console.json(body);
        }
        let _ = writeln!(console.err, "{failure}");
    }
    failure.exit.code()
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};

    use super::*;
    use crate::testing::{Server, parse};

    /// A pipe whose reader has closed it, as `| head` does.
    struct ClosedPipe;

    impl crate::console::Stream for ClosedPipe {}

    impl Write for ClosedPipe {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_reader_that_went_away_is_no_failure() {
        support::tls::install_provider();
        let server = Server::new(&[("200 OK", &[], r#"{"functionId":"f"}"#)]);
        let hearth = parse(&format!("--api {} function get f", server.url)).unwrap();
        let mut err = Vec::new();
        let mut console = Console {
            out: &mut ClosedPipe,
            err: &mut err,
            input: &mut io::empty(),
            is_terminal: false,
            is_watched: false,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let code = runtime.block_on(execute(&hearth.options, &hearth.command, &mut console));
        assert_eq!((code, err.as_slice()), (0, b"".as_slice()));
    }
}
