//! Builds, tags and pushes images by running `docker` or `podman`.
//!
//! These programs already handle engine contexts, environment variables and registry logins, which an API client would
//! have to reimplement.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use manifest::{Build, Origin, SecretSource};
use serde_json::Value;
use tokio::process::Command;

use crate::failure::{Exit, Failure};
use crate::program;

/// The supported programs, in order of preference.
const PROGRAMS: [&str; 2] = ["docker", "podman"];

/// Time limit for `version`. An engine that takes longer does not work.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// How the engine runs a build.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BuildOptions<'a> {
    /// The platform to build for, if it is not the engine's default.
    pub(crate) platform: Option<&'a str>,
    pub(crate) no_cache: bool,
    pub(crate) timeout: Duration,
}

/// A container CLI whose engine is reachable.
#[derive(Debug)]
pub(crate) struct Engine {
    program: OsString,
}

impl Engine {
    /// Whether a program is given or on `PATH`, even if its engine does not work.
    pub(crate) fn is_installed(program: Option<&OsStr>) -> bool {
        program.is_some() || PROGRAMS.into_iter().any(program::is_on_path)
    }

    /// Finds the program, the given one or the first on `PATH`, and checks that its engine works.
    ///
    /// # Errors
    /// When there is no program, or its engine does not respond.
    pub(crate) async fn find(program: Option<&OsStr>) -> Result<Self, Failure> {
        let program = match program {
            Some(program) => program.to_owned(),
            None => PROGRAMS
                .into_iter()
                .find(|name| program::is_on_path(name))
                .ok_or_else(no_engine)?
                .into(),
        };
        let engine = Self { program };
        engine.check_reachable().await?;
        Ok(engine)
    }

    async fn check_reachable(&self) -> Result<(), Failure> {
        let name = self.program.display();
        let mut command = Command::new(&self.program);
        // `version` contacts the engine; `--version` does not.
        command
            .arg("version")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let why = match tokio::time::timeout(RESPONSE_TIMEOUT, command.output()).await {
            Ok(Ok(output)) if output.status.success() => return Ok(()),
            Ok(Ok(output)) => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let stderr = stderr.trim().lines().last().unwrap_or_default().to_owned();
                format!("`{name} version` failed: {stderr}")
            }
            Ok(Err(error)) => format!("cannot run {name}: {error}"),
            Err(_) => format!("`{name} version` did not finish within {RESPONSE_TIMEOUT:?}"),
        };
        Err(without_engine(format!(
            "the container engine does not respond: {why}"
        )))
    }

    /// Whether `platform`, such as `linux/amd64`, is the engine's default build platform.
    pub(crate) async fn defaults_to(&self, platform: &str) -> bool {
        if std::env::var_os("DOCKER_DEFAULT_PLATFORM").is_some() {
            return false;
        }
        let of_docker = ["version", "--format", "{{.Server.Arch}}"];
        let of_podman = ["info", "--format", "{{.Host.Arch}}"];
        for query in [of_docker, of_podman] {
            if let Some(architecture) = self.query(&query).await {
                return platform.strip_prefix("linux/") == Some(architecture.as_str());
            }
        }
        false
    }

    /// Builds or pulls an image, tags it with `latest` and with its content's hash, and returns the name with the hash.
    ///
    /// # Errors
    /// When the build fails, or does not finish in time.
    pub(crate) async fn build(
        &self,
        origin: &Origin,
        name: &str,
        options: BuildOptions<'_>,
    ) -> Result<String, Failure> {
        let reference = match origin {
            Origin::Built(build) => return self.run_build(build, name, options).await,
            Origin::Ready(reference) => reference,
        };
        // After `pull`, the containerd image store may have several platforms under the name, and `save` prefers the engine's own.
        // The result of a build has only one.
        let dir = tempfile::tempdir().map_err(temporary_file_failure)?;
        let build = Build {
            dir: dir.path().to_owned(),
            dockerfile: "Dockerfile".to_owned(),
            ..Build::default()
        };
        let dockerfile = build.dir.join(&build.dockerfile);
        std::fs::write(dockerfile, format!("FROM {reference}\n"))
            .map_err(temporary_file_failure)?;
        let built = self.run_build(&build, name, options).await;
        built.map_err(|failure| {
            failure.hint(format!(
                "image.from is {reference}; check the name, and log in to its registry if it is private"
            ))
        })
    }

    /// Builds the Dockerfile in `context` as `image`, unless the engine has an image of that name.
    ///
    /// # Errors
    /// When the build fails, or does not finish in time.
    pub(crate) async fn build_once(
        &self,
        context: &Path,
        image: &str,
        options: BuildOptions<'_>,
    ) -> Result<(), Failure> {
        let inspect = ["image", "inspect", "--format", "{{.Id}}", image];
        if self.query(&inspect).await.is_some() {
            return Ok(());
        }
        let mut command = self.build_command(context);
        command
            .args(["--tag", image])
            .args(build_arguments(&Build::default(), options))
            .arg(".");
        program::run(command, options.timeout).await
    }

    fn build_command(&self, context: &Path) -> Command {
        let mut command = Command::new(&self.program);
        // With the containerd image store, the ID would include an attestation that changes on every build.
        command
            .arg("build")
            .env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")
            .current_dir(context);
        command
    }

    async fn run_build(
        &self,
        build: &Build,
        name: &str,
        options: BuildOptions<'_>,
    ) -> Result<String, Failure> {
        let id_file = tempfile::NamedTempFile::new().map_err(temporary_file_failure)?;
        // Members can guess this tag, so it stays in the repositories that nodes keep from them.
        let latest = format!("hearth/{}:latest", name.trim_start_matches("hearth/"));
        let mut command = self.build_command(&build.dir);
        command
            .args(["--file", &build.dockerfile, "--tag", &latest])
            .args(build_arguments(build, options))
            .arg("--iidfile")
            .arg(id_file.path())
            .arg(".");
        program::run(command, options.timeout).await?;
        let written = std::fs::read_to_string(id_file.path()).map_err(temporary_file_failure)?;
        let id = self.find_id(written.trim(), &latest).await;
        let image = format!("{name}:{}", content_tag(&id)?);
        self.tag(&id, &image).await?;
        Ok(image)
    }

    /// Returns the ID of the image that was just built.
    ///
    /// With the containerd image store, buildx may report the config digest, which the engine cannot look up. The tag
    /// is only a fallback, because another build may have moved it.
    async fn find_id(&self, written: &str, tag: &str) -> String {
        for image in [written, tag] {
            let inspect = ["image", "inspect", "--format", "{{.Id}}", image];
            if let Some(id) = self.query(&inspect).await {
                return id;
            }
        }
        written.to_owned()
    }

    /// Returns what the engine knows about an image, or `None` if it lacks the image.
    pub(crate) async fn inspect(&self, image: &str) -> Option<Value> {
        let printed = self
            .query(&["image", "inspect", "--format", "{{json .}}", image])
            .await?;
        serde_json::from_str(&printed).ok()
    }

    /// Updates an image that the engine has from a registry. One that was built here stays as it is.
    ///
    /// # Errors
    /// When the pull fails, or does not finish within `limit`.
    pub(crate) async fn update(&self, image: &str, limit: Duration) -> Result<(), Failure> {
        let inspected = self.inspect(image).await.unwrap_or_default();
        if inspected["RepoDigests"]
            .as_array()
            .is_none_or(Vec::is_empty)
        {
            return Ok(());
        }
        let mut pull = Command::new(&self.program);
        pull.args(["pull", image]);
        program::run(pull, limit).await
    }

    /// Returns an image's `VOLUME` paths, including inherited ones.
    pub(crate) async fn volumes(&self, image: &str) -> Vec<String> {
        let inspect = [
            "image",
            "inspect",
            "--format",
            "{{json .Config.Volumes}}",
            image,
        ];
        // For an image without volumes, one engine prints `null` and another fails.
        let printed = self.query(&inspect).await.unwrap_or_default();
        let volumes: BTreeMap<String, Value> = serde_json::from_str(&printed).unwrap_or_default();
        volumes.into_keys().collect()
    }

    /// Runs the program and returns its stdout, or `None` if it fails or prints nothing.
    async fn query(&self, arguments: &[&str]) -> Option<String> {
        let text = self.run_quietly(arguments, RESPONSE_TIMEOUT).await;
        text.filter(|text| !text.is_empty())
    }

    /// Runs the program and returns its stdout, or `None` if it fails or does not finish within `limit`.
    async fn run_quietly(&self, arguments: &[&str], limit: Duration) -> Option<String> {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = tokio::time::timeout(limit, Box::pin(command.output())).await;
        let output = output.ok()?.ok().filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Pushes an image under a temporary name to a registry on loopback. Returns `None` if that fails.
    pub(crate) async fn push_to_loopback(
        &self,
        image: &str,
        name: &str,
        limit: Duration,
    ) -> Option<()> {
        let mut push = vec!["push", name];
        // Docker uses plain HTTP on loopback by itself, and does not know this option.
        if Path::new(&self.program).ends_with("podman") {
            push.insert(1, "--tls-verify=false");
        }
        self.run_quietly(&["tag", image, name], RESPONSE_TIMEOUT)
            .await?;
        let pushed = self.run_quietly(&push, limit).await;
        self.query(&["rmi", name]).await;
        pushed.map(drop)
    }

    /// Tags an image.
    pub(crate) async fn tag(&self, image: &str, name: &str) -> Result<(), Failure> {
        let mut tag = Command::new(&self.program);
        tag.args(["tag", image, name]);
        program::run(tag, RESPONSE_TIMEOUT).await
    }

    /// Writes an image to a new file, as an archive in Docker's format.
    ///
    /// # Errors
    /// When the engine fails, or does not finish within `limit`.
    pub(crate) async fn save(
        &self,
        image: &str,
        file: &Path,
        limit: Duration,
    ) -> Result<(), Failure> {
        let mut save = Command::new(&self.program);
        save.args(["save", "--output"]).arg(file).arg(image);
        program::run(save, limit).await
    }

    /// Pushes an image to the registry in its name.
    ///
    /// # Errors
    /// When the registry rejects the image, or the push does not finish within `limit`.
    pub(crate) async fn push(&self, image: &str, limit: Duration) -> Result<(), Failure> {
        let mut push = Command::new(&self.program);
        push.args(["push", image]);
        program::run(push, limit).await
    }
}

fn temporary_file_failure(error: io::Error) -> Failure {
    Failure::new(
        Exit::Failed,
        format!("cannot use a temporary file: {error}"),
    )
}

/// The first 12 digits of an image's ID, as engines show it. The tag changes only with the content.
fn content_tag(id: &str) -> Result<&str, Failure> {
    let id = id.trim();
    let digits = id.trim_prefix("sha256:");
    let is_digest = digits.len() == 64 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    digits.get(..12).filter(|_| is_digest).ok_or_else(|| {
        Failure::new(
            Exit::Failed,
            format!("the engine returned the image ID \"{id}\", expected sha256: and 64 digits"),
        )
    })
}

fn no_engine() -> Failure {
    without_engine("no container engine: neither docker nor podman found on PATH".to_owned())
}

fn without_engine(message: String) -> Failure {
    Failure::new(Exit::Unreachable, message)
        .hint("to try the project on this machine without a container, use `hearth dev`")
        .hint("start Docker or Podman; select another engine with --engine PROGRAM, or another Docker daemon with DOCKER_HOST")
}

/// Returns the optional arguments for `build`.
fn build_arguments(build: &Build, options: BuildOptions<'_>) -> Vec<String> {
    let mut arguments = Vec::from_iter(options.no_cache.then(|| "--no-cache".to_owned()));
    let mut add = |name: &str, value: String| arguments.extend([name.to_owned(), value]);
    if let Some(platform) = options.platform {
        add("--platform", platform.to_owned());
    }
    if let Some(target) = &build.target {
        add("--target", target.clone());
    }
    for (name, value) in &build.args {
        add("--build-arg", format!("{name}={value}"));
    }
    for (id, source) in &build.secrets {
        let secret = match source {
            SecretSource::Variable(name) => format!("id={id},env={name}"),
            SecretSource::File(path) => format!("id={id},src={}", path.display()),
        };
        add("--secret", secret);
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_tagged_by_their_content() {
        let digits = "0123456789abcdef".repeat(4);
        assert_eq!(
            content_tag(&format!("sha256:{digits}\n")).unwrap(),
            "0123456789ab"
        );
        assert_eq!(content_tag(&digits).unwrap(), "0123456789ab");
        for wrong in ["", "sha256:", "sha256:0123", &"ü".repeat(32)] {
            assert!(content_tag(wrong).is_err(), "{wrong}");
        }
    }
}
