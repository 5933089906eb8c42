//! Deploys the function or application in the current directory once the node is ready, and again whenever its files
//! change.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use cli::DevAnnouncement;
use config::Settings;
use protocol::Space;

use super::changes::Files;
use super::client::Client;
use super::print_error;
use super::print_line;
use super::process::find_program;
use super::watcher::Watcher;
use crate::args::DevArguments;
#[cfg(feature = "docker")]
use providers_local::docker::find_engine;

/// The file that describes a function or an application.
const FUNCTION_FILE: &str = "hearth.toml";
/// The programs with which `hearth up` builds images.
const IMAGE_BUILDERS: [&str; 2] = ["docker", "podman"];
/// Deploys the function in the current directory to a node.
#[derive(Debug)]
pub(super) struct Deployments {
    /// The directory to deploy, or `None` to deploy nothing.
    dir: Option<PathBuf>,
    space: Option<Space>,
    /// Whether the user asked for local processes.
    is_process: bool,
    settings: Box<Settings>,
    options: Box<cli::Options>,
}

impl Deployments {
    /// Prepares deployments to a node with these settings.
    pub(super) fn new(
        arguments: &DevArguments,
        options: &cli::Options,
        settings: &Settings,
    ) -> Self {
        let dir = if arguments.no_watch {
            None
        } else {
            function_dir(arguments.node.settings.as_deref())
        };
        Self {
            dir,
            space: arguments.space.clone(),
            is_process: arguments.process,
            settings: Box::new(settings.clone()),
            options: Box::new(options.clone()),
        }
    }

    /// Lets `--dev` find the node, deploys now and after every change, and prints the output of the functions.
    ///
    /// `addresses` are the node's functions, events and config listeners.
    pub(super) async fn run(self, addresses: [SocketAddr; 3]) -> ! {
        let node = crate::addresses::dev_node(&self.settings, addresses);
        let announcement =
            std::env::current_dir().and_then(|dir| DevAnnouncement::new(&self.options, dir, node));
        if let Err(error) = &announcement {
            print_error(&format!(
                "warning: commands with --dev will not find this node: {error}"
            ));
        }
        let Some(dir) = &self.dir else {
            std::future::pending::<!>().await;
        };
        let deployments = async {
            let client = Client::new(&self.settings, addresses, self.space.clone())?;
            client.wait_until_ready().await?;
            tokio::select! {
                never = client.follow_output() => never,
                failure = Box::pin(self.deploy_changes(&client, dir)) => failure,
            }
        };
        let Err(error): anyhow::Result<!> = deployments.await;
        print_line(&format!("{} is not deployed: {error:#}", dir.display()));
        std::future::pending().await
    }

    /// If a deployment fails, the previous version keeps serving. Returns only if the files cannot be watched.
    async fn deploy_changes(&self, client: &Client, dir: &Path) -> anyhow::Result<!> {
        let watcher = Arc::new(Watcher::new(dir)?);
        print_line(&format!(
            "deploying {} now and after each change (--no-watch turns this off)",
            dir.display()
        ));
        let mut files = Files::read(&watcher, &Files::default()).await;
        loop {
            // A secret that is set during the deployment may come too late for it.
            let (secrets, outcome) = tokio::join!(client.secrets(), self.deploy(client, dir));
            match &outcome {
                Ok(()) => print_line("deployed; waiting for changes"),
                Err(error) => print_line(&format!("not deployed: {error:#}; waiting for changes")),
            }
            // Files written by the build or the function, such as a lock file or a database, must not trigger a
            // deployment.
            let built = Files::read(&watcher, &files).await;
            for path in files.accept_outputs(&built) {
                let path = path.trim_prefix(dir).display();
                print_line(&format!(
                    "ignoring {path}, which changes during each deployment"
                ));
            }
            tokio::select! {
                changed = files.changed(&watcher) => {
                    let (changed, path) = changed?;
                    files = changed;
                    let path = path.trim_prefix(dir);
                    print_line(&format!("{} has changed, deploying", path.display()));
                }
                () = client.secrets_changed(secrets), if outcome.is_err() => print_line("a secret has changed, deploying"),
            }
        }
    }

    /// Runs `hearth up`, with `--process` if the user asked for it or no container engine is available.
    async fn deploy(&self, client: &Client, dir: &Path) -> anyhow::Result<()> {
        // If the previous run was killed during a release, that release holds its claim until the lease expires.
        let mut arguments: Vec<OsString> = vec![
            "up".into(),
            dir.into(),
            "--localhost".into(),
            "--wait".into(),
        ];
        let mut variables = Vec::new();
        if self.is_process {
            arguments.push("--process".into());
        } else if let Some(host) = self.engine().await {
            // The image must be built by the engine that the node uses.
            variables.push(("DOCKER_HOST", host.into()));
        } else {
            // The user did not ask to run a container's command on this machine.
            arguments.extend(["--process".into(), "--only-process-commands".into()]);
        }
        let status = client.start(arguments, variables)?.wait().await?;
        if status.success() {
            Ok(())
        } else {
            bail!("`hearth up` failed with {status}")
        }
    }

    /// Returns the URL of the node's container engine, if it responds and an image builder is installed.
    async fn engine(&self) -> Option<String> {
        let has_builder = std::env::var_os("HEARTH_ENGINE").is_some()
            || IMAGE_BUILDERS
                .iter()
                .any(|name| find_program(name).is_some());
        if !has_builder {
            return None;
        }
        find_engine(&self.settings.docker).await
    }
}

#[cfg(not(feature = "docker"))]
async fn find_engine(_: &config::settings::DockerSettings) -> Option<String> {
    None
}

/// The current directory, if it has a `hearth.toml` that is not the node's settings file.
fn function_dir(settings_file: Option<&Path>) -> Option<PathBuf> {
    let dir = std::env::current_dir().ok()?;
    let file = dir.join(FUNCTION_FILE).canonicalize().ok()?;
    let is_settings = settings_file
        .and_then(|path| path.canonicalize().ok())
        .is_some_and(|path| path == file);
    (file.is_file() && !is_settings).then_some(dir)
}
