//! `hearth dev`: a node, or a cluster, on this machine for trying things out.

mod changes;
mod client;
mod data;
mod function;
mod process;
mod readiness;
mod server;
mod supervisor;
mod table;
mod watcher;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, bail};
use config::Settings;
use config::settings::{AuthMode, Flags};
use serde_json::json;
use store::EmbeddedStore;

use self::function::Deployments;
use self::process::{etcd_command, find_program};
pub use self::readiness::report_readiness;
use self::server::{Kind, Server};
use self::supervisor::Supervisor;
use crate::args::DevArguments;
use crate::telemetry::Telemetry;
use crate::{Node, NodeHandle, StartError, shutdown};

/// The hidden subcommand that runs a command and stops it when the parent process exits.
pub const GUARD: &str = "instance-guard";

/// The offset between consecutive nodes' client ports: n1 uses 3000, 4000 and 4001, and n2 uses 3010, 4010 and 4011.
const PORT_STEP: u16 = 10;

/// A project's data directory, unless the legacy `hearth-data` directory exists.
const PROJECT_DATA_DIR: &str = ".hearth";
/// The subdirectory of the project's data directory that keeps a cluster apart from a single node's files.
const CLUSTER_DIR: &str = "cluster";

/// Runs until a signal arrives or an in-process node fails.
///
/// # Errors
/// Fails if a setting is invalid or a process cannot start.
pub async fn run(arguments: &DevArguments, options: &cli::Options) -> anyhow::Result<ExitCode> {
    let mut flags = arguments.node.flags()?;
    flags
        .entry("process.allow".into())
        .or_insert_with(|| json!(true));
    let data_dir = data_dir(arguments.nodes, Settings::project_data_dir());
    let mut settings = Settings::load_in(&data_dir, arguments.node.settings.as_deref(), &flags)?;
    if settings.logs.level == Settings::default().logs.level && !flags.contains_key("logs.level") {
        // The terminal is for the application's output. Nodes in their own processes write complete logs to files.
        "warn".clone_into(&mut settings.logs.level);
    }
    let telemetry = Telemetry::install(&settings)?;
    print_line(&format!(
        "data directory: {}",
        settings.node.data_dir.display()
    ));
    Box::pin(data::prepare(&settings.node.data_dir)).await?;
    warn_about_ignored_flags(arguments);
    // Commands reach a cluster through its first node, and `admin recover` writes into that node's directory.
    let first = match arguments.nodes {
        1 => settings.clone(),
        _ => node_settings(arguments, &settings, &flags, 1)?,
    };
    let deployments = Deployments::new(arguments, options, &first);
    let result = match (arguments.nodes, find_program("etcd")) {
        (1, _) => Box::pin(run_in_process(vec![settings], &telemetry, deployments)).await,
        (_, Some(etcd)) if !settings.store.etcd.is_used() => {
            run_processes(arguments, &settings, &flags, Some(&etcd), deployments).await
        }
        (_, _) if settings.store.etcd.is_used() => {
            run_processes(arguments, &settings, &flags, None, deployments).await
        }
        (nodes, _) => {
            print_line(&format!(
                "etcd not found on PATH: running {nodes} nodes in one process with a shared embedded store"
            ));
            let all = (1..=nodes).map(|number| node_settings(arguments, &settings, &flags, number));
            let all = all.collect::<Result<_, _>>()?;
            Box::pin(run_in_process(all, &telemetry, deployments)).await
        }
    };
    telemetry.shutdown().await;
    result
}

/// The exit code for an error of [`run`]: 64 for an invalid setting, otherwise 69.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    let is_setting = error.downcast_ref::<config::settings::Error>().is_some();
    let start_error = error.downcast_ref::<StartError>();
    let is_start_setting = start_error.is_some_and(StartError::is_settings_error);
    if is_setting || is_start_setting {
        64
    } else {
        69
    }
}

fn warn_about_ignored_flags(arguments: &DevArguments) {
    let given = &arguments.node;
    for (flag, is_given) in [
        ("--name", given.name.is_some()),
        ("--seed", !given.seed.is_empty()),
        ("--cluster-secret-file", given.cluster_secret_file.is_some()),
    ] {
        if is_given && arguments.nodes > 1 {
            print_error(&format!(
                "warning: {flag} is ignored, because `hearth dev --nodes` sets it for each node"
            ));
        }
    }
}

/// Returns the default data directory. A cluster uses a subdirectory, except in the legacy `hearth-data` layout.
fn data_dir(nodes: u16, project: PathBuf) -> PathBuf {
    if nodes == 1 || !project.ends_with(PROJECT_DATA_DIR) {
        project
    } else {
        project.join(CLUSTER_DIR)
    }
}

async fn run_in_process(
    all: Vec<Settings>,
    telemetry: &Telemetry,
    deployments: Deployments,
) -> anyhow::Result<ExitCode> {
    let is_cluster = all.len() > 1;
    let mut nodes: Vec<NodeHandle> = Vec::new();
    let shared = match all.first().filter(|_| is_cluster) {
        Some(settings) => {
            let path = settings.node.data_dir.with_file_name("store.redb");
            Some(Arc::new(
                tokio::task::spawn_blocking(move || EmbeddedStore::open(path)).await??,
            ))
        }
        None => None,
    };
    let mut rows = Vec::new();
    for settings in all {
        let name = settings.node.name.clone();
        let schemes = settings.tls.schemes();
        let node = match &shared {
            Some(store) => {
                Node::new(settings).with_store(Arc::clone(store) as Arc<dyn store::Store>)
            }
            None => Node::new(settings),
        };
        let handle = node.start(&telemetry.metrics).await?;
        let gateway::Addresses {
            functions,
            events,
            config,
            ..
        } = handle.addresses();
        let urls = table::urls(schemes, [functions, events, config]);
        rows.push((name, std::process::id(), urls));
        nodes.push(handle);
    }
    if let [(name, _, [functions, events, config])] = &rows[..] {
        print_line(&format!(
            "{name}: functions {functions}  events {events}  config {config}"
        ));
        print_line(&format!("{name}: console {config}/console/"));
    } else {
        table::print_nodes(&rows);
        print_line(
            "These nodes share one process, so a kill stops them all. To try failover, install etcd.",
        );
    }
    let failed = futures_util::future::select_all(nodes.iter().map(|node| Box::pin(node.failed())));
    let addresses = nodes[0].addresses();
    let addresses = [addresses.functions, addresses.events, addresses.config];
    let has_failed = tokio::select! {
        requested = shutdown::requested() => requested.is_err(),
        _ = failed => true,
        never = deployments.run(addresses) => match never {},
    };
    let start_error = nodes.iter().find_map(NodeHandle::late_start_error);
    futures_util::future::join_all(nodes.into_iter().map(NodeHandle::stop)).await;
    if let Some(error) = start_error {
        return Err(error.into());
    }
    Ok(if has_failed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

/// Starts each node as a separate process, and an etcd for them unless endpoints are configured.
async fn run_processes(
    arguments: &DevArguments,
    settings: &Settings,
    flags: &Flags,
    etcd: Option<&Path>,
    deployments: Deployments,
) -> anyhow::Result<ExitCode> {
    let dir = &settings.node.data_dir;
    let _lock = data::lock(dir)?;
    let secret = secret_file(dir)?;
    let mut flags = flags.clone();
    let mut servers = Vec::new();
    if let Some(etcd) = etcd {
        let (url, command) = etcd_command(etcd, dir)?;
        flags.insert("store.etcd.endpoints".into(), json!([url]));
        servers.push(Server::new("etcd", Kind::Etcd { url }, command, dir)?);
    }
    let addresses = |node: &Settings| {
        [
            node.listen.functions,
            node.listen.events,
            node.listen.config,
        ]
    };
    for number in 1..=arguments.nodes {
        let node = node_settings(arguments, settings, &flags, number)?;
        let kind = Kind::Node {
            urls: table::urls(node.tls.schemes(), addresses(&node)),
            cluster_size: arguments.nodes,
        };
        let command = node_arguments(arguments, &node, &secret);
        servers.push(Server::new(&node.node.name, kind, command, dir)?);
    }
    print_first_admin_hint(settings);
    // n1 listens on the configured addresses.
    let deployments = Box::pin(deployments.run(addresses(settings)));
    Box::pin(Supervisor { dir, servers }.run(deployments)).await
}

/// Explains where the first admin's token is, because nodes in separate processes do not log to the terminal.
fn print_first_admin_hint(settings: &Settings) {
    let auth = &settings.auth;
    if auth.mode == AuthMode::Required && auth.passwords && auth.admin_token_file.is_none() {
        print_error(&format!(
            "hint: if the cluster has no admin yet, run `hearth --dev admin init EMAIL` once it is ready; \
             find the one-time token with: grep one_time_token {}",
            settings.node.data_dir.join("*.log").display()
        ));
    }
}

/// The settings of node `number`, with its own name, directory and ports.
fn node_settings(
    arguments: &DevArguments,
    settings: &Settings,
    flags: &Flags,
    number: u16,
) -> anyhow::Result<Settings> {
    let mut flags = flags.clone();
    let step = (number - 1) * PORT_STEP;
    let name = format!("n{number}");
    let shift = |address: std::net::SocketAddr, step: u16| -> anyhow::Result<serde_json::Value> {
        let port = address
            .port()
            .checked_add(step)
            .context("the nodes need ports above 65535")?;
        Ok(json!(
            std::net::SocketAddr::new(address.ip(), port).to_string()
        ))
    };
    let secret = secret_file(&settings.node.data_dir)?;
    flags.insert(
        "node.data_dir".into(),
        json!(settings.node.data_dir.join(&name)),
    );
    flags.insert("node.name".into(), json!(name));
    flags.insert(
        "listen.functions".into(),
        shift(settings.listen.functions, step)?,
    );
    flags.insert("listen.events".into(), shift(settings.listen.events, step)?);
    flags.insert("listen.config".into(), shift(settings.listen.config, step)?);
    flags.insert(
        "listen.peer".into(),
        shift(settings.listen.peer, number - 1)?,
    );
    for (key, address) in settings.listen.domain_listeners() {
        flags.insert(key.into(), shift(address, step)?);
    }
    if settings.listen.inner_port != 0 {
        let port = settings.listen.inner_port.checked_add(number - 1);
        let port = port.context("the nodes need ports above 65535")?;
        flags.insert("listen.inner_port".into(), json!(port));
    }
    // Every node is a seed, so that a restarted node can join through any survivor.
    let seeds = (0..arguments.nodes).map(|step| shift(settings.listen.peer, step));
    flags.insert("cluster.seeds".into(), seeds.collect::<Result<_, _>>()?);
    flags.insert("cluster.secret_file".into(), json!(secret));
    Ok(Settings::load(arguments.node.settings.as_deref(), &flags)?)
}

fn node_arguments(arguments: &DevArguments, node: &Settings, secret: &Path) -> Vec<OsString> {
    let program = std::env::current_exe().unwrap_or_else(|_| "hearth".into());
    let mut command: Vec<OsString> = vec![program.into(), "node".into()];
    let mut flag = |name: &str, value: OsString| command.extend([OsString::from(name), value]);
    if let Some(file) = &arguments.node.settings {
        flag("--settings", file.into());
    }
    flag("--name", node.node.name.clone().into());
    flag("--data-dir", node.node.data_dir.clone().into());
    flag(
        "--functions-listen",
        node.listen.functions.to_string().into(),
    );
    flag("--events-listen", node.listen.events.to_string().into());
    flag("--config-listen", node.listen.config.to_string().into());
    if let Some(address) = node.listen.http {
        flag("--http-listen", address.to_string().into());
    }
    if let Some(address) = node.listen.https {
        flag("--https-listen", address.to_string().into());
    }
    flag("--peer-listen", node.listen.peer.to_string().into());
    flag("--cluster-secret-file", secret.into());
    if let Some(host) = &node.docker.host {
        flag("--docker-host", host.into());
    }
    let given = &arguments.node;
    for (name, value) in [
        ("--zone", given.zone.as_ref().map(OsString::from)),
        ("--advertise", given.advertise.as_ref().map(OsString::from)),
        ("--auth", given.auth.as_ref().map(OsString::from)),
        (
            "--admin-token-file",
            given.admin_token_file.as_ref().map(OsString::from),
        ),
        (
            "--tls-cert-file",
            given.tls_cert_file.as_ref().map(OsString::from),
        ),
        (
            "--tls-key-file",
            given.tls_key_file.as_ref().map(OsString::from),
        ),
    ] {
        if let Some(value) = value {
            flag(name, value);
        }
    }
    for (name, value) in &arguments.node.label {
        flag("--label", format!("{name}={value}").into());
    }
    // Pass only the plugins from the command line. The node reads the others, with their options, from the settings
    // file.
    for plugin in &arguments.node.plugin {
        flag("--plugin", plugin.into());
    }
    for seed in &node.cluster.seeds {
        flag("--seed", seed.into());
    }
    if !node.store.etcd.endpoints.is_empty() {
        flag("--etcd", node.store.etcd.endpoints.join(",").into());
    }
    // The last `--set` for a key wins, so this node's port overrides the user's.
    for (key, value) in &arguments.node.set {
        flag("--set", format!("{key}={value}").into());
    }
    let inner_port = node.listen.inner_port;
    flag("--set", format!("listen.inner_port={inner_port}").into());
    if node.process.allow {
        command.push("--allow-process".into());
    }
    command
}

/// Returns the path of the secret file that all nodes under `base` share, creating the file if needed.
fn secret_file(base: &Path) -> anyhow::Result<PathBuf> {
    let path = base.join("cluster-secret");
    let [first, second] = [(); 2].map(|()| protocol::NodeId::random());
    match support::files::create(&path, format!("{first}{second}")) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
        Err(error) => bail!("{}: {error}", path.display()),
    }
    Ok(path)
}

fn print_line(text: &str) {
    use std::io::Write;
    // Writing fails only if the reader has closed the pipe.
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn print_error(text: &str) {
    use std::io::Write;
    let _ = writeln!(std::io::stderr(), "{text}");
}
