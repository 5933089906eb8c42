//! The container engine, through the `docker` command.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::wait::until;

/// A container engine, either shared by the test suite or private to one test.
#[derive(Debug, Clone)]
pub struct Engine {
    host: String,
}

/// One container as the engine lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The full container ID.
    pub id: String,
    /// `running`, `exited`, `created`, `paused`, …
    pub state: String,
    /// The image name that the engine reports.
    pub image: String,
    /// The label `hearth.node`.
    pub node: String,
    /// The label `hearth.function`.
    pub function: String,
}

impl Engine {
    /// The suite's engine.
    ///
    /// # Panics
    /// When the suite was started without one.
    pub fn suite() -> Self {
        let host = std::env::var("HEARTH_TEST_DOCKER").expect(
            "HEARTH_TEST_DOCKER must name the suite's container engine, as unix:///path: make test-system starts one and sets it",
        );
        Self { host }
    }

    /// The engine's URL.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// All containers of a cluster, in any state.
    ///
    /// # Panics
    /// When the engine does not respond.
    pub async fn containers(&self, cluster: &str) -> Vec<Container> {
        let filter = format!("label=hearth.cluster={cluster}");
        let lines = self
            .docker(&[
                "ps",
                "--all",
                "--no-trunc",
                "--filter",
                &filter,
                "--format",
                "{{json .}}",
            ])
            .await;
        lines.lines().map(Container::parse).collect()
    }

    /// Reads an environment variable from a container's configuration. Returns `None` if the container is gone.
    pub async fn variable(&self, id: &str, name: &str) -> Option<String> {
        let output = self
            .try_docker(&["inspect", "--format", "{{json .Config.Env}}", id])
            .await
            .ok()?;
        let variables: Vec<String> = serde_json::from_str(&output).ok()?;
        let prefix = format!("{name}=");
        variables
            .into_iter()
            .find_map(|variable| Some(variable.strip_prefix(&prefix)?.to_owned()))
    }

    /// Runs the docker command and returns what it printed.
    ///
    /// # Panics
    /// When it fails.
    pub async fn docker(&self, arguments: &[&str]) -> String {
        let output = self.try_docker(arguments).await;
        output.unwrap_or_else(|error| panic!("docker {arguments:?} at {}: {error}", self.host))
    }

    /// Runs the docker command and returns what it printed.
    ///
    /// # Errors
    /// The error output.
    pub async fn try_docker(&self, arguments: &[&str]) -> Result<String, String> {
        let command = tokio::process::Command::new("docker")
            .args(["-H", &self.host])
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(Duration::from_mins(1), command)
            .await
            .map_err(|_| "no answer within 60 s".to_owned())?
            .map_err(|error| format!("{error}; the docker command comes with make deps"))?;
        if output.status.success() {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    /// Builds an image from the machine's busybox, a static binary with a shell and small tools, and returns its name.
    ///
    /// # Panics
    /// When busybox is not installed.
    pub async fn shell_image(&self, dir: &Path) -> &'static str {
        const NAME: &str = "hearth-test-shell:latest";
        let archive = dir.join("shell.tar");
        let busybox = find_program("busybox").expect("make deps installs busybox-static");
        let packed = Command::new("tar")
            .args(["--create", "--dereference", "--file"])
            .arg(&archive)
            .arg("--directory")
            .arg(busybox.parent().expect("a file is in a directory"))
            .arg("busybox")
            .status();
        assert!(packed.is_ok_and(|status| status.success()), "tar failed");
        let archive = archive.to_str().expect("temporary directories are UTF-8");
        self.docker(&["import", archive, NAME]).await;
        NAME
    }

    /// Builds an image from a host program and its shared libraries, with the program on the image's `PATH`. The
    /// additional paths are included if they exist.
    ///
    /// # Panics
    /// If the program is not installed.
    pub async fn program_image(&self, dir: &Path, program: &str, others: &[&str], image: &str) {
        let file = find_program(program).unwrap_or_else(|| panic!("make deps installs {program}"));
        let others = others
            .iter()
            .copied()
            .filter(|path| Path::new(path).exists());
        let archive = dir.join(format!("{}.tar", program.replace('/', "-")));
        let packed = Command::new("tar")
            .args(["--create", "--dereference", "--absolute-names", "--file"])
            .arg(&archive)
            .arg(&file)
            .args(libraries(&file))
            .args(others)
            .status();
        assert!(packed.is_ok_and(|status| status.success()), "tar failed");
        let archive = archive.to_str().expect("temporary directories are UTF-8");
        let home = file.parent().expect("a file is in a directory");
        let path = format!("ENV PATH={}", home.display());
        self.docker(&["import", "--change", &path, archive, image])
            .await;
    }

    /// Removes all containers and networks of a cluster. Ignores errors, as it runs at the end of a test.
    pub fn remove_all(&self, cluster: &str) {
        for label in ["hearth.cluster", "hearth.sandbox.cluster"] {
            let filter = format!("label={label}={cluster}");
            let containers = self.list(&["ps", "--all", "--quiet", "--filter", &filter]);
            self.run(&["rm", "--force"], &containers);
        }
        let filter = format!("label=hearth.cluster={cluster}");
        self.run(
            &["volume", "rm"],
            &self.list(&["volume", "ls", "--quiet", "--filter", &filter]),
        );
        let networks = self.list(&[
            "network",
            "ls",
            "--quiet",
            "--filter",
            &format!("name={cluster}$"),
        ]);
        self.run(&["network", "rm"], &networks);
    }

    fn list(&self, arguments: &[&str]) -> Vec<String> {
        let output = self.bounded().args(arguments).output();
        let output = output.map(|output| output.stdout).unwrap_or_default();
        String::from_utf8_lossy(&output)
            .lines()
            .map(str::to_owned)
            .collect()
    }

    fn run(&self, arguments: &[&str], subjects: &[String]) {
        if !subjects.is_empty() {
            let _ = self.bounded().args(arguments).args(subjects).output();
        }
    }

    /// The docker command with a time limit: a failed test may have left its engine stopped.
    fn bounded(&self) -> Command {
        let mut command = Command::new("timeout");
        command.args(["--kill-after=1", "30", "docker", "-H", &self.host]);
        command
    }
}

impl Container {
    fn parse(line: &str) -> Self {
        let line: Value =
            serde_json::from_str(line).expect("docker --format '{{json .}}' writes JSON");
        let text = |field: &str| line[field].as_str().unwrap_or_default().to_owned();
        let labels = text("Labels");
        let label = |name: &str| {
            let mut pairs = labels.split(',').filter_map(|label| label.split_once('='));
            pairs
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.to_owned())
                .unwrap_or_default()
        };
        Self {
            id: text("ID"),
            state: text("State"),
            image: text("Image"),
            node: label("hearth.node"),
            function: label("hearth.function"),
        }
    }
}

/// A private engine of one test, which can be restarted and stopped.
#[derive(Debug)]
pub struct PrivateEngine {
    engine: Engine,
    work: PathBuf,
    /// The network namespace it runs in, if it is not the test's.
    namespace: Option<String>,
    /// Further options for its daemon.
    options: String,
}

impl PrivateEngine {
    /// Starts an engine in `work`, and loads images of the suite's engine into it.
    ///
    /// # Panics
    /// When it cannot be started, for example without root.
    pub async fn start(work: &Path, images: &[&str]) -> Self {
        Self::start_in(work, images, None, "").await
    }

    /// Like [`PrivateEngine::start`], in another network namespace and with further options for the daemon.
    ///
    /// # Panics
    /// As [`PrivateEngine::start`].
    pub async fn start_in(
        work: &Path,
        images: &[&str],
        namespace: Option<String>,
        options: &str,
    ) -> Self {
        std::fs::create_dir_all(work).expect("make the engine's directory");
        let host = format!("unix://{}", socket(work).display());
        let private = Self {
            engine: Engine { host },
            work: work.to_owned(),
            namespace,
            options: options.to_owned(),
        };
        private.script("start");
        private.wait_up().await;
        if images.is_empty() {
            return private;
        }
        let archive = work.join("images.tar");
        let archive = archive.to_str().expect("temporary directories are UTF-8");
        let save: Vec<_> = ["save", "--output", archive]
            .iter()
            .chain(images)
            .copied()
            .collect();
        Engine::suite().docker(&save).await;
        private.engine.docker(&["load", "--input", archive]).await;
        private
    }

    /// A handle for sandboxes.
    pub fn engine(&self) -> Engine {
        self.engine.clone()
    }

    /// The IDs of all containers. They are read from disk, so this works while the engine is stopped.
    pub fn container_ids(&self) -> Vec<String> {
        crate::native::containers(&self.work.join("data/docker"))
    }

    /// Shuts down the engine and its containers.
    pub fn end(&self) {
        self.script("stop");
    }

    /// Starts the engine again after [`PrivateEngine::end`].
    pub async fn begin(&self) {
        self.script("start");
        self.wait_up().await;
    }

    /// Stops the engine with SIGSTOP: connections succeed, but get no response.
    pub fn stop(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Resumes the engine after [`PrivateEngine::stop`].
    pub fn cont(&self) {
        self.signal(Signal::SIGCONT);
    }

    async fn wait_up(&self) {
        until(
            "the private engine answers",
            Duration::from_mins(1),
            || async { self.engine.try_docker(&["version"]).await.is_ok() },
        )
        .await;
    }

    fn script(&self, verb: &str) {
        // Concurrent starts in one network namespace conflict in their firewall chains.
        let lock = std::env::temp_dir().join("hearth-test-engines.lock");
        let lock = File::create(lock).expect("open the lock of engines");
        lock.lock().expect("wait for other tests' engines");
        let mut command = self.command(verb);
        let output = command
            .output()
            .unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{command:?} (an engine needs root): {errors}"
        );
    }

    fn command(&self, verb: &str) -> Command {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/engine.sh");
        let mut command = match &self.namespace {
            None => Command::new(script),
            Some(namespace) => {
                let mut command = Command::new("nsenter");
                command
                    .arg(format!("--net=/run/netns/{namespace}"))
                    .arg(script)
                    .env("HEARTH_TEST_NETNS", namespace);
                command
            }
        };
        command
            .arg(verb)
            .env("HEARTH_WORK", &self.work)
            .env("HEARTH_ENGINE_OPTIONS", &self.options)
            .stdin(Stdio::null());
        command
    }

    fn signal(&self, signal: Signal) {
        let text =
            std::fs::read_to_string(pid_file(&self.work)).expect("a running engine has a pid file");
        let id: i32 = text.trim().parse().expect("a pid file holds a number");
        kill(Pid::from_raw(id), signal).expect("signal the engine of our own");
    }
}

impl Drop for PrivateEngine {
    fn drop(&mut self) {
        // Errors are ignored, as a panic while a failed test unwinds would abort; the script prints them.
        let _ = self.command("remove").status();
    }
}

/// The paths of the shared libraries that a program links.
///
/// # Panics
/// When `ldd` cannot be run.
pub fn libraries(program: &Path) -> Vec<String> {
    let linked = Command::new("ldd").arg(program).output().expect("run ldd");
    let linked = String::from_utf8_lossy(&linked.stdout);
    // `libc.so.6 => /lib/… (0x…)`, or the path alone.
    let paths = linked
        .split_whitespace()
        .filter(|word| word.starts_with('/'));
    paths.map(str::to_owned).collect()
}

/// Finds a program of this machine on the `PATH`.
pub(crate) fn find_program(program: &str) -> Option<PathBuf> {
    let paths = std::env::var("PATH").unwrap_or_default();
    let mut files = paths.split(':').map(|dir| Path::new(dir).join(program));
    files.find(|file| file.is_file())
}

fn socket(work: &Path) -> PathBuf {
    work.join("docker.sock")
}

fn pid_file(work: &Path) -> PathBuf {
    work.join("docker.pid")
}
