//! Deploys the function or application in the current directory once the node is ready, and again whenever its files
//! change.

use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, bail};
use config::Settings;
use config::settings::DockerSettings;
use protocol::Space;
#[cfg(feature = "docker")]
use providers_local::docker::find_engine;
use tokio::process::Command;

use super::changes::Files;
use super::print_line;
use super::process::{GuardedProcess, find_program};
use crate::args::DevArguments;

/// The file that describes a function or an application.
const FUNCTION_FILE: &str = "hearth.toml";
/// The programs with which `hearth up` builds images.
const IMAGE_BUILDERS: [&str; 2] = ["docker", "podman"];
/// How long the node may take to become ready, as an argument of `hearth ready`.
const READY_TIMEOUT: &str = "2m";

/// Deploys the function in the current directory to a node.
#[derive(Debug)]
pub(super) struct Deployments {
    /// The directory to deploy, or `None` to deploy nothing.
    dir: Option<PathBuf>,
    space: Option<Space>,
    admin_token_file: Option<PathBuf>,
    docker: DockerSettings,
    /// The schemes of the node's functions, events and config APIs.
    schemes: [&'static str; 3],
    /// The command-line options that point `hearth` at the node's APIs.
    urls: Vec<OsString>,
}

impl Deployments {
    /// Prepares deployments to a node with these settings.
    pub(super) fn new(arguments: &DevArguments, settings: &Settings) -> Self {
        let dir = if arguments.no_watch {
            None
        } else {
            function_dir(arguments.node.settings.as_deref())
        };
        Self {
            dir,
            space: arguments.space.clone(),
            admin_token_file: settings.auth.admin_token_file.clone(),
            docker: settings.docker.clone(),
            schemes: settings.tls.schemes(),
            urls: Vec::new(),
        }
    }

    /// Deploys now and after every change. If a deployment fails, the previous version keeps serving.
    ///
    /// `addresses` are the node's functions, events and config listeners.
    pub(super) async fn run(mut self, addresses: [SocketAddr; 3]) -> Infallible {
        let options = ["--functions-api", "--events-api", "--api"].into_iter();
        let urls = options.zip(self.schemes).zip(addresses);
        let urls = urls.flat_map(|((option, scheme), address)| {
            [option.into(), format!("{scheme}://{address}").into()]
        });
        self.urls = urls.collect();
        let Some(dir) = &self.dir else {
            return std::future::pending().await;
        };
        if let Err(error) = self.wait_until_ready().await {
            print_line(&format!("{} is not deployed: {error:#}", dir.display()));
            return std::future::pending().await;
        }
        print_line(&format!(
            "deploying {} now and after each change (--no-watch turns this off)",
            dir.display()
        ));
        let mut files = Files::read(dir, &Files::default()).await;
        loop {
            match self.deploy(dir).await {
                Ok(()) => print_line("deployed; waiting for changes"),
                Err(error) => print_line(&format!("not deployed: {error:#}; waiting for changes")),
            }
            // Files written by the build or the function, such as a lock file or a database, must not trigger a
            // deployment.
            let built = Files::read(dir, &files).await;
            for path in files.accept_outputs(&built) {
                let path = path.strip_prefix(dir).unwrap_or(&path).display();
                print_line(&format!(
                    "ignoring {path}, which changes during each deployment"
                ));
            }
            let (changed, path) = files.changed(dir).await;
            files = changed;
            let path = path.strip_prefix(dir).unwrap_or(&path);
            print_line(&format!("{} has changed, deploying", path.display()));
        }
    }

    async fn wait_until_ready(&self) -> anyhow::Result<()> {
        let mut command = Command::new(program()?);
        command
            .args(["ready", "--wait", READY_TIMEOUT])
            .args(&self.urls)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .kill_on_drop(true);
        if command.status().await?.success() {
            Ok(())
        } else {
            bail!("the node is not ready")
        }
    }

    /// Runs `hearth up`, with `--process` if no container engine is available.
    async fn deploy(&self, dir: &Path) -> anyhow::Result<()> {
        let mut variables: Vec<(&str, OsString)> = Vec::new();
        if let Some(file) = &self.admin_token_file {
            variables.push(("HEARTH_TOKEN_FILE", file.into()));
        }
        if let Some(space) = &self.space {
            variables.push(("HEARTH_SPACE", space.as_str().into()));
        }
        let mut command = vec![program()?.into(), "up".into(), dir.into()];
        command.push("--localhost".into());
        // If the previous run was killed during a release, that release holds its claim until the lease expires.
        command.push("--wait".into());
        command.extend(self.urls.iter().cloned());
        match self.engine().await {
            // The image must be built by the engine that the node uses.
            Some(host) => variables.push(("DOCKER_HOST", host.into())),
            None => command.push("--process".into()),
        }
        let mut up = GuardedProcess::start_with(command, variables)?;
        let status = up.wait().await?;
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
        find_engine(&self.docker).await
    }
}

#[cfg(not(feature = "docker"))]
async fn find_engine(_: &DockerSettings) -> Option<String> {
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

fn program() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("cannot find the path of the hearth binary")
}
