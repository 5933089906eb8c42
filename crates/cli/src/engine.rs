//! Builds, tags and pushes images with the container engine's own program, `docker` or `podman`.
//!
//! The program finds the engine by its contexts and variables, and can log in to registries. A client of the engine's API would have to
//! repeat all of that.

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use crate::failure::{Exit, Failure};
use crate::program;

/// The supported programs, in order of preference.
const PROGRAMS: [&str; 2] = ["docker", "podman"];

/// Time limit for `version`. An engine that takes longer does not work.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// A program with a working engine.
#[derive(Debug)]
pub(crate) struct Engine {
    program: OsString,
}

impl Engine {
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
        engine.check_answer().await?;
        Ok(engine)
    }

    async fn check_answer(&self) -> Result<(), Failure> {
        let name = self.program.display();
        let mut command = Command::new(&self.program);
        // `version` contacts the engine; `--version` does not.
        command
            .arg("version")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let why = match tokio::time::timeout(ANSWER_TIMEOUT, command.output()).await {
            Ok(Ok(output)) if output.status.success() => return Ok(()),
            Ok(Ok(output)) => {
                let said = String::from_utf8_lossy(&output.stderr);
                let said = said.trim().lines().last().unwrap_or_default().to_owned();
                format!("`{name} version` failed: {said}")
            }
            Ok(Err(error)) => format!("cannot run {name}: {error}"),
            Err(_) => format!("`{name} version` did not finish within {ANSWER_TIMEOUT:?}"),
        };
        Err(without_engine(format!(
            "the container engine does not respond: {why}"
        )))
    }

    /// Builds the image of a directory, tags it with `latest` and with its content's hash, and returns the name with the hash.
    ///
    /// # Errors
    /// When the build fails, or does not finish within `limit`.
    pub(crate) async fn build(
        &self,
        dir: &Path,
        dockerfile: &str,
        name: &str,
        limit: Duration,
    ) -> Result<String, Failure> {
        let failed = |error| {
            Failure::new(
                Exit::Failed,
                format!("cannot use a temporary file: {error}"),
            )
        };
        let id_file = tempfile::NamedTempFile::new().map_err(failed)?;
        let latest = format!("{name}:latest");
        let mut build = Command::new(&self.program);
        build
            .args(["build", "--file", dockerfile, "--tag", &latest])
            .arg("--iidfile")
            .arg(id_file.path())
            .arg(".")
            .current_dir(dir);
        program::run(build, limit).await?;
        let id = std::fs::read_to_string(id_file.path()).map_err(failed)?;
        let image = format!("{name}:{}", content_tag(&id)?);
        // Another build may have moved `latest` since.
        self.tag(id.trim(), &image).await?;
        Ok(image)
    }

    /// Adds a name to an image.
    ///
    /// # Errors
    /// When the engine refuses the name.
    pub(crate) async fn tag(&self, image: &str, name: &str) -> Result<(), Failure> {
        let mut tag = Command::new(&self.program);
        tag.args(["tag", image, name]);
        program::run(tag, ANSWER_TIMEOUT).await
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
    /// When the registry refuses the image, or the push does not finish within `limit`.
    pub(crate) async fn push(&self, image: &str, limit: Duration) -> Result<(), Failure> {
        let mut push = Command::new(&self.program);
        push.args(["push", image]);
        program::run(push, limit).await
    }
}

/// The first 12 digits of an image's ID, as engines show it. The tag changes only with the content.
fn content_tag(id: &str) -> Result<&str, Failure> {
    let id = id.trim();
    let digits = id.strip_prefix("sha256:").unwrap_or(id);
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
        .hint("run the function as a local command, without an image, with `hearth up --process`")
        .hint("specify the engine's program with --engine PROGRAM, and docker's engine with DOCKER_HOST")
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
