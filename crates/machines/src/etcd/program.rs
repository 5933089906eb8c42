//! Finds the installed etcd programs and checks their versions.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;

use crate::Error;
use crate::layout::{self, Layout};
use crate::link::within;
use crate::roster::Machine;

const INSTALL: &str = "install it with `apt install etcd-server etcd-client`, `dnf install etcd` or from https://etcd.io; \
                       the service of that package is not needed";
const INSTALL_LATER: &str = "this distribution's package is too old: install etcd from https://etcd.io, and pass --set machine.etcd_program=PATH";
/// Minor versions of etcd, each with the oldest release from which a cluster can upgrade to it.
const UPGRADE_MINIMUMS: [((u32, u32), Version); 2] = [
    // Earlier releases may have stored voters as learners (https://etcd.io/docs/latest/upgrades/upgrade_3_6).
    ((3, 6), (3, 5, 26)),
    // See https://etcd.io/docs/v3.7/upgrades/upgrade_3_7/.
    ((3, 7), (3, 6, 11)),
];
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
const RESTORE_TIMEOUT: Duration = Duration::from_mins(30);

/// Major, minor and patch.
pub(crate) type Version = (u32, u32, u32);

/// The program `etcd`.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    /// The major and minor version.
    pub(crate) version: (u32, u32),
    pub(crate) patch: u32,
}

impl Program {
    /// Checks that the program runs and supports learners, which were added in 3.4.
    pub(crate) async fn find(path: &Path) -> Result<Self, Error> {
        let output = run(Command::new(path).arg("--version"), VERSION_TIMEOUT).await;
        let output = output.map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::unreachable(
                format!("the program {} is not installed", path.display()),
                INSTALL,
            ),
            _ => Error::unreachable(format!("cannot run {}: {error}", path.display()), INSTALL),
        })?;
        let text = String::from_utf8_lossy(&output.stdout);
        match parse_version(&text) {
            Some((major, minor, patch)) if (major, minor) >= (3, 4) => Ok(Self {
                path: path.to_owned(),
                version: (major, minor),
                patch,
            }),
            _ => {
                let line = text.lines().next().unwrap_or_default();
                Err(Error::conflict(
                    format!(
                        "`{} --version` prints {line:?}, expected etcd 3.4 or later",
                        path.display()
                    ),
                    INSTALL_LATER,
                ))
            }
        }
    }

    /// Checks that upgrading from the given version is safe in a cluster whose members joined as learners.
    pub(crate) fn check_can_follow(&self, (major, minor, patch): Version) -> Result<(), Error> {
        let unmet = UPGRADE_MINIMUMS
            .into_iter()
            .find(|(target, minimum)| self.version >= *target && (major, minor, patch) < *minimum);
        let Some((_, (first_major, first_minor, first_patch))) = unmet else {
            return Ok(());
        };
        let series = format!("{first_major}.{first_minor}");
        Err(Error::invalid(
            format!(
                "this machine has etcd {}.{}, which may not start with the data of {major}.{minor}.{patch}",
                self.version.0, self.version.1
            ),
            format!(
                "first run etcd {series}.{first_patch} or a later {series} on every voter, from https://etcd.io"
            ),
        ))
    }

    /// Checks the upgrade from the version that last used this machine's data, and records the current version.
    pub(crate) fn check_upgrade(&self, layout: &Layout, has_peers: bool) -> Result<(), Error> {
        let last = layout::read(&layout.etcd_version)?.and_then(|text| parse_version(&text));
        if let Some(last) = last.filter(|_| has_peers && layout.has_etcd_data()) {
            self.check_can_follow(last)?;
        }
        let (major, minor) = self.version;
        let patch = self.patch;
        layout::write(
            &layout.etcd_version,
            &format!("etcd Version: {major}.{minor}.{patch}\n"),
        )
    }

    /// Checks that this version can join a cluster that runs the given version.
    pub(crate) fn check_can_join(&self, (major, minor): (u32, u32)) -> Result<(), Error> {
        if [(major, minor), (major, minor + 1)].contains(&self.version) {
            return Ok(());
        }
        let cause = format!(
            "this machine has etcd {}.{}, expected {major}.{minor} as in the cluster, or the next version",
            self.version.0, self.version.1
        );
        Err(Error::conflict(
            cause,
            "install that version from https://etcd.io, and pass --set machine.etcd_program=PATH",
        ))
    }

    /// Restores a snapshot into the data directory of a new single-member cluster.
    pub(crate) async fn restore(
        &self,
        snapshot: &Path,
        into: &Path,
        machine: &Machine,
    ) -> Result<(), Error> {
        let peer_url = machine.etcd_peer_url();
        // Since etcd 3.6 only `etcdutl` can restore, while 3.4 ships only `etcdctl`.
        for tool in ["etcdutl", "etcdctl"] {
            let mut command = Command::new(self.path.with_file_name(tool));
            command
                .args(["snapshot", "restore"])
                .arg(snapshot)
                .arg("--data-dir")
                .arg(into);
            command.args([
                "--name",
                &machine.name,
                "--initial-advertise-peer-urls",
                &peer_url,
            ]);
            command.args(["--initial-cluster", &format!("{}={peer_url}", machine.name)]);
            command.args([
                "--initial-cluster-token",
                &crate::authority::random_hex::<8>(),
            ]);
            let why = match run(&mut command, RESTORE_TIMEOUT).await {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => error.to_string(),
                Ok(output) if output.status.success() => return Ok(()),
                Ok(output) => String::from_utf8_lossy(&output.stderr)
                    .lines()
                    .last()
                    .unwrap_or_default()
                    .to_owned(),
            };
            return Err(Error::invalid(
                format!("{tool} cannot restore {}: {why}", snapshot.display()),
                "try an earlier snapshot or backup",
            ));
        }
        Err(Error::unreachable(
            "neither etcdutl nor etcdctl is installed, and one of them is needed to restore the snapshot",
            INSTALL,
        ))
    }
}

async fn run(command: &mut Command, time: Duration) -> std::io::Result<Output> {
    clear_environment(command.as_std_mut());
    within(
        time,
        command.stdin(Stdio::null()).kill_on_drop(true).output(),
    )
    .await
}

/// Clears the environment, because etcd would read options from it and use a proxy to reach its peers.
pub(super) fn clear_environment(command: &mut std::process::Command) {
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    if cfg!(target_arch = "aarch64") {
        // etcd 3.4 refuses to start without it.
        command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
    }
}

fn parse_version(output: &str) -> Option<Version> {
    let version = output
        .lines()
        .find_map(|line| line.strip_prefix("etcd Version:"))?;
    let mut numbers = version
        .trim()
        .split(['.', '-', '+'])
        .map(|number| number.parse().ok());
    Some((
        numbers.next()??,
        numbers.next()??,
        numbers.next().flatten().unwrap_or(0),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_of_several_machines_needs_a_late_patch_of_the_previous_version() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        layout::create_directory(&layout.directory).unwrap();
        layout::create_directory(&layout.etcd.join("member/wal")).unwrap();
        for (minor, patch, has_peers, is_accepted) in [
            (5, 16, true, true),
            (6, 1, true, false),
            (5, 26, true, true),
            (6, 1, true, true),
            (5, 16, true, true),
            (6, 1, false, true),
            (7, 1, true, false),
            (6, 11, true, true),
            (7, 1, true, true),
            (7, 2, true, true),
        ] {
            let program = Program {
                path: PathBuf::new(),
                version: (3, minor),
                patch,
            };
            let outcome = program.check_upgrade(&layout, has_peers);
            assert_eq!(
                outcome.is_ok(),
                is_accepted,
                "3.{minor}.{patch}: {outcome:?}"
            );
        }
    }
}
