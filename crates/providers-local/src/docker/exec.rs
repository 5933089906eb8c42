//! Runs a command inside a running container.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bollard::container::AttachContainerResults;
use bollard::exec::{ResizeExecOptions, StartExecOptions, StartExecResults};
use bollard::models::{ExecConfig, ExecInspectResponse};
use container::Cgroup;
use futures_util::TryStreamExt;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use protocol::InstanceId;
use protocol::one_off::{CommandExit, TerminalSize};
use providers::{ExecSpec, Session};

use super::engine::CallError;
use super::{Docker, attach};
use crate::Error;

/// The variable that marks a command and its descendants.
const MARKER_VARIABLE: &str = "HEARTH_COMMAND_ID";
/// Kills the processes whose environment contains `$0`. It uses only built-in commands, and `read` drops NUL bytes.
const KILL_SCRIPT: &str = r#"for dir in /proc/[0-9]*; do
  while read -r line || [ "$line" ]; do case $line in *"$0"*) kill -9 "${dir#/proc/}" ;; esac; done <"$dir/environ"
done"#;
/// How the output begins if the engine could not start a command.
const NOT_STARTED: &str = "OCI runtime exec failed";
const EXIT_CANNOT_RUN: i64 = 126;
const EXIT_NOT_FOUND: i64 = 127;
/// How often the engine is asked for the exit code of a command whose output has ended.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A command that the engine has created.
#[derive(Clone)]
struct Exec {
    docker: Docker,
    container: InstanceId,
    id: String,
    /// The entry of [`MARKER_VARIABLE`] in its environment.
    marker: String,
}

/// Kills a command when dropped, unless it was taken.
struct KillOnDrop(Option<Exec>);

pub(super) async fn run(
    docker: &Docker,
    container: &InstanceId,
    spec: ExecSpec,
    session: Session,
) -> Result<CommandExit, Error> {
    let end = docker.shared.instances.end(container);
    let end = end.ok_or_else(|| Error::unreachable("the container is gone"))?;
    let exec = Exec::create(docker, container, &spec).await?;
    let mut guard = KillOnDrop(Some(exec.clone()));
    let mut attached = exec.start(spec.terminal.is_some()).await?;
    let first = Arc::new(OnceLock::new());
    let seen = Arc::clone(&first);
    attached.output = Box::pin(attached.output.inspect_ok(move |piece| {
        seen.get_or_init(|| piece.to_string());
    }));
    let resize = |size| exec.resize(size);
    Box::pin(attach::relay(session, spec.terminal, attached, resize)).await?;
    let code = exec.wait().await?;
    guard.0 = None;
    let code = interpret_exit(code, first.get().map_or("", String::as_str))?;
    Ok(end.command_exit(code).await)
}

impl Exec {
    async fn create(
        docker: &Docker,
        container: &InstanceId,
        spec: &ExecSpec,
    ) -> Result<Self, Error> {
        let marker = format!("{MARKER_VARIABLE}={:032x}", rand::random::<u128>());
        let config = ExecConfig {
            cmd: Some(spec.command.clone()),
            env: Some(vec![marker.clone()]),
            tty: Some(spec.terminal.is_some()),
            attach_stdin: Some(true),
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            ..ExecConfig::default()
        };
        let created = docker.shared.engine.call("creating a command", |client| {
            client.create_exec(container.as_str(), config)
        });
        Ok(Self {
            id: created.await.map_err(classify)?.id,
            docker: docker.clone(),
            container: container.clone(),
            marker,
        })
    }

    async fn start(&self, has_terminal: bool) -> Result<AttachContainerResults, Error> {
        let options = StartExecOptions {
            tty: has_terminal,
            ..StartExecOptions::default()
        };
        let started = self
            .docker
            .shared
            .engine
            .call("starting a command", |client| {
                client.start_exec(&self.id, Some(options))
            });
        match started.await.map_err(classify)? {
            StartExecResults::Attached { output, input } => {
                Ok(AttachContainerResults { output, input })
            }
            StartExecResults::Detached => Err(Error::EngineUnavailable {
                why: "it did not attach to a command".into(),
            }),
        }
    }

    async fn resize(&self, size: TerminalSize) {
        let options = ResizeExecOptions {
            height: size.rows,
            width: size.columns,
        };
        let resized = self
            .docker
            .shared
            .engine
            .call("resizing a terminal", |client| {
                client.resize_exec(&self.id, options)
            });
        // The command may have exited.
        let _ = resized.await;
    }

    async fn inspect(&self) -> Result<ExecInspectResponse, CallError> {
        let engine = &self.docker.shared.engine;
        let inspected = engine.call("inspecting a command", |client| {
            client.inspect_exec(&self.id)
        });
        inspected.await
    }

    async fn wait(&self) -> Result<i64, Error> {
        loop {
            let inspected = self.inspect().await.map_err(classify)?;
            match inspected.exit_code {
                Some(code) if inspected.running != Some(true) => return Ok(code),
                _ => tokio::time::sleep(EXIT_CHECK_INTERVAL).await,
            }
        }
    }

    /// The engine's API cannot kill a command. A signal works only if the node is root on the engine's machine, and a
    /// script only if the image has a shell, so both are tried.
    async fn kill(self) {
        let inspected = self.inspect().await.ok();
        let running = inspected.filter(|inspected| inspected.running == Some(true));
        if let Some(pid) = running.and_then(|running| u32::try_from(running.pid?).ok())
            // On another machine or in another PID namespace, the number means another process.
            && Cgroup::of_process(pid).is_ok_and(|cgroup| cgroup.is_named(self.container.as_str()))
        {
            let _ = killpg(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
        }
        let config = ExecConfig {
            cmd: Some(
                ["sh", "-c", KILL_SCRIPT, &self.marker]
                    .map(str::to_owned)
                    .into(),
            ),
            ..ExecConfig::default()
        };
        let options = StartExecOptions {
            detach: true,
            ..StartExecOptions::default()
        };
        let container = self.container.as_str();
        let started = self
            .docker
            .shared
            .engine
            .call("killing a command", |client| async move {
                let created = client.create_exec(container, config).await?;
                client.start_exec(&created.id, Some(options)).await
            });
        if let Err(error) = started.await {
            tracing::debug!(
                instance = container,
                ?error,
                "script to kill a command did not start"
            );
        }
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let (Some(exec), Ok(_)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            exec.docker.clone().spawn(exec.kill());
        }
    }
}

/// Distinguishes a container that is gone from an engine that cannot run a command right now.
fn classify(error: CallError) -> Error {
    match error {
        CallError::Answered {
            status: 404 | 409,
            message,
        } if !message.contains("paused") => Error::unreachable("the container is gone"),
        error => error.into(),
    }
}

/// The engine reports a command that it could not start as output, and older engines use 126 for every cause.
fn interpret_exit(code: i64, first_output: &str) -> Result<i64, Error> {
    if code != EXIT_CANNOT_RUN || !first_output.starts_with(NOT_STARTED) {
        return Ok(code);
    }
    let has = |text| first_output.contains(text);
    if has("paused") {
        // A backup has frozen the container's cgroup.
        return Err(Error::EngineUnavailable {
            why: "the container is paused".into(),
        });
    }
    let is_missing = has("not found") || has("no such file");
    Ok(if is_missing { EXIT_NOT_FOUND } else { code })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_that_the_engine_could_not_start_exits_as_in_a_shell() {
        for (code, cause, expected) in [
            (126, "\"a\": executable file not found in $PATH", Some(127)),
            (126, "stat /a: no such file or directory", Some(127)),
            (126, "\"/etc\": permission denied", Some(126)),
            (126, "cannot exec in a paused container", None),
            (0, "not found", Some(0)),
        ] {
            let output = format!("{NOT_STARTED}: exec failed: {cause}");
            assert_eq!(interpret_exit(code, &output).ok(), expected, "{cause}");
        }
        assert_eq!(interpret_exit(126, "a: not found").ok(), Some(126));
    }
}
