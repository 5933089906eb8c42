//! `hearth cluster rotate-secret`: replaces the cluster's secret without a restart.
//!
//! The secrets file changes from `old` to `old new`, `new old` and `new`. Nodes encrypt with the first secret and decrypt with all of them.
//! The next state is written only when all nodes have the current one, so that no node gets messages that it cannot decrypt.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use clap::Args;
use protocol::secret_id;
use tokio::time::{Instant, sleep};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{Options, duration};

#[cfg(test)]
mod tests;

/// How often the command checks whether all nodes have read the file.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const WAIT_DEFAULT: &str = "10s";

/// Rotating a younger secret requires `--again`: two operators, or a script that runs twice, usually intend one
/// rotation.
const AGE_MIN: Duration = Duration::from_hours(1);

pub(super) const AFTER_HELP: &str = "For a cluster created by `hearth cluster init`, no options are needed: the nodes rotate both the secret and \
 the CA. The following applies to manually configured clusters.\n\nFILE contains the secrets from \
 cluster.secret_file, one per line. Nodes encrypt gossip with the first secret and accept all of them. This \
 command adds a new secret, moves it to the front, and removes the old one. Before each step, it waits until \
 all nodes have read FILE.\n\nOnly FILE is modified. If the nodes use copies of it, the command stops after \
 --wait and lists the nodes that are out of date. Copy FILE to those nodes and rerun the command until it \
 reports that the secret was replaced. In the meantime, FILE.rotating records which secret is new.\n\nRotating \
 a secret that is less than an hour old requires --again. Otherwise, the command prints when you can retry and \
 exits with code 1.";

#[derive(Debug, Clone, Args)]
pub(super) struct RotateSecretArgs {
    /// File with the same cluster secrets as on the nodes; only for manually configured clusters
    #[arg(
        long,
        value_name = "FILE",
        env = "HEARTH_CLUSTER__SECRET_FILE",
        hide_env_values = true
    )]
    secret_file: Option<PathBuf>,

    /// How long to wait at each step for all nodes to read the file
    #[arg(long, value_name = "DURATION", default_value = WAIT_DEFAULT, value_parser = duration)]
    wait: Duration,

    /// Replace the secret even if it is less than an hour old
    #[arg(long)]
    again: bool,
}

/// The next change to a file that all nodes have read.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Append a new secret, so that nodes can decrypt with it.
    Add,
    /// Move the new secret to the front, so that nodes encrypt with it.
    Promote(Vec<String>),
    /// Remove the old secrets.
    Drop(Vec<String>),
    /// Nothing: the rotation is complete.
    Done,
}

/// Runs the steps, as long as all nodes read the file in time.
///
/// # Errors
/// When the file cannot be used or written, or nodes do not have its content.
pub(super) async fn run(
    options: &Options,
    args: &RotateSecretArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        options
            .warnings
            .add("this command prints only text, not JSON or YAML");
    }
    let Some(file) = &args.secret_file else {
        if duration(WAIT_DEFAULT).is_ok_and(|default| default != args.wait) {
            options
                .warnings
                .add("--wait has no effect without --secret-file");
        }
        return super::machines::rotate(options, console).await;
    };
    if file.with_file_name("trust.pem").exists() && file.with_file_name("state.json").exists() {
        let message = format!(
            "{} is managed by the node, because this cluster was created by `hearth cluster init`",
            file.display()
        );
        return Err(Failure::usage(message).hint("remove --secret-file"));
    }
    let api = Api::config(options)?;
    let marker = RotationMarker::beside(file);
    loop {
        let secrets = read(file)?;
        let dead = wait_for_nodes(&api, file, args.wait, &secrets).await?;
        let begun = marker.read();
        let (secrets, message) =
            match next(&secrets, begun.as_deref(), args.again, SystemTime::now())? {
                Step::Add => {
                    let mut secrets = secrets;
                    let new = fresh();
                    marker.write(&new)?;
                    secrets.push(new);
                    (secrets, "added a new secret; nodes decrypt with it")
                }
                Step::Promote(secrets) => (
                    secrets,
                    "moved the new secret to the front; nodes encrypt with it",
                ),
                Step::Drop(secrets) => (
                    secrets,
                    "removed the old secret; nodes no longer decrypt with it",
                ),
                Step::Done => {
                    let removed = marker.remove();
                    console.text("replaced the cluster's secret on all nodes")?;
                    if !dead.is_empty() {
                        let dead = dead.join(", ");
                        console.text(&format!(
                            "these nodes are dead and need the file before they restart: {dead}"
                        ))?;
                    }
                    return removed;
                }
            };
        write(file, &secrets)?;
        console.text(&format!("{}: {message}", file.display()))?;
    }
}

/// The `FILE.rotating` marker, which identifies the new secret by its creation time until the rotation completes. This
/// lets a rerun finish the current rotation instead of starting another.
struct RotationMarker(PathBuf);

impl RotationMarker {
    fn beside(file: &Path) -> Self {
        let mut name = file.as_os_str().to_owned();
        name.push(".rotating");
        Self(name.into())
    }

    fn read(&self) -> Option<String> {
        let text = support::input::read_text(&self.0).ok()?;
        Some(text.trim().to_owned())
    }

    fn write(&self, secret: &str) -> Result<(), Failure> {
        support::files::replace(&self.0, format!("{}\n", name_of(secret))).map_err(|error| {
            let shown = self.0.display();
            Failure::new(Exit::Failed, format!("cannot write {shown}: {error}"))
        })
    }

    /// A leftover marker would make the next rotation look like a continuation of this one.
    fn remove(&self) -> Result<(), Failure> {
        fs::remove_file(&self.0).map_err(|error| {
            let shown = self.0.display();
            Failure::new(Exit::Failed, format!("cannot remove {shown}: {error}"))
        })
    }
}

/// Returns a generated secret's timestamp prefix, which identifies the secret without revealing it.
fn name_of(secret: &str) -> &str {
    secret.rsplit_once('-').map_or("", |(at, _)| at)
}

/// The next step for a file that all nodes have read. `begun` names the new secret of the current rotation.
fn next(
    secrets: &[String],
    begun: Option<&str>,
    again: bool,
    now: SystemTime,
) -> Result<Step, Failure> {
    if let [only] = secrets {
        let Some(at) = created_at(only) else {
            return Ok(Step::Add);
        };
        // Distributing the file manually may take longer than an hour.
        if begun == Some(name_of(only)) {
            return Ok(Step::Done);
        }
        let due = at + AGE_MIN;
        return if due <= now || again {
            Ok(Step::Add)
        } else {
            Err(too_early(at, due))
        };
    }
    let newest = (0..secrets.len()).max_by_key(|index| created_at(&secrets[*index]));
    let newest = newest.filter(|index| created_at(&secrets[*index]).is_some());
    match newest {
        Some(0) => Ok(Step::Drop(secrets[..1].to_vec())),
        Some(index) => {
            let mut secrets = secrets.to_vec();
            let newest = secrets.remove(index);
            secrets.insert(0, newest);
            Ok(Step::Promote(secrets))
        }
        None => Err(Failure::usage(
            "cannot tell which secret is the newest, because none was created by this command: leave only one in the file, on all nodes",
        )),
    }
}

fn too_early(at: SystemTime, due: SystemTime) -> Failure {
    let at = humantime::format_rfc3339_seconds(at);
    let due = humantime::format_rfc3339_seconds(due);
    let message = format!(
        "the cluster's secret was not replaced: it was created at {at}, less than an hour ago"
    );
    Failure::new(Exit::Failed, message).hint(format!(
        "try again after {due}, or replace it now with --again"
    ))
}

/// Waits until all live nodes have these secrets, in this order, and returns the names of dead nodes.
async fn wait_for_nodes(
    api: &Api,
    file: &Path,
    wait: Duration,
    secrets: &[String],
) -> Result<Vec<String>, Failure> {
    let until = Instant::now() + wait;
    loop {
        let cluster = api.fetch(paths::cluster().get()).await?;
        let ids: Vec<String> = secrets
            .iter()
            .map(|secret| secret_id(&cluster.cluster, secret.as_bytes()))
            .collect();
        let (dead, live): (Vec<_>, Vec<_>) =
            cluster.nodes.iter().partition(|node| node.state == "dead");
        let behind: Vec<&str> = live
            .iter()
            .filter(|node| node.secrets != ids)
            .map(|node| node.name.as_str())
            .collect();
        if behind.is_empty() {
            return Ok(dead.iter().map(|node| node.name.clone()).collect());
        }
        if Instant::now() >= until {
            let file = file.display();
            let behind = behind.join(", ");
            let message = format!("these nodes do not have the content of {file}: {behind}");
            return Err(Failure::new(Exit::Failed, message).hint(
                "copy the file to their cluster.secret_file, and run the same command again",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A new secret: its creation time and 64 hex digits, such as `2026-01-31T12:00:00Z-00ff…`.
fn fresh() -> String {
    let bytes: [u8; 32] = rand::random();
    let random: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let now = humantime::format_rfc3339_seconds(SystemTime::now());
    format!("{now}-{random}")
}

/// When this command created the secret; `None` for other secrets.
fn created_at(secret: &str) -> Option<SystemTime> {
    let (at, random) = secret.rsplit_once('-')?;
    let is_random = random.len() == 64 && random.bytes().all(|byte| byte.is_ascii_hexdigit());
    humantime::parse_rfc3339(at).ok().filter(|_| is_random)
}

fn read(file: &Path) -> Result<Vec<String>, Failure> {
    let shown = file.display();
    let text = support::input::read_cluster_secrets(file)
        .map_err(|error| Failure::usage(format!("cannot read {shown}: {error}")))?;
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let secrets: Vec<String> = lines.map(str::to_owned).collect();
    if secrets.is_empty() {
        Err(Failure::usage(format!(
            "{shown} has no secret, expected the secrets of cluster.secret_file, one per line"
        )))
    } else {
        Ok(secrets)
    }
}

/// Replaces the file atomically, so that no node reads half of it, and keeps its owner and permissions.
fn write(file: &Path, secrets: &[String]) -> Result<(), Failure> {
    let replace = || {
        let new = support::files::NewFile::begin(file)?;
        for secret in secrets {
            writeln!(new.file(), "{secret}")?;
        }
        let before = fs::metadata(file)?;
        new.file().set_permissions(before.permissions())?;
        // The node must still be able to read the file when root replaces it.
        fchown(new.file(), Some(before.uid()), Some(before.gid()))?;
        new.replace()
    };
    replace().map_err(|error: std::io::Error| {
        let shown = file.display();
        Failure::new(Exit::Failed, format!("cannot write {shown}: {error}"))
    })
}
