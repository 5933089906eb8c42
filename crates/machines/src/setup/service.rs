//! The systemd service of a machine.

use std::fs;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use config::Settings;
use nix::unistd::{User, geteuid};
use protocol::ErrorCode;
use tokio::process::Command;

use super::draft::SettingsDraft;
use crate::Error;
use crate::link::within;

pub(super) const SETTINGS_DIR: &str = "/etc/hearth";
pub(super) const DATA_DIR: &str = "/var/lib/hearth";

const UNIT: &str = include_str!("../../../../deploy/systemd/hearth.service");
const NATIVE_DROP_IN: &str = include_str!("../../../../deploy/systemd/native.conf");
const BINARY_FILE: &str = "/usr/local/bin/hearth";
const UNIT_FILE: &str = "/etc/systemd/system/hearth.service";
const DROP_IN_FILE: &str = "/etc/systemd/system/hearth.service.d/cluster.conf";

/// A stopping node waits for its running jobs, and the first start may migrate a large queue.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_mins(30);

pub(super) fn check_available() -> Result<(), Error> {
    let with_dir = "or pass --dir DIR and run the node yourself";
    if !Path::new("/run/systemd/system").exists() {
        return Err(Error::invalid(
            "this machine does not run systemd",
            format!("use one that does, {with_dir}"),
        ));
    }
    if !geteuid().is_root() {
        return Err(Error::new(
            ErrorCode::Forbidden,
            "only root can set up the service",
            format!("use sudo, {with_dir}"),
        ));
    }
    Ok(())
}

/// Stops the service. Returns whether it was running.
pub(super) async fn stop() -> Result<bool, Error> {
    let was_active = systemctl(&["is-active", "hearth"]).await.is_ok();
    if is_installed().await? {
        // Also stop a service that is waiting to be restarted.
        systemctl(&["stop", "hearth"]).await?;
    }
    Ok(was_active)
}

pub(super) async fn start() -> Result<(), Error> {
    systemctl(&["start", "hearth"]).await.map(drop)
}

/// `systemctl cat` cannot tell: it also fails when a drop-in was deleted since the last reload.
async fn is_installed() -> Result<bool, Error> {
    let state = systemctl(&["show", "--property", "LoadState", "--value", "hearth"]).await?;
    Ok(state.trim() != "not-found")
}

/// Returns the service's user. The native runtime needs root (`None`), which is used unless functions may run local
/// commands.
pub(super) fn user(settings: &Settings) -> Result<Option<User>, Error> {
    match User::from_name("hearth") {
        _ if !settings.process.allow => Ok(None),
        Ok(Some(user)) => Ok(Some(user)),
        _ => Err(Error::conflict(
            "process.allow is set, but there is no user hearth to run the commands of functions",
            "install the package, or run `useradd --system --user-group hearth`",
        )),
    }
}

/// Rejects `process.allow` if it was enabled after the service was set up to run as root.
pub(crate) fn reject_commands_as_root(settings: &Settings) -> Result<(), Error> {
    let is_service = || {
        settings
            .machine
            .ca_file
            .as_ref()
            .is_some_and(|file| file.starts_with(SETTINGS_DIR))
            && Path::new(DROP_IN_FILE).exists()
    };
    if settings.process.allow && geteuid().is_root() && is_service() {
        let remedy = "repeat `hearth cluster init` or `join` on this machine, which changes the service to run as the user hearth";
        return Err(Error::invalid(
            "process.allow is set, but the commands of functions would run as root",
            remedy,
        ));
    }
    Ok(())
}

/// Installs, enables and starts the service. A running service is restarted if its configuration changed.
pub(super) async fn enable(
    draft: &SettingsDraft,
    settings: &Settings,
    are_settings_changed: bool,
) -> Result<(), Error> {
    let user = user(settings)?;
    if !is_installed().await? {
        let binary = install_binary()
            .map_err(|error| Error::file("write", Path::new(BINARY_FILE), error))?;
        write(
            Path::new(UNIT_FILE),
            &UNIT.replace("/usr/bin/hearth", &format!("{binary:?}")),
        )?;
    }
    let listeners = settings.listen.domain_listeners();
    let has_low_port = listeners.iter().any(|(_, address)| address.port() < 1024);
    let drop_in = drop_in(&draft.layout.data_dir, user.is_none(), has_low_port);
    if are_settings_changed || fs::read_to_string(DROP_IN_FILE).ok().as_ref() != Some(&drop_in) {
        stop().await?;
    }
    if let Some(user) = user.filter(|_| !draft.layout.is_node_running()) {
        for path in [Path::new(SETTINGS_DIR), &draft.layout.data_dir] {
            chown_recursively(path, &user)
                .map_err(|error| Error::file("change the owner of", path, error))?;
        }
    }
    write(Path::new(DROP_IN_FILE), &drop_in)?;
    systemctl(&["daemon-reload"]).await?;
    systemctl(&["enable", "hearth"]).await?;
    start().await
}

/// Starts a single node's installed service, after making its user the owner of the restored files.
pub(super) async fn resume(draft: &SettingsDraft) -> Result<(), Error> {
    if !is_installed().await? {
        return Err(Error::conflict(
            "the data is restored, but the service hearth is not installed",
            format!(
                "install the package and repeat the command, or run `hearth node --settings {}`",
                draft.settings_file.display()
            ),
        ));
    }
    let name = systemctl(&["show", "--property", "User", "--value", "hearth"]).await?;
    let user = User::from_name(name.trim()).ok().flatten();
    if let Some(user) = user.filter(|user| !user.uid.is_root()) {
        for path in [&draft.settings_file, &draft.layout.data_dir] {
            chown_recursively(path, &user)
                .map_err(|error| Error::file("change the owner of", path, error))?;
        }
    }
    systemctl(&["enable", "hearth"]).await?;
    start().await
}

/// Returns a path to this binary that the service can use, copying it if needed. The service cannot see home
/// directories or `/tmp`.
fn install_binary() -> std::io::Result<PathBuf> {
    let running = std::env::current_exe()?;
    if running.starts_with("/usr") {
        return Ok(running);
    }
    fs::copy(running, BINARY_FILE).map(|_| BINARY_FILE.into())
}

fn drop_in(data_dir: &Path, is_root: bool, has_low_port: bool) -> String {
    // Drop the environment variable, so that the node falls back to Docker or Podman where the native runtime is
    // unavailable.
    let is_kept = |line: &&str| {
        is_root
            && line.contains('=')
            && !line.starts_with(['#'])
            && !line.starts_with("Environment=")
    };
    let native: String = NATIVE_DROP_IN
        .lines()
        .filter(is_kept)
        .flat_map(|line| [line, "\n"])
        .collect();
    let ports = if has_low_port && !is_root {
        "CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n"
    } else {
        ""
    };
    format!(
        "# Written by `hearth cluster`. The node replaces ca.pem with the authority.\n\n[Service]\nReadWritePaths={SETTINGS_DIR} {data_dir:?}\n{native}{ports}"
    )
}

fn write(path: &Path, content: &str) -> Result<(), Error> {
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        support::files::replace(path, content)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o644))
    };
    write().map_err(|error| Error::file("write", path, error))
}

/// Recursively changes the owner of files written as root, without following symlinks.
fn chown_recursively(path: &Path, user: &User) -> std::io::Result<()> {
    lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
    if fs::symlink_metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            chown_recursively(&entry?.path(), user)?;
        }
    }
    Ok(())
}

/// Returns the output of the command.
async fn systemctl(arguments: &[&str]) -> Result<String, Error> {
    let mut command = Command::new("systemctl");
    let output = within(
        SYSTEMCTL_TIMEOUT,
        command.args(arguments).stdin(Stdio::null()).output(),
    )
    .await;
    let why = match output {
        Ok(output) if output.status.success() => {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Ok(output) => String::from_utf8_lossy(&output.stderr)
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned(),
        Err(error) => error.to_string(),
    };
    let cause = format!("`systemctl {}` failed: {why}", arguments.join(" "));
    Err(Error::new(
        ErrorCode::StartFailed,
        cause,
        "check `journalctl -u hearth` for the cause, fix it, and repeat this command",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_without_local_commands_runs_as_root() {
        let [native, sandboxed] =
            [true, false].map(|is_root| drop_in(Path::new("/srv/my data"), is_root, false));
        assert!(
            native.contains("\nUser=root\n") && !native.contains("RUNTIME"),
            "{native}"
        );
        assert!(
            sandboxed.ends_with("[Service]\nReadWritePaths=/etc/hearth \"/srv/my data\"\n"),
            "{sandboxed}"
        );
    }

    #[test]
    fn service_without_root_may_bind_the_ports_of_domains() {
        let may_bind = |is_root| {
            drop_in(Path::new("/srv"), is_root, true)
                .contains("\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n")
        };
        assert!(may_bind(false) && !may_bind(true));
    }
}
